//! Applies an entry that would stall the event loop to a copy of the state, in the background.
//!
//! The node meanwhile sends heartbeats, votes, appends to its log and serves the previous state. Later entries wait.

use std::sync::{Arc, Mutex};

use crate::base::lock;
use crate::kv::{Reply, Store};
use crate::node::context::{Context, Host};
use crate::raft::{Index, Payload, Ticks};

/// An entry that takes this long counts as hung. The slowest permitted ones take seconds.
const HANG_MS: u64 = 60_000;

/// A leader may be this many times slower than another member.
const OVERDUE_FACTOR: u64 = 4;

/// Slow entries that keep writes waiting for this long count as an outage.
const OUTAGE_MS: u64 = 250;

/// The entry that is being applied in the background, if any.
#[derive(Debug, Default)]
pub(super) struct SlowEntry {
    job: Option<Job>,
    /// When the first slow entry started since the node last had applied all committed entries.
    behind_since: Option<Ticks>,
}

#[derive(Debug)]
struct Job {
    index: Index,
    started: Ticks,
    /// The time for which no other member is known to have finished either.
    shared_ms: u64,
    result: Arc<Mutex<Option<(Store, Reply)>>>,
}

impl SlowEntry {
    /// Starts to apply the next entry, which is a command.
    pub(super) fn start(&mut self, cx: &mut Context, host: &mut impl Host) {
        let job = self.job.insert(Job {
            index: Index(cx.store.applied() + 1),
            started: cx.now.ticks,
            shared_ms: 0,
            result: Arc::default(),
        });
        self.behind_since.get_or_insert(cx.now.ticks);
        cx.raft.hold_committed(true);
        let (mut store, index, slot) = (cx.store.clone(), job.index, Arc::clone(&job.result));
        if let Some(Payload::Command(bytes)) = cx.raft.log().entry(index).map(|entry| entry.payload.clone()) {
            host.run_entry(Box::new(move || {
                *lock(&slot) = store.replay(index.0, bytes).ok().map(|reply| (store, reply));
            }));
        }
    }

    /// Has the Raft core deliver the entry again once the host is done with it.
    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context) {
        if self
            .job
            .as_ref()
            .is_some_and(|job| Arc::strong_count(&job.result) == 1)
        {
            cx.raft.hold_committed(false);
        }
        self.behind_since
            .take_if(|_| cx.store.applied() >= cx.raft.commit_index().0);
    }

    /// Whether clients cannot renew their leases.
    pub(super) fn is_outage(&self, cx: &Context) -> bool {
        self.behind_since
            .is_some_and(|since| cx.now.ticks.since(since) >= OUTAGE_MS)
    }

    pub(super) fn is_started(&self) -> bool {
        self.job.is_some()
    }

    /// Returns the state after the entry and its reply, or `None` if the job was dropped or has failed.
    pub(super) fn finish(&mut self) -> Option<(Store, Reply)> {
        lock(&self.job.take()?.result).take()
    }

    /// Abandons the entry, because a snapshot has replaced the state.
    pub(super) fn cancel(&mut self, cx: &mut Context, host: &mut impl Host) {
        cx.raft.hold_committed(false);
        if let Some((store, _)) = self.finish() {
            host.discard(store.into());
        }
    }

    /// The replica polls for the result.
    pub(super) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        self.is_started().then(|| cx.now.ticks.after(1))
    }

    fn elapsed_ms(&self, cx: &Context) -> Option<u64> {
        self.job.as_ref().map(|job| cx.now.ticks.since(job.started))
    }

    /// Whether the node reports that it should not become the leader.
    pub(super) fn is_stalled(&self, cx: &Context) -> bool {
        self.elapsed_ms(cx)
            .is_some_and(|ms| ms >= cx.options.request_timeout_ms / 2)
    }

    /// Whether a leader transfers leadership, because the entry takes it far longer than it took another member. Call
    /// it regularly.
    pub(super) fn is_overdue(&mut self, cx: &Context) -> bool {
        let Some(job) = &mut self.job else { return false };
        let elapsed_ms = cx.now.ticks.since(job.started);
        if cx
            .member_reports()
            .all(|(_, received)| received.report.apply_stalled)
        {
            job.shared_ms = elapsed_ms;
        }
        elapsed_ms >= OVERDUE_FACTOR * job.shared_ms.max(cx.options.request_timeout_ms / 2)
    }

    pub(super) fn hangs(&self, cx: &Context) -> bool {
        self.elapsed_ms(cx).is_some_and(|ms| ms >= HANG_MS)
    }

    pub(super) fn problem(&self, cx: &Context) -> Option<String> {
        let job = self.job.as_ref().filter(|_| self.is_stalled(cx))?;
        Some(format!(
            "applying log entry {} has taken {} s so far, and requests wait for it: split very large commands; if \
             the other nodes have finished, check this machine's CPU and memory, and restart the node",
            job.index,
            cx.now.ticks.since(job.started) / 1000
        ))
    }
}
