//! What connections may read without a request.
//!
//! The engine publishes most facts at the end of each iteration. They describe the *applied* state, which lags behind
//! the cluster's without bound, as on a node that is cut off or replays its log. A caller that needs the current value
//! sends a read. `None` means that the node does not know the fact yet.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use super::availability::Availability;
use super::users::AppliedUsers;
use crate::base::lock;
use crate::kv::{
    CacheCounts, DataVersion, DatabaseSize, ExecutionBudget, FeatureLevel, RecordedKeys, RedeliveryCounts,
    ScriptCounts, Shard, Store,
};
use crate::node::api::{Presence, Protection, Resources};
use crate::node::cluster::{protection, wall_clock_error_ms};
use crate::node::replica::Replica;
use crate::raft::NodeId;
use crate::storage::HistoryExtent;

/// The numbers are 0 until they are known, which none of them can be afterwards.
#[derive(Debug, Default)]
pub(crate) struct Published {
    level: AtomicU32,
    databases: AtomicU16,
    stream_node_entries: AtomicU8,
    shard: AtomicU64,
    recorded_keys: Mutex<RecordedKeys>,
    orders_pipelines: AtomicBool,
    other_leader: Mutex<Option<(NodeId, Arc<str>)>>,
    clock_error_ms: AtomicI64,
    execution_budget: Mutex<Option<ExecutionBudget>>,
    pub(crate) availability: Availability,
    presence: Mutex<Presence>,
    pub(crate) users: AppliedUsers,
    history: Mutex<Option<HistoryExtent>>,
    statistics: Mutex<Statistics>,
}

/// The facts that take too long for each iteration. They are as of the latest reply to `Task::Status`, which a
/// caller asks for first.
#[derive(Debug, Default)]
pub(crate) struct Statistics {
    /// The databases that have keys.
    pub(crate) database_sizes: Option<Vec<DatabaseSize>>,
    pub(crate) script_counts: Option<ScriptCounts>,
    pub(crate) redelivery_counts: RedeliveryCounts,
    pub(crate) cache_counts: CacheCounts,
    pub(crate) data_version: DataVersion,
    pub(crate) resources: Resources,
    pub(crate) protection: Protection,
    /// The number of keys that clients wait for, and of those for which consumers of a group wait.
    pub(crate) blocking_keys: (usize, usize),
}

impl Published {
    /// The cluster may have a higher level by now, but never a lower one.
    pub(crate) fn level(&self) -> Option<FeatureLevel> {
        Some(FeatureLevel(self.level.load(Relaxed))).filter(|level| level.0 > 0)
    }

    /// The cluster may have more by now, but never fewer.
    pub(crate) fn databases(&self) -> Option<u16> {
        Some(self.databases.load(Relaxed)).filter(|count| *count > 0)
    }

    /// `stream-node-max-entries`, which may have any other value by now.
    pub(crate) fn stream_node_entries(&self) -> Option<u8> {
        Some(self.stream_node_entries.load(Relaxed)).filter(|count| *count > 0)
    }

    /// The keys that `delivery` covers. They may have changed since.
    pub(crate) fn recorded_keys(&self) -> RecordedKeys {
        lock(&self.recorded_keys).clone()
    }

    /// The slots of the applied state, or the configured ones until it has any. `None` if the cluster is not a shard.
    /// They may have been fenced since, so the state machine checks each request again.
    #[inline]
    pub(crate) fn shard(&self) -> Option<Shard> {
        Shard::from_bits(self.shard.load(Relaxed))
    }

    /// See [`Replica::orders_pipelines`]. It concerns this node, and is current.
    #[inline]
    pub(crate) fn orders_pipelines(&self) -> bool {
        self.orders_pipelines.load(Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn set_orders_pipelines(&self) {
        self.orders_pipelines.store(true, Relaxed);
    }

    /// The leader and its client address, unless it is this node.
    pub(crate) fn other_leader(&self) -> Option<(NodeId, Arc<str>)> {
        lock(&self.other_leader).clone()
    }

    pub(crate) fn set_other_leader(&self, leader: Option<(NodeId, &str)>) {
        let mut known = lock(&self.other_leader);
        if known.as_ref().map(|(id, address)| (*id, &**address)) != leader {
            *known = leader.map(|(id, address)| (id, address.into()));
        }
    }

    /// Cluster time minus the wall clock, if they are known to disagree, and otherwise 0.
    pub(crate) fn clock_error_ms(&self) -> i64 {
        self.clock_error_ms.load(Relaxed)
    }

    /// What this node's memory allowed a transaction at its last sample; `None` if only the fixed limits apply.
    pub(crate) fn execution_budget(&self) -> Option<ExecutionBudget> {
        *lock(&self.execution_budget)
    }

    /// It does not show a pause of the process until the engine has run again.
    pub(crate) fn presence(&self) -> Presence {
        *lock(&self.presence)
    }

    /// How far back the history reached at the disk's last report; `None` if it is off or still being listed.
    pub(crate) fn history(&self) -> Option<HistoryExtent> {
        *lock(&self.history)
    }

    pub(crate) fn statistics(&self) -> MutexGuard<'_, Statistics> {
        lock(&self.statistics)
    }

    /// Ends an iteration.
    pub(super) fn update<C>(&self, replica: &Replica<C>) {
        let cx = replica.context();
        self.update_settings(&cx.store);
        let shard = cx.store.shard().or_else(|| cx.awaited_slots().map(Shard::owning));
        self.shard.store(shard.map_or(0, Shard::to_bits), Relaxed);
        self.orders_pipelines.store(replica.orders_pipelines(), Relaxed);
        self.clock_error_ms.store(wall_clock_error_ms(cx), Relaxed);
        *lock(&self.execution_budget) = cx.execution_budget();
        let leader = cx.raft.leader().filter(|id| *id != cx.raft.id());
        self.set_other_leader(
            leader.and_then(|id| Some((id, &*cx.raft.membership().addresses.get(&id)?.client))),
        );
        self.availability.publish(replica.outlook());
        *lock(&self.presence) = replica.presence();
    }

    pub(crate) fn update_settings(&self, store: &Store) {
        self.level.store(store.level().0, Relaxed);
        self.databases.store(store.databases(), Relaxed);
        *lock(&self.recorded_keys) = store.recorded_keys();
        self.stream_node_entries
            .store(store.stream_node_entries(), Relaxed);
    }

    pub(super) fn set_history(&self, extent: HistoryExtent) {
        *lock(&self.history) = Some(extent);
    }

    pub(super) fn update_statistics<C>(&self, replica: &Replica<C>) {
        let statistics = Statistics {
            resources: replica.resources(),
            protection: protection(replica.context()),
            blocking_keys: replica.blocking_keys(),
            ..Statistics::of(&replica.context().store)
        };
        *self.statistics() = statistics;
    }
}

impl Statistics {
    /// Those that depend only on the state.
    pub(crate) fn of(store: &Store) -> Statistics {
        Statistics {
            database_sizes: Some(store.database_sizes()),
            script_counts: Some(store.script_counts()),
            redelivery_counts: store.redelivery_counts(),
            cache_counts: store.cache_counts(),
            data_version: store.data_version(),
            ..Statistics::default()
        }
    }
}
