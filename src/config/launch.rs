//! The part of a configuration that has no keys, because it depends on how the node is started.

use std::net::SocketAddr;

use super::Persistence;
use crate::client::Directives;
use crate::transport::JoinSecret;

/// What `raftline dev` and `redis-server` set, and what they may add to the keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Launch {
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
    /// What peers prove that they know, without `tls.peer`: `cluster.secret_file`, or else what `redis-server` derives
    /// from its passwords.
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
