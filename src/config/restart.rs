//! Finds the changes to a configuration that a reload cannot apply.

use super::{Config, REQUEST_TIMEOUT};

impl Config {
    /// The sections and keys that differ in `newer` and take effect only after a restart. A key that has no name of its
    /// own here counts for its section.
    pub fn needs_restart(&self, newer: &Config) -> Vec<&'static str> {
        let mut rest = newer.clone();
        // A reload applies this one.
        rest.listen.allow_unauthenticated_clients = self.listen.allow_unauthenticated_clients;
        // These matter only until the node has a membership.
        (rest.cluster.join, rest.cluster.ignores_members) = (self.cluster.join, self.cluster.ignores_members);
        rest.cluster.members.clone_from(&self.cluster.members);
        rest.cluster
            .unlisted_member
            .clone_from(&self.cluster.unlisted_member);
        let mut keys = self.revert_named_keys(&mut rest);
        keys.extend(self.revert_explicit_defaults(&mut rest));
        let sections = [
            ("node", self.node != rest.node),
            ("listen", self.listen != rest.listen),
            ("cluster", self.cluster != rest.cluster),
            ("shard", self.shard != rest.shard),
            ("raft", self.raft != rest.raft),
            ("storage", self.storage != rest.storage),
            ("limits", self.limits != rest.limits),
            ("redis", self.redis != rest.redis),
        ];
        let all = sections.into_iter().chain(keys);
        Vec::from_iter(all.filter_map(|(name, differs)| differs.then_some(name)))
    }

    /// Gives some keys of `rest` this configuration's values, and returns whether each had another.
    fn revert_named_keys(&self, rest: &mut Config) -> Vec<(&'static str, bool)> {
        macro_rules! revert {
            ($($section:ident.$key:ident),*) => {
                vec![$((
                    concat!(stringify!($section), ".", stringify!($key)),
                    std::mem::replace(&mut rest.$section.$key, self.$section.$key.to_owned()) != self.$section.$key,
                )),*]
            };
        }
        revert! {
            cluster.name, log.format, cluster.max_feature_level, storage.fixed_snapshot_interval,
            limits.max_resident_memory, limits.max_execution_time, cluster.delivery, cluster.cache_databases,
            cluster.auto_join, cluster.found_unanimously, listen.allow_plaintext_peers, cluster.secret_file,
            storage.history, limits.tcp_keepalive, limits.run_abandoned_writes, raft.max_lease_distance,
            node.priority, node.stop_delay, shard.slots, shard.seeds, shard.await_split,
            listen.unix_socket, redis.mode
        }
    }

    /// Likewise for the keys that have an effect even if they name their default. Another value counts for the section.
    fn revert_explicit_defaults(&self, rest: &mut Config) -> [(&'static str, bool); 2] {
        let names_timeout = |config: &Config| config.limits.request_timeout == Some(REQUEST_TIMEOUT);
        let names_size = |config: &Config| config.storage.snapshot_log_bytes.is_some();
        let keys = [
            (
                "limits.request_timeout",
                names_timeout(self) != names_timeout(rest),
            ),
            ("storage.snapshot_log_bytes", names_size(self) != names_size(rest)),
        ];
        if rest.limits.request_timeout() == self.limits.request_timeout() {
            rest.limits.request_timeout = self.limits.request_timeout;
        }
        if rest.storage.snapshot_log_bytes() == self.storage.snapshot_log_bytes() {
            rest.storage.snapshot_log_bytes = self.storage.snapshot_log_bytes;
        }
        keys
    }
}
