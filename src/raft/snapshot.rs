//! Log compaction and InstallSnapshot (Raft 7).
//!
//! The disk keeps the log after the newest snapshot. Memory keeps only what slightly lagging followers need, so there
//! can be a gap between the snapshot and the in-memory log. If a follower needs entries in that gap, the core requests
//! a new snapshot ([`Raft::wants_snapshot`]) and retains the log after it.
//!
//! The core tracks snapshot metadata and transfer progress, and the driver handles the bytes (`Ready::chunks_to_send`,
//! `Ready::chunks_to_store`). The receiving driver stores chunks in order and responds with the next one it expects
//! ([`Raft::chunk_stored`]), so transfers resume after any loss. When the snapshot is durable and loaded, the driver
//! calls [`Raft::install_snapshot`]. Log, membership and commit index change at once, and the disk follows in the next
//! batch (`Batch::install`).
//!
//! - Installing a large state takes time, so a second response reports that the snapshot is installed and durable. Only
//!   that one advances `match_index`.
//! - A follower that already has the snapshot's last entry declines the transfer. It only needed to learn that the
//!   entry is committed.
//! - The follower builds the state and checks its hash before it renames the file, so a restart never finds an unusable
//!   received snapshot.
//! - Entries that follow a snapshot in transit are kept, up to half the log limit, so that a slow follower can still
//!   catch up.

use super::message::{Envelope, InstallSnapshot, InstallSnapshotResponse, Message};
use super::node::{Raft, Role};
use super::progress::{Progress, State};
use super::ready::Needs;
use super::types::{Entry, EntryId, Index, NodeId, SnapshotHeader};

/// Snapshot chunks waiting for the driver.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// Bounded by the window of each follower.
    pub to_send: Vec<Envelope>,
    /// Bounded by [`CHUNKS_TO_STORE_MAX`].
    pub to_store: Vec<Envelope>,
}

/// The maximum number of queued chunks, more than a correct leader has in flight. Dropped chunks are resent.
const CHUNKS_TO_STORE_MAX: usize = 64;

/// After this many election timeouts of silence, no log is retained and no snapshot is taken for a follower.
const UNRESPONSIVE_TIMEOUTS: u64 = 20;

impl Raft {
    /// The header for a snapshot at `applied`; `None` if that entry is compacted or not known to be committed.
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

    /// The newest snapshot: of this server's own state, or the leader's; `last` is 0@0 if there is none.
    pub fn snapshot(&self) -> &SnapshotHeader {
        &self.snapshot
    }

    /// The last entry of the newest snapshot, and the later ones that were given to the disk. `None` if the log in
    /// memory does not reach back that far.
    pub(crate) fn submitted_after_snapshot(&self) -> Option<(EntryId, Vec<Entry>)> {
        let last = self.snapshot.last;
        let entries = || {
            self.log
                .slice(last.index.next(), self.durability.log_submitted(), usize::MAX)
        };
        (self.log.base().index <= last.index).then(|| (last, entries()))
    }

    /// The size of the log in memory, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.log.size_bytes_held()
    }

    /// The size of the entries applied since the newest snapshot, which a new snapshot would replace.
    pub fn log_bytes_after_snapshot(&self) -> usize {
        self.log.end(self.last_applied).saturating_sub(self.snapshot_end) as usize
    }

    /// How many bytes of entries may be in flight to a follower.
    pub fn max_bytes_under_way(&self) -> usize {
        self.options.window.max_bytes
    }

    /// The size of the committed log beyond which nothing more is appended.
    pub(crate) fn log_limit(&self) -> u64 {
        (self.options.max_log_bytes as u64).saturating_add(self.extra_log_bytes)
    }

    /// Sets the log limit to `max_log_bytes` plus `bytes`.
    pub(crate) fn extend_log_limit(&mut self, bytes: u64) {
        self.extra_log_bytes = bytes;
    }

    /// While the log in memory is larger than this, none of it is retained for followers that need a snapshot.
    pub(crate) fn limit_log_for_followers(&mut self, bytes: Option<usize>) {
        self.log_for_followers_bytes = bytes;
    }

    /// The size of the entries that are in memory or follow the newest snapshot.
    pub(crate) fn retained_log_bytes(&self) -> u64 {
        self.retained_bytes_upto(self.log.last().index)
    }

    fn retained_bytes_upto(&self, index: Index) -> u64 {
        self.log.end(index) - self.log.end(self.log.base().index).min(self.snapshot_end)
    }

    /// Whether nothing more may be appended until a snapshot is taken.
    pub(super) fn log_is_full(&self) -> bool {
        self.retained_bytes_upto(self.commit_index) > self.log_limit()
    }

    /// Whether the log after the newest snapshot, committed or not, has reached seven eighths of its bound.
    pub(crate) fn log_is_nearly_full(&self) -> bool {
        self.log.end(self.log.last().index) - self.snapshot_end > self.log_limit() / 8 * 7
    }

    /// The index to pass to [`Raft::drop_log`] to retain at least `bytes` of committed entries.
    pub fn index_before_last_bytes(&self, bytes: usize) -> Index {
        self.log.index_before_last_bytes(self.commit_index, bytes)
    }

    /// Reports that a local snapshot is durable, so [`Raft::drop_log`] may follow. An outdated snapshot is ignored.
    pub fn snapshot_taken(&mut self, header: SnapshotHeader) {
        let last = header.last;
        if last.index > self.last_applied || !self.log.holds(last) {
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

    /// Compacts the in-memory log up to this index, except for entries that are unapplied or that a follower needs.
    pub fn drop_log(&mut self, upto: Index) {
        let applied = self.last_applied;
        // An entry can be applied before it is written locally, and must be kept until then.
        let written = self.durability.log_submitted();
        let upto = upto.min(applied).min(written);
        self.log.compact(upto.min(self.needed_by_followers()));
    }

    /// The compaction limit. A follower receiving a snapshot needs the log after it until it has nearly caught up, or
    /// it would never catch up in a busy cluster. Once the log is half full, only entries after the newest snapshot are
    /// retained.
    fn needed_by_followers(&self) -> Index {
        let all = Index(u64::MAX);
        let Role::Leader(leader) = &self.role else {
            return all;
        };
        if self
            .log_for_followers_bytes
            .is_some_and(|bytes| self.log_bytes() > bytes)
        {
            return all;
        }
        let (base, newest) = (self.log.base().index, self.snapshot.last.index);
        let needed = |progress: &Progress| match progress.snapshot_transfer() {
            Some(transfer) => transfer.last().index,
            None if progress.needs_compacted_entries(base) => newest,
            None if progress.follows_snapshot => progress.match_index,
            None => all,
        };
        let followers = leader.progress.values();
        let responsive = followers.filter(|progress| self.is_responsive(progress));
        let needed = responsive.map(needed).min().unwrap_or(all);
        match self.log.size_bytes_held() as u64 <= self.log_limit() / 2 {
            true => needed,
            false => needed.max(newest),
        }
    }

    /// Whether this server leads, and retains its log for a follower that is responding.
    pub(crate) fn has_follower_catching_up(&self) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        leader.progress.values().any(|progress| {
            let needs_log = progress.snapshot_transfer().is_some()
                || progress.follows_snapshot
                || progress.needs_compacted_entries(self.log.base().index);
            needs_log && self.now.since(progress.last_response) < self.options.election_timeout_ms
        })
    }

    fn is_responsive(&self, progress: &Progress) -> bool {
        self.now.since(progress.last_response) < UNRESPONSIVE_TIMEOUTS * self.options.election_timeout_ms
    }

    /// Reports that the snapshot ending at `last` is unreadable. Followers receive a newer one when it exists.
    pub fn snapshot_lost(&mut self, last: EntryId) {
        self.snapshot_is_lost |= self.snapshot.last == last;
        if let Role::Leader(leader) = &mut self.role {
            for progress in leader.progress.values_mut() {
                if progress
                    .snapshot_transfer()
                    .is_some_and(|transfer| transfer.last() == last)
                {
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
                .snapshot_transfer()
                .is_some_and(|transfer| transfer.last() != self.snapshot.last)
                && is_chosen(*peer)
            {
                progress.probe_from(progress.next_index);
            }
        }
    }

    /// Whether a snapshot is needed regardless of log size: the newest is unreadable, or a follower needs entries
    /// between it and the in-memory log. A new snapshot of the same state suffices.
    pub fn wants_snapshot(&self) -> bool {
        let base = self.log.base().index;
        let waits =
            |progress: &Progress| progress.needs_compacted_entries(base) && self.is_responsive(progress);
        let is_too_old = self.snapshot.last.index < base;
        self.snapshot_is_lost
            || is_too_old && matches!(&self.role, Role::Leader(leader) if leader.progress.values().any(waits))
    }

    /// Switches a follower between entries and a snapshot, depending on whether its next entry is compacted.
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
        let needs_snapshot = progress.needs_compacted_entries(base)
            && progress.may_send(self.options.window, usize::MAX, self.now)
            && progress.lacks(last_index);
        if needs_snapshot && !self.snapshot_is_lost && self.snapshot.last.index >= base {
            tracing::info!(%peer, last = %self.snapshot.last, "sending the snapshot");
            progress.send_snapshot(self.snapshot.clone(), self.now);
        }
    }

    /// Asks the driver to send the next chunk, if the window allows it.
    pub(super) fn send_chunk(&mut self, peer: NodeId) -> bool {
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        let Some(progress) = leader.progress.get_mut(&peer) else {
            return false;
        };
        let (session, now) = (progress.session, self.now);
        let State::Snapshot(transfer) = &mut progress.state else {
            return false;
        };
        let Some(chunk) = transfer.take_chunk(now, progress.throttle.is_throttled()) else {
            return false;
        };
        let request = InstallSnapshot {
            session,
            header: transfer.header.clone(),
            chunk,
            data: bytes::Bytes::new(),
            done: false,
        };
        let envelope = self.envelope(peer, 0, Message::InstallSnapshot(request));
        self.chunks.to_send.push(envelope);
        true
    }

    /// Reports a chunk that the driver has read, so that the window can be sized in bytes.
    pub(crate) fn chunk_filled(&mut self, envelope: &Envelope) {
        if let (Role::Leader(leader), Message::InstallSnapshot(request)) = (&mut self.role, &envelope.message)
            && let Some(transfer) = leader
                .progress
                .get_mut(&envelope.to)
                .and_then(Progress::snapshot_transfer_mut)
        {
            transfer.resize_window(request.data.len(), self.options.window.max_bytes);
            transfer.restart_timer(self.now);
        }
    }

    /// Queues a snapshot chunk for the driver, unless this server already has the entries that the snapshot covers.
    pub(super) fn on_install_snapshot(&mut self, from: NodeId, request_id: u64, request: InstallSnapshot) {
        let last = request.header.last;
        if !self.accept_leader(from) || self.notice_contradiction(last) || self.contradicts(last) {
            return;
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.snapshot_request = (request.session, request_id);
        }
        if last.index <= self.commit_index || self.log.term_at(last.index) == Some(last.term) {
            // By Log Matching, the log equals the leader's up to `last`, which is committed.
            self.learn_commit_index(last.index, last.index);
            self.acknowledge_snapshot(last);
        } else if self.chunks.to_store.len() < CHUNKS_TO_STORE_MAX {
            let envelope = self.envelope(from, request_id, Message::InstallSnapshot(request));
            self.chunks.to_store.push(Envelope {
                from,
                to: self.options.id,
                ..envelope
            });
        }
    }

    /// Whether a snapshot ending at `last` conflicts with committed entries or comes from a future term, and so cannot
    /// belong to this log.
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
    fn acknowledge_snapshot(&mut self, last: EntryId) {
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

    /// Sends the driver's response to a chunk from `chunks_to_store`, which names the next chunk expected.
    pub fn chunk_stored(&mut self, to: NodeId, request_id: u64, response: InstallSnapshotResponse) {
        let response = InstallSnapshotResponse {
            installed: false,
            ..response
        };
        self.send(to, request_id, Message::InstallSnapshotResponse(response));
    }

    /// What [`Raft::install_snapshot`] would return now for a snapshot that ends at `last`.
    pub(crate) fn would_install(&self, last: EntryId) -> bool {
        !self.is_leader() && last.index > self.commit_index && !self.contradicts(last)
    }

    /// Offers the leader's snapshot, once it is durable and loaded. On `true`, it replaces the log up to its last entry
    /// and the caller must switch to its state at once. The leader is notified after the next batch is durable. On
    /// `false`, the snapshot is not needed and should be discarded.
    #[must_use]
    pub fn install_snapshot(&mut self, header: SnapshotHeader) -> bool {
        let last = header.last;
        if self.contradicts(last) {
            return false;
        }
        let is_old = last.index <= self.commit_index;
        if matches!(self.role, Role::Leader(_)) || is_old {
            self.acknowledge_snapshot(last);
            return false;
        }
        let was_committed = self.commit_index;
        let log_stays = self.log.install(last);
        tracing::info!(%last, %was_committed, log_stays, "snapshot installed");
        self.durability.installs(last, log_stays, was_committed);
        self.memberships.install(&header, log_stays);
        self.replace_snapshot(header);
        self.commit_index = last.index;
        self.last_applied = last.index;
        self.learn_commit_index(last.index, last.index);
        self.acknowledge_snapshot(last);
        true
    }

    pub(super) fn on_install_snapshot_response(&mut self, from: NodeId, response: InstallSnapshotResponse) {
        let (now, last_index) = (self.now, self.log.last().index);
        if response.installed {
            // The follower may have lost acknowledged entries since the transfer began.
            self.update_recovery_status(from, response.session, response.recovering);
        }
        let Some(progress) = self.accept_response(from, response.session) else {
            return;
        };
        if response.installed && response.last.index <= last_index {
            // Valid for any snapshot sent in this session, not only the current one.
            progress.advance_match_index(response.last.index);
            self.on_match_advanced(from);
        } else if let Some(transfer) = progress.snapshot_transfer_mut()
            && transfer.last() == response.last
            && !response.installed
        {
            transfer.on_chunk_response(response.next_chunk, response.complete, now);
        }
    }

    /// Reacts to an increase in the follower's match index.
    fn on_match_advanced(&mut self, peer: NodeId) {
        self.choose_log_or_snapshot(peer);
        self.advance_commit_index();
        self.continue_transfer();
    }
}
