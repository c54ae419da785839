//! Read-only access to volatile state that [`Status`](super::Status) leaves out, for diagnostics.

use super::node::{Raft, Role};
use super::progress::{Progress, Sent, State};
use super::types::{NodeId, Ticks};

impl Raft {
    /// When the election timer expires; `None` on a leader.
    pub(crate) fn election_deadline(&self) -> Option<Ticks> {
        match &self.role {
            Role::Follower(follower) => Some(follower.election_deadline),
            Role::Candidate(candidate) => Some(candidate.deadline),
            Role::Leader(_) => None,
        }
    }

    /// A follower's replication state, if this server leads.
    pub(crate) fn progress_of(&self, peer: NodeId) -> Option<&Progress> {
        match &self.role {
            Role::Leader(leader) => leader.progress.get(&peer),
            Role::Follower(_) | Role::Candidate(_) => None,
        }
    }
}

impl Progress {
    pub(crate) fn state_name(&self) -> &'static str {
        match self.state {
            State::Probe { .. } => "probe",
            State::Replicate { .. } => "replicate",
            State::Snapshot(_) => "snapshot",
        }
    }

    /// The oldest AppendEntries requests in flight.
    pub(crate) fn oldest_requests(&self, max: usize) -> Vec<Sent> {
        match &self.state {
            State::Probe { outstanding, .. } => outstanding.iter().take(max).copied().collect(),
            State::Replicate { inflight } => inflight.iter().take(max).copied().collect(),
            State::Snapshot(_) => Vec::new(),
        }
    }
}
