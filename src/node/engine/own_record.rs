//! Publishes this node's shard in the directory, from which other shards and discovery read it.

use crate::kv::{Shard, UsersDigest};
use crate::node::cluster::Directory;
use crate::node::context::Context;
use crate::raft::{NodeId, Ticks};
use crate::wire::shards::{ShardMember, ShardRecord};

/// Keeps the directory's record of this node's shard, and its roster, current.
#[derive(Default)]
pub(super) struct OwnRecord {
    published: Option<(Shard, Option<NodeId>)>,
    at: Ticks,
    users: UsersDigest,
    /// The end of the log when the record was first published.
    first_log_end: Option<u64>,
}

impl OwnRecord {
    pub(super) fn publish(&mut self, cx: &Context, shard: Shard, directory: &Directory) {
        const REFRESH_MS: u64 = 50;
        let is_up = |id: &NodeId| *id == cx.raft.id() || !cx.peers.is_silent(*id);
        let (membership, current) = (
            cx.raft.membership(),
            Some((shard, cx.raft.leader().filter(is_up))),
        );
        let is_due = current != self.published || cx.now.ticks.since(self.at) >= REFRESH_MS;
        let Some(id) = cx
            .store
            .cluster_id()
            .filter(|_| is_due && !membership.addresses.is_empty())
        else {
            return;
        };
        let has_changed = current != self.published;
        (self.published, self.at) = (current, cx.now.ticks);
        let members = membership.addresses.iter().map(|(id, addresses)| ShardMember {
            id: *id,
            peer: addresses.peer.clone(),
            client: addresses.client.clone(),
            is_voter: membership.is_voter(*id),
            is_up: is_up(id),
        });
        let log_end = cx.raft.log().last().index.0;
        let is_replaying = cx.store.applied() < log_end.min(*self.first_log_end.get_or_insert(log_end));
        // A poll must not see the record without the flag, nor the end of the replay without the roster.
        directory.map().is_replaying |= is_replaying;
        directory.set_own(ShardRecord {
            id,
            slots: shard.slots,
            is_fenced: shard.is_fenced,
            term: cx.raft.term().0,
            leader: cx.raft.leader(),
            members: members.collect(),
            applied: cx.store.applied(),
            keys: cx.store.len() as u64,
            bytes: cx.store.bytes(),
            digests: cx.store.common_digests(&mut self.users),
        });
        directory.map().writes_roster = cx.raft.leader() == Some(cx.raft.id()) && !cx.is_below_floor();
        directory.set_roster(cx.store.roster());
        directory.map().is_replaying = is_replaying;
        if has_changed {
            directory.leader_changed.notify_one();
        }
    }
}
