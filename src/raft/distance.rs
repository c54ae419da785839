//! How much farther from the leader a follower is than the quorum. As the holder of a read lease, it would add that
//! time to every commit.
//!
//! Load only ever lengthens a round trip, so the least of the recent ones stands for the network.

use std::cmp::Reverse;

use super::node::{Raft, Role};
use super::quorum;
use super::types::NodeId;

/// With the default interval, the heartbeats of 0.8 s.
const SAMPLES: usize = 16;

/// The times that a follower's last heartbeats took, in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrips([Option<u16>; SAMPLES]);

impl RoundTrips {
    fn record(&mut self, ms: u64) {
        self.0.rotate_right(1);
        self.0[0] = u16::try_from(ms).ok();
    }

    fn least_ms(&self) -> Option<u64> {
        self.0.iter().flatten().min().copied().map(u64::from)
    }
}

impl Raft {
    /// Records a response to a heartbeat of this round.
    pub(super) fn measure_round_trip(&mut self, from: NodeId, round: u64) {
        if self.options.promises_lease
            && let Role::Leader(leader) = &mut self.role
            && let Some(began) = leader.lease.start_of(round)
            && let Some(progress) = leader.progress.get_mut(&from)
        {
            progress.round_trips.record(self.now.since(began));
        }
    }

    /// The follower's round trip beyond that of the nearest quorum. One that is not measured yet counts as endless.
    pub(super) fn distance_ms(&self, follower: NodeId) -> u64 {
        let round_trip_ms = |id| match &self.role {
            _ if id == self.options.id => Some(0),
            Role::Leader(leader) if self.is_active(id) => leader.progress.get(&id)?.round_trips.least_ms(),
            _ => None,
        };
        let nearness = |id| Reverse(round_trip_ms(id).unwrap_or(u64::MAX));
        let quorum_ms = quorum::majority_value(self.memberships.latest(), nearness).map_or(0, |ms| ms.0);
        round_trip_ms(follower).map_or(u64::MAX, |ms| ms.saturating_sub(quorum_ms))
    }
}
