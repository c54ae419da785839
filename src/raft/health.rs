//! The health of servers, as the host reports it, and how it guides the choice of a successor (Diss. 3.10).
//!
//! Health is advisory. Wrong or outdated information can cost availability, never safety.

use std::collections::BTreeMap;

use super::message::AppendEntries;
use super::node::{Raft, Role};
use super::quorum::majority_value;
use super::types::{Entry, Index, NodeId, Term, Ticks};

/// Whether a server could stay leader if it were elected. Ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Unhealthy,
    #[default]
    Unknown,
    Healthy,
}

/// What guides transfers of leadership.
#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    health: BTreeMap<NodeId, Health>,
    priorities: BTreeMap<NodeId, u32>,
    /// The last server known to have campaigned because a leader asked it to, and the term of its campaign.
    pub(super) invited: Option<(Term, NodeId)>,
}

/// A request with more bytes of committed entries than this is part of a backlog.
const BACKLOG_BYTES: usize = 64 << 10;

/// Which entries a follower appends to its log. It votes and responds to heartbeats under every policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendPolicy {
    All,
    /// Keep up, but do not catch up.
    NoBacklog,
    Paused,
}

impl AppendPolicy {
    pub(super) fn allows(self, request: &AppendEntries) -> bool {
        match self {
            AppendPolicy::All => true,
            AppendPolicy::NoBacklog => {
                let committed = request
                    .entries
                    .iter()
                    .filter(|entry| entry.id.index <= request.leader_commit);
                committed.map(Entry::size_bytes).sum::<usize>() <= BACKLOG_BYTES
            }
            AppendPolicy::Paused => false,
        }
    }
}

impl Raft {
    /// Replaces what is known about the health of the other servers.
    pub(crate) fn set_peer_health(&mut self, health: BTreeMap<NodeId, Health>) {
        self.succession.health = health;
    }

    pub(crate) fn peer_health(&self, peer: NodeId) -> Health {
        self.succession.health.get(&peer).copied().unwrap_or_default()
    }

    /// Replaces the priorities that decide between equally fit successors. The default is 0.
    pub(crate) fn set_peer_priorities(&mut self, priorities: BTreeMap<NodeId, u32>) {
        self.succession.priorities = priorities;
    }

    pub(crate) fn set_append_policy(&mut self, policy: AppendPolicy) {
        self.append_policy = policy;
    }

    /// While this is set, a follower appends nothing, whatever its policy.
    pub(crate) fn pause_appends(&mut self, is_paused: bool) {
        self.are_appends_paused = is_paused;
    }

    /// Whether this follower would append any entry that it is sent.
    pub(super) fn appends_freely(&self) -> bool {
        !self.are_appends_paused && self.append_policy != AppendPolicy::Paused && !self.is_log_blocked()
    }

    pub(crate) fn append_policy(&self) -> AppendPolicy {
        self.append_policy
    }

    /// Whether a stalled disk or a full log keeps this server from storing new entries.
    pub(crate) fn is_log_blocked(&self) -> bool {
        self.is_disk_stalled() || self.log_is_full()
    }

    /// Differs on every start.
    pub(crate) fn seed(&self) -> u64 {
        self.options.seed
    }

    pub(crate) fn election_timeout_ms(&self) -> u64 {
        self.options.election_timeout_ms
    }

    pub(crate) fn heartbeat_interval_ms(&self) -> u64 {
        self.options.heartbeat_interval_ms
    }

    /// On the leader, the voter best suited to take over. Responsiveness comes first, because in an idle cluster a dead
    /// voter's log is as long as any. Next it must not be unhealthy, and then it must not lag.
    /// Priority decides among the rest.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        let wait_ms = 3 * self.options.heartbeat_interval_ms;
        let voters = self.memberships.latest().voters.iter();
        voters
            .filter_map(|id| Some((*id, leader.quorum_progress(*id)?)))
            .max_by_key(|(id, progress)| {
                let responds = self.now.since(progress.last_response) <= wait_ms;
                let (health, matched) = (self.peer_health(*id), progress.match_index);
                let fitness = (
                    responds,
                    health != Health::Unhealthy,
                    matched >= self.commit_index.min(leader.synced),
                );
                let priority = self.succession.priorities.get(id).copied().unwrap_or(0);
                (fitness, health, priority, matched, progress.last_response)
            })
            .map(|(id, _)| id)
    }

    /// On the leader, whether this follower counts toward a quorum and has responded within an election timeout.
    pub(crate) fn is_active(&self, peer: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let silence_ms = leader
            .quorum_progress(peer)
            .map(|progress| self.now.since(progress.last_response));
        silence_ms.is_some_and(|ms| ms < self.options.election_timeout_ms)
    }

    /// On the leader, whether this follower or learner has not responded for an election timeout.
    pub(crate) fn is_silent(&self, peer: NodeId) -> bool {
        self.progress_of(peer).is_some_and(|progress| {
            self.now.since(progress.last_response) >= self.options.election_timeout_ms
        })
    }

    /// On the leader, whether this follower counts toward a quorum and has the log up to `index`.
    pub(crate) fn has_replicated(&self, peer: NodeId, index: Index) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        leader
            .quorum_progress(peer)
            .is_some_and(|progress| progress.match_index >= index)
    }

    /// On the leader, whether its predecessor asked it to take over.
    pub(crate) fn was_elected_by_transfer(&self) -> bool {
        self.invited() == Some((self.hard_state.term, self.options.id))
    }

    /// The target of the last transfer that led to a campaign, won or lost, with the term of that campaign.
    pub(crate) fn invited(&self) -> Option<(Term, NodeId)> {
        self.succession.invited
    }

    /// When a follower last heard its leader, or a leader its quorum.
    pub(crate) fn last_contact(&self) -> Option<Ticks> {
        match &self.role {
            Role::Follower(follower) => follower.leader.map(|_| follower.last_heard),
            Role::Candidate(_) => None,
            Role::Leader(leader) => self.quorum_value(|id| match id == self.options.id {
                true => self.now,
                false => leader.last_response(id),
            }),
        }
    }

    /// Whether the voters that meet this condition form a quorum.
    pub(crate) fn has_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.quorum_value(counts) == Some(true)
    }

    /// The greatest value that a quorum of the voters has reached; `None` without voters.
    pub(crate) fn quorum_value<T: Ord + Copy>(&self, value: impl Fn(NodeId) -> T) -> Option<T> {
        majority_value(self.memberships.latest(), value)
    }
}
