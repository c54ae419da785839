//! The decisions that a server has made, with their reasons, for diagnostics. The algorithm never reads them.

use super::election::Phase;
use super::node::{Raft, Role};
use super::types::{Index, NodeId, Term, Ticks};

/// Further decisions are dropped until the driver takes these, which it need not do.
const JOURNAL_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    AdoptedTerm,
    Followed(NodeId),
    LostLeader(NodeId, LeaderLoss),
    Campaigned(Phase),
    Defeated(Phase),
    Elected {
        voters: Vec<NodeId>,
    },
    Voted {
        phase: Phase,
        candidate: NodeId,
        denial: Option<Denial>,
    },
    SteppedDown(StepDown),
    Truncated {
        first: Index,
        last: Index,
    },
}

/// How a follower lost its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderLoss {
    Disconnected,
    TimedOut { last_heard: Ticks },
    Superseded { last_heard: Ticks },
    Transferred,
}

/// Why a vote or pre-vote was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    StaleTerm,
    StaleLog,
    LiveLeader,
    AlreadyVoted,
    DiskStalled,
    Ineligible,
    NonMember,
}

/// Why a leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepDown {
    HigherTerm,
    NoQuorum,
    DiskStalled,
    Removed,
    Skipped,
}

impl Raft {
    #[cold]
    pub(super) fn note(&mut self, decision: Decision) {
        if self.journal.len() < JOURNAL_MAX {
            self.journal.push((self.hard_state.term, decision));
        }
    }

    /// Notes that this server gives up its leader, if it has one. `loss` receives the time of the last message.
    pub(super) fn note_leader_loss(&mut self, loss: impl FnOnce(Ticks) -> LeaderLoss) {
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader
        {
            self.note(Decision::LostLeader(leader, loss(follower.last_heard)));
        }
    }

    /// Notes what a higher term ends, before this server adopts it.
    pub(super) fn note_end_of_term(&mut self) {
        if self.is_leader() {
            self.note(Decision::SteppedDown(StepDown::HigherTerm));
        }
        self.note_leader_loss(|last_heard| LeaderLoss::Superseded { last_heard });
    }

    /// Returns the decisions since the last call, each with the term in which it was made.
    pub(crate) fn take_journal(&mut self) -> Vec<(Term, Decision)> {
        std::mem::take(&mut self.journal)
    }
}
