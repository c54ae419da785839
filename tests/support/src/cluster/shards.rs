//! Starts several clusters as the shards of one deployment.

use std::ops::{Deref, DerefMut};

use super::slots::Slot;
use super::{Builder, Cluster, Host};
use crate::wait::{SOON, let_pass, wait_until};

/// Running shards, indexed from 0. Together they count as one cluster for [`concurrency`](super::concurrency).
pub struct Shards {
    clusters: Vec<Cluster>,
    builder: Builder,
    _slot: Slot,
}

impl Builder {
    /// Starts an unsharded cluster, at index 0, and two shards that wait for its halves.
    pub fn start_for_split(self) -> Shards {
        let _slot = Slot::shared();
        let old = self.clone().launch(Host::reserve());
        old.leader();
        let seeds = format!("seeds = [\"{}\"]", old.peer_address(1));
        let mut shards = Shards {
            clusters: vec![old],
            builder: self.set("shard", &seeds),
            _slot,
        };
        shards.add_waiting("0-8191");
        shards.add_waiting("8192-16383");
        shards
    }

    /// Starts `count` such clusters with equal shares of the slots, and waits until all nodes know all shards. The
    /// seeds are the nodes of the first shard.
    pub fn start_shards(self, count: usize) -> Shards {
        let _slot = if self.alone {
            Slot::exclusive()
        } else {
            Slot::shared()
        };
        let hosts: Vec<Host> = (0..count).map(|_| Host::reserve()).collect();
        let seeds = (1..=self.nodes).map(|id| hosts[0].address(id * 4 + 2).to_string());
        let seeds = format!("seeds = {:?}", seeds.collect::<Vec<_>>());
        let mut shards = Shards {
            clusters: Vec::new(),
            builder: self.set("shard", &seeds),
            _slot,
        };
        for (i, host) in hosts.into_iter().enumerate() {
            let slots = format!("{}-{}", 16384 * i / count, 16384 * (i + 1) / count - 1);
            shards.launch(&slots, "", host);
        }
        shards.settled();
        shards
    }
}

impl Shards {
    /// Starts an empty shard with these slots, such as `0-99`, and returns its index once it has a leader.
    pub fn add(&mut self, slots: &str) -> usize {
        self.launch(slots, "", Host::reserve());
        let index = self.len() - 1;
        self[index].leader();
        index
    }

    /// Starts a shard with these slots that waits for `raftline split`, and returns its index once its nodes reply.
    pub fn add_waiting(&mut self, slots: &str) -> usize {
        self.launch(slots, "await_split = true", Host::reserve());
        let index = self.len() - 1;
        for id in self[index].ids() {
            self[index].answering(id);
        }
        index
    }

    /// Waits until every running node is ready and reports no problem with the shards.
    pub fn settled(&self) {
        for shard in &self.clusters {
            for node in shard.nodes.iter().filter(|node| node.process.is_some()) {
                wait_until("a node that knows all shards", SOON, || {
                    let is_fine = |text: &String| !text.contains("shard") && !text.starts_with("not ready");
                    match shard.status(node.id) {
                        Some(status) if status.problems.iter().all(is_fine) => Ok(()),
                        other => {
                            // Each poll opens a connection, and finding all shards can take seconds.
                            let_pass(std::time::Duration::from_millis(20));
                            Err(other.map(|status| status.problems))
                        }
                    }
                });
            }
        }
    }

    fn launch(&mut self, slots: &str, setting: &str, host: Host) {
        let builder = self
            .builder
            .clone()
            .set("shard", &format!("slots = {slots:?}\n{setting}"));
        self.clusters.push(builder.launch(host));
    }
}

impl Deref for Shards {
    type Target = [Cluster];

    fn deref(&self) -> &[Cluster] {
        &self.clusters
    }
}

impl DerefMut for Shards {
    fn deref_mut(&mut self) -> &mut [Cluster] {
        &mut self.clusters
    }
}
