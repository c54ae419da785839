//! Problems that the replica cannot see: certificates, ignored configuration, and rejected connections.
//!
//! The node includes them in every status, so STATUS, metrics, the console and systemd all agree.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use super::ports::Ports;
use crate::base::lock;
use crate::client::Service;
use crate::config::Config;
use crate::node::Node;
use crate::raft::{Membership, NodeId};
use crate::transport::Transport;

pub(super) struct Health {
    id: NodeId,
    tls: Ports,
    /// Weak, because the service owns the node handle that owns this check.
    service: Weak<Service>,
    /// Set once the data directory is loaded.
    transport: Arc<OnceLock<Arc<Transport>>>,
    file: Mutex<File>,
}

/// The state of the configuration file as of the last reload.
struct File {
    config: Config,
    /// Why the file is not fully in effect.
    problem: Option<String>,
    /// Which of the files that it names have changed and cannot be loaded.
    unloaded: Vec<&'static str>,
}

impl Health {
    /// Creates the checks and registers them with the node.
    pub(super) fn install(
        node: &Node,
        config: &Config,
        tls: Ports,
        service: &Arc<Service>,
        transport: &Arc<OnceLock<Arc<Transport>>>,
    ) -> Arc<Health> {
        let health = Arc::new(Health {
            id: config.node.id,
            tls,
            service: Arc::downgrade(service),
            transport: Arc::clone(transport),
            file: Mutex::new(File {
                config: config.clone(),
                problem: None,
                unloaded: Vec::new(),
            }),
        });
        let check = Arc::clone(&health);
        node.set_health_check(move |membership| check.problems(membership));
        health
    }

    /// This node's peer address in the current membership.
    pub(super) fn peer_address(&self) -> Option<String> {
        self.transport.get()?.own_address()
    }

    pub(super) fn cluster_id(&self) -> Option<[u8; 16]> {
        self.transport.get()?.cluster_id()
    }

    /// `needs_restart` lists the changed keys that the reload could not apply.
    pub(super) fn on_reloaded(&self, config: &Config, needs_restart: &str) {
        let mut file = lock(&self.file);
        file.config.cluster = config.cluster.clone();
        file.problem = (!needs_restart.is_empty()).then(|| {
            format!("the configuration has changes that need a restart ({needs_restart}): restart this node")
        });
    }

    pub(super) fn on_reload_failed(&self) {
        let text = "the last reload failed, so the previous configuration is still in use and a restart may fail: \
                    fix the error in this node's log, then reload";
        lock(&self.file).problem = Some(text.into());
    }

    /// Records whether changed TLS files, and changed user files, cannot be loaded.
    pub(super) fn on_polled(&self, tls_failed: bool, users_failed: bool) {
        let failed = [tls_failed.then_some("TLS"), users_failed.then_some("user")];
        lock(&self.file).unloaded = failed.into_iter().flatten().collect();
    }

    fn problems(&self, membership: &Membership) -> Vec<String> {
        let own = membership.addresses.get(&self.id);
        let mut problems = self.tls.problems(own.map(|own| own.peer.as_str()));
        let file = lock(&self.file);
        problems.extend(file.problem.clone());
        problems.extend(file.unloaded.iter().map(|kind| {
            format!(
                "the changed {kind} files cannot be loaded, so the previous ones are still in use and a restart may \
                 fail: fix the error in this node's log"
            )
        }));
        let Some(service) = self.service.upgrade() else {
            return problems;
        };
        // As `redis-server`, a node has a built-in list, whose only entry is not the address of a grown member.
        let is_built_in = service.saves.has_files() && file.config.cluster.members.len() <= 1;
        if let Some(transport) = self.transport.get().filter(|_| own.is_some()) {
            problems.extend(transport.problems());
            if !is_built_in {
                problems.extend(ignored_members(&file.config, membership, |id| {
                    transport.is_reached(id)
                }));
            }
        }
        problems.extend(service.saves.problems());
        problems.extend(service.replicas.problem().map(String::from));
        if service.counters().connections() >= service.max_connections() as u64 {
            problems.push(format!(
                "all {} client connections are in use, so new clients are rejected: check CLIENT LIST, or raise \
                 limits.max_connections",
                service.max_connections()
            ));
        }
        problems
    }
}

/// Reports edits of `cluster.members` that the operator evidently expects to work. A list that is merely outdated is
/// normal after a membership change. `is_reached` tells whether a member's recorded address is known to work.
fn ignored_members(
    config: &Config,
    membership: &Membership,
    is_reached: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    const IGNORED: &str = "cluster.members is ignored once a node has data";
    let mut problems = Vec::new();
    for listed in &config.cluster.members {
        let (id, add) = (
            listed.id,
            format!("RAFT ADD {} {} {}", listed.id, listed.peer, listed.client),
        );
        match membership.addresses.get(&id).map(|recorded| &recorded.peer) {
            Some(recorded) if *recorded == listed.peer || is_reached(id) => {}
            Some(recorded) if id == config.node.id && *recorded == config.listen.peer => {}
            Some(recorded) => problems.push(format!(
                "{IGNORED}: it lists node {id} at {}, but the cluster uses {recorded}. If the node has moved, run \
                 {add}; if a majority has moved, create a new cluster from a stopped node's data directory with \
                 raftline restore",
                listed.peer
            )),
            None if membership.addresses.len() == 1 && config.cluster.ignores_members => problems.push(format!(
                "{IGNORED}: it lists node {id}, but this node is the only member. Remove the entry, or start node \
                 {id} empty with cluster.join = true and run {add}"
            )),
            None => {}
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Addresses;

    /// The problems of node 1, whose file lists the hosts a, b and c.
    fn problems(recorded: &[&str], reached: &[u64]) -> Vec<String> {
        let text = "node.id = 1\nnode.data_dir = '/nonexistent'\ncluster.join = true\n\
                    cluster.members = [{ id = 1, peer = 'a:2', client = 'a:1' }, \
                    { id = 2, peer = 'b:2', client = 'b:1' }, { id = 3, peer = 'c:2', client = 'c:1' }]";
        let mut membership = Membership::default();
        for (id, host) in (1..).zip(recorded) {
            let (peer, client) = (format!("{host}:2"), format!("{host}:1"));
            membership
                .addresses
                .insert(NodeId(id), Addresses { peer, client });
        }
        let config = Config::parse("c.toml", text, []).unwrap();
        ignored_members(&config, &membership, |id| reached.contains(&id.0))
    }

    #[test]
    fn an_edited_list_is_a_problem_and_an_outdated_one_is_not() {
        assert!(problems(&["a", "b", "c", "d"], &[]).is_empty());
        assert!(problems(&["a", "b"], &[]).is_empty());
        assert!(problems(&["x", "y", "c"], &[1, 2]).is_empty());
        let moved = problems(&["x", "y", "z"], &[]);
        assert!(
            moved.len() == 3 && moved[1].contains("RAFT ADD 2 b:2 b:1"),
            "{moved:?}"
        );
        let grown = problems(&["a"], &[]);
        assert!(grown.len() == 2 && grown[0].contains("cluster.join"), "{grown:?}");
    }
}
