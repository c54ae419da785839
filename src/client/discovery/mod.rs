//! Presents the members to Redis Sentinel and Redis Cluster clients: the leader is the master, the others are its
//! replicas, and every member is a sentinel.
//!
//! Every node serves every request, so a client with an outdated topology gets correct replies and no redirection.

mod cluster;
mod sentinel;
#[cfg(test)]
mod tests;
mod topology;

use crate::client::commands::discovery::Discovery;
use crate::client::protocol::reply::{Response, value};
pub(super) use topology::Topology;

pub(super) fn render(query: &Discovery, topology: &Topology<'_>) -> Response {
    let result = match query {
        Discovery::Masters => Ok(sentinel::masters(topology).into()),
        Discovery::Service(query, name) => sentinel::service(topology, *query, name).map(Response::from),
        Discovery::Slots => cluster::slots(topology),
        Discovery::Shards => cluster::shards(topology),
        Discovery::Nodes => cluster::nodes(topology),
        Discovery::Replicas(name) => cluster::replicas(topology, name),
        Discovery::Info => Ok(cluster::info(topology)),
        Discovery::MyId | Discovery::SentinelId => Ok(value(topology.own_name()).into()),
    };
    result.unwrap_or_else(Response::from)
}
