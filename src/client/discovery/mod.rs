//! Presents the members to Redis Sentinel and Redis Cluster clients: the leader is the master, the others are its
//! replicas, and every member is a sentinel.
//!
//! Every node serves every key of its cluster, so a client is redirected only if it asks the wrong shard.

mod cluster;
mod layout;
mod sentinel;
#[cfg(test)]
mod tests;
mod topology;

use crate::client::commands::discovery::Discovery;
use crate::client::protocol::reply::{Response, value};
pub(super) use layout::Layout;
pub(super) use topology::Topology;

pub(super) fn render(query: &Discovery, topology: &Topology<'_>, shards: Option<Layout>) -> Response {
    let layout = shards.unwrap_or_else(|| Layout::unsharded(topology));
    let result = match query {
        Discovery::Masters => Ok(sentinel::masters(topology).into()),
        Discovery::Service(query, name) => sentinel::service(topology, *query, name).map(Response::from),
        Discovery::Slots => cluster::slots(&layout),
        Discovery::Shards => cluster::shards(&layout),
        Discovery::Nodes => cluster::nodes(&layout),
        Discovery::Replicas(name) => cluster::replicas(&layout, name),
        Discovery::Info => Ok(cluster::info(&layout)),
        Discovery::MyId => cluster::my_id(&layout),
        Discovery::MyShardId => topology.cluster_id().map(|id| value(id).into()),
        Discovery::SentinelId => Ok(value(topology.own_name()).into()),
    };
    result.unwrap_or_else(Response::from)
}
