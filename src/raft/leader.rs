//! Rules for leaders (Raft 5.3, 5.4): replication, commitment, check-quorum and leadership transfer.
//!
//! A leader steps down if no majority responds within an election timeout (Diss. 6.2), because clients must not wait on
//! a leader that can send but not receive.
//!
//! While a request is in flight, the next waits for its response, for 64 KiB of entries, or for 2 ms. Larger batches
//! cost less, and the follower syncs one batch at a time anyway.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::grants::Grants;
use super::journal::StepDown;
use super::lease::Lease;
use super::message::{
    AppendEntries, AppendEntriesResponse, Heartbeat, HeartbeatResponse, Message, TimeoutNow,
};
use super::node::{ProposeError, Raft, Role, TransferError};
use super::progress::{Progress, Sent, Window};
use super::quorum;
use super::read::Rounds;
use super::receipts::Receipts;
use super::reconfigure::Reconfiguration;
use super::stalled_disk::DiskProbe;
use super::types::{EntryId, Index, NodeId, Payload, Ticks};

/// Volatile state on leaders.
#[derive(Debug)]
pub(super) struct Leader {
    /// The replication state of every other server.
    pub progress: BTreeMap<NodeId, Progress>,
    /// The index of this term's no-op entry, or of its gap. Once it is committed, the commit index is known (Raft 8).
    pub term_start: Index,
    /// The entries up to here survive a crash of all servers. Only commits in memory pass it.
    pub synced: Index,
    pub receipts: Receipts,
    /// When the next heartbeat is due.
    pub heartbeat_due: Ticks,
    /// When to check that a quorum still responds.
    pub quorum_check_due: Ticks,
    /// The size of the entries after the commit index.
    pub uncommitted_bytes: usize,
    /// ReadIndex.
    pub rounds: Rounds,
    /// Permits reads without a quorum round trip.
    pub lease: Lease,
    /// The read leases of the followers, and of earlier terms.
    pub grants: Grants,
    /// The leadership transfer in progress.
    pub transfer: Option<Transfer>,
    /// Set while this server's disk is stalled.
    pub disk_probe: Option<DiskProbe>,
    /// Servers that are joining, leaving or recovering.
    pub reconfiguration: Reconfiguration,
}

/// A leadership transfer (Diss. 3.10). It blocks proposals and new read rounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    target: NodeId,
    /// When it is aborted.
    deadline: Ticks,
    /// Whether TimeoutNow has been sent.
    is_sent: bool,
}

impl Leader {
    /// When all followers get a heartbeat.
    fn next_heartbeat(&self) -> Ticks {
        let fallback = self.rounds.broadcast_due;
        fallback.map_or(self.heartbeat_due, |due| due.min(self.heartbeat_due))
    }

    /// Whether the target of a transfer is still catching up.
    pub(crate) fn awaits_successor(&self, now: Ticks) -> bool {
        self.transfer
            .is_some_and(|transfer| !transfer.is_sent && now < transfer.deadline)
    }

    /// When this leader's next timer expires.
    pub(crate) fn deadline(&self, now: Ticks, last_index: Index) -> Ticks {
        let pauses = self
            .progress
            .values()
            .filter_map(|progress| progress.throttle.paused_until(now));
        // A batch that is already due has been sent, or is waiting for something other than time.
        let batches = self
            .progress
            .values()
            .filter_map(|progress| progress.batch_deadline(last_index))
            .filter(|until| *until > now);
        let transfer = self.transfer.map(|transfer| transfer.deadline);
        let due = self.next_heartbeat().min(self.quorum_check_due);
        let due = self.grants.release_at.map_or(due, |at| at.min(due));
        pauses.chain(batches).chain(transfer).fold(due, Ticks::min)
    }
}

impl Raft {
    /// Takes office after winning an election (Raft 5.2). Appends a no-op, because a leader learns the commit index
    /// only by committing an entry of its own term (Raft 5.4.2, 8).
    pub(super) fn become_leader(&mut self, has_witness: bool) {
        let now = self.now;
        // Without the flag, whatever was committed in memory is on this server's disk.
        let synced = if self.is_flagged() {
            Index(0)
        } else {
            self.commit_index
        };
        let next_index = self.log.last().index.next();
        let uncommitted_bytes = self.log.size_bytes(self.commit_index, self.log.last().index);
        self.undecided_elections = 0;
        self.role = Role::Leader(Box::new(Leader {
            progress: BTreeMap::new(),
            term_start: next_index,
            synced,
            receipts: Receipts::default(),
            heartbeat_due: now,
            quorum_check_due: now.after(self.options.election_timeout_ms),
            uncommitted_bytes,
            rounds: Rounds::starting_after(self.next_number()),
            lease: Lease::new(self.configured_promise_ms()),
            grants: Grants::default(),
            transfer: None,
            disk_probe: None,
            reconfiguration: Reconfiguration::default(),
        }));
        self.init_progress();
        tracing::info!(term = %self.hard_state.term, last_index = %self.log.last().index, "became leader");
        self.append_unchecked(Payload::Noop);
        if !has_witness {
            self.append_gap();
        }
        self.end_doubt();
        self.reads.retry();
        self.tick_leader();
    }

    /// Appends an entry to the leader's log, subject to the size limits.
    pub(super) fn leader_append(&mut self, payload: Payload) -> Result<EntryId, ProposeError> {
        match &self.role {
            Role::Leader(leader) if leader.transfer.is_some() => Err(ProposeError::Transferring),
            Role::Leader(leader) if leader.uncommitted_bytes > self.options.max_uncommitted_bytes => {
                Err(ProposeError::TooMuchUncommitted)
            }
            Role::Leader(_) if self.log_is_full() => Err(ProposeError::LogFull),
            Role::Leader(_) => Ok(self.append_unchecked(payload)),
            Role::Follower(_) | Role::Candidate(_) => Err(ProposeError::NotLeader),
        }
    }

    pub(super) fn append_unchecked(&mut self, payload: Payload) -> EntryId {
        if let Payload::Membership(membership) = &payload {
            self.enter_membership(self.log.last().index.next(), (**membership).clone());
        }
        let is_barrier = !matches!(payload, Payload::Command(_));
        let id = self.log.append(self.hard_state.term, payload);
        if is_barrier {
            self.set_barrier();
        }
        let bytes = self.log.entry(id.index).map_or(0, |entry| entry.size_bytes());
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += bytes;
        }
        id
    }

    pub(super) fn tick_leader(&mut self) {
        self.check_quorum();
        self.check_disk();
        self.abandon_overdue_transfer();
        self.release_holds();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if leader.next_heartbeat() <= self.now {
            leader.start_round(self.now);
            self.broadcast_heartbeat();
        }
    }

    /// Steps down if no quorum responds, since there may be a new leader (Diss. 6.2). Only responses count: a leader
    /// that can send but not receive would otherwise suppress elections forever.
    fn check_quorum(&mut self) {
        if !matches!(&self.role, Role::Leader(leader) if self.now >= leader.quorum_check_due) {
            return;
        }
        let heard = self.last_contact().unwrap_or(self.now);
        let timeout_ms = self.options.election_timeout_ms;
        if self.now.since(heard) >= timeout_ms {
            tracing::warn!(term = %self.hard_state.term, timeout_ms, "no response from a quorum; stepping down");
            self.step_down(StepDown::NoQuorum);
        } else if let Role::Leader(leader) = &mut self.role {
            leader.quorum_check_due = heard.after(timeout_ms);
        }
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        // Check here, because a steady stream of read rounds can postpone the heartbeat timer indefinitely.
        self.check_deliveries();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        leader.heartbeat_due = self.now.after(self.options.heartbeat_interval_ms);
        leader.rounds.broadcast_due = None;
        self.send_heartbeats(|_| true);
        self.confirm_reads();
    }

    #[inline]
    pub(super) fn send_heartbeats(&mut self, is_due: impl Fn(&Progress) -> bool) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let (read_round, mut heartbeats) = (leader.rounds.latest(), Vec::new());
        for (id, progress) in leader
            .progress
            .iter_mut()
            .filter(|(_, progress)| is_due(progress))
        {
            let index = self.commit_index.min(progress.match_index);
            let term = self.log.term_at(index).unwrap_or_default();
            progress.sent_commit = progress.sent_commit.max(index);
            let heartbeat = Heartbeat {
                session: progress.session,
                read_round,
                leader_commit: EntryId { term, index },
            };
            heartbeats.push((*id, heartbeat));
        }
        for (peer, heartbeat) in heartbeats {
            let envelope = self.envelope(peer, 0, Message::Heartbeat(heartbeat));
            self.durability.send(envelope);
        }
    }

    /// Selects the followers that are told of each commit at once.
    pub(crate) fn set_commit_listeners(&mut self, listens: impl Fn(NodeId) -> bool) {
        if let Role::Leader(leader) = &mut self.role {
            for (id, progress) in &mut leader.progress {
                progress.is_commit_listener = listens(*id);
            }
        }
    }

    /// Tells every follower that this index is committed, as soon as that is so and the follower has the entry.
    pub(crate) fn hasten_commit(&mut self, index: Index) {
        if let Role::Leader(leader) = &mut self.role {
            for progress in leader.progress.values_mut() {
                progress.awaited_commit = progress.awaited_commit.max(index);
            }
        }
    }

    /// The same for one follower.
    pub(crate) fn announce_commit(&mut self, peer: NodeId, index: Index) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
            && progress.awaited_commit < index
        {
            progress.awaited_commit = index;
            self.send_commit_notices();
            self.send_awaited_commits();
        }
    }

    /// Sends the commit index to the followers that wait for it, unless an entry has just carried it.
    pub(super) fn send_awaited_commits(&mut self) {
        let commit_index = self.commit_index;
        self.send_heartbeats(|progress| progress.awaits_commit(commit_index));
    }

    /// Sends each follower what it lacks, as far as its window allows.
    pub(super) fn replicate(&mut self) {
        let mut last = NodeId(0);
        while let Some(peer) = self.follower_after(last) {
            self.choose_log_or_snapshot(peer);
            if !self.should_pause(peer) {
                while self.send_append_entries(peer, Index(u64::MAX), self.options.window) {}
                while self.send_chunk(peer) {}
            }
            last = peer;
        }
    }

    pub(super) fn follower_after(&self, peer: NodeId) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let after = (Bound::Excluded(peer), Bound::Unbounded);
        leader.progress.range(after).next().map(|(id, _)| *id)
    }

    /// Sends one AppendEntries, if there is something to send up to this index and the window allows it.
    pub(super) fn send_append_entries(&mut self, peer: NodeId, upto: Index, window: Window) -> bool {
        let Some(mut request) = self.next_append_entries(peer, upto, window) else {
            return false;
        };
        request.sequence = self.next_number();
        let sent = Sent {
            sequence: request.sequence,
            last_index: request
                .entries
                .last()
                .map_or(request.prev_log.index, |entry| entry.id.index),
            bytes: request.entries.iter().map(|entry| entry.size_bytes()).sum(),
            at: self.now,
        };
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            progress.sent(sent);
            progress.sent_commit = request.leader_commit;
        }
        let envelope = self.envelope(peer, 0, Message::AppendEntries(request));
        self.durability.send(envelope);
        true
    }

    /// Builds the next request, without its sequence number.
    fn next_append_entries(&self, peer: NodeId, upto: Index, window: Window) -> Option<AppendEntries> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let progress = leader.progress.get(&peer)?;
        let last_index = self.last_index_for(peer).min(upto);
        let prev_index = progress.next_index.prev();
        let waiting_bytes = self.log.size_bytes(prev_index, last_index);
        if !progress.may_send(window, waiting_bytes, self.now) || !progress.lacks(last_index) {
            return None;
        }
        // Absent if the entry was compacted and no snapshot is available to send.
        let prev_term = self.log.term_at(prev_index)?;
        Some(AppendEntries {
            session: progress.session,
            sequence: 0,
            prev_log: EntryId {
                term: prev_term,
                index: prev_index,
            },
            entries: self
                .log
                .slice(progress.next_index, last_index, self.options.max_append_bytes),
            leader_commit: self.commit_index,
            read_round: leader.rounds.latest(),
        })
    }

    /// The last index to replicate to a peer. A removed server gets only committed entries: once it has its removal it
    /// stops voting and campaigning, and the others may need it until that entry is committed.
    fn last_index_for(&self, peer: NodeId) -> Index {
        let latest = self.memberships.latest();
        let mut last_index = self.last_index_without_vote();
        if last_index < self.log.last().index && latest.is_voter(peer) && self.is_counted(peer) {
            last_index = self.log.last().index;
        }
        if latest.contains(peer) {
            return last_index;
        }
        last_index.min(self.commit_index)
    }

    fn is_counted(&self, peer: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.quorum_progress(peer).is_some())
    }

    /// Starts a new session. Requests in flight are considered lost, and late responses are ignored.
    pub(super) fn reset_progress(&mut self, peer: NodeId) {
        let (session, next_index) = (self.next_number(), self.log.last().index.next());
        let is_member = self.memberships.latest().contains(peer);
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&peer)
        {
            // A non-member has no recorded incarnation and may have been wiped. A recovering server may have lost its
            // data again.
            if !is_member || leader.reconfiguration.recovering.contains(&peer) {
                *progress = Progress::new(next_index, session, self.now);
            }
            progress.session = session;
            progress.received = Index(0);
            progress.has_responded = false;
            progress.is_intact = false;
            // It may be another process, with another configuration.
            progress.promised_round = 0;
            progress.restart();
            leader.heartbeat_due = self.now;
        }
        // A member with a different incarnation is excluded from quorums until the membership records it.
        self.note_recovering(peer, self.has_other_incarnation(peer));
    }

    /// Records a response and returns the follower's progress, unless the session is stale.
    pub(super) fn accept_response(&mut self, from: NodeId, session: u64) -> Option<&mut Progress> {
        let (now, silence_ms) = (self.now, 3 * self.options.heartbeat_interval_ms);
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let progress = leader
            .progress
            .get_mut(&from)
            .filter(|progress| progress.session == session)?;
        progress.record_response(now, silence_ms);
        Some(progress)
    }

    pub(super) fn on_append_entries_response(&mut self, from: NodeId, response: AppendEntriesResponse) {
        let last_index = self.log.last().index;
        let agreement = response
            .conflict
            .map(|conflict| self.log.agreement_with(conflict));
        self.update_recovery_status(from, response.session, response.recovering);
        let Some(progress) = self.accept_response(from, response.session) else {
            return;
        };
        progress.read_round = progress.read_round.max(response.read_round);
        match agreement {
            // Invalid: a follower cannot have more than the leader sent.
            None if response.last_index > last_index => return,
            None => progress.accepted(response.sequence, response.last_index),
            Some(agreement) => {
                if progress.is_rejected_by(response.prev_log_index) {
                    progress.probe_from(agreement.next().min(response.prev_log_index));
                } else {
                    progress.on_check_rejected(response.sequence);
                }
            }
        }
        self.confirm_reads();
        self.advance_commit_index();
        self.continue_transfer();
    }

    pub(super) fn on_heartbeat_response(&mut self, from: NodeId, response: HeartbeatResponse) {
        self.update_recovery_status(from, response.session, response.recovering);
        let lease_ms = self.options.election_timeout_ms;
        if let Some(progress) = self.accept_response(from, response.session) {
            progress.read_round = progress.read_round.max(response.read_round);
            // A voter with a shorter election timeout promises too little to support the lease.
            if response.promised_ms >= lease_ms {
                progress.promised_round = progress.promised_round.max(response.read_round);
            }
            self.measure_round_trip(from, response.read_round);
            self.confirm_reads();
            // The follower may have just finished recovering, and now counts toward the quorum.
            self.advance_commit_index();
        }
    }

    /// The commit rule (Raft 5.3, 5.4.2): an entry of the current term is committed once it is durable on a majority.
    /// Entries of earlier terms are committed only indirectly (figure 8). Receipts can hasten the commit, and read
    /// leases can delay it.
    pub(super) fn advance_commit_index(&mut self) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let (id, durable) = (self.options.id, self.durability.log_durable());
        let match_index = |peer| {
            if peer == id {
                durable
            } else {
                leader.match_index(peer)
            }
        };
        let Some(index) = quorum::majority_value(self.memberships.latest(), match_index) else {
            return;
        };
        if index >= leader.term_start {
            leader.synced = leader.synced.max(index);
        }
        let index = index.max(self.held_by_all());
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if index <= self.commit_index {
            return;
        }
        let index = leader.committable(index, self.now);
        let is_current_term = self.log.term_at(index) == Some(self.hard_state.term);
        if index <= self.commit_index || !is_current_term {
            return;
        }
        let bytes = self.log.size_bytes(self.commit_index, index);
        self.commit_to(index);
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
        }
    }

    /// On the leader, the index of its no-op or of its gap. Otherwise 0.
    pub(crate) fn term_start(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => leader.term_start,
            Role::Follower(_) | Role::Candidate(_) => Index(0),
        }
    }

    /// Whether this server leads and knows what is committed (Raft 8).
    pub fn has_committed_in_term(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.commit_index >= leader.term_start)
    }

    /// Transfers leadership to `target`, or to the best-suited voter. The transfer completes when a new leader is heard
    /// from, and aborts after an election timeout. It blocks writes, so calling this again does not extend the
    /// deadline, even for another target.
    ///
    /// # Errors
    /// See [`TransferError`]; nothing has changed.
    pub fn transfer(&mut self, target: Option<NodeId>) -> Result<(), TransferError> {
        let id = self.options.id;
        let voters = self.memberships.latest().voters.clone();
        let best = self.successor();
        let deadline = self.now.after(self.options.election_timeout_ms);
        let Role::Leader(leader) = &mut self.role else {
            return Err(TransferError::NotLeader);
        };
        let deadline = leader.transfer.as_ref().map_or(deadline, |begun| begun.deadline);
        let recovering = &leader.reconfiguration.recovering;
        let may_lead = |peer: &NodeId| voters.contains(peer) && !recovering.contains(peer);
        let target = target
            .or(best)
            .filter(may_lead)
            .ok_or(TransferError::NoSuchVoter)?;
        if target != id {
            leader.transfer = Some(Transfer {
                target,
                deadline,
                is_sent: false,
            });
            self.continue_transfer();
        }
        Ok(())
    }

    pub(super) fn continue_transfer(&mut self) {
        let last_log = self.log.last();
        // A removed leader gets no messages afterwards, so it first waits for all its entries to commit.
        let is_member = self.memberships.latest().contains(self.options.id);
        if !is_member && self.commit_index < last_log.index {
            return;
        }
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.is_sent) else {
            return;
        };
        let target = transfer.target;
        if leader
            .progress
            .get(&target)
            .is_some_and(|progress| progress.match_index == last_log.index)
        {
            transfer.is_sent = true;
            leader.lease.revoke();
            let envelope = self.envelope(target, 0, Message::TimeoutNow(TimeoutNow { last_log }));
            self.durability.send(envelope);
        }
    }

    fn abandon_overdue_transfer(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(transfer) = leader.transfer
            && transfer.deadline <= self.now
        {
            tracing::warn!(target = %transfer.target, "leadership transfer timed out; aborted");
            leader.transfer = None;
        }
    }
}

impl Leader {
    /// The follower's progress, unless it is recovering lost data and so excluded from quorums.
    pub(super) fn quorum_progress(&self, peer: NodeId) -> Option<&Progress> {
        let recovering = &self.reconfiguration.recovering;
        self.progress.get(&peer).filter(|_| !recovering.contains(&peer))
    }

    pub(super) fn last_response(&self, peer: NodeId) -> Ticks {
        self.quorum_progress(peer)
            .map_or(Ticks(0), |progress| progress.last_response)
    }

    fn match_index(&self, peer: NodeId) -> Index {
        self.quorum_progress(peer)
            .map_or(Index(0), |progress| progress.match_index)
    }

    /// Starts a ReadIndex round.
    pub(super) fn start_round(&mut self, now: Ticks) {
        self.rounds.start_next();
        self.lease.round_started(self.rounds.latest(), now);
    }

    pub(super) fn confirmed_round(&self, peer: NodeId) -> u64 {
        self.quorum_progress(peer)
            .map_or(0, |progress| progress.read_round)
    }
}
