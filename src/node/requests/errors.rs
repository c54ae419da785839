//! The errors for requests that this node does not serve, that did not reach the leader, or whose outcome is unknown.

use std::fmt::Display;

use crate::kv::{Code, Error, Reply};
use crate::node::context::Context;

/// A non-leader's reply to a forwarded request. Do not reword: a sender of any release compares it to retry.
pub(crate) const NOT_LEADER: &str = "the leader is changing; nothing was written";

pub(crate) fn not_leader() -> Reply {
    Reply::error(Code::TryAgain, NOT_LEADER)
}

pub(crate) fn unknown() -> Reply {
    let text = "the write was proposed, but its outcome did not arrive in time; read to check, or retry if the \
         write is idempotent";
    Reply::error(Code::UnknownResult, text)
}

/// The error for a forwarded request other than a write that got no reply.
pub(crate) fn unknown_outcome() -> Reply {
    let text = "the request was forwarded to the leader, but its reply did not arrive in time; check RAFT \
         MEMBERS and STATUS for the outcome";
    Reply::error(Code::UnknownResult, text)
}

pub(crate) fn covered_by_snapshot() -> Reply {
    let text = "the write was proposed, but a snapshot replaced the log before its outcome was known; read to \
         check, or retry if the write is idempotent";
    Reply::error(Code::UnknownResult, text)
}

pub(crate) fn never_sent(cx: &Context) -> Reply {
    let text = match cx.raft.leader() {
        Some(_) if cx.is_below_floor() => {
            "this node serves no client at the cluster's feature level; see STATUS; nothing was written"
        }
        Some(_) if cx.waits_for_disk() => "slow disks have stalled the log; nothing was written",
        Some(_) => "the leader could not be reached in time; nothing was written",
        None => "no leader is known; nothing was written",
    };
    Reply::error(Code::ClusterDown, text)
}

pub(crate) fn unconfirmed() -> Reply {
    let text = "no quorum confirmed the leader in time; nothing was written";
    Reply::error(Code::ClusterDown, text)
}

pub(crate) fn not_master() -> Reply {
    Reply::error(Code::ReadOnly, Error::NOT_MASTER)
}

pub(crate) fn too_many_parked() -> Reply {
    let text = "too many bytes of writes are waiting for a leader; nothing was written, try again later";
    Reply::error(Code::Busy, text)
}

pub(crate) fn read_stopped() -> Reply {
    Reply::error(Code::ReadOnly, format!("{}; nothing was read", Error::STOPPING))
}

pub(crate) fn removed() -> Reply {
    let text = format!("{}; use another node; nothing was done", Error::REMOVED);
    Reply::error(Code::ClusterDown, text)
}

pub(crate) fn undecodable(reason: &impl Display) -> Reply {
    let text =
        format!("the leader cannot decode the request that this node forwarded ({reason}); nothing was done");
    Reply::error(Code::Err, text)
}

/// The error if this node serves no requests at all.
#[inline]
pub(crate) fn unavailable(cx: &Context, is_diverged: bool) -> Option<Reply> {
    if cx.raft.is_removed() {
        let text = format!(
            "{} and no longer serves requests; use another node; nothing was done",
            Error::REMOVED
        );
        return Some(Reply::error(Code::ClusterDown, text));
    }
    if cx.waits_to_be_added() {
        if cx.options.auto_join {
            let text = format!("{}: STATUS shows why; nothing was done", Error::NOT_JOINED);
            return Some(Reply::error(Code::ClusterDown, text));
        }
        let text = format!(
            "{}: run {} on a member; nothing was done",
            Error::NOT_ADDED,
            cx.add_command(cx.raft.id())
        );
        return Some(Reply::error(Code::ClusterDown, text));
    }
    if cx.awaits_copy() {
        let text = "this node is waiting for the keys of its shard: STATUS shows why; nothing was done";
        return Some(Reply::error(Code::ClusterDown, text));
    }
    if is_diverged {
        let text = "this node's state has diverged from the other nodes, so it does not serve requests; use \
             another node; nothing was done";
        return Some(Reply::error(Code::ClusterDown, text));
    }
    None
}
