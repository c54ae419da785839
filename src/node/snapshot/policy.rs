//! When a node takes a snapshot, how much of the log stays behind it, and what happens when a leader's snapshot takes
//! the place of its state (Raft 7).
//!
//! An own snapshot goes: the core says what the snapshot will say of itself, a thread writes a view of the state, the
//! log's disk takes notice of the file and drops its head, and then the core drops the log in memory, a piece in each
//! turn. What fails leaves everything as it was, and is tried again later (trap 3.42). Where the log in memory would
//! become large beside the state, its head goes earlier.

use crate::kv::{Code, Reply, Store};
use crate::node::context::{Context, Host, Local};
use crate::node::feeds::Feeds;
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

/// What the policy needs to know about the rest of the node.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub is_low_on_space: bool,
    pub free_bytes: u64,
    pub is_diverged: bool,
}

/// The snapshots of a node.
#[derive(Debug, Default)]
pub struct Compaction {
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

    /// RAFT SNAPSHOT: a snapshot of at least what is applied here now.
    pub fn request(&mut self, cx: &Context, local: Local) {
        let upto = Index(cx.store.applied());
        if upto == Index(0) {
            let text = "this node has no state yet: it is waiting for a majority to confirm what is committed; \
                 nothing was written";
            return local.answer(Reply::error(Code::ClusterDown, text));
        }
        if cx.raft.snapshot().last.index >= upto {
            // As good as one of now: who waits for LASTSAVE to move sees it move.
            self.written_ms = cx.now.wall_ms;
            return local.answer(Reply::Ok);
        }
        let deadline = cx.now.ticks.after(cx.options.snapshot_timeout_ms);
        let waiting = Waiting {
            upto,
            deadline,
            local,
        };
        self.waiting.push(waiting);
    }

    /// Whether there should be a snapshot, though nobody asks for it.
    fn is_due(&self, cx: &Context, node: Conditions) -> bool {
        let log_bytes = cx.raft.log_bytes_after_snapshot() as u64;
        let limit = cx.options.snapshot_log_bytes;
        match node.is_diverged {
            // A state that is known to be wrong is not to outlive its log, unless that is soon full: then this node
            // would acknowledge nothing any more, and the others may need it.
            true => log_bytes > limit.saturating_mul(3),
            false if node.is_low_on_space => {
                // On the disk short entries take several times their length.
                let frees_space = log_bytes > limit / 16 || self.has_obsolete_data(cx, log_bytes);
                self.may_fit(cx, node) && (frees_space || cx.raft.wants_snapshot())
            }
            false => cx.raft.wants_snapshot() || log_bytes > limit || self.skip_past.is_some(),
        }
    }

    /// Forgets the last failure. If a snapshot is still due, the next attempt shows whether it fits.
    pub fn on_space_recovered(&mut self, cx: &Context, node: Conditions) {
        if !self.is_due(cx, node) {
            self.failure = None;
        }
    }

    /// A follower that is low on space may have none for the entries that precede a large delete. The leader sends it a
    /// new snapshot instead, if that is much smaller.
    pub fn shortcut_backlogs(&mut self, cx: &Context) {
        let is_low = |id: NodeId| cx.peers.report(id).is_some_and(|report| report.low_on_space);
        if cx.now.ticks < self.skip_not_before || !cx.member_reports().any(|(id, _)| is_low(id)) {
            return;
        }
        let (log, applied) = (cx.raft.log(), Index(cx.store.applied()));
        let backlog_bytes = |held: Index| match held < log.base().index {
            true => self.state_bytes + cx.raft.log_bytes_after_snapshot() as u64,
            false => log.size_bytes(held.min(applied), applied) as u64,
        };
        let followers = cx.raft.status().followers.into_iter();
        let held = followers
            .filter(|follower| is_low(follower.id))
            .map(|follower| match follower.snapshot {
                Some(_) => Index(0),
                None => follower.next_index.prev(),
            });
        if let Some(index) = held
            .filter(|held| backlog_bytes(*held) > 2 * cx.store.bytes() + SMALL_STATE_BYTES)
            .max()
        {
            self.skip_past = Some(index);
            self.skip_not_before = cx.now.ticks.after(RETRY_MS);
        }
    }

    /// Whether the last snapshot and the log after it are much larger than the state, as they are after deletes.
    fn has_obsolete_data(&self, cx: &Context, log_bytes: u64) -> bool {
        let live_bytes = cx.store.bytes();
        let obsolete_bytes = (self.state_bytes + log_bytes).saturating_sub(live_bytes);
        obsolete_bytes > OBSOLETE_MIN_BYTES.max(live_bytes / 8)
    }

    /// Whether the whole state fits on the disk, or the chances are better than for the last snapshot that failed.
    fn may_fit(&self, cx: &Context, node: Conditions) -> bool {
        let too_little = self.was_too_little_bytes;
        cx.store.bytes() < node.free_bytes.max(SMALL_STATE_BYTES)
            || node.free_bytes > too_little + too_little / 8
            || self.has_shrunk_since_failure(cx)
    }

    fn has_shrunk_since_failure(&self, cx: &Context) -> bool {
        cx.store.bytes() < self.failed_state_bytes / 4 * 3
    }

    /// When there is something to do about snapshots, if nothing else happens.
    pub fn deadline(&self, cx: &Context, node: Conditions) -> Option<Ticks> {
        let is_late = self.under_way.is_none() && self.not_before > cx.now.ticks;
        let retry = (is_late && self.is_due(cx, node)).then_some(self.not_before);
        let waiting = self.waiting.iter().map(|waiting| waiting.deadline);
        retry.into_iter().chain(waiting).min()
    }

    /// Takes a snapshot where there should be one, and lets go of the log behind the last one. Whether there is more to
    /// do.
    pub fn advance(
        &mut self,
        cx: &mut Context,
        node: Conditions,
        feeds: &Feeds,
        host: &mut impl Host,
    ) -> bool {
        self.give_up_overdue(cx.now.ticks);
        let may_begin = self.not_before <= cx.now.ticks || self.has_shrunk_since_failure(cx);
        let is_wanted = !self.waiting.is_empty() || (may_begin && self.is_due(cx, node));
        if self.under_way.is_none() && is_wanted {
            self.begin_snapshot(cx, node, feeds, host);
        }
        self.truncate_step(cx) || self.schedule_truncation(cx, node)
    }

    fn begin_snapshot(&mut self, cx: &Context, node: Conditions, feeds: &Feeds, host: &mut impl Host) {
        let applied = Index(cx.store.applied());
        let header = cx.raft.snapshot_header(applied);
        let Some(header) = header.filter(|_| cx.founding.allows_snapshots()) else {
            self.not_before = cx.now.ticks.after(RETRY_MS);
            let text = "no snapshot can be taken at the moment; try again later";
            return self.answer_all(&Reply::error(Code::TryAgain, text));
        };
        // For followers that lag a little. More may be committed than is applied.
        let kept_bytes = if node.is_low_on_space {
            0
        } else {
            usize::try_from(cx.options.snapshot_log_bytes / 4).unwrap_or(usize::MAX)
        };
        let index = cx
            .raft
            .index_before_last_bytes(kept_bytes)
            .max(self.skip_past.take().map_or(Index(0), Index::next))
            .min(header.last.index);
        let term = cx.raft.log().term_at(index).unwrap_or_default();
        self.under_way = Some(UnderWay {
            header: header.clone(),
            keep_after: EntryId { term, index },
            is_written: false,
            state_bytes: cx.store.bytes(),
            scarce_bytes: if node.is_low_on_space { node.free_bytes } else { 0 },
        });
        let history = feeds.with_history(Clone::clone);
        host.take_snapshot_with_history(header, cx.store.view(), history);
    }

    /// The log in memory is to go on from the newest snapshot or from the next one, so that a follower can be fed from
    /// both.
    fn may_drop_upto(&self, cx: &Context, node: Conditions) -> Index {
        let can_take_another = !node.is_low_on_space && !node.is_diverged && self.failure.is_none();
        match &self.under_way {
            _ if !can_take_another => cx.raft.snapshot().last.index,
            Some(under_way) => under_way.header.last.index,
            None => Index(cx.store.applied()),
        }
    }

    /// Looks whether the log in memory has become too long. If so, there is something to drop from the next turn on, so
    /// that whoever checks this one finds what it has applied.
    fn schedule_truncation(&mut self, cx: &Context, node: Conditions) -> bool {
        let most = max_log_bytes_in_memory(cx);
        if self.dropping.is_some() || cx.raft.log_bytes() <= most {
            return false;
        }
        let may_drop_upto = self.may_drop_upto(cx, node);
        let first = cx.raft.log().first_index();
        // What is not committed counts above, and can't go.
        if cx.raft.index_before_last_bytes(most).min(may_drop_upto) < first {
            return false;
        }
        // A little more, so that there is something to do only now and then.
        let upto = cx.raft.index_before_last_bytes(most - most / 16);
        self.dropping = Some(Dropping {
            upto: upto.min(may_drop_upto),
            not_before: cx.now.ticks,
        });
        true
    }

    /// Whether there is more to drop at once.
    fn truncate_step(&mut self, cx: &mut Context) -> bool {
        let Some(dropping) = &mut self.dropping else {
            return false;
        };
        if dropping.not_before > cx.now.ticks {
            return false;
        }
        let first = cx.raft.log().first_index();
        let piece = Index(first.0 + DROP_MAX - 1).min(dropping.upto);
        cx.raft.drop_log(piece);
        let is_dropped = cx.raft.log().first_index() > piece;
        if !is_dropped {
            dropping.not_before = cx.now.ticks.after(DROP_RETRY_MS);
        } else if piece == dropping.upto {
            self.dropping = None;
            return false;
        }
        is_dropped
    }

    pub fn on_written(
        &mut self,
        cx: &Context,
        header: &SnapshotHeader,
        result: Result<Committed, String>,
        host: &mut impl Host,
    ) {
        match result {
            Ok(committed) => {
                tracing::info!(last = %header.last, bytes = committed.size_bytes, "snapshot written");
                self.written_ms = cx.now.wall_ms;
                let under_way = self.under_way.as_mut();
                let keep_after = under_way.map_or(EntryId::default(), |under_way| {
                    under_way.is_written = true;
                    under_way.keep_after
                });
                host.adopt_snapshot(committed, keep_after);
            }
            Err(reason) => {
                tracing::warn!(last = %header.last, reason, "failed to write a snapshot; the log was not compacted");
                self.on_failed(reason.clone(), host);
                let under_way = self.under_way.take();
                self.failed_state_bytes = under_way.as_ref().map_or(0, |under_way| under_way.state_bytes);
                self.was_too_little_bytes = under_way.map_or(0, |under_way| under_way.scarce_bytes);
                self.not_before = cx.now.ticks.after(RETRY_MS);
                let text = format!("failed to write a snapshot ({reason}); the log was not compacted");
                self.answer_all(&Reply::error(Code::Err, text));
            }
        }
    }

    pub fn on_failed(&mut self, reason: String, host: &mut impl Host) {
        // The disk may be full.
        host.release_spares();
        self.failure = Some(reason);
    }

    /// A follower may never have space for the snapshot that it is being sent. It gets the new one instead if that is
    /// much smaller, or smaller at all while the follower is low on space.
    fn prefer_smaller_snapshot(&mut self, cx: &mut Context, new_bytes: u64) {
        let old_bytes = self.state_bytes;
        let is_low = |id| cx.peers.report(id).is_some_and(|report| report.low_on_space);
        cx.raft
            .restart_outdated_transfers(|id| new_bytes < if is_low(id) { old_bytes } else { old_bytes / 2 });
    }

    pub fn on_adopted(&mut self, cx: &mut Context, node: Conditions, last: EntryId, host: &mut impl Host) {
        if node.is_low_on_space {
            // Among them is what the log has just given back.
            host.release_spares();
        }
        // The leader may have sent one up to the same entry while this node writes its own.
        let is_ours = |under_way: &mut UnderWay| under_way.is_written && under_way.header.last == last;
        if let Some(under_way) = self.under_way.take_if(is_ours) {
            cx.raft.snapshot_taken(under_way.header);
            self.prefer_smaller_snapshot(cx, under_way.state_bytes);
            self.state_bytes = under_way.state_bytes;
            self.dropping = Some(Dropping {
                upto: under_way.keep_after.index,
                not_before: cx.now.ticks,
            });
            self.truncate_step(cx);
        }
        self.there_is(last.index);
        if node.is_diverged {
            // Of a wrong state nobody is sent it, and if that turns out to be right there will be another one.
            cx.raft.snapshot_lost(last);
        }
    }

    /// The leader's snapshot has replaced the state.
    pub fn on_replaced(&mut self, cx: &Context, last: EntryId) {
        self.dropping = None;
        self.state_bytes = cx.store.bytes();
        self.written_ms = cx.now.wall_ms;
        self.there_is(last.index);
    }
}

/// How long the log in memory may become before the next snapshot. A follower that lacks more gets a snapshot, so a
/// large state has more; and no follower lacks more because of what is on its way to it.
fn max_log_bytes_in_memory(cx: &Context) -> usize {
    let limit = cx.options.snapshot_log_bytes;
    let for_state = (cx.store.bytes() / 4).clamp(limit / 4, limit);
    let for_state = usize::try_from(for_state).unwrap_or(usize::MAX);
    for_state.max(4 * cx.raft.max_bytes_under_way())
}
