//! Lets a state machine end the log at a committed entry, and continue it at a much higher index.
//!
//! Every server that applies that entry derives the same snapshot from it, with the entry's term and the higher index,
//! and installs it. Later entries of the old range are void, even if they were committed, so they must hold nothing
//! that a client was promised.
//!
//! A server in the old range can still be elected, and those in the new range acknowledge its entries as compacted. It
//! then learns only what is true, that the final entry is committed, and skips too. Once an entry of the new range is
//! committed, the election restriction excludes the old range, because no leader appends to both in one term.

use super::journal::StepDown;
use super::node::{Raft, Role};
use super::types::{Index, Term};

/// The least distance of a skip: far more than leaders can append before they have skipped. That is a few entries per
/// election, or the padding of a gap.
pub(crate) const SKIP_DISTANCE_MIN: u64 = 100_000;

impl Raft {
    /// Lets an empty server install a first state from outside its cluster, whose snapshot has this term.
    /// [`Raft::install_snapshot`] must follow at once. No other server can lead, so this one campaigns early.
    pub(crate) fn begin_in(&mut self, term: Term) {
        self.become_follower(term.max(self.hard_state.term), None);
        if let Role::Follower(follower) = &mut self.role {
            follower.election_deadline = self.now.after(self.options.heartbeat_interval_ms);
        }
    }

    /// Voids the entries after the committed entry `end`. [`Raft::install_snapshot`] must follow at once.
    pub(crate) fn end_log_at(&mut self, end: Index) {
        (self.commit_index, self.last_applied) = (end, end);
        if !self.is_leader() {
            return self.become_follower(self.hard_state.term, None);
        }
        self.step_down(StepDown::Skipped);
        if let Role::Follower(follower) = &mut self.role {
            follower.election_deadline = self.now;
        }
    }
}
