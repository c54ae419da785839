//! Settings that all nodes share. The first run of `init` records them, so that later bundles have them too.

use clap::{Args, ValueEnum};
use serde::Deserialize;

use crate::kv::DATABASES_MAX;

/// A choice that was not made is written nowhere, so that the default applies.
#[derive(Clone, Debug, Default, Args, Deserialize)]
#[group(conflicts_with_all = ["add", "split", "replace", "renew", "forget"])]
#[serde(deny_unknown_fields)]
pub(super) struct Choices {
    /// What kind of Redis the nodes appear to be [default: standalone]
    #[arg(long, value_name = "MODE")]
    redis_mode: Option<RedisMode>,
    /// What happens to a popped job if its reply may not have arrived [default: at-least-once]
    #[arg(long)]
    delivery: Option<Delivery>,
    /// The databases whose keys may be evicted when memory is full [default: none]
    #[arg(long, value_name = "N", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(..i64::from(DATABASES_MAX)))]
    #[serde(default)]
    cache_databases: Vec<u16>,
    /// How a node makes sure that a read is current [default: quorum]
    #[arg(long, value_name = "MODE")]
    read_mode: Option<ReadMode>,
    /// Let other machines reach the metrics and the console, which need no login, and write prometheus.yml
    #[arg(long)]
    #[serde(default)]
    pub(super) open_admin_port: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum RedisMode {
    /// Each node is the same plain Redis, for clients with one address or the proxy
    Standalone,
    /// Only the leader takes writes, for Sentinel clients
    Sentinel,
    /// Followers redirect to the leader, for Cluster clients
    Cluster,
}

#[derive(Clone, Copy, Debug, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Delivery {
    /// It can be lost
    AtMostOnce,
    /// It returns to its queue, and can run twice
    AtLeastOnce,
}

#[derive(Clone, Copy, Debug, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum ReadMode {
    /// With a round trip between nodes, and without clocks
    Quorum,
    /// Mostly without a round trip, if no node's clock stops
    Lease,
}

impl Choices {
    pub(super) fn allows_shards(&self) -> bool {
        !matches!(self.redis_mode, Some(RedisMode::Sentinel))
    }

    /// The first database that does not evict.
    pub(super) fn first_lasting(&self) -> Option<u16> {
        (0..DATABASES_MAX).find(|db| !self.cache_databases.contains(db))
    }

    pub(super) fn first_cache(&self) -> Option<u16> {
        self.cache_databases.first().copied()
    }

    /// The table `[choices]`, which deserializes to this.
    pub(super) fn record(&self) -> String {
        let admin = if self.open_admin_port {
            "open_admin_port = true\n"
        } else {
            ""
        };
        table(
            "choices",
            line("redis_mode", self.redis_mode) + &self.cluster_lines() + &self.raft_lines() + admin,
        )
    }

    /// Lines for the table `[cluster]` of a configuration.
    pub(super) fn cluster_lines(&self) -> String {
        let caches = match self.cache_databases.as_slice() {
            [] => String::new(),
            numbers => format!("cache_databases = {numbers:?}\n"),
        };
        line("delivery", self.delivery) + &caches
    }

    /// The tables `[raft]` and `[redis]` of a configuration.
    pub(super) fn tables(&self) -> String {
        table("raft", self.raft_lines()) + &table("redis", line("mode", self.redis_mode))
    }

    fn raft_lines(&self) -> String {
        line("read_mode", self.read_mode)
    }
}

fn line(key: &str, choice: Option<impl ValueEnum>) -> String {
    let value = choice.and_then(|choice| choice.to_possible_value());
    value.map_or(String::new(), |value| format!("{key} = {:?}\n", value.get_name()))
}

fn table(name: &str, lines: String) -> String {
    if lines.is_empty() {
        lines
    } else {
        format!("\n[{name}]\n{lines}")
    }
}
