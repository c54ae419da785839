//! RAFT REBUILD: this node throws away what it has, with its next start, and fetches everything from the others.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{self, Code, Reply};
use crate::node::context::{Context, Host, Local, PeerRequest};
use crate::raft::{NodeId, Term, Ticks};
use crate::transport::CallError;

/// After the cluster has spared one member, the leader spares no other for so long, and leaves the membership as it is:
/// by then it knows that the first one is fetching, and counts without it.
const SPARED_MS: u64 = 10_000;

/// The members that want to be rebuilt.
#[derive(Debug, Default)]
pub struct Rebuilds {
    /// Whoever waits for the leader's word, by the call's sequence.
    asked: BTreeMap<u64, Asked>,
    /// Whoever waits for the data folder to be marked, and whether that is still to be begun.
    waiting: Vec<Local>,
    is_granted: bool,
    is_ending: bool,
    /// What this node, as the leader, has granted last.
    spared: Option<Spared>,
}

/// A member that the cluster can do without for a while.
#[derive(Clone, Copy, Debug)]
struct Spared {
    id: NodeId,
    at: Ticks,
    /// The session with it at that time.
    session: u64,
}

#[derive(Debug)]
struct Asked {
    /// In which term that leader leads.
    term: Term,
    /// Its word does not count for longer than it remembers it.
    deadline: Ticks,
    local: Local,
}

impl Rebuilds {
    /// Somebody wants this node rebuilt. While it fetches everything it counts for nothing, so the leader has to say
    /// that the others suffice.
    pub fn start(&mut self, cx: &mut Context, local: Local, host: &mut impl Host) {
        if let Some(text) = obstacle(cx) {
            return local.answer(Reply::error(Code::Err, text));
        }
        let Some(leader) = cx.raft.leader() else {
            let text = "no leader is known, and a rebuild needs one to resync from; nothing was done";
            return local.answer(Reply::error(Code::ClusterDown, text));
        };
        let sequence = cx.next_sequence();
        let term = cx.raft.term();
        let deadline = cx.request_deadline().min(cx.now.ticks.after(SPARED_MS / 2));
        let order = PeerRequest::Spare(cx.raft.id()).encode();
        if host.call(leader, term, sequence, order, deadline) {
            let asked = Asked {
                term,
                deadline,
                local,
            };
            self.asked.insert(sequence, asked);
        } else {
            local.answer(no_word());
        }
    }

    /// This node leads, and a member wants to know whether it can be spared.
    pub fn grant(&mut self, cx: &mut Context, id: NodeId) -> Reply {
        if let Some(other) = self.spared(cx).filter(|spared| *spared != id) {
            return is_being_rebuilt(other);
        }
        // Its disk may still be about to mark the data folder. Since it was spared it has said nothing, but an answer
        // from before may have been on its way for so long.
        if let Some(before) = self.spared.take_if(|spared| spared.id != id) {
            cx.raft.doubt(before.id, before.session);
        }
        match cx.raft.why_not_spared(id) {
            None => {
                self.spared = Some(Spared {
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

    /// The member that is about to be rebuilt, as far as this leader has spared it: it still seems to be whole.
    pub fn spared(&self, cx: &Context) -> Option<NodeId> {
        let spared = self.spared?;
        (cx.now.ticks.since(spared.at) < SPARED_MS).then_some(spared.id)
    }

    /// The leader's word about a rebuild; `false`: it is none.
    pub fn on_response(&mut self, cx: &Context, sequence: u64, result: &Result<Bytes, CallError>) -> bool {
        let asked = self.asked.remove(&sequence);
        let Some(Asked {
            term,
            deadline,
            local,
        }) = asked
        else {
            return false;
        };
        match result.as_ref().map(|reply| kv::decode_reply(reply.clone())) {
            // The next leader knows nothing of it, and may have changed the membership or spared another one.
            Ok(Ok(Reply::Ok)) if term != cx.raft.term() => {
                let text = "the leader changed during the request; nothing was done, try again";
                local.answer(Reply::error(Code::TryAgain, text));
            }
            Ok(Ok(Reply::Ok)) if deadline <= cx.now.ticks => local.answer(no_word()),
            Ok(Ok(Reply::Ok)) => match obstacle(cx) {
                Some(text) => local.answer(Reply::error(Code::Err, text)),
                None => {
                    self.is_granted |= self.waiting.is_empty();
                    self.waiting.push(local);
                }
            },
            Ok(Ok(refused @ Reply::Error(_))) => local.answer(refused),
            _ => local.answer(no_word()),
        }
        true
    }

    /// Writes down what the data folder is worth, where that has changed.
    pub fn update_marks(&mut self, recovered: bool, recovering: bool, host: &mut impl Host) {
        if recovered {
            host.clear_recovering();
        }
        let is_granted = std::mem::take(&mut self.is_granted);
        if is_granted {
            tracing::warn!("RAFT REBUILD marked the data directory for a resync");
        }
        if recovering || is_granted {
            host.mark_rebuild();
            self.is_ending = true;
        }
    }

    /// Whether the data directory is being marked. The process then exits, and sends no Raft message until it restarts.
    pub fn is_ending(&self) -> bool {
        self.is_ending
    }

    pub fn on_marked(&mut self) {
        for local in std::mem::take(&mut self.waiting) {
            local.answer(Reply::Ok);
        }
    }

    /// The node stops: whoever waits is answered.
    pub fn stop(&mut self) {
        (self.is_granted, self.spared) = (false, None);
        let asked = std::mem::take(&mut self.asked).into_values();
        for local in asked.map(|asked| asked.local).chain(self.waiting.drain(..)) {
            let text =
                "the node is shutting down; after it restarts, check STATUS to see whether it is resyncing";
            local.answer(Reply::error(Code::UnknownResult, text));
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

/// What whoever wants the cluster to do without yet another member is told.
pub fn is_being_rebuilt(id: NodeId) -> Reply {
    let text = format!("node {id} is about to be rebuilt: wait until it is done; nothing was done");
    Reply::error(Code::Err, text)
}

fn no_word() -> Reply {
    let text = "the leader did not confirm that the cluster can spare this node; nothing was done";
    Reply::error(Code::ClusterDown, text)
}
