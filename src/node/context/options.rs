//! A replica's configuration.

use crate::base::slot::SlotRange;
use crate::kv::{DbSet, DeliveryKeys, Store};
use crate::node::api::RedisMode;
use crate::raft::Addresses;
use crate::transport::JoinSecret;

/// A replica's identity, limits and settings.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `cluster.name` of the configuration.
    pub cluster_name: String,
    /// The cluster id recorded in the data directory, if any.
    pub cluster_id: Option<[u8; 16]>,
    /// The random id of this data directory.
    pub incarnation: u64,
    /// The addresses that this node is configured to advertise.
    pub addresses: Addresses,
    /// How long a request may take before it gets an error.
    pub request_timeout_ms: u64,
    /// How many requests may wait for their outcome.
    pub max_pending: usize,
    /// Bytes of keys and values beyond which writes that grow are rejected; 0 is no bound.
    pub max_memory_bytes: u64,
    /// Free bytes on the disk below which writes are rejected.
    pub min_free_space_bytes: u64,
    /// Whether log writes are synced before they are acknowledged.
    pub fsync: bool,
    /// How long RAFT SNAPSHOT may wait until it is written: a large state on a slow disk takes minutes.
    pub snapshot_timeout_ms: u64,
    /// The minimum size of the log after the last snapshot that triggers the next one.
    pub snapshot_log_bytes: u64,
    /// The bytes of values after which applying pauses until the next iteration. An entry that needs more work than
    /// that is applied in the background. See [`APPLY_WRITTEN_BYTES`].
    pub apply_written_bytes: u64,
    /// `cluster.max_feature_level`: while this node is a member, the leader does not raise the level above it.
    pub max_feature_level: Option<u32>,
    /// `cluster.delivery` and `cluster.delivery_except`.
    pub(crate) delivery: Option<DeliveryKeys>,
    /// `cluster.cache_databases`.
    pub(crate) cache_databases: Option<DbSet>,
    /// Whether `raftline dev` injects network faults through standard input.
    pub(crate) faults_from_stdin: bool,
    /// `storage.fixed_snapshot_interval`: the interval between snapshots does not grow with the state.
    pub fixed_snapshot_interval: bool,
    /// The operator has not chosen the size of the log, so a small state gets a small one.
    pub(crate) scales_log: bool,
    /// The history of a cache follows its `maxmemory`.
    pub(crate) bounds_cache_history: bool,
    /// `storage.history`; `None` is the default.
    pub(crate) history: Option<std::time::Duration>,
    /// `redis.mode`, if the configuration sets or implies it.
    pub(crate) redis_mode: Option<RedisMode>,
    /// `raft.read_mode` is `lease`.
    pub(crate) lease_reads: bool,
    /// `raft.commit_mode` is `memory`.
    pub commits_in_memory: bool,
    /// The digest of the `rename-command` directives.
    pub(crate) renames_digest: u64,
    /// A stopping node keeps serving for a while after it has transferred leadership.
    pub(crate) delays_stop: bool,
    /// `cluster.auto_join`.
    pub(crate) auto_join: bool,
    /// Without `auto_join`, a majority of empty nodes is not enough to found a cluster.
    pub(crate) founds_unanimously: bool,
    /// The contents of `cluster.secret_file`.
    pub(crate) join_secret: Option<JoinSecret>,
    /// The node closes its peer listener, on which a local process could bypass the password.
    pub(crate) rejects_peers: bool,
    /// `listen.allow_plaintext_peers`: this node proves `peer_secret` where it can, but requires no proof.
    pub(crate) admits_unproven_peers: bool,
    /// This is a `redis-server` with a password.
    pub(crate) has_redis_password: bool,
    /// What peers must prove that they know.
    pub(crate) peer_secret: Option<JoinSecret>,
    /// The members also admit each other by a secret that they store.
    pub(crate) stores_peer_secret: bool,
    /// The data directory is one of `storage::volatile`. The node must remain the only member.
    pub(crate) is_volatile: bool,
    /// The feed history is not saved with snapshots, so a restart shortens it.
    pub(crate) skips_feed_history: bool,
    /// `node.priority`.
    pub priority: u32,
    /// The most bytes and milliseconds of a script or transaction. Without them, only the fixed limits apply.
    pub execution_limits: Option<(u64, u64)>,
    /// The most that slow disks add to a request's timeout.
    pub disk_wait_ms: u64,
    /// `limits.run_abandoned_writes`.
    pub(crate) runs_abandoned_writes: bool,
    /// `raft.max_lease_distance`; `None` is no limit.
    pub(crate) lease_distance_ms: Option<u64>,
    /// `shard.slots`.
    pub(crate) slots: Option<SlotRange>,
    /// `shard.await_split`.
    pub(crate) awaits_split: bool,
    /// The state of the newest snapshot, if the caller has just written it. The node takes it in place of the file.
    pub(crate) snapshot_state: Option<Box<Store>>,
}

impl Options {
    /// Sets `shard.slots`.
    pub fn set_slots(&mut self, range: &str) {
        self.slots = SlotRange::parse(range);
    }
}

/// The default amount to apply per iteration: a few milliseconds of work.
pub const APPLY_WRITTEN_BYTES: u64 = 8 << 20;
