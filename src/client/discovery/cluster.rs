//! The replies to CLUSTER. They use only Redis's fields and flags, because go-redis and Redisson reject others.

use super::topology::{Endpoint, Topology, no_leader};
use crate::base::slot::SLOTS;
use crate::client::commands::err;
use crate::client::protocol::reply::{Response, map, strings, value};
use crate::kv::{Error, Reply};

const ALL_SLOTS: [Reply; 2] = [Reply::Integer(0), Reply::Integer(SLOTS as i64 - 1)];

/// As in Redis, failed replicas are omitted: some clients connect to every listed node before they start.
pub(super) fn slots(topology: &Topology<'_>) -> Result<Response, Error> {
    topology.master().ok_or_else(no_leader)?;
    let nodes = topology.members().filter(|member| member.is_up).map(|member| {
        let port = Reply::Integer(member.port.into());
        Reply::List(vec![
            value(&member.host),
            port,
            value(&member.name),
            Reply::map([]),
        ])
    });
    let range = Reply::List(ALL_SLOTS.into_iter().chain(nodes).collect());
    Ok(Reply::List(vec![range]).into())
}

pub(super) fn shards(topology: &Topology<'_>) -> Result<Response, Error> {
    topology.master().ok_or_else(no_leader)?;
    let nodes = topology.members().map(|member| {
        map([
            ("id", value(&member.name)),
            ("port", Reply::Integer(member.port.into())),
            ("ip", value(&member.host)),
            ("endpoint", value(&member.host)),
            ("role", value(if member.is_master { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(member.offset as i64)),
            ("health", value(if member.is_up { "online" } else { "fail" })),
        ])
    });
    let shard = [
        ("slots", Reply::List(ALL_SLOTS.into())),
        ("nodes", Reply::List(nodes.collect())),
    ];
    Ok(Reply::List(vec![map(shard)]).into())
}

pub(super) fn nodes(topology: &Topology<'_>) -> Result<Response, Error> {
    let master = topology.master().ok_or_else(no_leader)?;
    let lines = topology
        .members()
        .map(|member| line(member, master, topology.epoch()));
    Ok(Response::Lines(lines.collect()))
}

pub(super) fn replicas(topology: &Topology<'_>, name: &str) -> Result<Response, Error> {
    match topology.members().find(|member| member.name == name) {
        None => Err(err(format!("Unknown node {name}"))),
        Some(member) if !member.is_master => Err(err("The specified node is not a master")),
        Some(master) => {
            let lines = topology
                .replicas()
                .map(|member| line(member, master, topology.epoch()));
            Ok(strings(lines).into())
        }
    }
}

/// The bus port and the times of the last ping and pong are 0, because there is no cluster bus.
fn line(member: &Endpoint, master: &Endpoint, epoch: u64) -> String {
    let Endpoint { name, host, port, .. } = member;
    let myself = if member.is_myself { "myself," } else { "" };
    let state = match (member.is_master, member.is_up) {
        (true, _) => format!("master - 0 0 {epoch} connected 0-{}", SLOTS - 1),
        (false, true) => format!("slave {} 0 0 {epoch} connected", master.name),
        (false, false) => format!("slave,fail {} 0 0 {epoch} disconnected", master.name),
    };
    format!("{name} {host}:{port}@0 {myself}{state}")
}

pub(super) fn info(topology: &Topology<'_>) -> Response {
    let (state, served) = topology.master().map_or(("fail", 0), |_| ("ok", SLOTS));
    Response::Page(vec![
        format!("cluster_state:{state}"),
        format!("cluster_slots_assigned:{SLOTS}"),
        format!("cluster_slots_ok:{served}"),
        "cluster_slots_pfail:0".into(),
        format!("cluster_slots_fail:{}", SLOTS - served),
        format!("cluster_known_nodes:{}", topology.members().count()),
        "cluster_size:1".into(),
        format!("cluster_current_epoch:{}", topology.epoch()),
        format!("cluster_my_epoch:{}", topology.epoch()),
    ])
}
