//! Gives half of the seeds `raft.commit_mode = "memory"`.
//!
//! All checks of the workloads apply in that mode too, through crashes of all voters. They assume that no acknowledged
//! write is lost, and that a leader is elected in the end. In the few runs whose faults break either as the manual
//! allows, the phases with these workloads end there. `blackout` has clients that expect losses.

use std::panic::{self, UnwindSafe};

use raftline::raft::NodeId;
use raftline::unstable::base::rng::Rng;

use super::{MS, Mark, Report, SCHEDULE_STEP, World};

/// Unwinds the loops of the phases.
struct CutShort;

/// Both the seeds with one phase and those with three take turns.
pub(super) fn is_chosen(seed: u64) -> bool {
    seed % SCHEDULE_STEP % 4 >= 2
}

pub(super) fn unless_cut_short(phases: impl FnOnce() -> Report + UnwindSafe) -> Report {
    panic::catch_unwind(phases).unwrap_or_else(|cause| match cause.is::<CutShort>() {
        true => Report {
            is_cut_short: true,
            ..Report::default()
        },
        false => panic::resume_unwind(cause),
    })
}

impl World {
    pub(super) fn choose_commit_mode(&mut self) {
        if is_chosen(self.seed) {
            let mut rng = Rng::new(Rng::new(self.seed ^ u64::from_le_bytes(*b"inmemory")).next_u64());
            self.setup.commit_in_memory(&mut rng);
            self.setup.mixes_commit_modes = rng.one_in(6);
            self.checker.unsynced.is_allowed = true;
        }
    }

    pub(super) fn note_start(&mut self, id: u64) {
        let leader = self
            .newest_leader()
            .and_then(|id| self.nodes[&id].process.as_ref());
        let leader = leader.map(|process| process.machine().raft());
        self.checker.unsynced.on_start(&self.nodes[&id], leader);
    }

    /// The invariants have allowed a new leader to lack committed entries.
    pub(super) fn on_loss(&mut self) {
        self.say(Mark::World, |_| {
            "entries that were committed in memory are lost".into()
        });
        if !self.outlives_loss {
            panic::resume_unwind(Box::new(CutShort));
        }
        self.readers.is_void = true;
    }

    /// After the faults, waits until the cluster can do without a voter again. It has no leader for good if one was
    /// wiped or shut down, and the others have all crashed.
    pub(super) fn await_end_of_doubt(&mut self) {
        let end = self.now + self.revival_us();
        loop {
            let may_doubt = |id: &NodeId| {
                let node = &self.nodes[&id.0];
                node.is_doubting() || node.process.is_none() && !node.is_retired && node.disk.may_be_flagged()
            };
            let members = self.checker.membership();
            let Some(doubter) = members.voters.iter().copied().find(may_doubt) else {
                return;
            };
            if self.now >= end {
                let lacks_voter = self.memberships_in_force().any(|membership| {
                    let is_gone = |id: &NodeId| {
                        let (node, bound) = (&self.nodes[&id.0], membership.incarnations.get(id));
                        node.is_retired || bound.map_or(node.life > 0, |bound| *bound != node.incarnation)
                    };
                    membership.voters.union(&membership.outgoing).any(is_gone)
                });
                assert!(
                    lacks_voter && self.newest_leader().is_none(),
                    "liveness: the faults have stopped, and node {doubter} still doubts its log"
                );
                panic::resume_unwind(Box::new(CutShort));
            }
            self.run_until(self.now + 50 * MS);
        }
    }
}
