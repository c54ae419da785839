//! When a node takes a snapshot, how much of the log stays behind it, and what happens when a leader's snapshot takes
//! the place of its state (Raft 7).
//!
//! An own snapshot goes: the core says what the snapshot will say of itself, a thread writes a view of the state, the
//! log's disk takes notice of the file and drops its head, and then the core drops the log in memory, a piece in each
//! turn. What fails leaves everything as it was, and is tried again later (trap 3.42). Where the log in memory would
//! become large beside the state, its head goes earlier.

use crate::kv::{Code, Reply, Store};
use crate::node::context::host::{Host, SnapshotEvent};
use crate::node::replica::Machine;
use crate::node::requests::waiters::Local;
use crate::node::snapshot::stream::Received;
use crate::raft::{EntryId, Index, NodeId, SnapshotHeader, Ticks};
use crate::storage::Committed;

/// How long after a failure the next snapshot is tried unasked.
const RETRY_MS: u64 = 10_000;

/// How long what a follower needs is kept before it is looked at again. Leaders have a turn with each heartbeat.
const DROP_RETRY_MS: u64 = 1000;

/// So many entries leave the memory in one turn of the driver: less than a millisecond's work.
const DROP_MAX: u64 = 4096;

/// A node that is low on space takes no snapshot just to free less than this.
const OBSOLETE_MIN_BYTES: u64 = 64 << 10;

/// Storage keeps enough space back to write a snapshot of this size on a full disk.
const SMALL_STATE_BYTES: u64 = 256 << 10;

/// The snapshots of a node.
#[derive(Debug, Default)]
pub(in crate::node) struct Compaction {
    /// Being written, or waiting for the log's disk.
    under_way: Option<UnderWay>,
    /// What the log in memory is still to lose.
    dropping: Option<Dropping>,
    /// Why the last one failed, and when to try again.
    failure: Option<String>,
    not_before: Ticks,
    /// How much was free on the disk when the last one was begun that failed: with little more the next one would.
    was_too_little_bytes: u64,
    /// The size of the state that the last snapshot failed to write; 0 after a success.
    failed_state_bytes: u64,
    /// The size of the state in the newest snapshot.
    state_bytes: u64,
    /// The log is to be dropped past this index, so that the follower whose log ends there gets the next snapshot.
    skip_past: Option<Index>,
    skip_not_before: Ticks,
    /// Who waits for a snapshot.
    waiting: Vec<Waiting>,
    /// When the newest snapshot was written here; of one that was found at the start, the time of its last entry.
    written_ms: u64,
}

#[derive(Debug)]
struct UnderWay {
    header: SnapshotHeader,
    /// The log stays behind this entry.
    keep_after: EntryId,
    /// It is written, and the log is to take notice of it.
    is_written: bool,
    /// What was free on the disk, where that was little; 0 otherwise.
    scarce_bytes: u64,
    /// The size of the state.
    state_bytes: u64,
}

/// The head of the log in memory, which is to go.
#[derive(Debug)]
struct Dropping {
    /// Up to this index.
    upto: Index,
    /// A follower still needs it, or did when last looked at.
    not_before: Ticks,
}

/// Somebody who asked for a snapshot of at least what was applied then.
#[derive(Debug)]
struct Waiting {
    upto: Index,
    deadline: Ticks,
    local: Local,
}

impl Compaction {
    /// `store` is the state of the newest snapshot, or empty without one.
    pub fn new(store: &Store) -> Compaction {
        Compaction {
            written_ms: store.time_ms().saturating_add_signed(store.clock_offset_ms()),
            state_bytes: store.bytes(),
            ..Compaction::default()
        }
    }

    /// When the newest snapshot was written, in milliseconds since 1970-01-01 UTC; 0 without one.
    pub fn written_ms(&self) -> u64 {
        self.written_ms
    }

    /// How many wait for a snapshot.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// There is room on the disk again: what has failed for want of it is no news any more.
    pub fn has_room_again(&mut self) {
        self.failure = None;
    }

    /// Why there is no newer snapshot, where the last one failed.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// There is a snapshot up to this index: those who wait for no later one are answered.
    fn there_is(&mut self, last: Index) {
        self.failure = None;
        self.was_too_little_bytes = 0;
        self.failed_state_bytes = 0;
        for waiting in self.waiting.extract_if(.., |waiting| waiting.upto <= last) {
            waiting.local.answer(Reply::Ok);
        }
    }

    fn answer_all(&mut self, reply: &Reply) {
        for waiting in self.waiting.drain(..) {
            waiting.local.answer(reply.clone());
        }
    }

    /// Those whose time is up: the snapshot goes on.
    fn give_up_overdue(&mut self, now: Ticks) {
        let overdue = self.waiting.extract_if(.., |waiting| waiting.deadline <= now);
        for waiting in overdue {
            let text = "the snapshot is still being written; it is complete when snapshot_index in RAFT STATUS \
                 advances";
            waiting.local.answer(Reply::error(Code::UnknownResult, text));
        }
    }

    /// The node stops.
    pub fn stop(&mut self) {
        let text = "the node is shutting down before the snapshot was written";
        self.answer_all(&Reply::error(Code::TryAgain, text));
    }
}

impl<C> Machine<C> {
    /// RAFT SNAPSHOT: a snapshot of at least what is applied here now.
    pub(in crate::node) fn ask_for_snapshot(&mut self, local: Local) {
        let upto = Index(self.store.applied());
        if upto == Index(0) {
            let text = "this node has no state yet: it is waiting for a majority to confirm what is committed; \
                 nothing was written";
            return local.answer(Reply::error(Code::ClusterDown, text));
        }
        if self.raft.snapshot().last.index >= upto {
            // As good as one of now: who waits for LASTSAVE to move sees it move.
            self.compaction.written_ms = self.now.wall_ms;
            return local.answer(Reply::Ok);
        }
        let deadline = self.now.ticks.after(self.options.snapshot_timeout_ms);
        let waiting = Waiting {
            upto,
            deadline,
            local,
        };
        self.compaction.waiting.push(waiting);
    }

    /// Whether there should be a snapshot, though nobody asks for it.
    pub(in crate::node) fn snapshot_is_due(&self) -> bool {
        let log_bytes = self.raft.log_bytes_after_snapshot() as u64;
        let limit = self.options.snapshot_log_bytes;
        match self.diverged_at {
            // A state that is known to be wrong is not to outlive its log, unless that is soon full: then this node
            // would acknowledge nothing any more, and the others may need it.
            Some(_) => log_bytes > limit.saturating_mul(3),
            None if self.lacks_space() => {
                // On the disk short entries take several times their length.
                let frees_space = log_bytes > limit / 16 || self.has_obsolete_data(log_bytes);
                self.may_have_room() && (frees_space || self.raft.wants_snapshot())
            }
            None => self.raft.wants_snapshot() || log_bytes > limit || self.compaction.skip_past.is_some(),
        }
    }

    /// A follower that is low on space may have none for the entries that precede a large delete. The leader sends it a
    /// new snapshot instead, if that is much smaller.
    pub(in crate::node) fn shortcut_backlogs(&mut self) {
        let is_low = |id: NodeId| self.peers.report(id).is_some_and(|report| report.low_on_space);
        if self.now.ticks < self.compaction.skip_not_before
            || !self.member_reports().any(|(id, _)| is_low(id))
        {
            return;
        }
        let (log, applied) = (self.raft.log(), Index(self.store.applied()));
        let backlog_bytes = |held: Index| match held < log.base().index {
            true => self.compaction.state_bytes + self.raft.log_bytes_after_snapshot() as u64,
            false => log.size_bytes(held.min(applied), applied) as u64,
        };
        let followers = self.raft.status().followers.into_iter();
        let held = followers
            .filter(|follower| is_low(follower.id))
            .map(|follower| match follower.snapshot {
                Some(_) => Index(0),
                None => follower.next_index.prev(),
            });
        if let Some(index) = held
            .filter(|held| backlog_bytes(*held) > 2 * self.store.bytes() + SMALL_STATE_BYTES)
            .max()
        {
            self.compaction.skip_past = Some(index);
            self.compaction.skip_not_before = self.now.ticks.after(RETRY_MS);
        }
    }

    /// Whether the last snapshot and the log after it are much larger than the state, as they are after deletes.
    fn has_obsolete_data(&self, log_bytes: u64) -> bool {
        let live_bytes = self.store.bytes();
        let obsolete_bytes = (self.compaction.state_bytes + log_bytes).saturating_sub(live_bytes);
        obsolete_bytes > OBSOLETE_MIN_BYTES.max(live_bytes / 8)
    }

    /// Whether the whole state fits on the disk, or the chances are better than for the last snapshot that failed.
    fn may_have_room(&self) -> bool {
        let too_little = self.compaction.was_too_little_bytes;
        self.store.bytes() < self.space.free_bytes.max(SMALL_STATE_BYTES)
            || self.space.free_bytes > too_little + too_little / 8
            || self.has_shrunk_since_failure()
    }

    fn has_shrunk_since_failure(&self) -> bool {
        self.store.bytes() < self.compaction.failed_state_bytes / 4 * 3
    }

    /// When there is something to do about snapshots, if nothing else happens.
    pub(in crate::node) fn snapshot_deadline(&self) -> Option<Ticks> {
        let compaction = &self.compaction;
        let is_late = compaction.under_way.is_none() && compaction.not_before > self.now.ticks;
        let retry = (is_late && self.snapshot_is_due()).then_some(compaction.not_before);
        let waiting = compaction.waiting.iter().map(|waiting| waiting.deadline);
        retry.into_iter().chain(waiting).min()
    }

    /// Takes a snapshot where there should be one, and lets go of the log behind the last one. Whether there is more to
    /// do.
    pub(in crate::node) fn compact(&mut self, host: &mut impl Host<CallId = C>) -> bool {
        self.compaction.give_up_overdue(self.now.ticks);
        let compaction = &self.compaction;
        let may_begin = compaction.not_before <= self.now.ticks || self.has_shrunk_since_failure();
        let is_wanted = !compaction.waiting.is_empty() || (may_begin && self.snapshot_is_due());
        if compaction.under_way.is_none() && is_wanted {
            self.begin_snapshot(host);
        }
        self.drop_some_of_the_log() || self.shorten_the_log()
    }

    fn begin_snapshot(&mut self, host: &mut impl Host<CallId = C>) {
        let applied = Index(self.store.applied());
        let header = self.raft.snapshot_header(applied);
        let Some(header) = header.filter(|_| self.founding.allows_snapshots()) else {
            self.compaction.not_before = self.now.ticks.after(RETRY_MS);
            let text = "no snapshot can be taken at the moment; try again later";
            return self.compaction.answer_all(&Reply::error(Code::TryAgain, text));
        };
        // For followers that lag a little. More may be committed than is applied.
        let kept_bytes = if self.lacks_space() {
            0
        } else {
            usize::try_from(self.options.snapshot_log_bytes / 4).unwrap_or(usize::MAX)
        };
        let index = self
            .raft
            .index_before_last_bytes(kept_bytes)
            .max(self.compaction.skip_past.take().map_or(Index(0), Index::next))
            .min(header.last.index);
        let term = self.raft.log().term_at(index).unwrap_or_default();
        self.compaction.under_way = Some(UnderWay {
            header: header.clone(),
            keep_after: EntryId { term, index },
            is_written: false,
            state_bytes: self.store.bytes(),
            scarce_bytes: if self.lacks_space() {
                self.space.free_bytes
            } else {
                0
            },
        });
        let history = self.feeds.with_history(Clone::clone);
        host.take_snapshot_with_history(header, self.store.view(), history);
    }

    /// How long the log in memory may become before the next snapshot. A follower that lacks more gets a snapshot, so a
    /// large state has more; and no follower lacks more because of what is on its way to it.
    fn max_log_bytes_in_memory(&self) -> usize {
        let limit = self.options.snapshot_log_bytes;
        let for_state = (self.store.bytes() / 4).clamp(limit / 4, limit);
        let for_state = usize::try_from(for_state).unwrap_or(usize::MAX);
        for_state.max(4 * self.raft.max_bytes_under_way())
    }

    /// The log in memory is to go on from the newest snapshot or from the next one, so that a follower can be fed from
    /// both.
    fn may_drop_upto(&self) -> Index {
        let can_take_another =
            !self.lacks_space() && self.diverged_at.is_none() && self.compaction.failure.is_none();
        match &self.compaction.under_way {
            _ if !can_take_another => self.raft.snapshot().last.index,
            Some(under_way) => under_way.header.last.index,
            None => Index(self.store.applied()),
        }
    }

    /// Looks whether the log in memory has become too long. If so, there is something to drop from the next turn on, so
    /// that whoever checks this one finds what it has applied.
    fn shorten_the_log(&mut self) -> bool {
        let most = self.max_log_bytes_in_memory();
        if self.compaction.dropping.is_some() || self.raft.log_bytes() <= most {
            return false;
        }
        let may_drop_upto = self.may_drop_upto();
        let first = self.raft.log().first_index();
        // What is not committed counts above, and can't go.
        if self.raft.index_before_last_bytes(most).min(may_drop_upto) < first {
            return false;
        }
        // A little more, so that there is something to do only now and then.
        let upto = self.raft.index_before_last_bytes(most - most / 16);
        self.compaction.dropping = Some(Dropping {
            upto: upto.min(may_drop_upto),
            not_before: self.now.ticks,
        });
        true
    }

    /// Whether there is more to drop at once.
    fn drop_some_of_the_log(&mut self) -> bool {
        let Some(dropping) = &mut self.compaction.dropping else {
            return false;
        };
        if dropping.not_before > self.now.ticks {
            return false;
        }
        let first = self.raft.log().first_index();
        let piece = Index(first.0 + DROP_MAX - 1).min(dropping.upto);
        self.raft.drop_log(piece);
        let is_dropped = self.raft.log().first_index() > piece;
        if !is_dropped {
            dropping.not_before = self.now.ticks.after(DROP_RETRY_MS);
        } else if piece == dropping.upto {
            self.compaction.dropping = None;
            return false;
        }
        is_dropped
    }

    /// Something has become of a snapshot.
    pub fn on_snapshot(&mut self, event: SnapshotEvent, host: &mut impl Host<CallId = C>) {
        match event {
            SnapshotEvent::Filled(envelope) => host.send(envelope),
            SnapshotEvent::Stored {
                to,
                request_id,
                response,
            } => self.raft.chunk_stored(to, request_id, response),
            SnapshotEvent::Received(received) => self.on_received(*received, host),
            SnapshotEvent::Lost(last) => self.raft.snapshot_lost(last),
            SnapshotEvent::NotStored(reason) => {
                // Perhaps for want of room.
                host.release_spares();
                self.compaction.failure = Some(reason);
            }
            SnapshotEvent::Written { header, result } => self.on_written(&header, result, host),
            SnapshotEvent::Adopted(last) => {
                if self.lacks_space() {
                    // Among them is what the log has just given back.
                    host.release_spares();
                }
                self.on_adopted(last);
            }
        }
    }

    fn on_written(
        &mut self,
        header: &SnapshotHeader,
        result: Result<Committed, String>,
        host: &mut impl Host<CallId = C>,
    ) {
        match result {
            Ok(committed) => {
                tracing::info!(last = %header.last, bytes = committed.size_bytes, "snapshot written");
                self.compaction.written_ms = self.now.wall_ms;
                let under_way = self.compaction.under_way.as_mut();
                let keep_after = under_way.map_or(EntryId::default(), |under_way| {
                    under_way.is_written = true;
                    under_way.keep_after
                });
                host.adopt_snapshot(committed, keep_after);
            }
            Err(reason) => {
                tracing::warn!(last = %header.last, reason, "failed to write a snapshot; the log was not compacted");
                // Perhaps for want of room.
                host.release_spares();
                let under_way = self.compaction.under_way.take();
                self.compaction.failed_state_bytes =
                    under_way.as_ref().map_or(0, |under_way| under_way.state_bytes);
                self.compaction.was_too_little_bytes =
                    under_way.map_or(0, |under_way| under_way.scarce_bytes);
                self.compaction.not_before = self.now.ticks.after(RETRY_MS);
                let text = format!("failed to write a snapshot ({reason}); the log was not compacted");
                self.compaction.answer_all(&Reply::error(Code::Err, text));
                self.compaction.failure = Some(reason);
            }
        }
    }

    /// A follower may never have space for the snapshot that it is being sent. It gets the new one instead if that is
    /// much smaller, or smaller at all while the follower is low on space.
    fn prefer_smaller_snapshot(&mut self, new_bytes: u64) {
        let old_bytes = self.compaction.state_bytes;
        let is_low = |id| self.peers.report(id).is_some_and(|report| report.low_on_space);
        self.raft
            .restart_outdated_transfers(|id| new_bytes < if is_low(id) { old_bytes } else { old_bytes / 2 });
    }

    fn on_adopted(&mut self, last: EntryId) {
        // The leader may have sent one up to the same entry while this node writes its own.
        let is_ours = |under_way: &mut UnderWay| under_way.is_written && under_way.header.last == last;
        if let Some(under_way) = self.compaction.under_way.take_if(is_ours) {
            self.raft.snapshot_taken(under_way.header);
            self.prefer_smaller_snapshot(under_way.state_bytes);
            self.compaction.state_bytes = under_way.state_bytes;
            self.compaction.dropping = Some(Dropping {
                upto: under_way.keep_after.index,
                not_before: self.now.ticks,
            });
            self.drop_some_of_the_log();
        }
        self.compaction.there_is(last.index);
        if self.diverged_at.is_some() {
            // Of a wrong state nobody is sent it, and if that turns out to be right there will be another one.
            self.raft.snapshot_lost(last);
        }
    }

    /// The leader's snapshot is here. It takes the place of the state, unless the log was faster.
    fn on_received(&mut self, received: Received, host: &mut impl Host<CallId = C>) {
        let Received {
            header,
            committed,
            store,
        } = received;
        let last = header.last;
        if !self.raft.install_snapshot(header) {
            host.discard(store.into());
            if self.raft.log().holds(last) {
                // The file is as good as one of this node's own.
                host.adopt_snapshot(committed, EntryId::default());
            }
            return;
        }
        tracing::info!(%last, keys = store.len(), "replacing the local state with the leader's snapshot");
        let old = std::mem::replace(&mut self.store, store);
        self.views.on_replaced();
        host.discard(old.into());
        self.feeds.jump(last.index.0);
        self.hashes.jumped_to(last.index, self.store.hash());
        for origin in self.waiters.covered(last.index) {
            let text = "the write was proposed, but a snapshot replaced the log before its outcome was known; \
                 read to check, or retry if the write is idempotent";
            self.finish(origin, Reply::error(Code::UnknownResult, text), host);
        }
        self.compaction.dropping = None;
        self.compaction.state_bytes = self.store.bytes();
        self.compaction.written_ms = self.now.wall_ms;
        self.compaction.there_is(last.index);
        self.founding.on_snapshot_installed(&self.store);
        if let Some(cluster_id) = self.store.cluster_id() {
            host.adopt_cluster_id(cluster_id);
        }
    }
}
