//! How a Cluster client runs a command that is not for one node. On a shard, `COMMAND` reports it as Redis's tips.

/// The nodes that get the command: Redis's `request_policy`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fanout {
    AllNodes,
    /// The master of every shard.
    AllShards,
    /// Each shard that has one of the keys, with only those.
    ByKey,
    /// The client must know the command.
    Special,
}

/// How their replies become one: Redis's `response_policy`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Aggregation {
    /// The default, which has no tip. It keeps the order of the keys, if there are any.
    Concatenate,
    AllSucceeded,
    OneSucceeded,
    Sum,
    Min,
    And,
    /// The client must know the command.
    Special,
}

impl Fanout {
    pub(crate) fn tip(self) -> &'static str {
        match self {
            Fanout::AllNodes => "request_policy:all_nodes",
            Fanout::AllShards => "request_policy:all_shards",
            Fanout::ByKey => "request_policy:multi_shard",
            Fanout::Special => "request_policy:special",
        }
    }
}

impl Aggregation {
    pub(crate) fn tip(self) -> Option<&'static str> {
        Some(match self {
            Aggregation::Concatenate => return None,
            Aggregation::AllSucceeded => "response_policy:all_succeeded",
            Aggregation::OneSucceeded => "response_policy:one_succeeded",
            Aggregation::Sum => "response_policy:agg_sum",
            Aggregation::Min => "response_policy:agg_min",
            Aggregation::And => "response_policy:agg_logical_and",
            Aggregation::Special => "response_policy:special",
        })
    }
}
