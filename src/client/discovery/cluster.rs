//! The replies to CLUSTER. They use only Redis's fields and flags, because go-redis and Redisson reject others.

use super::layout::{Group, Layout};
use super::topology::{Endpoint, no_leader};
use crate::base::slot::{SLOTS, SlotRange};
use crate::client::commands::err;
use crate::client::protocol::reply::{Response, map, strings, value};
use crate::kv::{Error, Reply};

fn bounds(range: &SlotRange) -> [Reply; 2] {
    [range.first, range.last].map(|slot| Reply::Integer(slot.into()))
}

/// A node that knows no working shard is probably cut off, so its client should ask another one.
fn first_serving(layout: &Layout) -> Result<&Group, Error> {
    layout
        .groups
        .iter()
        .find(|group| group.is_serving)
        .ok_or_else(no_leader)
}

/// As in Redis, failed replicas are omitted: some clients connect to every listed node before they start.
///
/// Others do not start unless all slots are listed. The first working shard therefore stands in for the slots that none
/// serves. It replies to their keys with CLUSTERDOWN, and with MOVED once they have an owner.
pub(super) fn slots(layout: &Layout) -> Result<Response, Error> {
    let stand_in = first_serving(layout)?;
    let serving = layout.groups.iter().filter(|group| group.is_serving);
    let served = serving.flat_map(|group| group.slots.iter().map(move |range| (range, group)));
    let mut ranges: Vec<_> = served
        .chain(layout.unserved.iter().map(|range| (range, stand_in)))
        .collect();
    ranges.sort_by_key(|(range, _)| **range);
    let ranges = ranges.into_iter().map(|(range, group)| {
        let nodes = group.members.iter().filter(|member| member.is_up).map(|member| {
            let port = Reply::Integer(member.port.into());
            Reply::List(vec![
                value(&member.host),
                port,
                value(&member.name),
                Reply::map([]),
            ])
        });
        Reply::List(bounds(range).into_iter().chain(nodes).collect())
    });
    Ok(Reply::List(ranges.collect()).into())
}

/// A fenced shard has a leader too, which its backup must find.
fn check_leader(layout: &Layout) -> Result<(), Error> {
    let mut members = layout.groups.iter().flat_map(|group| &group.members);
    members
        .any(|member| member.is_master && member.is_up)
        .then_some(())
        .ok_or_else(no_leader)
}

pub(super) fn shards(layout: &Layout) -> Result<Response, Error> {
    check_leader(layout)?;
    let node = |member: &Endpoint| {
        map([
            ("id", value(&member.name)),
            ("port", Reply::Integer(member.port.into())),
            ("ip", value(&member.host)),
            ("endpoint", value(&member.host)),
            ("role", value(if member.is_master { "master" } else { "replica" })),
            ("replication-offset", Reply::Integer(member.offset as i64)),
            ("health", value(if member.is_up { "online" } else { "fail" })),
        ])
    };
    let shards = layout.groups.iter().map(|group| {
        map([
            (
                "slots",
                Reply::List(group.slots.iter().flat_map(bounds).collect()),
            ),
            ("nodes", Reply::List(group.members.iter().map(node).collect())),
        ])
    });
    Ok(Reply::List(shards.collect()).into())
}

pub(super) fn nodes(layout: &Layout) -> Result<Response, Error> {
    check_leader(layout)?;
    Ok(Response::Lines(layout.groups.iter().flat_map(lines).collect()))
}

pub(super) fn replicas(layout: &Layout, name: &str) -> Result<Response, Error> {
    let mut groups = layout.groups.iter();
    match groups.find_map(|group| Some((group, group.members.iter().find(|member| member.name == name)?))) {
        None => Err(err(format!("Unknown node {name}"))),
        Some((_, member)) if !member.is_master => Err(err("The specified node is not a master")),
        Some((group, _)) => Ok(strings(lines(group).skip(1)).into()),
    }
}

/// The bus port and the times of the last ping and pong are 0, because there is no cluster bus.
fn lines(group: &Group) -> impl Iterator<Item = String> {
    let (master, epoch) = (
        group.members.first().map_or("-", |master| &master.name),
        group.epoch,
    );
    group.members.iter().map(move |member| {
        let Endpoint { name, host, port, .. } = member;
        let myself = if member.is_myself { "myself," } else { "" };
        let (role, master) = if member.is_master {
            ("master", "-")
        } else {
            ("slave", master)
        };
        let (fail, link) = if member.is_up {
            ("", "connected")
        } else {
            (",fail", "disconnected")
        };
        let line = format!("{name} {host}:{port}@0 {myself}{role}{fail} {master} 0 0 {epoch} {link}");
        let slots = group.slots.iter().filter(|_| member.is_master);
        slots.fold(line, |line, range| format!("{line} {range}"))
    })
}

/// The state is `ok` while any shard works, because ioredis does not connect otherwise.
pub(super) fn info(layout: &Layout) -> Response {
    let besides = |ranges: &[SlotRange]| {
        ranges
            .iter()
            .fold(usize::from(SLOTS), |rest, range| rest - range.len())
    };
    let (assigned, served, groups) = (
        besides(&layout.missing),
        besides(&layout.unserved),
        &layout.groups,
    );
    let nodes: usize = groups.iter().map(|group| group.members.len()).sum();
    let size = groups.iter().filter(|group| !group.slots.is_empty()).count();
    let epoch = groups.iter().map(|group| group.epoch).max().unwrap_or(0);
    Response::Page(vec![
        format!("cluster_state:{}", if served > 0 { "ok" } else { "fail" }),
        format!("cluster_slots_assigned:{assigned}"),
        format!("cluster_slots_ok:{served}"),
        "cluster_slots_pfail:0".into(),
        format!("cluster_slots_fail:{}", assigned - served),
        format!("cluster_known_nodes:{nodes}"),
        format!("cluster_size:{size}"),
        format!("cluster_current_epoch:{epoch}"),
        format!("cluster_my_epoch:{}", layout.own_epoch),
    ])
}

pub(super) fn my_id(layout: &Layout) -> Result<Response, Error> {
    Ok(value(layout.own_name.as_ref().ok_or_else(no_leader)?).into())
}
