//! The shards as CLUSTER presents them. A cluster without a range is one shard with all slots.

use super::topology::{Endpoint, Topology};
use crate::base::address::split_address;
use crate::base::slot::SlotRange;
use crate::node::{ShardMap, uncovered};
use crate::raft::NodeId;
use crate::wire::shards::ShardRecord;

pub(crate) struct Layout {
    /// In order of their slots.
    pub(super) groups: Vec<Group>,
    /// The slots of no shard.
    pub(super) missing: Vec<SlotRange>,
    /// The slots of no working shard.
    pub(super) unserved: Vec<SlotRange>,
    /// `None` until a new shard has its ID and its slots.
    pub(super) own_name: Option<String>,
    pub(super) own_epoch: u64,
}

pub(super) struct Group {
    /// None if it is fenced. A failed shard has those that no other has taken over.
    pub(super) slots: Vec<SlotRange>,
    pub(super) epoch: u64,
    pub(super) is_serving: bool,
    /// The master comes first.
    pub(super) members: Vec<Endpoint>,
}

impl Layout {
    pub(super) fn unsharded(topology: &Topology<'_>) -> Layout {
        let (is_serving, epoch) = (topology.master().is_some(), topology.epoch());
        Layout {
            groups: vec![Group {
                slots: vec![SlotRange::ALL],
                epoch,
                is_serving,
                members: topology.members().cloned().collect(),
            }],
            missing: Vec::new(),
            unserved: Vec::from_iter((!is_serving).then_some(SlotRange::ALL)),
            own_name: Some(topology.own_name()),
            own_epoch: epoch,
        }
    }

    /// Omits fenced shards other than that of `node`, which is this node.
    pub(crate) fn sharded(map: &ShardMap, node: NodeId) -> Layout {
        let own_name = map.own().map(|own| name(own, node));
        let is_listed = |shard: &&ShardRecord| !shard.is_fenced || map.own() == Some(shard);
        let groups = map.all().filter(is_listed).map(|shard| Group {
            slots: match shard.is_serving() {
                true => vec![shard.slots],
                false if shard.is_fenced => Vec::new(),
                false => uncovered(shard.slots, map.serving()),
            },
            epoch: shard.term,
            is_serving: shard.is_serving(),
            members: endpoints(shard, own_name.as_ref()),
        });
        let mut groups: Vec<Group> = groups.collect();
        groups.sort_by(|one, other| one.slots.cmp(&other.slots));
        Layout {
            groups,
            missing: map.missing(),
            unserved: map.unserved(),
            own_name,
            own_epoch: map.own().map_or(0, |own| own.term),
        }
    }
}

/// All members of a shard without a quorum count as failed, and the first is its master.
fn endpoints(shard: &ShardRecord, own_name: Option<&String>) -> Vec<Endpoint> {
    let master = shard.master();
    let members = shard.members.iter().map(|member| {
        let (name, (host, port)) = (name(shard, member.id), split_address(&member.client));
        Endpoint {
            is_myself: own_name == Some(&name),
            name,
            host: host.into(),
            port: port.parse().unwrap_or(0),
            is_master: master.or(shard.members.first()) == Some(member),
            is_up: member.is_up && master.is_some(),
            down_ms: 0,
            is_voter: member.is_voter,
            offset: shard.applied,
        }
    });
    let mut members: Vec<Endpoint> = members.collect();
    members.sort_by_key(|member| !member.is_master);
    members
}

fn name(shard: &ShardRecord, node: NodeId) -> String {
    format!("{}{:016x}", shard.name(), node.0)
}
