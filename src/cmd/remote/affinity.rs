//! Keeps a subcommand in one cluster.
//!
//! An address can pass to a node of another cluster, as when a pod's IP address is reused. The first node that knows
//! its cluster's ID therefore binds the subcommand to that cluster, and every later connection must show the same ID
//! before it is used. The ID comes from `INFO`, which every user may run.
//!
//! Each shard is a cluster, and a list of addresses may span several. Which node happens to respond must not decide
//! the shard, so that is named beforehand: by its slots, or by the first address.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, thread};

use super::link::{Link, Request, request};
use super::resp::Reply;
use super::shards::confirm_member;
use crate::base::slot::SlotRange;
use crate::base::{escape::excerpt, lock};
use crate::cmd::warn;

const FIELD_MAX_BYTES: usize = 64;

/// The cluster that a subcommand works in. Clones share it.
#[derive(Clone, Debug, Default)]
pub(in crate::cmd) struct Affinity(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    cluster: Option<Cluster>,
    /// The name and the slots that the first node must have.
    shard: Option<(String, SlotRange)>,
    /// If the first node is in a shard, this address must be in it too.
    anchor: Option<String>,
    /// A server that is not a raftline node was admitted, so there is no ID to wait for.
    is_other_server: bool,
    /// The addresses that a warning has named.
    reported: BTreeSet<String>,
    warns_in_background: bool,
}

#[derive(Debug)]
struct Cluster {
    name: String,
    /// Empty if the node does not know it yet.
    id: String,
    slots: Option<SlotRange>,
}

/// What a reply to [`Affinity::request`] says about a server.
enum Identity {
    Node(Cluster),
    /// The server cannot identify itself at the moment, for this reason.
    Unavailable(String),
    OtherServer,
}

/// Why a connection must not be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::cmd) enum Skipped {
    #[error("{0}")]
    Foreign(String),
    #[error("cannot confirm that it is in the same cluster: {0}")]
    Unconfirmed(String),
}

impl Affinity {
    /// Like the default, but among shards it admits only that of the first address.
    pub(in crate::cmd) fn anchored(addresses: &[String]) -> Affinity {
        let affinity = Affinity::default();
        lock(&affinity.0).anchor = addresses.first().cloned();
        affinity
    }

    /// Admits only the shard of this deployment that has `slots`.
    pub(in crate::cmd) fn for_shard(&self, slots: SlotRange) -> Affinity {
        let (affinity, state) = (Affinity::default(), lock(&self.0));
        let name = state.cluster.as_ref().map(|cluster| &cluster.name);
        let name = name.or(state.shard.as_ref().map(|(name, _)| name));
        lock(&affinity.0).shard = Some((name.cloned().unwrap_or_default(), slots));
        affinity
    }

    /// The slots of the cluster, if it is known to be a shard.
    pub(in crate::cmd) fn slots(&self) -> Option<SlotRange> {
        let state = lock(&self.0);
        let expected = state.shard.as_ref().map(|(_, slots)| *slots);
        expected.or_else(|| state.cluster.as_ref()?.slots)
    }

    /// The request that identifies a server.
    /// Nodes recognize raftline's tools by it, and give them errors where a library gets a closed connection.
    pub(in crate::cmd) fn request() -> Request {
        request!["INFO", "persistence", "replication", "raft"]
    }

    /// Whether the cluster is known.
    pub(in crate::cmd) fn is_bound(&self) -> bool {
        lock(&self.0).cluster.is_some()
    }

    /// Whether no node has known the cluster's ID so far. Until one does, every server is admitted.
    pub(in crate::cmd) fn is_pending(&self) -> bool {
        let state = lock(&self.0);
        state.cluster.is_none() && !state.is_other_server
    }

    /// From now on, a blocked standard error cannot block the caller.
    pub(in crate::cmd) fn warn_in_background(&self) {
        lock(&self.0).warns_in_background = true;
    }

    /// Identifies the server of a new connection, and [admits](Self::admit) it.
    pub(in crate::cmd) async fn verify(
        &self,
        link: &mut Link,
        address: &str,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let info = link.call(&Affinity::request(), Some(limit)).await?;
        let info = info.into_result()?;
        self.check_anchor(link, address, &info, limit).await?;
        Ok(self.admit(address, &info)?)
    }

    /// Fails if the server that sent `info` would bind an [anchored](Self::anchored) affinity to the wrong shard.
    pub(in crate::cmd) async fn check_anchor(
        &self,
        link: &mut Link,
        address: &str,
        info: &Reply,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let anchor = lock(&self.0).anchor.clone();
        match (anchor, Identity::parse(info)) {
            (Some(first), Identity::Node(node))
                if node.slots.is_some() && first != address && !self.is_bound() =>
            {
                confirm_member(link, &first, limit).await
            }
            _ => Ok(()),
        }
    }

    /// Decides whether the server that sent `info` may be used. Warns once about each foreign address.
    pub(in crate::cmd) fn admit(&self, address: &str, info: &Reply) -> Result<(), Skipped> {
        let mut state = lock(&self.0);
        let identity = Identity::parse(info);
        let is_other_shard = matches!((&state.cluster, &identity), (Some(ours), Identity::Node(theirs))
            if ours.name == theirs.name && ours.slots.zip(theirs.slots).is_some_and(|(a, b)| a != b));
        let verdict = state.admit(identity);
        if let Err(Skipped::Foreign(reason)) = &verdict
            && !is_other_shard
            && state.reported.insert(address.into())
        {
            let text = format!("skipping {address}: {reason}");
            if state.warns_in_background {
                thread::Builder::new().spawn(move || warn(text)).ok();
            } else {
                warn(text);
            }
        }
        verdict
    }
}

impl State {
    fn admit(&mut self, identity: Identity) -> Result<(), Skipped> {
        let Some(ours) = &self.cluster else {
            if let Some((name, slots)) = &self.shard {
                match &identity {
                    Identity::Node(node) if node.name == *name && node.slots == Some(*slots) => {}
                    Identity::Unavailable(reason) => return Err(Skipped::Unconfirmed(reason.clone())),
                    _ => {
                        return Err(Skipped::Foreign(format!(
                            "it is not in shard {slots} of \"{name}\""
                        )));
                    }
                }
            }
            match identity {
                Identity::Node(cluster) if !cluster.id.is_empty() => self.cluster = Some(cluster),
                Identity::OtherServer => self.is_other_server = true,
                Identity::Node(_) | Identity::Unavailable(_) => {}
            }
            return Ok(());
        };
        Err(match identity {
            Identity::Node(theirs) if theirs.id == ours.id => return Ok(()),
            Identity::Node(theirs) if theirs.id.is_empty() && theirs.name == ours.name => {
                Skipped::Unconfirmed("the node has not joined a cluster yet".into())
            }
            Identity::Node(theirs) => Skipped::Foreign(format!(
                "it belongs to another cluster, {theirs}, instead of {ours}"
            )),
            Identity::Unavailable(reason) => Skipped::Unconfirmed(reason),
            Identity::OtherServer => Skipped::Foreign(format!("it is not a node of cluster {ours}")),
        })
    }
}

impl Identity {
    fn parse(info: &Reply) -> Identity {
        let page = match info {
            Reply::Error(text) if info.is_temporary() => return Identity::Unavailable(excerpt(text, 200)),
            _ => String::from_utf8_lossy(info.as_string().map_or(&[], |page| &page[..])),
        };
        let field = |name: &str| page.lines().find_map(|line| line.strip_prefix(name));
        let printable = |value: &str| excerpt(value.as_bytes(), FIELD_MAX_BYTES);
        match (field("raft_cluster:"), field("master_replid:")) {
            (Some(name), Some(id)) => Identity::Node(Cluster {
                name: printable(name),
                id: printable(id.trim_start_matches('0')),
                slots: field("raft_slots:").and_then(SlotRange::parse),
            }),
            _ if field("loading:") == Some("1") => {
                Identity::Unavailable("the node is loading its data".into())
            }
            _ => Identity::OtherServer,
        }
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id.as_str() {
            "" => write!(f, "\"{}\"", self.name),
            id => write!(f, "\"{}\" (ID {id:0>32})", self.name),
        }?;
        self.slots
            .map_or(Ok(()), |slots| write!(f, " with slots {slots}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADING: &str = "# Persistence\r\nloading:1\r\n";
    const REDIS: &str = "loading:0\r\nmaster_replid:7\r\n";

    fn node(name: &str, id: u128) -> String {
        format!("loading:0\r\nmaster_replid:{id:040x}\r\n\r\n# Raft\r\nraft_cluster:{name}\r\n")
    }

    fn admit(state: &mut State, page: &str) -> Result<(), Skipped> {
        state.admit(Identity::parse(&Reply::Value(page.to_owned().into())))
    }

    #[test]
    fn the_first_known_id_binds_and_the_name_does_not() {
        let mut state = State::default();
        for page in [LOADING, &node("test", 0), &node("prod", 7), &node("renamed", 7)] {
            assert_eq!(admit(&mut state, page), Ok(()), "{page}");
        }
        for page in [&node("prod", 8), &node("test", 0), REDIS] {
            assert!(
                matches!(admit(&mut state, page), Err(Skipped::Foreign(_))),
                "{page}"
            );
        }
        for page in [LOADING, &node("prod", 0)] {
            assert!(
                matches!(admit(&mut state, page), Err(Skipped::Unconfirmed(_))),
                "{page}"
            );
        }
        let busy = Identity::parse(&Reply::error("BUSY later"));
        assert_eq!(state.admit(busy), Err(Skipped::Unconfirmed("BUSY later".into())));
    }

    #[test]
    fn only_the_expected_shard_binds() {
        let shard = |name, id, slots| format!("{}raft_slots:{slots}\r\n", node(name, id));
        let mut state = State {
            shard: SlotRange::parse("0-9").map(|slots| ("prod".into(), slots)),
            ..State::default()
        };
        for page in [
            LOADING,
            REDIS,
            &node("prod", 7),
            &shard("prod", 7, "10-19"),
            &shard("test", 7, "0-9"),
        ] {
            assert!(admit(&mut state, page).is_err(), "{page}");
        }
        assert_eq!(admit(&mut state, &shard("prod", 7, "0-9")), Ok(()));
        assert!(admit(&mut state, &shard("prod", 8, "0-9")).is_err());
    }

    #[test]
    fn redis_may_change_its_replication_id() {
        let mut state = State::default();
        for page in [REDIS, &REDIS.replace('7', "8")] {
            assert_eq!(admit(&mut state, page), Ok(()));
        }
        assert!(state.is_other_server);
    }
}
