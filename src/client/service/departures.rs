//! Which connections must send their Cluster clients to the leader. See `connection::state::redirection`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use super::Service;
use crate::base::lock;
use crate::raft::NodeId;

/// Why this node is no longer the place for Cluster clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// It has lost the leadership. That concerns the connections that it had then.
    Demoted,
    /// It is about to exit. That concerns all connections.
    Stopping,
}

#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// Counts the changes of `current`, the leader and the known clients. A connection needs no lock until the next.
    changes: AtomicU64,
    /// With this node's ID, and that of its newest client at the time.
    current: Mutex<Option<(Departure, NodeId, u64)>>,
    /// Whether the other nodes have yet to say which programs they know.
    awaits_programs: AtomicBool,
    /// `shard.cluster_users`.
    cluster_users: OnceLock<Vec<String>>,
}

impl Departures {
    #[inline]
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// False while another node may know that a program is a Sentinel client, and this one does not yet.
    pub(crate) fn may_guess(&self) -> bool {
        !self.awaits_programs.load(Ordering::Acquire)
    }

    /// Whether the operator has declared that all clients of this user follow `MOVED`. `None` without the setting.
    pub(crate) fn is_cluster_user(&self, user: &str) -> Option<bool> {
        let names = self.cluster_users.get()?;
        Some(names.iter().any(|name| name == "*" || name == user))
    }

    /// The departure that concerns this client, and this node's ID.
    pub(crate) fn of_client(&self, id: u64) -> Option<(Departure, NodeId)> {
        let (departure, node, newest) = (*lock(&self.current))?;
        (departure == Departure::Stopping || id <= newest).then_some((departure, node))
    }
}

impl Service {
    /// Only the first call has an effect.
    pub(crate) fn set_cluster_users(&self, names: Vec<String>) {
        self.departures.cluster_users.get_or_init(|| names);
    }

    /// Starts to redirect Cluster clients from this `node` to its present leader, or ends that.
    pub(crate) fn set_departure(&self, node: NodeId, departure: Option<Departure>) {
        let newest = self.clients.last_id();
        *lock(&self.departures.current) = departure.map(|departure| (departure, node, newest));
        self.reconsider_departure();
    }

    /// While this is set, only the connections that are certain to follow `MOVED` get it.
    pub(crate) fn set_awaits_programs(&self, is_waiting: bool) {
        self.departures
            .awaits_programs
            .store(is_waiting, Ordering::Release);
        self.reconsider_departure();
    }

    /// Makes the connections check again whether they belong to Cluster clients.
    fn reconsider_departure(&self) {
        self.departures.changes.fetch_add(1, Ordering::Release);
        self.clients.wake_blocked();
    }
}
