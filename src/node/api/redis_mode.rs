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
    /// In the order of the variants, whose numbers members send to each other.
    const ALL: [(RedisMode, &'static str); 4] = [
        (RedisMode::Auto, "auto"),
        (RedisMode::Cluster, "cluster"),
        (RedisMode::Sentinel, "sentinel"),
        (RedisMode::Standalone, "standalone"),
    ];

    pub(crate) fn parse(name: &str) -> Option<RedisMode> {
        let found = RedisMode::ALL.iter().find(|(_, known)| *known == name);
        found.map(|(mode, _)| *mode)
    }

    /// The name of the variant with this number.
    pub(crate) fn name_of(number: u64) -> &'static str {
        let found = RedisMode::ALL.iter().find(|(mode, _)| *mode as u64 == number);
        found.map_or("an unknown mode", |(_, name)| name)
    }
}
