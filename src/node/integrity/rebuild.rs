//! RAFT REBUILD: on its next start, this node discards its data and resyncs from the others.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{self, Code, Reply};
use crate::node::context::{Context, Host, Local, PeerRequest};
use crate::raft::{NodeId, Term, Ticks};
use crate::transport::CallError;

/// For this long after granting a rebuild, the leader grants no other and changes no membership. By then it knows that
/// the member is resyncing, and no longer counts it.
const GRANT_MS: u64 = 10_000;

/// This node's rebuild requests and, on the leader, its grants.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    /// The requests that wait for the leader's grant, by call sequence.
    calls: BTreeMap<u64, GrantCall>,
    /// The requests that wait for the data directory to be marked, and whether marking has yet to start.
    waiting: Vec<Local>,
    is_granted: bool,
    is_ending: bool,
    /// What this node, as the leader, has granted last.
    spared: Option<Grant>,
}

/// A member that the cluster can do without for a while.
#[derive(Clone, Copy, Debug)]
struct Grant {
    id: NodeId,
    at: Ticks,
    /// The replication session at the time of the grant.
    session: u64,
}

#[derive(Debug)]
struct GrantCall {
    /// The term of the leader that was called.
    term: Term,
    /// A grant is valid only while the leader remembers it.
    deadline: Ticks,
    local: Local,
}

impl Rebuilds {
    /// Requests a grant. A resyncing node counts toward no quorum, so the leader must confirm that the rest suffice.
    pub(crate) fn start(&mut self, cx: &mut Context, local: Local, host: &mut impl Host) {
        if let Some(text) = obstacle(cx) {
            return local.reply(Reply::error(Code::Err, text));
        }
        let Some(leader) = cx.raft.leader() else {
            let text = "no leader is known, and a rebuild needs one to resync from; nothing was done";
            return local.reply(Reply::error(Code::ClusterDown, text));
        };
        let term = cx.raft.term();
        let deadline = cx.request_deadline().min(cx.now.ticks.after(GRANT_MS / 2));
        let request = PeerRequest::Spare(cx.raft.id()).encode();
        if let Some(sequence) = cx.call(leader, request, deadline, host) {
            let call = GrantCall {
                term,
                deadline,
                local,
            };
            self.calls.insert(sequence, call);
        } else {
            local.reply(unconfirmed());
        }
    }

    /// On the leader, decides whether the cluster can do without this member.
    pub(crate) fn grant(&mut self, cx: &mut Context, id: NodeId) -> Reply {
        if let Some(other) = self.spared(cx).filter(|spared| *spared != id) {
            return is_being_rebuilt(other);
        }
        // The previous member may still be about to mark its data directory. It has sent nothing since the grant, but
        // an earlier response may have been delayed this long.
        if let Some(before) = self.spared.take_if(|spared| spared.id != id) {
            cx.raft.doubt(before.id, before.session);
        }
        match cx.raft.why_not_spared(id) {
            None => {
                self.spared = Some(Grant {
                    id,
                    at: cx.now.ticks,
                    session: cx.raft.session_with(id).unwrap_or_default(),
                });
                Reply::Ok
            }
            Some(why) => Reply::error(
                Code::Err,
                format!("the cluster needs this node: {why}; nothing was done"),
            ),
        }
    }

    /// The member that was recently granted a rebuild and may still appear intact.
    pub(crate) fn spared(&self, cx: &Context) -> Option<NodeId> {
        let spared = self.spared?;
        (cx.now.ticks.since(spared.at) < GRANT_MS).then_some(spared.id)
    }

    /// Handles the response to a call. Returns `false` if the call was not made here.
    pub(crate) fn on_response(
        &mut self,
        cx: &Context,
        sequence: u64,
        result: &Result<Bytes, CallError>,
    ) -> bool {
        let Some(call) = self.calls.remove(&sequence) else {
            return false;
        };
        let local = call.local;
        match result.as_ref().map(|reply| kv::decode_reply(reply.clone())) {
            // The new leader does not know of the grant, and may have changed the membership or granted another.
            Ok(Ok(Reply::Ok)) if call.term != cx.raft.term() => {
                let text = "the leader changed during the request; nothing was done, try again";
                local.reply(Reply::error(Code::TryAgain, text));
            }
            Ok(Ok(Reply::Ok)) if call.deadline <= cx.now.ticks => local.reply(unconfirmed()),
            Ok(Ok(Reply::Ok)) => match obstacle(cx) {
                Some(text) => local.reply(Reply::error(Code::Err, text)),
                None => {
                    self.is_granted |= self.waiting.is_empty();
                    self.waiting.push(local);
                }
            },
            Ok(Ok(error @ Reply::Error(_))) => local.reply(error),
            _ => local.reply(unconfirmed()),
        }
        true
    }

    /// Records in the data directory that a resync has finished or is needed.
    pub(crate) fn update_marks(
        &mut self,
        cx: &Context,
        recovered: bool,
        recovering: bool,
        host: &mut impl Host,
    ) {
        if recovered {
            host.clear_recovering();
        }
        let is_granted = std::mem::take(&mut self.is_granted);
        if is_granted {
            tracing::warn!("RAFT REBUILD marked the data directory for a resync");
        }
        let is_contradicted = cx.raft.is_contradicted() && !self.is_ending;
        if is_contradicted {
            host.keep_contradicted();
        }
        if recovering || is_granted || is_contradicted {
            host.mark_rebuild();
            self.is_ending = true;
        }
    }

    /// Whether the data directory is being marked. The process then exits, and sends no Raft message until it restarts.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending
    }

    pub(crate) fn on_marked(&mut self) {
        for local in std::mem::take(&mut self.waiting) {
            local.reply(Reply::Ok);
        }
    }

    pub(crate) fn stop(&mut self) {
        (self.is_granted, self.spared) = (false, None);
        let calls = std::mem::take(&mut self.calls).into_values();
        for local in calls.map(|call| call.local).chain(self.waiting.drain(..)) {
            let text =
                "the node is shutting down; after it restarts, check STATUS to see whether it is resyncing";
            local.reply(Reply::error(Code::UnknownResult, text));
        }
    }
}

fn obstacle(cx: &Context) -> Option<&'static str> {
    if cx.raft.is_recovering() {
        return Some("this node is already resyncing; nothing was done");
    }
    if cx.raft.is_leader() {
        return Some("this node is the leader: run RAFT TRANSFER first; nothing was done");
    }
    if !cx.raft.membership().has_quorum_without(cx.raft.id()) {
        return Some(
            "the other voters do not form a majority, which a resync requires: add a voter first; nothing \
             was done",
        );
    }
    None
}

/// The error for a request that could take a second member out of the quorum.
pub(crate) fn is_being_rebuilt(id: NodeId) -> Reply {
    let text = format!("node {id} is about to be rebuilt: wait until it is done; nothing was done");
    Reply::error(Code::Err, text)
}

fn unconfirmed() -> Reply {
    let text = "the leader did not confirm that the cluster can spare this node; nothing was done";
    Reply::error(Code::ClusterDown, text)
}
