//! How many followers have an entry, for WAIT. Only the leader knows this, so other nodes forward the request.

use crate::kv::Reply;
use crate::node::context::Context;
use crate::raft::Index;

/// The followers' progress towards an index.
#[derive(Debug)]
pub(crate) struct Replication {
    pub(crate) index: Index,
    /// The number of followers that have the index on disk. Until the leader has it too, one of them stands in for the
    /// leader and counts as catching up, so there is always one more copy than this.
    pub(crate) complete: i64,
    /// The number of other followers that are running.
    pub(crate) catching_up: i64,
}

impl Replication {
    /// The leader's reply. Index 0 stands for an index that covers all acknowledged writes.
    pub(in crate::node) fn report(cx: &Context, index: Index) -> Reply {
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
        let (complete, catching_up) = (complete - stand_ins, catching_up + stand_ins);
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
