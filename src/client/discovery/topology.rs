//! The members as one client should see them.

use std::net::SocketAddr;

use crate::base::address::split_address;
use crate::kv::{Code, Error};
use crate::node::Status;
use crate::raft::NodeId;

pub(crate) struct Topology<'a> {
    status: &'a Status,
    /// The master, if there is one, comes first.
    members: Vec<Endpoint>,
}

#[derive(Clone)]
pub(super) struct Endpoint {
    /// The node id in Redis's format.
    pub(super) name: String,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_myself: bool,
    pub(super) is_master: bool,
    pub(super) is_up: bool,
    /// Otherwise, for how long it has been down.
    pub(super) down_ms: u64,
    pub(super) is_voter: bool,
    /// Its match index if this node knows it, otherwise the commit index.
    pub(super) offset: u64,
}

impl<'a> Topology<'a> {
    /// `local_address` is the address at which the client reached this node.
    pub(crate) fn new(status: &'a Status, local_address: &str) -> Topology<'a> {
        let versions = &status.versions;
        let members = status.members.iter().map(|member| {
            let (is_myself, is_up) = (member.id == status.node, !versions.silent.contains(&member.id));
            let (host, port) = split_address(&member.client);
            // A single node often keeps its default address while it listens on all interfaces.
            let is_placeholder = |address: SocketAddr| {
                address.ip().is_unspecified() || address.ip().is_loopback() && status.members.len() == 1
            };
            let (host, port) = match local_address.parse::<SocketAddr>() {
                Ok(local) if is_myself && member.client.parse().is_ok_and(is_placeholder) => {
                    (local.ip().to_canonical().to_string(), local.port())
                }
                _ => (host.to_owned(), port.parse().unwrap_or(0)),
            };
            Endpoint {
                name: name(member.id),
                host,
                port,
                is_myself,
                is_master: is_up && status.leader == Some(member.id),
                is_up,
                down_ms: versions.down_ms.get(&member.id).copied().unwrap_or(0),
                is_voter: member.voter,
                offset: member
                    .progress
                    .map_or(status.commit, |progress| progress.match_index)
                    .0,
            }
        });
        let mut members: Vec<Endpoint> = members.collect();
        members.sort_by_key(|member| !member.is_master);
        Topology { status, members }
    }

    /// Whether there is no leader, although enough voters are running to elect one.
    pub(crate) fn expects_leader(&self) -> bool {
        self.master().is_none() && self.voters_up() >= self.quorum()
    }

    pub(super) fn service_name(&self) -> &str {
        &self.status.cluster
    }

    pub(super) fn own_name(&self) -> String {
        name(self.status.node)
    }

    /// In Redis's format. A new cluster has none until its first leader has committed one.
    pub(super) fn cluster_id(&self) -> Result<String, Error> {
        let id = self.status.cluster_id.ok_or_else(no_leader)?;
        Ok(format!("{:040x}", u128::from_be_bytes(id)))
    }

    pub(super) fn epoch(&self) -> u64 {
        self.status.term.0
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Endpoint> {
        self.members.iter()
    }

    pub(super) fn master(&self) -> Option<&Endpoint> {
        self.members().find(|member| member.is_master)
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Endpoint> {
        self.members().filter(|member| !member.is_master)
    }

    pub(super) fn quorum(&self) -> usize {
        self.members().filter(|member| member.is_voter).count() / 2 + 1
    }

    pub(super) fn voters_up(&self) -> usize {
        self.members()
            .filter(|member| member.is_voter && member.is_up)
            .count()
    }
}

fn name(id: NodeId) -> String {
    format!("{:040x}", id.0)
}

pub(super) fn no_leader() -> Error {
    Error::new(Code::ClusterDown, "this node knows no leader; ask another node")
}
