//! The second phase of a seed: a cluster that has recovered from its faults must serve every workload.
//!
//! No request may fail or be slow, no connection may close, no election may start, and no element may return to its
//! queue. The processes that lived through the faults keep running, unless their settings rule that out.

use super::bounds::Bounds;
use super::{Event, MS, Mark, Report, World};
use crate::simulator::disk::End;
use crate::simulator::node::Setup;

pub(super) const NAME: &str = "a healthy cluster serves";

pub(super) const BOUNDS: Bounds = Bounds {
    reply_ms: 250,
    pipelined_ms: 250,
    blocking_ms: 250,
    errors: &[],
    may_close: false,
    may_restart: false,
};

/// Longer than the time after which an unconfirmed pop returns.
const DURATION_US: u64 = 8000 * MS;

/// With a shorter interval, a node whose cache fills its memory is always writing a snapshot, and cannot append.
const FULL_NODE_SNAPSHOT_LOG_BYTES: u64 = 30_000;

impl World {
    pub(super) fn check_healthy(&mut self, report: &mut Report) {
        self.stabilize_network();
        if self.needs_other_settings() {
            // Corruption that no start has read yet would be another fault.
            if self.members().iter().any(|id| self.nodes[id].disk.is_impaired()) {
                return;
            }
            self.restart_with_default_limits();
        }
        self.await_ready_members();
        self.agree();
        // A client that leaves during its wait can undo an offer, so those of the last phase must be gone first.
        self.groups
            .awaited()
            .for_each(|pending| pending.connection.close());
        self.settle_pops();
        self.say(Mark::World, |_| "the cluster is healthy".into());
        let (term, returns) = (self.newest_term(), self.readers.returns.count());
        self.impose_bounds(NAME, |_| BOUNDS);
        self.start_workloads();
        self.run_until(self.now + DURATION_US);
        self.stop_workloads();
        report.healthy_requests = self.lift_bounds();
        assert!(
            self.newest_term() == term,
            "{NAME}: an election has ended term {term}"
        );
        assert!(
            self.readers.returns.count() == returns,
            "{NAME}: an element has returned"
        );
        self.check_workloads(report);
    }

    /// Whether a limit is too low for the workloads, or a preferred voter has yet to take over.
    fn needs_other_settings(&self) -> bool {
        let is_preferred = |id: &u64| self.nodes[id].priority > self.leader_priority();
        self.setup.max_pending < Setup::as_released().max_pending
            || self.setup.is_tight
            || self.setup.max_log_bytes < usize::MAX
            || self.setup.snapshot_log_bytes < self.least_snapshot_log_bytes()
            || self.members().iter().any(is_preferred)
    }

    fn least_snapshot_log_bytes(&self) -> u64 {
        match self.setup.resident_limit_bytes {
            0 => 0,
            _ => FULL_NODE_SNAPSHOT_LOG_BYTES,
        }
    }

    fn restart_with_default_limits(&mut self) {
        self.say(Mark::World, |_| {
            "the members restart with the default limits".into()
        });
        (self.setup.max_pending, self.setup.is_tight) = (Setup::as_released().max_pending, false);
        self.setup.max_log_bytes = usize::MAX;
        let least_bytes = self.least_snapshot_log_bytes();
        for id in self.members() {
            self.end(id, End::Killed);
            let node = self.node(id);
            (node.priority, node.snapshot_log_bytes) = (0, node.snapshot_log_bytes.max(least_bytes));
            self.at(self.now + 10 * MS, Event::Start(id));
        }
    }

    pub(super) fn await_ready_members(&mut self) {
        let end = self.now + self.revival_us();
        while let Some((id, reason)) = self.unready_members().pop_first() {
            assert!(
                self.now < end,
                "liveness: node {id} does not become ready: {reason}"
            );
            self.run_until(self.now + 50 * MS);
        }
    }
}
