//! Remembers when the cluster was last not healthy. Only such trouble explains a returned element or an ended wait.

use raftline::raft::{Index, Term};

use super::{MS, World};
use crate::simulator::node::slowest_us;

/// A packet, a write to the log or an entry that takes longer counts as trouble.
const PROMPT_US: u64 = 10 * MS;

#[derive(Default)]
pub(super) struct Trouble {
    /// Until when something was not as in a healthy cluster: a fault, a delay, an election, a change of the membership,
    /// or a client that has left during its wait.
    until: u64,
    /// The newest term, the number of memberships, and the commit index at the last sweep.
    last_seen: (Term, usize, Index),
}

impl World {
    pub(super) fn note_trouble(&mut self, until: u64) {
        self.trouble.until = self.trouble.until.max(until);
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
        let now = self.now;
        let writing_us = process.persists_since.map_or(0, |since| now - since);
        let busy_until = process
            .effects
            .busy_until()
            .filter(|until| *until > now + PROMPT_US);
        // A node that has reached its limit on requests may reject its own calls.
        if writing_us > PROMPT_US || busy_until.is_some() || process.was_full {
            self.note_trouble(busy_until.unwrap_or(now));
        }
    }

    /// Call it in each sweep, before the checks.
    pub(super) fn review_trouble(&mut self) {
        for id in self.ids() {
            self.observe_delays(id);
        }
        let committed = self.checker.invariants.commit_index();
        let is_behind = |id: &u64| {
            let process = self.nodes[id].process.as_ref();
            process.is_none_or(|process| process.machine().applied().0 < self.trouble.last_seen.2)
        };
        if self.has_changed_hands() || self.members().iter().any(is_behind) {
            self.note_trouble(self.now);
        }
        self.trouble.last_seen = (self.newest_term(), self.checker.memberships.len(), committed);
    }

    fn has_changed_hands(&self) -> bool {
        let (term, memberships, _) = self.trouble.last_seen;
        term != self.newest_term() || memberships != self.checker.memberships.len()
    }

    /// Whether the cluster has been healthy for so long that no earlier trouble can still end a wait.
    pub(super) fn is_untroubled(&self) -> bool {
        self.is_untroubled_for(0)
    }

    /// Like [`World::is_untroubled`], for trouble that shows this much later.
    pub(super) fn is_untroubled_for(&self, delay_ms: u64) -> bool {
        let lasts_ms = delay_ms + self.setup.request_timeout_ms + self.setup.election_timeout_ms;
        self.now > self.trouble.until + slowest_us(lasts_ms * MS, self.setup.drift_max_ppm)
            && !self.has_changed_hands()
    }
}
