//! `redis.mode`: the kind of Redis deployment that a node presents to its clients.
//!
//! Each mode serves one way to find the data, and rejects the others. A library that leaves a former master resends
//! what has no reply. So a node that can appear as a replica must not forward that library's writes.

/// The value of `redis.mode`. Members send each other the numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RedisMode {
    /// CLUSTER describes the members, and the followers redirect commands on keys to the leader.
    Cluster = 1,
    /// SENTINEL describes the members, and only the leader takes the writes of applications.
    Sentinel = 2,
    /// Every node is the same plain primary.
    #[default]
    Standalone = 3,
}

impl RedisMode {
    const ALL: [(RedisMode, &'static str); 3] = [
        (RedisMode::Cluster, "cluster"),
        (RedisMode::Sentinel, "sentinel"),
        (RedisMode::Standalone, "standalone"),
    ];

    pub(crate) fn parse(name: &str) -> Option<RedisMode> {
        let found = RedisMode::ALL.iter().find(|(_, known)| *known == name);
        found.map(|(mode, _)| *mode)
    }

    /// The name of the mode that a member reports. Only 0.1.7 has another number.
    pub(crate) fn name_of(number: u64) -> &'static str {
        let found = RedisMode::ALL.iter().find(|(mode, _)| *mode as u64 == number);
        found.map_or("auto", |(_, name)| name)
    }
}
