//! How far the log may grow between snapshots, and how fast while one is being written.
//!
//! A snapshot is due once the log is larger than the state (Diss. 5.1.2). Snapshots then write no more bytes than the
//! log does, however large the state is, and a restart replays a log of about the state's size. Short entries can
//! take long to apply, so their work has a limit too.
//!
//! `storage.snapshot_log_bytes` is the least for that. Unless it is set, a small state gets its snapshot earlier, once
//! the log outweighs it many times. Each entry then counts with the sector that it may fill, which also stands for the
//! time that a restart needs for it.
//!
//! On a small volume, a snapshot is due when the log has used half of the space above the reserve, provided that it
//! fits there too.
//!
//! If the log nears its limit before the snapshot is finished, the leader admits writes at the rate that would fill
//! the rest in one request timeout. They get `BUSY` only if the log still fills up.
//!
//! Followers report their memory only once a second, so the same rate limiter keeps writes within the memory of a
//! tight leader or quorum.
//!
//! A pause of the leader delays every write, because none may overtake another. So every node measures its own log
//! against the rate for memory, and while the log is ahead, large writes wait in their connections. The leader pauses
//! only if the log still gets more than [`BURST_MS`] ahead.

use crate::base::limits::{EXECUTION_MAX_BYTES, REPLY_MAX_BYTES};
use crate::node::context::{BURST_MS, Context, TURNOVER_MS};
use crate::node::memory::MemoryState;
use crate::raft::Ticks;
use crate::wire::member::WriteDelay;

/// Parked writes are retried at this granularity, so a pause may end this much late. The next one is shorter for it.
const PAUSE_CREDIT_MS: u64 = 20;

/// About what a leader reserves for each byte of an entry in flight.
const RESERVED_COPIES: u64 = 4;

/// What an entry may take on the disk beyond its size: each batch fills whole sectors.
const PADDING_MAX_BYTES: u64 = 512;

/// The log outweighs a state that it exceeds this many times.
const OUTWEIGHING_TIMES: u64 = 16;

/// It also outweighs the feed history, which is saved with each snapshot. A restart applies at most 240,000 entries.
const OUTWEIGHING_MIN_BYTES: u64 = 128 << 20;

/// The least work between two snapshots, in slices of the event loop: a few seconds.
const WORK_MIN_SLICES: u64 = 1024;

/// The work between two snapshots for each byte of the state: several times that of writing the byte to a snapshot.
const WORK_PER_STATE_BYTE: u64 = 128;

/// The work of entries that triggers a snapshot, in the unit of [`written_bytes`](crate::kv::Store::written_bytes).
#[inline]
pub(crate) fn work_interval(cx: &Context) -> u64 {
    let least = cx.options.apply_written_bytes.saturating_mul(WORK_MIN_SLICES);
    least.max(cx.store.bytes().saturating_mul(WORK_PER_STATE_BYTE))
}

/// The log growth that triggers a snapshot.
pub(crate) fn snapshot_interval(cx: &Context, free_bytes: u64) -> u64 {
    let (least, state_bytes) = (cx.options.snapshot_log_bytes, cx.store.bytes());
    if state_bytes <= least || cx.options.fixed_snapshot_interval {
        return least;
    }
    // The disk must still hold the snapshot, and the log that is appended while it is written.
    let needed = state_bytes.saturating_add(least).saturating_mul(2);
    match free_bytes.saturating_sub(cx.options.min_free_space_bytes) >= needed {
        true => state_bytes,
        false => least,
    }
}

/// The most that the log since the last snapshot may take on the disk.
#[inline]
fn padded_log_bytes(cx: &Context) -> u64 {
    let entries = cx.store.applied().saturating_sub(cx.raft.snapshot().last.index.0);
    (cx.raft.log_bytes_after_snapshot() as u64).saturating_add(entries.saturating_mul(PADDING_MAX_BYTES))
}

/// Whether a snapshot costs little beside the log that it would replace.
#[inline]
pub(crate) fn outweighs_state(cx: &Context) -> bool {
    let least = cx.store.bytes().saturating_mul(OUTWEIGHING_TIMES);
    cx.options.scales_log && padded_log_bytes(cx) > least.max(OUTWEIGHING_MIN_BYTES)
}

/// Whether the log since the last snapshot may have taken half of the space that it can have. It must leave the
/// reserve and space for a snapshot. If that no longer fits, taking it early would only enter the reserve sooner.
#[inline]
pub(crate) fn crowds_disk(cx: &Context, free_bytes: u64) -> bool {
    let left = free_bytes.checked_sub(cx.options.min_free_space_bytes.saturating_add(cx.store.bytes()));
    left.is_some_and(|left| padded_log_bytes(cx) > left)
}

/// Keeps the log from exhausting the memory of a tight node.
///
/// It is retained for a follower that catches up, which needs another snapshot otherwise, until the node is critical. A
/// critical follower stops appending while it writes a snapshot, because it cannot truncate its log until then.
#[inline]
fn bound_log(cx: &mut Context, is_writing_snapshot: bool) {
    let is_critical = cx.memory.state() == MemoryState::Critical;
    let is_bounded = is_critical || cx.memory.is_tight() && !cx.raft.has_follower_catching_up();
    cx.raft
        .limit_log_for_followers(is_bounded.then(|| cx.memory.buffer_bytes().0));
    cx.raft.pause_appends(is_critical && is_writing_snapshot);
}

/// What the memory allows a leader to append in one request timeout.
///
/// Even a write that adds no data takes memory until its copies are freed. That takes a moment, or as long as a
/// snapshot's view keeps replaced data alive, or a follower needs the log.
#[inline]
fn memory_rate(cx: &Context, appended: u64, is_writing_snapshot: bool) -> Option<(u64, WriteDelay)> {
    let mut paced_bytes = cx.paced_bytes()?;
    if !cx.raft.is_leader() {
        // The leader's rate is lower by what it has reserved for these entries, up to their share.
        paced_bytes -= (RESERVED_COPIES * appended).min(paced_bytes / 2);
    }
    let turnover = paced_bytes.saturating_mul(cx.options.request_timeout_ms) / TURNOVER_MS;
    let retained = match cx.memory.is_tight() && cx.raft.is_leader() {
        true if is_writing_snapshot => cx.memory.snapshot_headroom().zip(Some(WriteDelay::Snapshot)),
        true if cx.raft.has_follower_catching_up() => cx.memory.free_bytes().zip(Some(WriteDelay::CatchUp)),
        _ => None,
    };
    retained
        .filter(|(bytes, _)| *bytes < turnover)
        .or(Some((turnover, WriteDelay::Memory)))
}

/// Keeps Raft's log limit above the snapshot interval, and slows writers down before they reach it.
#[derive(Debug, Default)]
pub(crate) struct LogBudget {
    /// What is added to the configured limit.
    extra_bytes: u64,
    /// The size of the log at the last update.
    used_bytes: u64,
    /// When the bytes appended so far are paid for at the permitted rate.
    paid_at_us: u64,
    /// On a leader, what limits that rate, if anything does.
    cause: Option<WriteDelay>,
}

impl LogBudget {
    /// A recovered log was sized for a state that has yet to be rebuilt from it, and must not count as full.
    pub(crate) fn new(cx: &Context) -> LogBudget {
        let used_bytes = cx.raft.retained_log_bytes();
        LogBudget {
            extra_bytes: used_bytes.saturating_sub(cx.raft.log_limit() / 2),
            used_bytes,
            paid_at_us: 0,
            cause: None,
        }
    }

    pub(crate) fn update(&mut self, cx: &mut Context, interval: u64, is_writing_snapshot: bool) {
        let used_bytes = cx.raft.retained_log_bytes();
        let appended = used_bytes.saturating_sub(std::mem::replace(&mut self.used_bytes, used_bytes));
        let wanted = (interval - cx.options.snapshot_log_bytes) / 2 * 3;
        // After a large delete, the limit falls only once the log has been compacted.
        if wanted > self.extra_bytes || used_bytes <= interval {
            self.extra_bytes = wanted;
        }
        // One oversized entry could fill the log, and so stop all writes until the next snapshot.
        if appended > REPLY_MAX_BYTES as u64 && cx.execution_time_ms().is_some() {
            let most = wanted + 2 * EXECUTION_MAX_BYTES as u64;
            self.extra_bytes += appended.min(most.saturating_sub(self.extra_bytes));
        }
        cx.raft.extend_log_limit(self.extra_bytes);
        let left = cx.raft.log_limit().saturating_sub(used_bytes);
        let is_tight = left < cx.raft.log_limit().saturating_sub(interval) / 2;
        let in_log =
            (is_writing_snapshot && is_tight && cx.raft.is_leader()).then_some((left, WriteDelay::Log));
        bound_log(cx, is_writing_snapshot);
        let rates = in_log
            .into_iter()
            .chain(memory_rate(cx, appended, is_writing_snapshot));
        match rates.min_by_key(|(bytes, _)| *bytes) {
            None => (self.paid_at_us, self.cause) = (0, None),
            Some((left, cause)) if appended > 0 => {
                self.cause = Some(cause);
                self.charge(cx, appended, left);
            }
            Some(_) => {}
        }
        self.cause.take_if(|_| !cx.raft.is_leader());
        let ahead_ms = (self.paid_at_us / 1000).saturating_sub(cx.now.ticks.0);
        cx.memory.ledger().set_log_ahead_ms(ahead_ms);
    }

    pub(crate) fn pause(&self) -> Option<(Ticks, WriteDelay)> {
        self.cause.map(|cause| {
            (
                Ticks(self.paid_at_us.saturating_sub(self.burst_us()) / 1000),
                cause,
            )
        })
    }

    fn burst_us(&self) -> u64 {
        match self.cause {
            Some(WriteDelay::Memory) => BURST_MS * 1000,
            _ => 0,
        }
    }

    /// Permits the rate that would use up the `left` bytes in one request timeout. The rate falls as they do, but no
    /// pause exceeds a quarter of that timeout.
    fn charge(&mut self, cx: &Context, appended: u64, left: u64) {
        let timeout_us = cx.options.request_timeout_ms.saturating_mul(1000);
        let now_us = cx.now.ticks.0.saturating_mul(1000);
        let from_us = self.paid_at_us.max(now_us.saturating_sub(PAUSE_CREDIT_MS * 1000));
        let cost_us = appended.saturating_mul(timeout_us).div_ceil(left.max(1));
        self.paid_at_us = from_us
            .saturating_add(cost_us)
            .min(now_us.saturating_add(timeout_us / 4 + self.burst_us()));
    }
}
