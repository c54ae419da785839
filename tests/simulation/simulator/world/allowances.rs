//! The causes for which checks make allowances. Each allowance applies only while the simulator knows of its cause.

use std::collections::{BTreeMap, BTreeSet};

use raftline::raft::{Index, Term};

use super::{MS, SWEEP_US, World};
use crate::simulator::node::slowest_us;

/// A packet, a write to the log or an entry that takes longer counts as trouble.
pub(super) const PROMPT_US: u64 = 10 * MS;

/// From this time on, the fastest clock may show that a write to the log is slow.
const SLOW_WRITE_US: u64 = 170 * MS;

#[derive(Default)]
pub(super) struct Allowances {
    /// Until when something was not as in a healthy cluster: a fault, a delay, an election, a change of the membership,
    /// or a client that has left during its wait.
    troubled_until: u64,
    /// The newest term, the number of memberships, and the commit index at the last sweep.
    last_seen: (Term, usize, Index),
    /// When a write to any log was last slow.
    slow_disk_at: Option<u64>,
    /// Since the last sweep: whether a script has stalled the log, and the nodes that have known a leader.
    has_stall: bool,
    led: BTreeSet<u64>,
    /// The nodes that were running a long script when they were last seen.
    executing: BTreeSet<u64>,
    /// When each node last had a reason to let its requests wait beyond their timeout.
    delayed_at: BTreeMap<u64, u64>,
    /// The end of the log of each node's leader at the last sweep.
    log_ends: BTreeMap<u64, Index>,
    /// The nodes that had not applied the previous sweep's end of the log by then.
    lagging: BTreeSet<u64>,
}

impl World {
    pub(super) fn note_trouble(&mut self, until: u64) {
        self.allowances.troubled_until = self.allowances.troubled_until.max(until);
    }

    /// Call it with the time at which a packet will arrive.
    pub(super) fn note_arrival(&mut self, at: u64) {
        if at > self.now + PROMPT_US {
            self.note_trouble(at);
        }
    }

    /// Call it before and after each iteration.
    pub(super) fn observe_delays(&mut self, id: u64) {
        let Some(process) = &self.nodes[&id].process else {
            return;
        };
        let (own, now) = (&mut self.allowances, self.now);
        let writing_us = process.persists_since.map_or(0, |since| now - since);
        let busy_until = process
            .effects
            .busy_until()
            .filter(|until| *until > now + PROMPT_US);
        if writing_us >= SLOW_WRITE_US {
            own.slow_disk_at = Some(now);
        }
        own.has_stall |= busy_until.is_some();
        match busy_until {
            Some(_) => own.executing.insert(id),
            None => own.executing.remove(&id),
        };
        if let Some(leader) = process.machine().raft().leader() {
            own.led.insert(id);
            // A leader that has died cannot report the end of its script, and late messages can keep its followers.
            own.has_stall |= own.executing.contains(&leader.0) && self.nodes[&leader.0].process.is_none();
        }
        // A node that has reached its limit on requests may reject its own calls.
        if writing_us > PROMPT_US || busy_until.is_some() || process.was_full {
            self.note_trouble(busy_until.unwrap_or(now));
        }
    }

    /// Call it in each sweep, before the checks.
    pub(super) fn review_allowances(&mut self) {
        for id in self.ids() {
            self.observe_delays(id);
        }
        self.note_crowded_writes();
        self.review_lag();
        let committed = self.checker.invariants.commit_index();
        let is_behind = |id: &u64| {
            let process = self.nodes[id].process.as_ref();
            process.is_none_or(|process| process.machine().applied().0 < self.allowances.last_seen.2)
        };
        if self.has_changed_hands() || self.members().iter().any(is_behind) {
            self.note_trouble(self.now);
        }
        let (last_seen, setup) = (
            (self.newest_term(), self.checker.memberships.len(), committed),
            &self.setup,
        );
        let own = &mut self.allowances;
        // The other nodes learn only from a report that the disk has recovered, which can take another sweep.
        let is_recent = |at| self.now - at <= 2 * SWEEP_US;
        let waits_for_disk = own.slow_disk_at.is_some_and(is_recent) && setup.disk_wait_ms > 0;
        let is_stalled = std::mem::take(&mut own.has_stall) && setup.execution_limits.is_some();
        // A node without a leader needs no disk and no script, but a quorum.
        let delayed = std::mem::take(&mut own.led)
            .into_iter()
            .filter(|_| waits_for_disk || is_stalled);
        own.delayed_at.extend(delayed.map(|id| (id, self.now)));
        own.last_seen = last_seen;
    }

    fn review_lag(&mut self) {
        let machine = |id: u64| Some(self.nodes.get(&id)?.process.as_ref()?.machine());
        let log_end = |id: u64| {
            Some(
                machine(machine(id)?.raft().leader()?.0)?
                    .raft()
                    .log()
                    .last()
                    .index,
            )
        };
        let own = &mut self.allowances;
        own.log_ends
            .retain(|id, end| machine(*id).is_some_and(|machine| machine.applied().0 < *end));
        own.lagging = own.log_ends.keys().copied().collect();
        own.log_ends = BTreeMap::from_iter(self.nodes.keys().filter_map(|id| Some((*id, log_end(*id)?))));
    }

    /// Whether a node has lately taken more than a sweep to apply what its leader had logged.
    pub(super) fn is_lagging(&self, id: u64) -> bool {
        self.allowances.lagging.contains(&id)
    }

    fn has_changed_hands(&self) -> bool {
        let (term, memberships, _) = self.allowances.last_seen;
        term != self.newest_term() || memberships != self.checker.memberships.len()
    }

    /// Whether the cluster has been healthy for so long that no earlier trouble can still end a wait.
    pub(super) fn is_untroubled(&self) -> bool {
        self.is_untroubled_for(0)
    }

    /// Like [`World::is_untroubled`], for trouble that shows this much later.
    pub(super) fn is_untroubled_for(&self, delay_ms: u64) -> bool {
        let lasts_ms = delay_ms + self.setup.request_timeout_ms + self.setup.election_timeout_ms;
        self.now > self.allowances.troubled_until + slowest_us(lasts_ms * MS, self.setup.drift_max_ppm)
            && !self.has_changed_hands()
    }

    /// Whether a node should have replied by now to a request that may take `timeout_ms` of its time. The request began
    /// at `since`, when the node had been paused for `paused_us`.
    ///
    /// While slow disks or a long script hold up the log, a request may wait longer, up to a bound. Its timeout starts
    /// again when the node learns that the delay is over.
    pub(super) fn is_overdue(&self, id: u64, (since, paused_us): (u64, u64), timeout_ms: u64) -> bool {
        let paused_us = self.nodes[&id].paused_us.saturating_sub(paused_us);
        let end = |start, ms| {
            start + slowest_us(ms * MS, self.setup.drift_max_ppm) * 11 / 10 + 500 * MS + paused_us
        };
        let stall_ms = self.setup.execution_limits.map_or(0, |(_, ms)| 3 * ms);
        let latest = end(since, timeout_ms + stall_ms.max(self.setup.disk_wait_ms));
        let delayed_at = self.allowances.delayed_at.get(&id);
        let extended = delayed_at.map(|at| end(*at, timeout_ms + 2 * self.setup.election_timeout_ms));
        self.now > end(since, timeout_ms).max(extended.unwrap_or(0).min(latest))
    }
}
