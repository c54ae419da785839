//! Decides whether the cluster may evict what a Redis source evicts.
//!
//! The source's own policy is suggested, but only for the databases that have no other keys, and only if that changes
//! nothing for the caches that the cluster has.

use std::collections::BTreeSet;

use anyhow::Result;

use super::import::Routes;
use super::masters::Master;
use super::server::{Cluster, Server, databases_with_keys, info_field, info_number};
use crate::cmd::remote::{Reply, request};
use crate::kv::Policy;

pub(super) const CACHES: &str = "cache-databases";

pub(super) const POLICY: &str = "maxmemory-policy";

const REJECTS: &str = "A full cluster evicts nothing, and rejects writes with OOM";

/// A source that evicts keys.
pub(super) struct Eviction {
    policy: String,
    /// Why a cache database would lose keys that Redis keeps.
    objection: Option<&'static str>,
    /// The databases that receive keys, and have none from elsewhere.
    exclusive: BTreeSet<u32>,
    /// Those that may have.
    shared: BTreeSet<u32>,
}

/// The policy of a server that evicts, according to `INFO`. Without a limit, no policy does.
fn policy(info: &Reply) -> Option<&str> {
    info_field(info, "maxmemory_policy")
        .filter(|policy| *policy != "noeviction" && info_number(info, "maxmemory") != Some(0))
}

impl Eviction {
    /// `infos` has each master's reply to `INFO`. Returns `None` if no master evicts.
    pub(super) fn read(
        infos: &[Reply],
        masters: &mut [Master],
        routes: &Routes,
        shards: &[&mut Cluster],
    ) -> Option<Eviction> {
        let is_limited = |info: &Reply| policy(info).is_some() && info_number(info, "maxmemory").is_some();
        let policies = BTreeSet::from_iter(infos.iter().filter_map(policy));
        let first = policies.first()?;
        let objection = if !policies.iter().all(|other| evicts_same_keys(first, other)) {
            Some("Some masters evict only keys with a TTL, but a cluster has one policy")
        } else if infos.iter().any(|info| info_field(info, "role") == Some("slave")) {
            Some("The source is a replica, whose master may keep all keys")
        } else if !infos.iter().all(is_limited) {
            Some("Not every master shows a maxmemory and a policy that evicts")
        } else if Policy::parse(first).is_none() {
            Some("raftline lacks this policy")
        } else {
            None
        };
        let (mut exclusive, mut shared) = (BTreeSet::new(), BTreeSet::new());
        for (&from, &to) in routes {
            let is_copy = |shard: &&mut Cluster| is_copy(shard, masters, from, to).unwrap_or(false);
            match objection.is_none() && shards.iter().all(is_copy) {
                true => exclusive.insert(to),
                false => shared.insert(to),
            };
        }
        Some(Eviction {
            policy: (*first).to_owned(),
            objection,
            exclusive,
            shared,
        })
    }

    /// Describes what the cluster lacks. `current` is the value of [`CACHES`], and `in_use` the policy of those
    /// databases, or of all if there are none.
    pub(super) fn describe(&self, current: &str, in_use: &str, cli: &str) -> Vec<String> {
        let current = BTreeSet::from_iter(current.split(' ').filter_map(|number| number.parse::<u32>().ok()));
        let (policy, mut lines) = (&self.policy, Vec::new());
        match evicts_same_keys(policy, in_use) {
            true if current.is_empty() => return lines,
            false if in_use != "noeviction" || !current.is_empty() => {
                return vec![format!(
                    "maxmemory-policy {policy}. The cluster has the policy {in_use}, and one policy applies to all its \
                     caches"
                )];
            }
            _ => {}
        }
        if !self.shared.is_subset(&current) {
            let databases = list(self.shared.difference(&current));
            lines.push(match self.objection {
                Some(objection) => format!(
                    "maxmemory-policy {policy}. {objection}. {REJECTS}. Allow enough memory, or first move the \
                     cached keys to a database of their own"
                ),
                None => format!(
                    "maxmemory-policy {policy} for the databases '{databases}', where the cluster may have keys \
                     that Redis lacks. A cache database would lose those too. {REJECTS}"
                ),
            });
        }
        if !self.exclusive.is_subset(&current) {
            let (added, all) = (
                list(self.exclusive.difference(&current)),
                list(self.exclusive.union(&current)),
            );
            let keys = if policy.starts_with("volatile-") {
                "keys with a TTL"
            } else {
                "keys"
            };
            let policy_pair = if current.is_empty() {
                format!(" {POLICY} {policy}")
            } else {
                String::new()
            };
            lines.push(format!(
                "maxmemory-policy {policy}. With the following command, a full cluster evicts {keys} from the \
                 databases '{added}', as Redis does; run: {cli} CONFIG SET {CACHES} '{all}'{policy_pair}"
            ));
        }
        lines
    }
}

/// Whether both evict any key, or both only keys with a TTL.
fn evicts_same_keys(policy: &str, other: &str) -> bool {
    policy.split('-').next() == other.split('-').next()
}

fn list<'a>(databases: impl Iterator<Item = &'a u32>) -> String {
    Vec::from_iter(databases.map(u32::to_string)).join(" ")
}

/// Whether database `from` of Redis has every key that the shard has in database `to`.
fn is_copy(shard: &Cluster, masters: &mut [Master], from: u32, to: u32) -> Result<bool> {
    let mut shard = shard.connect_again()?;
    if !databases_with_keys(&shard.read(request!["INFO", "keyspace"])?.into_bytes()?).contains(&to) {
        return Ok(true);
    }
    shard.select(to)?;
    let mut cursor = "0".into();
    loop {
        let scan = vec!["SCAN".into(), cursor, "COUNT".into(), "1000".into()];
        let [next, keys] = shard.read(scan)?.into_array()?;
        let keys = keys.into_strings()?;
        for Master { redis, slots, .. } in &mut *masters {
            let own = keys
                .iter()
                .filter(|key| slots.as_ref().is_none_or(|slots| slots.has_key(key)));
            redis.select(from)?;
            let replies = redis.read_all(&Vec::from_iter(own.map(|key| request!["EXISTS", key.clone()])))?;
            if replies.iter().any(|reply| *reply != Reply::Integer(1)) {
                return Ok(false);
            }
        }
        cursor = next.into_bytes()?;
        if cursor == "0" {
            return Ok(true);
        }
    }
}
