//! `redis.mode`: the kind of Redis deployment that a node presents to its clients.

/// The value of `redis.mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RedisMode {
    /// Like `Cluster`, except for the libraries that would draw a wrong conclusion from those replies.
    #[default]
    Auto,
    /// The leader is the master, the other members are its replicas, and CLUSTER and SENTINEL describe them.
    Cluster,
    /// SENTINEL describes the members, and only the leader takes the writes of applications.
    Sentinel,
    /// Every node is one plain primary.
    Standalone,
}

impl RedisMode {
    pub(crate) fn parse(name: &str) -> Option<RedisMode> {
        match name {
            "auto" => Some(RedisMode::Auto),
            "cluster" => Some(RedisMode::Cluster),
            "sentinel" => Some(RedisMode::Sentinel),
            "standalone" => Some(RedisMode::Standalone),
            _ => None,
        }
    }
}
