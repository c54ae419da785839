//! Applies an entry that would stall the event loop to a copy of the state, in the background.
//!
//! The node meanwhile sends heartbeats, votes, appends to its log and serves the previous state. Later entries wait.
//!
//! `kv::apply::pace` estimates an entry's work. If that depends on a large collection, the node first tries the entry
//! on a copy, with a budget of a few milliseconds. An entry that needs more, or is longer than 1 MiB, runs in the
//! entry thread. After a minute on one entry, the node stops notifying systemd's watchdog.

use std::sync::{Arc, Mutex};

use crate::base::backoff::Backoff;
use crate::base::lock;
use crate::kv::{LogEntry, Pace, Reply, Store};
use crate::node::context::{Context, Host};
use crate::raft::{Index, Payload, Ticks};

/// An entry that takes this long counts as hung, unless the execution budget permits more.
const HANG_MS: u64 = 60_000;

/// The entry that is being applied in the background, if any.
#[derive(Debug, Default)]
pub(super) struct SlowEntry {
    job: Option<Job>,
    attempts: Backoff,
}

#[derive(Debug)]
struct Job {
    started: Ticks,
    result: Arc<Mutex<Option<(Store, Reply)>>>,
}

impl SlowEntry {
    /// Decides where the next entry is applied.
    #[inline]
    pub(super) fn pace(&mut self, cx: &Context, time_ms: u64, entry: &LogEntry) -> Pace {
        cx.store
            .pace_with(&mut self.attempts, time_ms, entry, cx.options.apply_written_bytes)
    }

    /// Starts to apply the next entry, which is a command.
    pub(super) fn start(&mut self, cx: &mut Context, host: &mut impl Host) {
        let job = self.job.insert(Job {
            started: cx.now.ticks,
            result: Arc::default(),
        });
        cx.raft.hold_committed(true);
        let index = Index(cx.store.applied()).next();
        let (mut store, slot) = (cx.store.clone(), Arc::clone(&job.result));
        if let Some(Payload::Command(bytes)) = cx.raft.log().entry(index).map(|entry| entry.payload.clone()) {
            host.run_entry(Box::new(move || {
                *lock(&slot) = store.replay(index.0, bytes).ok().map(|reply| (store, reply));
            }));
        }
    }

    /// Has the Raft core deliver the entry again once the host is done with it.
    #[inline]
    pub(super) fn poll(&self, cx: &mut Context) {
        if self
            .job
            .as_ref()
            .is_some_and(|job| Arc::strong_count(&job.result) == 1)
        {
            cx.raft.hold_committed(false);
        }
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

    pub(super) fn hangs(&self, cx: &Context) -> bool {
        self.has_run_for(cx, HANG_MS.max(cx.stall_max_ms()))
    }

    #[inline]
    pub(super) fn has_run_for(&self, cx: &Context, ms: u64) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| cx.now.ticks.since(job.started) >= ms)
    }
}
