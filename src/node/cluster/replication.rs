//! How many followers have an entry, for WAIT.
//!
//! Only the leader knows which have stored it, so other nodes forward that request. The node that serves WAIT then asks
//! the followers themselves whether they have applied it. It requests their state hash at the index, because every
//! release responds to that once it has applied the index.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{Reply, decode_reply};
use crate::node::context::{Context, Host, PeerRequest};
use crate::node::integrity::HASH_FORGOTTEN;
use crate::raft::{Index, NodeId, Ticks};
use crate::transport::CallError;

/// The followers' progress towards an index.
#[derive(Debug)]
pub(crate) struct Replication {
    pub(crate) index: Index,
    /// The number of followers that have the index on disk, or that have applied it. Until the leader has it on disk
    /// too, one of the former stands in for the leader and counts as catching up, so there is always one more copy.
    pub(crate) complete: i64,
    /// The number of other followers that are running.
    pub(crate) catching_up: i64,
}

impl Replication {
    /// The leader's reply. Index 0 stands for an index that covers all acknowledged writes.
    pub(in crate::node) fn report(cx: &mut Context, index: Index) -> Reply {
        let raft = cx.raft.status();
        let index = match index {
            Index(0) if cx.raft.has_committed_in_term() => raft.commit_index,
            Index(0) => raft.last_log.index,
            index => index,
        };
        let behind = raft
            .followers
            .iter()
            .filter(|follower| follower.match_index < index);
        let complete = raft.followers.len() - behind.clone().count();
        let catching_up = behind.filter(|follower| !cx.peers.is_silent(follower.id)).count();
        let stand_ins = complete.min(usize::from(raft.log_durable < index));
        cx.raft.hasten_commit(index);
        Replication::reply(index, complete - stand_ins, catching_up + stand_ins)
    }

    fn reply(index: Index, complete: usize, catching_up: usize) -> Reply {
        Reply::List(
            [index.0 as i64, complete as i64, catching_up as i64]
                .map(Reply::Integer)
                .into(),
        )
    }

    /// `None` for an error reply.
    pub(crate) fn from_reply(reply: &Reply) -> Option<Replication> {
        use Reply::Integer;
        let Reply::List(fields) = reply else { return None };
        let [Integer(index), Integer(complete), Integer(catching_up)] = **fields else {
            return None;
        };
        Some(Replication {
            index: Index(index as u64),
            complete,
            catching_up,
        })
    }
}

/// What this node has learned of how far the other members have applied the log.
#[derive(Debug, Default)]
pub(crate) struct AppliedBy {
    members: BTreeMap<NodeId, Applied>,
    /// The highest index that a client has waited for. One call for it serves all clients.
    wanted: Index,
}

#[derive(Debug, Default)]
struct Applied {
    index: Index,
    /// The only call in flight: its number, the index that it asks for, and its deadline.
    call: Option<(u64, Index, Ticks)>,
}

impl AppliedBy {
    /// A reply for [`Replication::from_reply`] that counts the followers known to have applied this index. It asks the
    /// others, so that a later reply can count them.
    pub(crate) fn report(&mut self, cx: &mut Context, index: Index, host: &mut impl Host) -> Reply {
        let (own, mut complete, mut catching_up) = (cx.raft.id(), 0, 0);
        // An index beyond the log may be that of an entry which a new leader has removed.
        self.wanted = self.wanted.min(cx.raft.log().last().index).max(index);
        self.members.retain(|id, _| cx.raft.membership().contains(*id));
        let members = cx.raft.membership().others(own).chain([own]);
        let followers: Vec<NodeId> = members.filter(|id| Some(*id) != cx.raft.leader()).collect();
        for id in followers {
            if id != own && cx.peers.is_silent(id) {
                continue;
            }
            let applied = match id == own {
                true => Index(cx.store.applied()),
                false => self.poll(cx, id, index, host),
            };
            match applied >= index {
                true => complete += 1,
                false => catching_up += 1,
            }
        }
        // Without a leader, any of them could be the next one.
        let leaders = usize::from(cx.raft.leader().is_none()).min(complete);
        Replication::reply(index, complete - leaders, catching_up)
    }

    /// Returns what the member is known to have applied, and asks it if that is below `index`.
    fn poll(&mut self, cx: &mut Context, id: NodeId, index: Index, host: &mut impl Host) -> Index {
        let member = self.members.entry(id).or_default();
        if member.index < index && member.call.is_none_or(|(.., deadline)| deadline <= cx.now.ticks) {
            let deadline = cx.request_deadline();
            let call = cx.call(id, PeerRequest::HashAt(self.wanted).encode(), deadline, host);
            member.call = call.map(|sequence| (sequence, self.wanted, deadline));
        }
        member.index
    }

    /// Handles the response to a call. Returns `false` if the call was not made here.
    pub(crate) fn on_response(&mut self, sequence: u64, result: &Result<Bytes, CallError>) -> bool {
        self.members.values_mut().any(|member| {
            let Some((_, index, _)) = member.call.take_if(|(own, ..)| *own == sequence) else {
                return false;
            };
            let has_applied = match result.as_ref().map(|reply| decode_reply(reply.clone())) {
                Ok(Ok(Reply::Integer(_))) => true,
                Ok(Ok(Reply::Error(error))) => error.text == HASH_FORGOTTEN,
                _ => false,
            };
            if has_applied {
                member.index = member.index.max(index);
            }
            true
        })
    }

    /// The member may have restarted with an older state.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.members.remove(&id);
    }
}
