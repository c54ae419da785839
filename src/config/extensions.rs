//! The keys that [`Config`] has no field for.
//!
//! `Config` and its sections are public structs that callers can construct, so they cannot gain fields. To add a key,
//! give it a field here, read it in its section's function in `read.rs`, and list it in `config/raftline.toml`. If a
//! reload cannot apply it, also name it in [`Extensions::needs_restart`].
//!
//! [`Config`]: super::Config

use std::net::SocketAddr;
use std::time::Duration;

use super::read::UserSources;
use super::{Member, Persistence};
use crate::base::limits::DISK_WAIT_MAX_MS;
use crate::base::slot::SlotRange;
use crate::client::{Directives, KEEPALIVE, LimitsByUser};
use crate::kv::{DbSet, DeliveryKeys};
use crate::net::unix::SocketFile;
use crate::node::RedisMode;
use crate::transport::JoinSecret;

/// The default of `auth.login_timeout`: long enough to type AUTH into netcat.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The default of `limits.request_timeout`.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Enough for what Redis runs within its five seconds of `busy-reply-threshold`, also on a busy machine.
const EXECUTION_TIME: Duration = Duration::from_secs(30);

/// The default of `raft.max_lease_distance`, which covers the zones of one region.
pub(super) const LEASE_DISTANCE: Duration = Duration::from_millis(3);

/// The values of all keys that [`Config`](super::Config) does not hold. The default is that of a file without them.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Extensions {
    /// `cluster.max_feature_level`: the highest feature level that the cluster may be raised to, at least the floor.
    /// `None` leaves it unpinned.
    pub max_feature_level: Option<u32>,
    /// `cluster.delivery` and `cluster.delivery_except`.
    pub(crate) delivery: Option<DeliveryKeys>,
    /// `cluster.cache_databases`.
    pub(crate) cache_databases: Option<DbSet>,
    /// About values that are valid, but easily mean something else than was intended.
    pub(crate) warnings: Vec<String>,
    /// `cluster.auto_join`.
    pub(crate) auto_join: bool,
    /// `cluster.found_unanimously`.
    pub(crate) founds_unanimously: bool,
    /// The contents of `cluster.secret_file`.
    pub(crate) join_secret: Option<JoinSecret>,
    /// `storage.fixed_snapshot_interval`: the interval between snapshots does not grow with the state.
    pub fixed_snapshot_interval: bool,
    /// `listen.allow_unauthenticated_clients`: a client port beyond loopback needs no login.
    pub allow_unauthenticated_clients: bool,
    /// `listen.allow_plaintext_peers`: peers need neither a certificate nor the secret.
    pub allow_plaintext_peers: bool,
    /// `listen.unix_socket` and `listen.unix_socket_mode`.
    pub(crate) unix_socket: Option<SocketFile>,
    /// `limits.max_resident_memory`: 0 is no limit, and `None` is `"auto"`.
    pub(crate) max_resident_memory: Option<u64>,
    /// `limits.max_execution_time`; `None` is `"auto"`.
    pub(super) max_execution_time: Option<Duration>,
    /// Whether `limits.request_timeout` names the default duration, which `Config` cannot tell from `"auto"`.
    pub(super) is_timeout_set: bool,
    /// Whether `storage.snapshot_log_bytes` is given, which `Config` cannot tell from its default.
    pub(crate) is_log_size_set: bool,
    /// `storage.history`; `None` is the default.
    pub(crate) history: Option<Duration>,
    /// This node's entry if it is not an initial member: from `node.advertise`, or by analogy with the listed hosts.
    pub(crate) own_member: Option<Member>,
    /// `raft.max_lease_distance`; `None` is the default.
    pub(super) max_lease_distance: Option<Duration>,
    /// `node.priority`.
    pub(crate) priority: u32,
    /// `node.stop_delay`; `None` is `"auto"`.
    pub(crate) stop_delay: Option<Duration>,
    /// `shard.slots`.
    pub(crate) slots: Option<SlotRange>,
    /// `shard.seeds`.
    pub(crate) shard_seeds: Vec<String>,
    /// `shard.await_split`.
    pub(crate) awaits_split: bool,
    /// `shard.cluster_users`, if it is set.
    pub(crate) cluster_users: Option<Vec<String>>,
    /// `redis.mode`.
    pub(crate) redis_mode: RedisMode,
    /// `limits.run_abandoned_writes`.
    pub(crate) runs_abandoned_writes: bool,
    /// `limits.tcp_keepalive`; `None` is the default.
    pub(super) tcp_keepalive: Option<Duration>,
    /// The `channels`, the `databases` and the further hashes of `auth.users`.
    pub(crate) user_limits: LimitsByUser,
    /// The keys of `[auth]` that define users.
    pub(crate) user_sources: UserSources,
    /// `auth.login_timeout`; `None` without `[auth]`.
    pub(super) login_timeout: Option<Duration>,
    /// Set by `raftline dev` on the command line. It has no key, so that no configuration can enable faults.
    pub(crate) faults_from_stdin: bool,
    /// Set by `redis-server --bind`. These addresses are bound in place of `listen.client`.
    pub(crate) client_addresses: Vec<SocketAddr>,
    /// Set by `redis-server` with both `port` and `tls-port`: the one to which `tls.client` does not apply.
    pub(crate) plain_port: Option<u16>,
    /// Set by `redis-server`.
    pub(crate) directives: Directives,
    /// Set by `redis-server` for a node without peers: nothing can connect to `listen.peer`.
    pub(crate) rejects_peers: bool,
    /// What peers prove that they know, without `tls.peer`: `join_secret`, or else what `redis-server` derives from its
    /// passwords.
    pub(crate) peer_secret: Option<JoinSecret>,
    /// Whether the members also admit each other by a secret that they store, so that `peer_secret` can change.
    pub(crate) stores_peer_secret: bool,
    /// Set by `redis-server` with a password.
    pub(crate) has_redis_password: bool,
    /// Set by `redis-server` with persistence turned off: see `storage::volatile`.
    pub(crate) is_volatile: bool,
    /// Set by `redis-server` where the saved feed history, of up to 32 MiB, would be larger than the log.
    pub(crate) skips_feed_history: bool,
    /// Set by `redis-server` unless `storage.history` is given: the history of a cache follows its `maxmemory`.
    pub(crate) bounds_cache_history: bool,
    /// Set by `redis-server`: the part of the volume that the log may fill while a snapshot is written.
    pub(crate) log_share_bytes: Option<u64>,
    /// Set by `redis-server`, and by nothing else.
    pub(crate) persistence: Option<Persistence>,
}

impl Extensions {
    /// How long a new connection has to log in; zero means no limit.
    pub(crate) fn login_timeout(&self) -> Duration {
        self.login_timeout.unwrap_or(LOGIN_TIMEOUT)
    }

    /// The idle time before TCP keepalive probes on client connections; zero means none.
    pub(crate) fn tcp_keepalive(&self) -> Duration {
        self.tcp_keepalive.unwrap_or(KEEPALIVE)
    }

    /// How long a script may run. An operator who has lowered the request timeout has limited scripts with it.
    pub(crate) fn max_execution_time(&self, request_timeout: Duration) -> Duration {
        self.max_execution_time
            .unwrap_or(match request_timeout < REQUEST_TIMEOUT {
                true => request_timeout / 4,
                false => EXECUTION_TIME.max(request_timeout / 4),
            })
    }

    pub(crate) fn max_lease_distance(&self) -> Duration {
        self.max_lease_distance.unwrap_or(LEASE_DISTANCE)
    }

    /// What slow disks may add to the request timeout. An operator who has chosen a timeout gets exactly that.
    pub(crate) fn disk_wait(&self, request_timeout: Duration) -> Duration {
        match request_timeout == REQUEST_TIMEOUT && !self.is_timeout_set {
            true => Duration::from_millis(DISK_WAIT_MAX_MS).saturating_sub(request_timeout),
            false => Duration::ZERO,
        }
    }

    /// The keys that differ in `newer` and take effect only after a restart. The pattern has no `..`, so a new field
    /// must be classified before this compiles.
    pub(super) fn needs_restart(&self, newer: &Extensions) -> Vec<&'static str> {
        #[rustfmt::skip]
        let Extensions {
            max_feature_level: level, delivery, cache_databases, auto_join, join_secret, fixed_snapshot_interval,
            is_log_size_set: has_size, history, max_resident_memory: memory, max_execution_time: time,
            is_timeout_set: is_set, tcp_keepalive, redis_mode, priority, stop_delay, slots, shard_seeds, awaits_split,
            cluster_users, unix_socket, max_lease_distance: distance, runs_abandoned_writes: runs,
            allow_plaintext_peers: plain, founds_unanimously: founds,
            // A reload applies these, or no key sets them.
            allow_unauthenticated_clients: _, has_redis_password: _, own_member: _, user_limits: _,
            user_sources: _, login_timeout: _, faults_from_stdin: _, client_addresses: _, plain_port: _, directives: _,
            rejects_peers: _, peer_secret: _, stores_peer_secret: _, is_volatile: _, skips_feed_history: _,
            bounds_cache_history: _, log_share_bytes: _, persistence: _, warnings: _,
        } = newer;
        let interval_differs = self.fixed_snapshot_interval != *fixed_snapshot_interval;
        differing(&[
            ("cluster.max_feature_level", self.max_feature_level != *level),
            ("storage.fixed_snapshot_interval", interval_differs),
            ("limits.max_resident_memory", self.max_resident_memory != *memory),
            ("limits.max_execution_time", self.max_execution_time != *time),
            ("limits.request_timeout", self.is_timeout_set != *is_set),
            ("cluster.delivery", self.delivery != *delivery),
            (
                "cluster.cache_databases",
                self.cache_databases != *cache_databases,
            ),
            ("cluster.auto_join", self.auto_join != *auto_join),
            ("cluster.found_unanimously", self.founds_unanimously != *founds),
            (
                "listen.allow_plaintext_peers",
                self.allow_plaintext_peers != *plain,
            ),
            ("cluster.secret_file", self.join_secret != *join_secret),
            ("storage.snapshot_log_bytes", self.is_log_size_set != *has_size),
            ("storage.history", self.history != *history),
            ("limits.tcp_keepalive", self.tcp_keepalive != *tcp_keepalive),
            ("limits.run_abandoned_writes", self.runs_abandoned_writes != *runs),
            ("raft.max_lease_distance", self.max_lease_distance != *distance),
            ("node.priority", self.priority != *priority),
            ("node.stop_delay", self.stop_delay != *stop_delay),
            ("shard.slots", self.slots != *slots),
            ("shard.seeds", self.shard_seeds != *shard_seeds),
            ("shard.await_split", self.awaits_split != *awaits_split),
            ("shard.cluster_users", self.cluster_users != *cluster_users),
            ("listen.unix_socket", self.unix_socket != *unix_socket),
            ("redis.mode", self.redis_mode != *redis_mode),
        ])
    }
}

fn differing(keys: &[(&'static str, bool)]) -> Vec<&'static str> {
    Vec::from_iter(keys.iter().filter_map(|&(key, differs)| differs.then_some(key)))
}
