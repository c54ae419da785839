//! When a node takes a snapshot, and how much of the log it keeps (Raft 7).
//!
//! Raft provides the header, a thread writes a view of the state, storage registers the file and compacts its log, and
//! Raft then truncates the log in memory, in steps. A failure changes nothing and is retried later. If the log in
//! memory grows large relative to the state, it is truncated earlier.
//!
//! With enough memory, a node keeps a sixteenth of the data size for lagging followers, but between a quarter and all
//! of `storage.snapshot_log_bytes`, and at least 32 MiB while writes are heavy. While it sends a snapshot, it keeps up
//! to twice that setting plus the data size. If that makes its memory critical, it drops the log, and the
//! follower needs another snapshot.
//!
//! Unless that setting is given, a node with little data keeps that quarter only for a follower that lacks it. A node
//! without followers keeps only the few entries that the console shows.

use super::log_budget::{LogBudget, crowds_disk, outweighs_state, snapshot_interval, work_interval};
use crate::base::words::plain_error;
use crate::kv::{Code, Reply, Store};
use crate::node::context::{Context, Host, Local};
use crate::node::feeds::Feeds;
use crate::raft::{EntryId, Index, NodeId, SnapshotHeader, Ticks};
use crate::storage::Committed;
use crate::wire::member::WriteDelay;

/// The pause after a failure before the next automatic snapshot.
const RETRY_MS: u64 = 10_000;

/// The least time before the snapshot of a state that its log outweighs, so that these do not slow heavy writes.
const EARLY_INTERVAL_MS: u64 = 5000;

/// The log in memory of a node without followers, and the least that a node with followers keeps by default.
const ALONE_BYTES: usize = 256 << 10;
const SCALED_MIN_BYTES: u64 = 8 << 20;

/// The entries dropped from memory per iteration: less than a millisecond of work.
const DROP_MAX: u64 = 4096;

/// The log is quiet once it has grown by less than `QUIET_BYTES` in this time.
const QUIET_MS: u64 = 2000;
const QUIET_BYTES: u64 = 1 << 20;

/// A node that is low on space takes no snapshot just to free less than this.
const OBSOLETE_MIN_BYTES: u64 = 64 << 10;

/// Storage keeps enough space back to write a snapshot of this size on a full disk.
const SMALL_STATE_BYTES: u64 = 256 << 10;

/// What the policy needs to know about the rest of the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub is_low_on_space: bool,
    pub free_bytes: u64,
    pub is_diverged: bool,
}

/// What the policy needs to know about the snapshot that was loaded at startup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    time_ms: u64,
    work: u64,
    state_bytes: u64,
}

impl Summary {
    pub(crate) fn of(store: &Store) -> Summary {
        Summary {
            time_ms: store.unix_ms(store.time_ms()),
            work: store.written_bytes(),
            state_bytes: store.bytes(),
        }
    }
}

/// The snapshots of a node.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    /// The snapshot that is being written or registered.
    in_flight: Option<InFlight>,
    /// The log in memory is to be dropped up to here, once it is written and no follower needs it.
    truncation: Option<Index>,
    budget: LogBudget,
    /// The cumulative size of the log when it last grew by `QUIET_BYTES`, and when it is quiet unless it does so again.
    busy_end: u64,
    quiet_at: Ticks,
    /// Why the last one failed, and when to try again.
    failure: Option<String>,
    not_before: Ticks,
    /// When the log may next cause a snapshot by outweighing the state.
    early_at: Ticks,
    /// The free space when the last failed snapshot started. With little more, the next one would fail too.
    failed_free_bytes: u64,
    /// The size of the state that the last snapshot failed to write; 0 after a success.
    failed_state_bytes: u64,
    /// The size of the state in the newest snapshot.
    state_bytes: u64,
    /// The store's count of work at that snapshot.
    work: u64,
    /// The log is to be dropped past this index, so that the follower whose log ends there gets the next snapshot.
    skip_past: Option<Index>,
    skip_not_before: Ticks,
    waiting: Vec<Waiting>,
    /// When the newest snapshot was written; for one loaded at startup, the time of its last entry.
    written_ms: u64,
}

#[derive(Debug)]
struct InFlight {
    header: SnapshotHeader,
    keep_after: EntryId,
    /// The file is durable, and storage has yet to register it.
    is_written: bool,
    /// The free space at the start, if it was low; otherwise 0.
    scarce_bytes: u64,
    state_bytes: u64,
    work: u64,
}

/// A RAFT SNAPSHOT request, which needs a snapshot that covers `upto`.
#[derive(Debug)]
struct Waiting {
    upto: Index,
    deadline: Ticks,
    local: Local,
}

impl Compaction {
    /// The state must be that of the newest snapshot, or empty without one.
    pub(crate) fn new(cx: &Context) -> Compaction {
        Compaction::after(cx, Summary::of(&cx.store))
    }

    /// For a state that may be ahead of the newest snapshot.
    pub(crate) fn after(cx: &Context, snapshot: Summary) -> Compaction {
        Compaction {
            budget: LogBudget::new(cx),
            written_ms: snapshot.time_ms,
            state_bytes: snapshot.state_bytes,
            work: snapshot.work,
            ..Compaction::default()
        }
    }

    /// When the newest snapshot was written, in milliseconds since 1970-01-01 UTC; 0 without one.
    pub(crate) fn written_ms(&self) -> u64 {
        self.written_ms
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Why there is no newer snapshot, where the last one failed.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Completes the requests that a snapshot up to this index satisfies.
    fn on_available(&mut self, last: Index) {
        self.failure = None;
        self.failed_free_bytes = 0;
        self.failed_state_bytes = 0;
        for waiting in self.waiting.extract_if(.., |waiting| waiting.upto <= last) {
            waiting.local.reply(Reply::Ok);
        }
    }

    fn reply_all(&mut self, reply: &Reply) {
        for waiting in self.waiting.drain(..) {
            waiting.local.reply(reply.clone());
        }
    }

    /// Fails the requests whose deadline has passed. The snapshot continues.
    fn time_out(&mut self, now: Ticks) {
        let overdue = self.waiting.extract_if(.., |waiting| waiting.deadline <= now);
        for waiting in overdue {
            let text = "the snapshot is still being written; it is complete when snapshot_index in RAFT STATUS \
                 advances";
            waiting.local.reply(Reply::error(Code::UnknownResult, text));
        }
    }

    pub(crate) fn stop(&mut self) {
        let text = "the node is shutting down before the snapshot was written";
        self.reply_all(&Reply::error(Code::TryAgain, text));
    }

    /// RAFT SNAPSHOT: a snapshot of at least what is applied here now.
    pub(crate) fn request(&mut self, cx: &Context, local: Local) {
        let upto = Index(cx.store.applied());
        if upto == Index(0) {
            let text = "this node has no state yet: it is waiting for a majority to confirm what is committed; \
                 nothing was written";
            return local.reply(Reply::error(Code::ClusterDown, text));
        }
        if cx.raft.snapshot().last.index >= upto {
            // The existing snapshot is current. Clients that poll LASTSAVE must still see it advance.
            self.written_ms = cx.now.wall_ms;
            return local.reply(Reply::Ok);
        }
        let deadline = cx.now.ticks.after(cx.options.snapshot_timeout_ms);
        let waiting = Waiting {
            upto,
            deadline,
            local,
        };
        self.waiting.push(waiting);
    }

    /// Whether an automatic snapshot is due.
    fn is_due(&self, cx: &Context, node: Conditions) -> bool {
        let log_bytes = cx.raft.log_bytes_after_snapshot() as u64;
        let limit = cx.options.snapshot_log_bytes;
        let interval = snapshot_interval(cx, node.free_bytes);
        match node.is_diverged {
            // A diverged state must not replace its log, unless the log is nearly full: this node would then stop
            // acknowledging entries, and the quorum may need it.
            true => log_bytes > interval.saturating_add(limit.saturating_mul(2)),
            false if node.is_low_on_space => {
                // On the disk short entries take several times their length.
                let frees_space = log_bytes > limit / 16 || self.has_obsolete_data(cx, log_bytes);
                self.may_fit(cx, node) && (frees_space || cx.raft.wants_snapshot())
            }
            false => {
                cx.raft.wants_snapshot()
                    || log_bytes > interval
                    || self.is_replay_slow(cx)
                    || (self.early_at <= cx.now.ticks && outweighs_state(cx))
                    || self.skip_past.is_some()
                    || (crowds_disk(cx, node.free_bytes) && self.has_obsolete_data(cx, log_bytes))
            }
        }
    }

    /// Whether the entries since the newest snapshot take much longer to apply than the state takes to load.
    fn is_replay_slow(&self, cx: &Context) -> bool {
        cx.store.written_bytes().saturating_sub(self.work) > work_interval(cx)
    }

    /// Takes a snapshot even if the newest is current, because files are lost. An earlier one may have failed for that.
    pub(in crate::node) fn replace_snapshot(&mut self, cx: &mut Context, node: Conditions) {
        cx.raft.snapshot_lost(cx.raft.snapshot().last);
        if !node.is_low_on_space {
            self.not_before = cx.now.ticks;
        }
    }

    /// Ends the wait for a snapshot of a state that its log outweighs. Returns whether such a snapshot is to come.
    pub(in crate::node) fn hurry(&mut self, cx: &Context, node: Conditions) -> bool {
        self.early_at = cx.now.ticks;
        outweighs_state(cx) && self.failure.is_none() && self.is_due(cx, node)
    }

    /// Forgets the last failure. If a snapshot is still due, the next attempt shows whether it fits.
    pub(crate) fn on_space_recovered(&mut self, cx: &Context, node: Conditions) {
        if !self.is_due(cx, node) {
            self.failure = None;
        }
    }

    /// A follower that is low on space may have none for the entries that precede a large delete. The leader sends it a
    /// new snapshot instead, if that is much smaller.
    pub(crate) fn shortcut_backlogs(&mut self, cx: &Context) {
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
        let too_little = self.failed_free_bytes;
        cx.store.bytes() < node.free_bytes.max(SMALL_STATE_BYTES)
            || node.free_bytes > too_little + too_little / 8
            || self.has_shrunk_since_failure(cx)
    }

    fn has_shrunk_since_failure(&self, cx: &Context) -> bool {
        cx.store.bytes() < self.failed_state_bytes / 4 * 3
    }

    pub(crate) fn deadline(&self, cx: &Context, node: Conditions) -> Option<Ticks> {
        let is_late = self.in_flight.is_none() && self.not_before > cx.now.ticks;
        let retry = (is_late && self.is_due(cx, node)).then_some(self.not_before);
        let waiting = self.waiting.iter().map(|waiting| waiting.deadline);
        let early = (self.early_at > cx.now.ticks && outweighs_state(cx)).then_some(self.early_at);
        retry.into_iter().chain(early).chain(waiting).min()
    }

    /// The time until which writes have to wait, so that neither the log nor the memory fills up, and the cause.
    pub(crate) fn pause(&self) -> Option<(Ticks, WriteDelay)> {
        self.budget.pause()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Starts a snapshot if one is needed, and truncates the log. Returns whether there is more to do.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        node: Conditions,
        feeds: &Feeds,
        host: &mut impl Host,
    ) -> bool {
        self.time_out(cx.now.ticks);
        let may_begin = self.not_before <= cx.now.ticks || self.has_shrunk_since_failure(cx);
        let is_wanted = !self.waiting.is_empty() || (may_begin && self.is_due(cx, node));
        if self.in_flight.is_none() && is_wanted {
            self.begin_snapshot(cx, node, feeds, host);
        }
        let interval = snapshot_interval(cx, node.free_bytes);
        let is_writing = self.is_writing() || cx.memory.ledger().is_saving();
        self.budget.update(cx, interval, is_writing);
        self.truncate_step(cx, host) || self.schedule_truncation(cx, node)
    }

    fn begin_snapshot(&mut self, cx: &Context, node: Conditions, feeds: &Feeds, host: &mut impl Host) {
        let applied = Index(cx.store.applied());
        let header = cx.raft.snapshot_header(applied);
        let Some(header) = header.filter(|_| cx.founding.allows_snapshot_of(&cx.store)) else {
            self.not_before = cx.now.ticks.after(RETRY_MS);
            let text = "no snapshot can be taken at the moment; try again later";
            return self.reply_all(&Reply::error(Code::TryAgain, text));
        };
        // For followers that lag a little. More may be committed than is applied.
        let kept_bytes = if node.is_low_on_space {
            0
        } else {
            usize::try_from(cx.options.snapshot_log_bytes / 4).unwrap_or(usize::MAX)
        };
        // Those bytes may hold hours of work, which a follower should not have to repeat either.
        let previous = self.is_replay_slow(cx).then(|| cx.raft.snapshot().last.index);
        let index = cx
            .raft
            .index_before_last_bytes(kept_bytes)
            .max(previous.unwrap_or_default())
            .max(self.skip_past.take().map_or(Index(0), Index::next))
            .min(header.last.index);
        let term = cx.raft.log().term_at(index).unwrap_or_default();
        self.in_flight = Some(InFlight {
            header: header.clone(),
            keep_after: EntryId { term, index },
            is_written: false,
            work: cx.store.written_bytes(),
            state_bytes: cx.store.bytes(),
            scarce_bytes: if node.is_low_on_space { node.free_bytes } else { 0 },
        });
        let history = feeds.with_history(Clone::clone);
        host.take_snapshot(header, cx.store.view(), history);
    }

    /// The log in memory must continue from the newest or the next snapshot, so that followers can catch up.
    fn may_drop_upto(&self, cx: &Context, node: Conditions) -> Index {
        let can_take_another = !node.is_low_on_space && !node.is_diverged && self.failure.is_none();
        match &self.in_flight {
            _ if !can_take_another => cx.raft.snapshot().last.index,
            Some(in_flight) => in_flight.header.last.index,
            None => Index(cx.store.applied()),
        }
    }

    /// Truncates an overlong log from the next iteration on, so that checks of this one still find the applied entries.
    fn schedule_truncation(&mut self, cx: &Context, node: Conditions) -> bool {
        let end = cx.raft.log().end(cx.raft.log().last().index);
        if end.abs_diff(self.busy_end) >= QUIET_BYTES {
            (self.busy_end, self.quiet_at) = (end, cx.now.ticks.after(QUIET_MS));
        }
        let is_quiet = self.quiet_at <= cx.now.ticks;
        let limit = max_log_bytes_in_memory(cx, is_quiet);
        if self.truncation.is_some() || cx.raft.log_bytes() <= limit {
            return false;
        }
        let may_drop_upto = self.may_drop_upto(cx, node);
        let first = cx.raft.log().first_index();
        // Uncommitted entries count toward the size, but cannot be dropped.
        if cx.raft.index_before_last_bytes(limit).min(may_drop_upto) < first {
            return false;
        }
        if is_quiet && has_lagging_follower(cx) {
            self.quiet_at = cx.now.ticks.after(QUIET_MS);
            return true;
        }
        // Drop a little extra, so that truncation is infrequent.
        let extra = if is_alone(cx) { limit / 2 } else { limit / 16 };
        let upto = cx.raft.index_before_last_bytes(limit - extra);
        self.truncation = Some(upto.min(may_drop_upto));
        true
    }

    /// Returns whether more entries can be dropped immediately.
    fn truncate_step(&mut self, cx: &mut Context, host: &mut impl Host) -> bool {
        let Some(upto) = self.truncation else { return false };
        let first = cx.raft.log().first_index();
        let step_end = Index(first.0 + DROP_MAX - 1).min(upto);
        cx.raft.drop_log(step_end);
        let base = cx.raft.log().base();
        // A node that does not know its cluster yet must start from its snapshot: see `Founding`.
        if base.index >= first && base.index > cx.raft.snapshot().last.index && cx.founding.is_done() {
            host.mark_applied(base);
        }
        let is_dropped = cx.raft.log().first_index() > step_end;
        if is_dropped && step_end == upto {
            self.truncation = None;
            return false;
        }
        is_dropped
    }

    pub(crate) fn on_written(
        &mut self,
        cx: &Context,
        header: &SnapshotHeader,
        result: Result<Committed, String>,
        host: &mut impl Host,
    ) {
        match result {
            Ok(committed) => {
                // A node that stores no data has skipped the file.
                if committed.size_bytes > 0 {
                    tracing::info!(last = %header.last, bytes = committed.size_bytes, "snapshot written");
                }
                self.written_ms = cx.now.wall_ms;
                let in_flight = self.in_flight.as_mut();
                let keep_after = in_flight.map_or(EntryId::default(), |in_flight| {
                    in_flight.is_written = true;
                    in_flight.keep_after
                });
                host.adopt_snapshot(committed, keep_after);
            }
            Err(reason) => {
                tracing::warn!(last = %header.last, reason, "failed to write a snapshot; the log was not compacted");
                self.on_failed(reason.clone(), host);
                let in_flight = self.in_flight.take();
                self.failed_state_bytes = in_flight.as_ref().map_or(0, |in_flight| in_flight.state_bytes);
                self.failed_free_bytes = in_flight.map_or(0, |in_flight| in_flight.scarce_bytes);
                self.not_before = cx.now.ticks.after(RETRY_MS);
                let text = format!("failed to write a snapshot ({reason}); the log was not compacted");
                self.reply_all(&Reply::error(Code::Err, plain_error(&text)));
            }
        }
    }

    pub(crate) fn on_failed(&mut self, reason: String, host: &mut impl Host) {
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

    pub(crate) fn on_adopted(
        &mut self,
        cx: &mut Context,
        node: Conditions,
        last: EntryId,
        host: &mut impl Host,
    ) {
        if node.is_low_on_space {
            // The spares include the segments that compaction has just freed.
            host.release_spares();
        }
        // The leader may have sent one up to the same entry while this node writes its own.
        let is_ours = |in_flight: &mut InFlight| in_flight.is_written && in_flight.header.last == last;
        if let Some(in_flight) = self.in_flight.take_if(is_ours) {
            cx.raft.snapshot_taken(in_flight.header);
            self.prefer_smaller_snapshot(cx, in_flight.state_bytes);
            self.state_bytes = in_flight.state_bytes;
            self.work = in_flight.work;
            self.early_at = cx.now.ticks.after(EARLY_INTERVAL_MS);
            self.truncation = Some(in_flight.keep_after.index);
            self.truncate_step(cx, host);
        }
        self.on_available(last.index);
        if node.is_diverged {
            // A diverged state is never sent. If it proves correct, another snapshot is taken.
            cx.raft.snapshot_lost(last);
        }
    }

    /// The leader's snapshot has replaced the state.
    pub(crate) fn on_replaced(&mut self, cx: &Context, last: EntryId) {
        self.truncation = None;
        self.state_bytes = cx.store.bytes();
        // The new store has a count of its own.
        self.work = cx.store.written_bytes();
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.work = self.work;
        }
        self.written_ms = cx.now.wall_ms;
        self.on_available(last.index);
    }
}

fn is_alone(cx: &Context) -> bool {
    cx.raft.membership().has_only(cx.raft.id())
}

/// Whether a follower that responds still needs more than a quiet log is certain to keep.
fn has_lagging_follower(cx: &Context) -> bool {
    let log = cx.raft.log();
    cx.raft.status().followers.iter().any(|follower| {
        follower.silent_ms < QUIET_MS
            && log.size_bytes(follower.match_index, log.last().index) as u64 > QUIET_BYTES / 2
    })
}

/// The size limit of the log in memory. A follower that lags further needs a snapshot, so the limit grows with the
/// state, and covers the bytes in flight, of which a quiet log has few. It leaves most of the process's memory to the
/// state.
fn max_log_bytes_in_memory(cx: &Context, is_quiet: bool) -> usize {
    let limit = cx.options.snapshot_log_bytes;
    let least = match cx.options.scales_log {
        // A truncation goes below the limit, and must still leave what a follower lacks.
        true => SCALED_MIN_BYTES
            .max(cx.store.bytes())
            .max(2 * unreplicated_bytes(cx, |_| true) as u64),
        false => u64::MAX,
    };
    let for_state = (cx.store.bytes() / 16).clamp(least.min(limit / 4), limit);
    let for_state = usize::try_from(for_state).unwrap_or(usize::MAX);
    let in_flight = cx.raft.max_bytes_under_way();
    let for_followers = if is_quiet {
        QUIET_BYTES as usize
    } else {
        usize::MAX
    };
    let most = if is_alone(cx) { ALONE_BYTES } else { usize::MAX };
    let wanted = for_state.max(for_followers.min(4 * in_flight)).min(most);
    match cx.memory.buffer_bytes().0 {
        bytes if bytes >= wanted.min(in_flight) => wanted.min(bytes),
        bytes => wanted
            .min(in_flight)
            .min(bytes.max(unreplicated_bytes(cx, |id| cx.raft.is_active(id)).saturating_mul(2))),
    }
}

/// The most of the log that one of the chosen followers lacks.
fn unreplicated_bytes(cx: &Context, is_chosen: impl Fn(NodeId) -> bool) -> usize {
    let (raft, log) = (&cx.raft, cx.raft.log());
    let chosen = raft
        .membership()
        .addresses
        .keys()
        .copied()
        .filter(|id| *id != raft.id() && is_chosen(*id));
    let slowest = chosen
        .filter_map(|id| Some(raft.progress_of(id)?.match_index))
        .min();
    slowest.map_or(0, |index| {
        log.size_bytes(index.max(log.base().index), log.last().index)
    })
}
