//! The state of one server and the rules for all servers (Raft figure 2). Events are dispatched to `election`,
//! `leader`, `follower`, `snapshot` and `read`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::catch_up::CatchUpStatus;
use super::doubt::Doubt;
use super::election::{Candidate, Phase};
use super::flag::Flag;
use super::follower::Follower;
use super::health::{AppendPolicy, Succession};
use super::journal::{Decision, StepDown};
use super::leader::Leader;
use super::lease::Promise;
use super::log::Log;
use super::membership::Memberships;
use super::message::{Envelope, LeaseEnvelope, Message};
use super::options::Options;
use super::quorum::majority_value;
use super::read::Reads;
use super::ready::{Durability, Needs, ReadReady, Ready};
use super::receipts::UNSYNCED_MAX;
use super::recovering::Recovering;
use super::snapshot::Chunks;
use super::types::{
    Entry, EntryId, HardState, Index, Membership, NodeId, Payload, SnapshotHeader, Term, Ticks,
};
use crate::base::rng::Rng;

/// The assumed minimum speed of a disk. A write gets the time for its size at this speed before it counts as stalled.
const SLOW_DISK_BYTES_PER_MS: u64 = 8 << 10;

/// The persistent state from which a server starts.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// Term and vote.
    pub hard_state: HardState,
    /// The last entry that the snapshot covers, which is committed and applied; 0@0 without a snapshot.
    pub snapshot: EntryId,
    /// The snapshot's membership, or the bootstrap membership.
    pub membership: Membership,
    /// The index of the entry that introduced it; 0 for the bootstrap membership.
    pub membership_index: Index,
    /// Acknowledged entries may have been lost. The server neither votes nor counts toward quorums until it has
    /// resynced.
    pub recovering: bool,
    /// The entries after the snapshot.
    pub entries: Vec<Entry>,
    /// The random ID assigned to the data directory at creation; 0 if there is none.
    pub incarnation: u64,
}

impl Recovered {
    fn snapshot_header(&self) -> SnapshotHeader {
        SnapshotHeader {
            last: self.snapshot,
            membership: self.membership.clone(),
            membership_index: self.membership_index,
        }
    }
}

/// Why a proposal was not accepted. Nothing of it was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This server does not lead.
    NotLeader,
    /// Leadership is being transferred.
    Transferring,
    /// Too much is uncommitted: `max_uncommitted_bytes`.
    TooMuchUncommitted,
    /// The log is too long, until a snapshot is taken: `max_log_bytes`.
    LogFull,
}

/// Why a leadership transfer cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This server does not lead.
    NotLeader,
    /// No such voter, or none but this server.
    NoSuchVoter,
}

/// The server states of Raft figure 4.
#[derive(Debug)]
pub(super) enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// One server of the cluster.
///
/// It is deterministic: the same calls in the same order give the same results. After any number of other calls, call
/// [`ready`](Raft::ready) until it is empty, and call [`tick`](Raft::tick) again no later than
/// [`deadline`](Raft::deadline).
#[derive(Debug)]
pub struct Raft {
    pub(super) options: Options,
    pub(super) rng: Rng,
    pub(super) now: Ticks,
    /// The data directory's ID; 0 if there is none.
    pub(super) incarnation: u64,
    pub(super) hard_state: HardState,
    pub(super) log: Log,
    pub(super) memberships: Memberships,
    /// The incarnation on the latest connection to each peer. Bounded by the number of past and present members.
    pub(super) peer_incarnations: BTreeMap<NodeId, u64>,
    /// Whether this server is known to have ever been in a committed membership.
    pub(super) was_member: bool,
    /// `commitIndex`: the greatest index known to be committed; in `[snapshot, last_index]`.
    pub(super) commit_index: Index,
    /// `lastApplied`: the last entry given to the driver to apply; at most `commit_index`.
    pub(super) last_applied: Index,
    /// See [`hold_committed`](Raft::hold_committed).
    holds_committed: bool,
    /// The newest snapshot.
    pub(super) snapshot: SnapshotHeader,
    /// Where it ends in the log: [`Log::end`].
    pub(super) snapshot_end: u64,
    /// What the driver has added to `max_log_bytes`.
    pub(super) extra_log_bytes: u64,
    /// See [`Raft::limit_log_for_followers`].
    pub(super) log_for_followers_bytes: Option<usize>,
    /// That snapshot can't be read: followers wait for a newer one.
    pub(super) snapshot_is_lost: bool,
    /// Chunks to send and to store.
    pub(super) chunks: Chunks,
    pub(super) role: Role,
    pub(super) durability: Durability,
    pub(super) reads: Reads,
    pub(super) ready_reads: Vec<ReadReady>,
    /// See [`Raft::set_refused`].
    pub(super) is_rejected: bool,
    /// Set while this server may lack what it once acknowledged.
    pub(super) recovering: Option<Recovering>,
    /// Acknowledged entries were found missing at runtime, and the driver has not been told yet.
    pub(super) has_lost_entries: bool,
    /// See [`Raft::recall_committed`].
    pub(super) recalled_commit_index: Index,
    pub(super) is_contradicted: bool,
    pub(super) flag: Flag,
    pub(super) doubt: Doubt,
    /// See [`UNSYNCED_MAX`].
    pub(super) unsynced_max: u64,
    /// When the current term and vote became durable; cleared once a leader is heard from.
    pub(super) vote_written: Option<Ticks>,
    /// The number of this server's elections that timed out since it last knew a leader.
    pub(super) undecided_elections: u32,
    /// The promise not to vote while a leader may hold a lease.
    pub(super) promise: Promise,
    /// See [`Raft::take_lease_messages`].
    pub(super) lease_messages: Vec<LeaseEnvelope>,
    /// When the batch in flight was submitted to the disk.
    pub(super) disk_busy_since: Option<Ticks>,
    /// The size of its entries.
    disk_busy_bytes: u64,
    pub(super) succession: Succession,
    pub(super) append_policy: AppendPolicy,
    pub(super) are_appends_paused: bool,
    /// The last ID assigned to an election, session or request. IDs are not reused, even across restarts.
    pub(super) numbers: u64,
    /// See [`Raft::take_journal`].
    pub(super) journal: Vec<(Term, Decision)>,
}

impl Raft {
    /// A server that starts as a follower with what it has recovered (Raft 5.2).
    ///
    /// # Panics
    /// If the recovered entries do not follow the snapshot: recovery has checked them.
    pub fn new(options: Options, recovered: Recovered, now: Ticks) -> Raft {
        let applied = (recovered.snapshot, 0);
        Raft::resume(options, recovered, applied, &[], now)
    }

    /// Like [`Raft::new`], if the driver has applied committed entries between the snapshot and `recovered.entries`.
    /// It passes the last of them with their total size, and those among them that are memberships.
    pub(crate) fn resume(
        options: Options,
        recovered: Recovered,
        (applied, applied_bytes): (EntryId, u64),
        applied_memberships: &[Entry],
        now: Ticks,
    ) -> Raft {
        let snapshot = recovered.snapshot_header();
        let memberships = memberships_after(&snapshot, applied_memberships.iter().chain(&recovered.entries));
        let log = Log::after(applied, applied_bytes, recovered.entries);
        let mut rng = Rng::new(options.seed);
        let mut raft = Raft {
            numbers: rng.below(1 << 48),
            rng,
            now,
            incarnation: recovered.incarnation,
            hard_state: recovered.hard_state,
            durability: Durability::new(&log),
            log,
            was_member: false,
            memberships,
            peer_incarnations: BTreeMap::new(),
            commit_index: applied.index,
            last_applied: applied.index,
            holds_committed: false,
            snapshot,
            snapshot_end: 0,
            extra_log_bytes: 0,
            log_for_followers_bytes: None,
            snapshot_is_lost: false,
            chunks: Chunks::default(),
            role: Role::Follower(Follower::default()),
            reads: Reads::default(),
            ready_reads: Vec::new(),
            recovering: recovered.recovering.then(Recovering::default),
            has_lost_entries: false,
            recalled_commit_index: Index(0),
            is_contradicted: false,
            flag: Flag::default(),
            doubt: Doubt::default(),
            unsynced_max: UNSYNCED_MAX,
            is_rejected: false,
            vote_written: None,
            undecided_elections: 0,
            promise: Promise::forgotten(now.after(options.election_timeout_ms)),
            lease_messages: Vec::new(),
            disk_busy_since: None,
            disk_busy_bytes: 0,
            succession: Succession::default(),
            append_policy: AppendPolicy::All,
            are_appends_paused: false,
            journal: Vec::new(),
            options,
        };
        raft.become_follower(raft.hard_state.term, None);
        raft.begin_recovery();
        raft
    }

    /// Advances the clock, never backward, without firing timers. Deliver queued messages between this and the next
    /// tick, or a process that was paused would time out on responses that have already arrived.
    pub fn advance(&mut self, now: Ticks) {
        self.now = self.now.max(now);
    }

    /// Like [`advance`](Raft::advance), and also fires expired timers.
    pub fn tick(&mut self, now: Ticks) {
        self.advance(now);
        match &self.role {
            Role::Follower(follower) if follower.election_deadline <= self.now => self.on_election_timeout(),
            Role::Candidate(candidate) if candidate.deadline <= self.now => self.on_election_timeout(),
            Role::Leader(_) => self.tick_leader(),
            Role::Follower(_) | Role::Candidate(_) => {}
        }
        self.retry_reads();
    }

    /// Sets whether a known member belongs to a cluster that has not admitted this server. If so, while its log is
    /// empty, it neither campaigns nor votes for a server with an empty log. Otherwise such servers could bootstrap a
    /// second cluster.
    pub fn set_refused(&mut self, is_rejected: bool) {
        self.is_rejected = is_rejected;
    }

    /// Gives a server that started without a bootstrap membership one. Memberships in the log take precedence.
    pub(crate) fn set_first_membership(&mut self, membership: Membership) {
        self.memberships.set_first(membership);
    }

    /// When `tick` is needed next.
    pub fn deadline(&self) -> Ticks {
        let role = match &self.role {
            Role::Follower(follower) => follower.election_deadline,
            Role::Candidate(candidate) => candidate.deadline,
            Role::Leader(leader) if self.is_disk_stalled() => {
                leader.deadline(self.now, self.log.last().index)
            }
            Role::Leader(leader) => leader
                .deadline(self.now, self.log.last().index)
                .min(self.disk_stall_at()),
        };
        self.read_deadline().map_or(role, |reads| reads.min(role))
    }

    /// Handles a message from a peer.
    pub fn step(&mut self, envelope: Envelope) {
        if envelope.to != self.options.id || envelope.from == self.options.id {
            tracing::warn!(from = %envelope.from, to = %envelope.to, "message is not for this node; dropped");
            return;
        }
        let Envelope {
            from,
            term,
            request_id,
            message,
            ..
        } = envelope;
        if !self.accepts_term(from, term, request_id, &message) {
            return;
        }
        match message {
            Message::PreVote(request) => self.on_pre_vote(from, term, request_id, request),
            Message::PreVoteResponse(response) => self.on_pre_vote_response(from, response),
            Message::RequestVote(request) => self.on_request_vote(from, term, request_id, request),
            Message::RequestVoteResponse(response) => self.on_vote_response(from, response),
            Message::AppendEntries(request) => self.on_append_entries(from, request_id, request),
            Message::AppendEntriesResponse(response) => self.on_append_entries_response(from, response),
            Message::Heartbeat(request) => self.on_heartbeat(from, request_id, request),
            Message::HeartbeatResponse(response) => self.on_heartbeat_response(from, response),
            Message::InstallSnapshot(request) => self.on_install_snapshot(from, request_id, request),
            Message::InstallSnapshotResponse(response) => self.on_install_snapshot_response(from, response),
            Message::TimeoutNow(request) => self.on_timeout_now(from, request),
            Message::ReadIndex(request) => self.on_read_index(from, request_id, request),
            Message::ReadIndexResponse(response) => self.on_read_index_response(from, response),
        }
    }

    /// The rule for all servers (Raft 5.1): adopt a higher term, and reject messages from a lower one. Vote requests
    /// have their own rules because of leader stickiness (Diss. 4.2.3, 9.6).
    fn accepts_term(&mut self, from: NodeId, term: Term, request_id: u64, message: &Message) -> bool {
        let current = self.hard_state.term;
        match message {
            Message::PreVote(_) | Message::RequestVote(_) => true,
            // The voter's term is irrelevant: the round identifies the proposed term.
            Message::PreVoteResponse(response) if response.vote_granted => true,
            _ if term > current => {
                let leads = matches!(
                    message,
                    Message::AppendEntries(_) | Message::Heartbeat(_) | Message::InstallSnapshot(_)
                );
                let leader = leads.then_some(from);
                self.become_follower(term, leader);
                if let Message::Heartbeat(heartbeat) = message {
                    self.notice_lost_term(heartbeat.leader_commit.index);
                }
                true
            }
            // A rejection counts whatever the voter's term, a vote only in the term for which it was given.
            Message::PreVoteResponse(_) => true,
            Message::RequestVoteResponse(response) if !response.vote_granted => true,
            _ if term < current => {
                self.reject_stale_request(from, request_id, message);
                false
            }
            _ => true,
        }
    }

    /// Converts to follower in `term` (Raft 5.1).
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if term > self.hard_state.term {
            self.note_end_of_term();
            self.hard_state = HardState { term, vote: None };
            self.durability.hard_state_changed();
            self.note(Decision::AdoptedTerm);
        }
        if let Some(leader) = leader {
            self.note(Decision::Followed(leader));
        }
        if let Role::Leader(_) = &self.role {
            tracing::info!(%term, "stepped down");
        }
        let timeout_ms = self.random_election_timeout_ms();
        self.role = Role::Follower(Follower {
            leader,
            last_heard: self.now,
            election_deadline: self.now.after(timeout_ms),
            ..Follower::default()
        });
        self.reads.retry();
    }

    /// Gives up leadership within the current term.
    pub(super) fn step_down(&mut self, reason: StepDown) {
        self.note(Decision::SteppedDown(reason));
        self.become_follower(self.hard_state.term, None);
    }

    /// When the write in flight will count as stalled.
    pub(super) fn disk_stall_at(&self) -> Ticks {
        match (self.disk_busy_since, self.options.disk_stall_timeout_ms) {
            (None, _) | (_, 0) => Ticks(u64::MAX),
            (Some(since), timeout_ms) => since
                .after(timeout_ms)
                .after(self.disk_busy_bytes / SLOW_DISK_BYTES_PER_MS),
        }
    }

    /// For how long the write in flight has been pending; 0 if there is none.
    pub(crate) fn disk_busy_ms(&self) -> u64 {
        self.disk_busy_since.map_or(0, |since| self.now.since(since))
    }

    /// Whether a disk write has exceeded the stall timeout. Until it completes, the server does not campaign, and leads
    /// only while the others cannot commit without it.
    pub fn is_disk_stalled(&self) -> bool {
        self.disk_stall_at() <= self.now
    }

    /// Reports a new connection to a peer. Requests in flight on the previous one are considered lost.
    pub fn peer_connected(&mut self, peer: NodeId, incarnation: u64) {
        self.peer_incarnations.insert(peer, incarnation);
        self.reset_progress(peer);
        self.reads.retry();
    }

    /// Appends a command to the leader's log (Raft 5.3). It is committed if [`ready`](Raft::ready) delivers an entry
    /// with the returned ID, and lost if it delivers another entry at that index.
    ///
    /// # Errors
    /// See [`ProposeError`]; nothing was appended.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        self.leader_append(Payload::Command(command))
    }

    /// Like [`Raft::propose`], but regardless of the size limits, for a short entry that no later one may overtake.
    pub(crate) fn propose_beyond_limits(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        match self.propose(command.clone()) {
            Err(ProposeError::TooMuchUncommitted | ProposeError::LogFull) => {
                Ok(self.append_unchecked(Payload::Command(command)))
            }
            result => result,
        }
    }

    /// Appends the bootstrap membership, unless the log or snapshot already records one. From then on, the configured
    /// membership is ignored.
    ///
    /// # Errors
    /// See [`ProposeError`]; nothing was appended. Like any membership change, this fails with `NotLeader` until the
    /// leader has committed an entry in its term.
    pub fn record_membership(&mut self) -> Result<(), ProposeError> {
        if self.memberships.is_recorded() {
            return Ok(());
        }
        if !self.has_committed_in_term() {
            return Err(ProposeError::NotLeader);
        }
        self.leader_append(self.memberships.latest().clone().into())
            .map(|_| ())
    }

    /// Reports that the last batch from [`ready`](Raft::ready) is durable.
    pub fn persisted(&mut self) {
        let was_written = self.durability.hard_state_is_durable();
        self.durability.persisted();
        if !was_written && self.durability.hard_state_is_durable() {
            self.vote_written = Some(self.now);
        }
        let since = self.disk_busy_since.take();
        let took_ms = since.map_or(0, |since| self.now.since(since));
        match &mut self.role {
            // Time spent waiting for the local disk must not count as leader silence.
            Role::Follower(follower) if follower.leader.is_some() => self.restart_election_timer(),
            Role::Follower(_) => {}
            Role::Candidate(candidate) => {
                if candidate.phase == Phase::Vote {
                    // The vote requests go out only now, and the voters' disks may be just as slow, short of a stall.
                    let took_ms = took_ms.min(4 * self.options.election_timeout_ms);
                    candidate.deadline = candidate.deadline.after(2 * took_ms);
                }
                self.count_own_vote();
            }
            Role::Leader(_) => self.advance_commit_index(),
        }
    }

    /// Returns the pending work for the driver.
    pub fn ready(&mut self) -> Ready {
        self.continue_change();
        self.flush_reads();
        self.replicate();
        self.replicate_to_holders();
        self.send_receipt();
        self.advance_memory_commits();
        self.send_awaited_commits();
        let committed = self.take_committed();
        let batch = self
            .durability
            .take_batch(self.hard_state, &self.log, self.options.max_batch_bytes);
        if let Some(batch) = &batch {
            self.disk_busy_since = Some(self.now);
            let after = batch
                .entries
                .first()
                .map_or(Index(u64::MAX), |entry| entry.id.index.prev());
            self.disk_busy_bytes = self.log.size_bytes(after, self.durability.log_submitted()) as u64;
        }
        Ready {
            batch,
            messages: self.durability.take_messages(),
            committed,
            reads: std::mem::take(&mut self.ready_reads),
            recovered: self.end_recovery(),
            recovering: std::mem::take(&mut self.has_lost_entries),
            chunks_to_send: std::mem::take(&mut self.chunks.to_send),
            chunks_to_store: std::mem::take(&mut self.chunks.to_store),
        }
    }

    /// Whether [`ready`](Raft::ready) has more work at once: committed entries beyond the size limit, or effects of
    /// applying the previous ones.
    pub fn has_more(&self) -> bool {
        (self.last_applied < self.commit_index && !self.holds_committed)
            || !self.ready_reads.is_empty()
            || !self.lease_messages.is_empty()
            || self.durability.has_more(&self.log)
            || self.has_entries_to_offer()
    }

    fn take_committed(&mut self) -> Vec<Entry> {
        if self.holds_committed {
            return Vec::new();
        }
        let committed = self.log.slice(
            self.last_applied.next(),
            self.commit_index,
            self.options.max_apply_bytes,
        );
        if let Some(last) = committed.last() {
            // The driver has applied all previously delivered entries.
            self.memberships.commit(self.last_applied);
            self.last_applied = last.id.index;
        }
        committed
    }

    /// Reports that the driver ran out of time and applied entries only up to `upto`. [`ready`](Raft::ready) delivers
    /// the rest again.
    pub fn applied_only(&mut self, upto: Index) {
        self.last_applied = self.last_applied.min(upto);
    }

    /// Stops or resumes the delivery of committed entries, while the driver is busy with one.
    pub(crate) fn hold_committed(&mut self, holds: bool) {
        self.holds_committed = holds;
    }

    /// Advances the commit index, which never decreases.
    pub(super) fn commit_to(&mut self, index: Index) {
        let index = index.min(self.log.last().index);
        if index > self.commit_index {
            self.commit_index = index;
        }
    }

    /// Returns an unused ID.
    pub(super) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn envelope(&self, to: NodeId, request_id: u64, message: Message) -> Envelope {
        Envelope {
            from: self.options.id,
            to,
            term: self.hard_state.term,
            request_id,
            message,
        }
    }

    /// Sends a message once the current term and vote are durable.
    pub(super) fn send(&mut self, to: NodeId, request_id: u64, message: Message) {
        let envelope = self.envelope(to, request_id, message);
        self.durability.send_when_durable(Needs::HardState, envelope);
    }

    /// Returns the current status.
    pub fn status(&self) -> Status<'_> {
        let (role, leader) = match &self.role {
            Role::Follower(follower) => (RoleName::Follower, follower.leader),
            Role::Candidate(_) => (RoleName::Candidate, None),
            Role::Leader(_) => (RoleName::Leader, Some(self.options.id)),
        };
        Status {
            role,
            leader,
            hard_state: self.hard_state,
            commit_index: self.commit_index,
            first_index: self.log.first_index().min(self.snapshot.last.index.next()),
            snapshot_index: self.snapshot.last.index,
            log_bytes: self.log_bytes(),
            last_log: self.log.last(),
            log_durable: self.durability.log_durable(),
            membership: self.memberships.latest(),
            membership_index: self.memberships.latest_index(),
            committed_membership: self.committed_membership(),
            is_changing: self.is_changing(),
            is_removed: self.is_removed(),
            is_struck_out: self.is_struck_out(),
            is_recovering: self.is_recovering(),
            has_committed_in_term: self.has_committed_in_term(),
            followers: self.followers(),
        }
    }

    fn followers(&self) -> Vec<FollowerStatus> {
        let Role::Leader(leader) = &self.role else {
            return Vec::new();
        };
        let status = |(id, progress): (&NodeId, &super::progress::Progress)| FollowerStatus {
            id: *id,
            match_index: progress.match_index,
            next_index: progress.next_index,
            inflight: progress.inflight(),
            silent_ms: self.now.since(progress.last_response),
            is_recovering: leader.reconfiguration.recovering.contains(id),
            catch_up: self.catch_up_status(*id),
            snapshot: progress.snapshot_transfer().map(|transfer| transfer.last().index),
        };
        leader.progress.iter().map(status).collect()
    }

    /// This server's ID.
    pub fn id(&self) -> NodeId {
        self.options.id
    }

    /// The membership in effect: the latest in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.memberships.latest()
    }

    /// The index of the entry that introduced it; 0 for the bootstrap membership.
    pub fn membership_index(&self) -> Index {
        self.memberships.latest_index()
    }

    /// The ID of the current membership's entry; 0@0 for the bootstrap membership. If the entry was compacted, the term
    /// is that of the last compacted entry, at which the membership was still current.
    pub fn membership_entry(&self) -> EntryId {
        let index = self.memberships.latest_index();
        if index == Index(0) {
            return EntryId::default();
        }
        let term = self.log.term_at(index).unwrap_or(self.log.base().term);
        EntryId { term, index }
    }

    /// A counter that changes whenever the membership may have changed, even at the same index.
    pub fn membership_version(&self) -> u64 {
        self.memberships.version()
    }

    /// `commitIndex`.
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// On the leader, the highest index that is durable on enough followers to form a majority with it, or the maximum
    /// index if it needs none. 0 on other servers.
    pub fn replicated_index(&self) -> Index {
        let Role::Leader(leader) = &self.role else {
            return Index(0);
        };
        let match_index = |peer| {
            if peer == self.options.id {
                Index(u64::MAX)
            } else {
                let progress = leader.quorum_progress(peer);
                progress.map_or(Index(0), |progress| progress.match_index)
            }
        };
        majority_value(self.memberships.latest(), match_index).unwrap_or_default()
    }

    /// `currentTerm`.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The current leader, if known. It may be this server.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.options.id),
        }
    }

    /// Whether this server leads.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this server leads and is handing over.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.log
    }
}

/// A point-in-time view of a server.
#[derive(Clone, Debug)]
pub struct Status<'a> {
    /// Its role.
    pub role: RoleName,
    /// The leader of its term, if known.
    pub leader: Option<NodeId>,
    /// Term and vote.
    pub hard_state: HardState,
    /// `commitIndex`.
    pub commit_index: Index,
    /// The first index that is in memory or after the newest snapshot.
    pub first_index: Index,
    /// The last entry that the newest snapshot covers; 0 without one. The log may begin earlier.
    pub snapshot_index: Index,
    /// The size of the log in memory.
    pub log_bytes: usize,
    /// The last entry of the log.
    pub last_log: EntryId,
    /// The log is durable here up to this index.
    pub log_durable: Index,
    /// The membership in effect: the latest in the log, committed or not.
    pub membership: &'a Membership,
    /// The index of the entry that introduced it; 0 for the bootstrap membership.
    pub membership_index: Index,
    /// The latest membership that is committed.
    pub committed_membership: &'a Membership,
    /// [`Raft::is_changing`].
    pub is_changing: bool,
    /// [`Raft::is_removed`].
    pub is_removed: bool,
    /// Whether the current membership, committed or not, has dropped this server. After a restart this is a removed
    /// server's only evidence, since it no longer receives a commit index.
    pub is_struck_out: bool,
    /// Whether this server is resyncing lost entries, and meanwhile neither votes nor counts toward quorums.
    pub is_recovering: bool,
    /// Whether this server leads and has committed an entry of its term: only then does it know the commit
    /// index (Raft 8).
    pub has_committed_in_term: bool,
    /// On the leader, the progress of the other servers.
    pub followers: Vec<FollowerStatus>,
}

/// What a leader knows of one follower.
#[derive(Clone, Copy, Debug)]
pub struct FollowerStatus {
    /// The follower.
    pub id: NodeId,
    /// `matchIndex`.
    pub match_index: Index,
    /// `nextIndex`.
    pub next_index: Index,
    /// AppendEntries in flight.
    pub inflight: usize,
    /// Milliseconds since its last response.
    pub silent_ms: u64,
    /// Whether it is resyncing lost entries and so excluded from quorums.
    pub is_recovering: bool,
    /// Its catch-up progress, if it is a learner.
    pub catch_up: Option<CatchUpStatus>,
    /// The last entry of the snapshot that it is being sent.
    pub snapshot: Option<Index>,
}

/// A server's role (Raft figure 4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// Leads its term.
    Leader,
    /// Follows, or waits for a leader.
    Follower,
    /// Asks for pre-votes or votes.
    Candidate,
}

/// The memberships of a snapshot and of the entries that follow it.
fn memberships_after<'a>(snapshot: &SnapshotHeader, entries: impl Iterator<Item = &'a Entry>) -> Memberships {
    let mut memberships = Memberships::new(snapshot.membership_index, snapshot.membership.clone());
    for entry in entries {
        if let Payload::Membership(membership) = &entry.payload {
            memberships.append(entry.id.index, (**membership).clone());
        }
    }
    memberships
}
