//! Snapshots (Raft 7): they take the place of the log up to their last entry, and a follower that needs what is no
//! longer in memory gets one.
//!
//! The disk keeps the log from the newest snapshot on; the memory keeps what followers that lag a little may need, and
//! that may be less. So the newest snapshot may end before the log in memory begins. When a follower needs what lies
//! between, the core wants another one ([`Raft::wants_snapshot`]), and keeps the log after that.
//!
//! The core knows what a snapshot covers and which chunk a follower wants next; the bytes are the driver's. The
//! leader's core asks for chunks to be sent (`Ready::chunks_to_send`), the follower's for chunks to be stored
//! (`Ready::chunks_to_store`). The driver stores them in order and answers each with the one that it wants next
//! ([`Raft::chunk_stored`]), so a transfer goes on where it was, whatever was lost. When the last one is stored and
//! the whole is durable and read, the driver offers it ([`Raft::install_snapshot`]): log, memberships and commit index
//! change in that moment, and the disk follows with the next batch (`Batch::install`).

use super::message::{Envelope, InstallSnapshot, InstallSnapshotResponse, Message};
use super::node::{Raft, Role};
use super::progress::{Progress, State};
use super::ready::Needs;
use super::types::{EntryId, Index, NodeId, SnapshotHeader};

/// Chunks on their way between the core and the driver.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// Bounded by the window of each follower.
    pub to_send: Vec<Envelope>,
    /// Bounded by [`CHUNKS_TO_STORE_MAX`].
    pub to_store: Vec<Envelope>,
}

/// So many chunks may wait for the driver: more than an honest leader has under way. What is dropped is sent again.
const CHUNKS_TO_STORE_MAX: usize = 16;

/// A follower that was silent for so many election timeouts is away: the log is not kept for it, and no snapshot taken.
const PATIENCE_TIMEOUTS: u64 = 20;

impl Raft {
    /// What a snapshot of the state after `applied` says of itself; `None` if the core does not know that entry any
    /// more, or not yet as committed.
    pub fn snapshot_header(&self, applied: Index) -> Option<SnapshotHeader> {
        if applied == Index(0) || applied > self.commit_index {
            return None;
        }
        let term = self.log.term_at(applied)?;
        let (membership_index, membership) = self.memberships.at(applied)?;
        Some(SnapshotHeader {
            last: EntryId { term, index: applied },
            membership: membership.clone(),
            membership_index,
        })
    }

    /// The newest snapshot: of this server's own state, or the leader's; `last` is 0@0 where there is none.
    pub fn snapshot(&self) -> &SnapshotHeader {
        &self.snapshot
    }

    /// What the log takes in memory, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.log.size_bytes_held()
    }

    /// The size of what was given out for application after the newest snapshot: how much of the log another one would
    /// replace.
    pub fn log_bytes_after_snapshot(&self) -> usize {
        self.log.end(self.handed_index).saturating_sub(self.snapshot_end) as usize
    }

    /// How many bytes of entries may be under way to a follower.
    pub fn max_bytes_under_way(&self) -> usize {
        self.options.window.max_bytes
    }

    /// Whether nothing more may be appended until a snapshot is taken.
    pub(super) fn log_is_full(&self) -> bool {
        let begin = self.log.end(self.log.base().index).min(self.snapshot_end);
        self.log.end(self.commit_index) - begin > self.options.max_log_bytes as u64
    }

    /// Whether the log after the newest snapshot, committed or not, has reached seven eighths of its bound.
    pub(crate) fn log_is_nearly_full(&self) -> bool {
        self.log.end(self.log.last().index) - self.snapshot_end > self.options.max_log_bytes as u64 / 8 * 7
    }

    /// The last index at which the log after it, as far as committed, is at least `bytes` long; for
    /// [`Raft::drop_log`].
    pub fn index_before_last_bytes(&self, bytes: usize) -> Index {
        self.log.index_before_last_bytes(self.commit_index, bytes)
    }

    /// A snapshot of this server's own state is durable: [`Raft::drop_log`] may follow. One that is older than the
    /// newest changes nothing.
    pub fn snapshot_taken(&mut self, header: SnapshotHeader) {
        let last = header.last;
        if last.index > self.handed_index || !self.log.holds(last) {
            tracing::error!(%last, commit_index = %self.commit_index, "ignoring a snapshot of unapplied entries");
            return;
        }
        if last.index >= self.snapshot.last.index {
            self.replace_snapshot(header);
        }
    }

    fn replace_snapshot(&mut self, newest: SnapshotHeader) {
        self.snapshot_end = self.log.end(newest.last.index);
        self.snapshot = newest;
        self.snapshot_is_lost = false;
    }

    /// Drops the log in memory up to this index, as far as it was given out for application and no follower needs it.
    pub fn drop_log(&mut self, upto: Index) {
        let applied = self.handed_index;
        // What was applied need not be on this disk yet: the log keeps what is still to be written.
        let written = self.durability.log_handed();
        let upto = upto.min(applied).min(written);
        self.log.compact(upto.min(self.needed_by_followers()));
    }

    /// A follower that is being sent a snapshot needs the log after it, until it has nearly all of that: or the
    /// snapshot would be useless when it is there, and a follower of a busy cluster would never arrive. With less than
    /// half of the room free it is the log after the newest snapshot, at most.
    fn needed_by_followers(&self) -> Index {
        let all = Index(u64::MAX);
        let Role::Leader(leader) = &self.role else {
            return all;
        };
        let (base, newest) = (self.log.base().index, self.snapshot.last.index);
        let needed = |progress: &Progress| match progress.sending() {
            Some(sending) => sending.last().index,
            None if progress.is_cut_off(base) => newest,
            None if progress.follows_snapshot => progress.match_index,
            None => all,
        };
        let followers = leader.progress.values();
        let answering = followers.filter(|progress| self.is_answering(progress));
        let needed = answering.map(needed).min().unwrap_or(all);
        match self.log.size_bytes_held() <= self.options.max_log_bytes / 2 {
            true => needed,
            false => needed.max(newest),
        }
    }

    fn is_answering(&self, progress: &Progress) -> bool {
        self.now.since(progress.last_answer) < PATIENCE_TIMEOUTS * self.options.election_timeout_ms
    }

    /// The snapshot up to `last` can't be read for being sent: followers get a newer one, or none until there is one.
    pub fn snapshot_lost(&mut self, last: EntryId) {
        self.snapshot_is_lost |= self.snapshot.last == last;
        if let Role::Leader(leader) = &mut self.role {
            for progress in leader.progress.values_mut() {
                if progress.sending().is_some_and(|sending| sending.last() == last) {
                    progress.probe_from(progress.next_index);
                }
            }
        }
    }

    /// The chosen followers get the newest snapshot instead of an older one that they are being sent.
    pub(crate) fn restart_outdated_transfers(&mut self, is_chosen: impl Fn(NodeId) -> bool) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        for (peer, progress) in &mut leader.progress {
            if progress
                .sending()
                .is_some_and(|sending| sending.last() != self.snapshot.last)
                && is_chosen(*peer)
            {
                progress.probe_from(progress.next_index);
            }
        }
    }

    /// Whether a snapshot is needed whatever the size of the log: the newest one can't be read, or ends before the log
    /// in memory begins, and a follower waits for what lies between. One of the same state will do.
    pub fn wants_snapshot(&self) -> bool {
        let base = self.log.base().index;
        let waits = |progress: &Progress| progress.is_cut_off(base) && self.is_answering(progress);
        let is_too_old = self.snapshot.last.index < base;
        self.snapshot_is_lost
            || is_too_old && matches!(&self.role, Role::Leader(leader) if leader.progress.values().any(waits))
    }

    /// Whether this follower gets entries or, because what it needs next is not in the log, the snapshot (trap 3.20).
    pub(super) fn choose_log_or_snapshot(&mut self, peer: NodeId) {
        let (base, last_index) = (self.log.base().index, self.log.last().index);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(progress) = leader.progress.get_mut(&peer) else {
            return;
        };
        progress.end_snapshot(base);
        progress.leave_snapshot_before(base);
        let needs_snapshot = progress.is_cut_off(base)
            && progress.may_send(self.options.window, usize::MAX, self.now)
            && progress.lacks(last_index);
        if needs_snapshot && !self.snapshot_is_lost && self.snapshot.last.index >= base {
            tracing::info!(%peer, last = %self.snapshot.last, "sending the snapshot");
            progress.send_snapshot(self.snapshot.clone(), self.now);
        }
    }

    /// Asks the driver to send one chunk, if there is one to send and room for it.
    pub(super) fn send_chunk(&mut self, peer: NodeId) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let Some(progress) = leader.progress.get_mut(&peer) else {
            return false;
        };
        let (session, now) = (progress.session, self.now);
        let State::Snapshot(sending) = &mut progress.state else {
            return false;
        };
        let Some(chunk) = sending.take_chunk(now) else {
            return false;
        };
        let request = InstallSnapshot {
            session,
            header: sending.header.clone(),
            chunk,
            data: bytes::Bytes::new(),
            done: false,
        };
        let envelope = self.envelope(peer, 0, Message::InstallSnapshot(request));
        self.chunks.to_send.push(envelope);
        true
    }

    /// A chunk of the leader's snapshot. What this server has anyway it need not store.
    pub(super) fn on_install_snapshot(&mut self, from: NodeId, request_id: u64, request: InstallSnapshot) {
        let last = request.header.last;
        if !self.hear_leader(from) || self.contradicts(last) {
            return;
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.snapshot_request = (request.session, request_id);
        }
        if last.index <= self.commit_index || self.log.term_at(last.index) == Some(last.term) {
            // Committed here or in the log: then all before is as at the leader, for whom it is committed.
            self.learn_commit_index(last.index, last.index);
            self.tell_installed(last);
        } else if self.chunks.to_store.len() < CHUNKS_TO_STORE_MAX {
            let envelope = self.envelope(from, request_id, Message::InstallSnapshot(request));
            self.chunks.to_store.push(Envelope {
                from,
                to: self.options.id,
                ..envelope
            });
        }
    }

    /// Whether a snapshot up to `last` can't be one of this log, because something else is committed here, or because
    /// nobody can have written that entry yet (trap 3.42).
    fn contradicts(&self, last: EntryId) -> bool {
        let committed = self.log.term_at(self.commit_index).unwrap_or_default();
        let here = self.log.term_at(last.index).unwrap_or(last.term);
        let contradicts = match last.index <= self.commit_index {
            true => here != last.term,
            false => last.term < committed || last.term > self.hard_state.term,
        };
        if contradicts || last.index == Index(0) {
            tracing::error!(%last, commit_index = %self.commit_index, "ignoring a snapshot that does not match \
                 the log");
            return true;
        }
        false
    }

    /// Tells the leader that everything up to `last` is here, as soon as it is durable.
    fn tell_installed(&mut self, last: EntryId) {
        let Role::Follower(follower) = &self.role else {
            return;
        };
        let (Some(leader), (session, request_id)) = (follower.leader, follower.snapshot_request) else {
            return;
        };
        let response = InstallSnapshotResponse {
            session,
            last,
            next_chunk: 0,
            complete: true,
            installed: true,
            recovering: self.is_recovering(),
        };
        let envelope = self.envelope(leader, request_id, Message::InstallSnapshotResponse(response));
        self.durability
            .send_when_durable(Needs::Log(last.index), envelope);
    }

    /// The driver has stored a chunk of `chunks_to_store`, or knows already what comes next: tells the leader.
    pub fn chunk_stored(&mut self, to: NodeId, request_id: u64, response: InstallSnapshotResponse) {
        let response = InstallSnapshotResponse {
            installed: false,
            ..response
        };
        self.send(to, request_id, Message::InstallSnapshotResponse(response));
    }

    /// The leader's snapshot is here: durable as a file, and read into a state. `true`: it takes the place of the log
    /// up to its last entry, and the caller has to take its state over at once; a batch that says so follows, and when
    /// that is durable the leader is told. `false`: what is here is as new, and the snapshot is to be forgotten.
    #[must_use]
    pub fn install_snapshot(&mut self, header: SnapshotHeader) -> bool {
        let last = header.last;
        if self.contradicts(last) {
            return false;
        }
        let is_old = last.index <= self.commit_index;
        if matches!(self.role, Role::Leader(_)) || is_old {
            self.tell_installed(last);
            return false;
        }
        let was_committed = self.commit_index;
        let log_stays = self.log.install(last);
        tracing::info!(%last, %was_committed, log_stays, "snapshot installed");
        self.durability.installs(last, log_stays, was_committed);
        self.memberships.install(&header, log_stays);
        self.replace_snapshot(header);
        self.commit_index = last.index;
        self.handed_index = last.index;
        self.learn_commit_index(last.index, last.index);
        self.tell_installed(last);
        true
    }

    pub(super) fn on_install_snapshot_response(&mut self, from: NodeId, response: InstallSnapshotResponse) {
        let (now, last_index) = (self.now, self.log.last().index);
        if response.installed {
            // It may have lost what it acknowledged, and be sent the snapshot since before that.
            self.note_answer_of_recovering(from, response.session, response.recovering);
        }
        let Some(progress) = self.answering(from, response.session) else {
            return;
        };
        if response.installed && response.last.index <= last_index {
            // True of every snapshot that was sent in this session, whichever is being sent now.
            progress.holds_up_to(response.last.index);
            self.followed_up(from);
        } else if let Some(sending) = progress.sending_mut()
            && sending.last() == response.last
            && !response.installed
        {
            sending.wants(response.next_chunk, response.complete, now);
        }
    }

    /// The follower holds more than was known.
    fn followed_up(&mut self, peer: NodeId) {
        self.choose_log_or_snapshot(peer);
        self.advance_commit_index();
        self.continue_transfer();
    }
}
