//! A leader with a stalled disk yields, but only to servers whose disks work.
//!
//! It could keep committing without itself and never learn that its disk has failed (Diss. 10.2.1). An election needs
//! the disks of a quorum, however, so if those are stalled too, stepping down would only stop the reads as well.
//!
//! Earlier commits prove nothing, because the other disks may have stalled since. So the leader appends a no-op, and
//! yields if the others commit it within the stall timeout.

use super::health::Health;
use super::journal::StepDown;
use super::node::{Raft, Role};
use super::types::{Index, Payload, Ticks};

/// An entry that the leader's disk lacks, and that the others may commit without it.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskProbe {
    index: Index,
    /// The end of the current period of one stall timeout.
    until: Ticks,
    /// Whether the entry was appended in this period.
    is_fresh: bool,
}

impl Raft {
    #[inline]
    pub(super) fn check_disk(&mut self) {
        let is_stalled = self.is_disk_stalled();
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if !is_stalled {
            leader.disk_probe = None;
        } else if self.probe_other_disks() {
            self.yield_for_disk();
        }
    }

    /// Returns whether a quorum without this server is known to store entries.
    fn probe_other_disks(&mut self) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let mut probe = leader.disk_probe.unwrap_or(DiskProbe {
            index: self.durability.log_durable().next().min(self.log.last().index),
            until: self.now,
            is_fresh: false,
        });
        let is_fit = |id| self.peer_health(id) != Health::Unhealthy;
        let are_ahead = probe.index <= self.commit_index && self.successor().is_some_and(is_fit);
        if self.now < probe.until || self.is_transferring() {
            return are_ahead && probe.is_fresh;
        }
        probe.until = self.now.after(self.options.disk_stall_timeout_ms);
        probe.is_fresh = are_ahead;
        if are_ahead {
            probe.index = self.append_unchecked(Payload::Noop).index;
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.disk_probe = Some(probe);
        }
        false
    }

    /// Steps down once a successor has caught up, which spares the cluster an election timeout.
    fn yield_for_disk(&mut self) {
        if !self.is_transferring() && self.transfer(None).is_err() {
            return;
        }
        if matches!(&self.role, Role::Leader(leader) if leader.awaits_successor(self.now)) {
            return;
        }
        let timeout_ms = self.options.disk_stall_timeout_ms;
        tracing::error!(term = %self.hard_state.term, timeout_ms, "the disk is stalled; stepping down");
        self.step_down(StepDown::DiskStalled);
    }
}
