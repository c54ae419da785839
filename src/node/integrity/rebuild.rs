//! RAFT REBUILD: this node throws away what it has, with its next start, and fetches everything from the others.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{self, Code, Reply};
use crate::node::context::host::Host;
use crate::node::context::peer_request::Order;
use crate::node::replica::Machine;
use crate::node::requests::waiters::Local;
use crate::raft::{NodeId, Term, Ticks};
use crate::transport::CallError;

/// After the cluster has spared one member, the leader spares no other for so long, and leaves the membership as it is:
/// by then it knows that the first one is fetching, and counts without it.
const SPARED_MS: u64 = 10_000;

/// The members that want to be rebuilt.
#[derive(Debug, Default)]
pub(in crate::node) struct Rebuilds {
    /// Whoever waits for the leader's word, by the call's sequence.
    asked: BTreeMap<u64, Asked>,
    /// Whoever waits for the data folder to be marked, and whether that is still to be begun.
    waiting: Vec<Local>,
    is_granted: bool,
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

impl<C> Machine<C> {
    /// Somebody wants this node rebuilt. While it fetches everything it counts for nothing, so the leader has to say
    /// that the others suffice.
    pub(in crate::node) fn rebuild(&mut self, local: Local, host: &mut impl Host<CallId = C>) {
        if let Some(text) = self.rebuild_refusal() {
            return local.answer(Reply::error(Code::Err, text));
        }
        let Some(leader) = self.raft.leader() else {
            let text = "no leader is known, and a rebuild needs one to resync from; nothing was done";
            return local.answer(Reply::error(Code::ClusterDown, text));
        };
        self.sequence += 1;
        let term = self.raft.term();
        let deadline = self.request_deadline().min(self.now.ticks.after(SPARED_MS / 2));
        let order = Order::Spare(self.raft.id()).encode();
        if host.call(leader, term, self.sequence, order, deadline) {
            let asked = Asked {
                term,
                deadline,
                local,
            };
            self.rebuilds.asked.insert(self.sequence, asked);
        } else {
            local.answer(no_word());
        }
    }

    /// This node leads, and a member wants to know whether it can be spared.
    pub(in crate::node) fn lead_spare(&mut self, id: NodeId) -> Reply {
        if let Some(other) = self.spared().filter(|spared| *spared != id) {
            return is_being_rebuilt(other);
        }
        // Its disk may still be about to mark the data folder. Since it was spared it has said nothing, but an answer
        // from before may have been on its way for so long.
        if let Some(before) = self.rebuilds.spared.take_if(|spared| spared.id != id) {
            self.raft.doubt(before.id, before.session);
        }
        match self.raft.why_not_spared(id) {
            None => {
                self.rebuilds.spared = Some(Spared {
                    id,
                    at: self.now.ticks,
                    session: self.raft.session_with(id).unwrap_or_default(),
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
    pub(in crate::node) fn spared(&self) -> Option<NodeId> {
        let spared = self.rebuilds.spared?;
        (self.now.ticks.since(spared.at) < SPARED_MS).then_some(spared.id)
    }

    /// The leader's word about a rebuild; `false`: it is none.
    pub(in crate::node) fn on_spare_answer(
        &mut self,
        sequence: u64,
        result: &Result<Bytes, CallError>,
    ) -> bool {
        let asked = self.rebuilds.asked.remove(&sequence);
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
            Ok(Ok(Reply::Ok)) if term != self.raft.term() => {
                let text = "the leader changed during the request; nothing was done, try again";
                local.answer(Reply::error(Code::TryAgain, text));
            }
            Ok(Ok(Reply::Ok)) if deadline <= self.now.ticks => local.answer(no_word()),
            Ok(Ok(Reply::Ok)) => match self.rebuild_refusal() {
                Some(text) => local.answer(Reply::error(Code::Err, text)),
                None => {
                    self.rebuilds.is_granted |= self.rebuilds.waiting.is_empty();
                    self.rebuilds.waiting.push(local);
                }
            },
            Ok(Ok(refused @ Reply::Error(_))) => local.answer(refused),
            _ => local.answer(no_word()),
        }
        true
    }

    /// Whether it was granted just now that this node is rebuilt.
    pub(in crate::node) fn begins_rebuild(&mut self) -> bool {
        let is_granted = std::mem::take(&mut self.rebuilds.is_granted);
        if is_granted {
            tracing::warn!("RAFT REBUILD marked the data directory for a resync");
        }
        is_granted
    }

    /// The node stops: whoever waits is answered.
    pub(in crate::node) fn stop_rebuilds(&mut self) {
        let rebuilds = std::mem::take(&mut self.rebuilds);
        let asked = rebuilds.asked.into_values().map(|asked| asked.local);
        for local in asked.chain(rebuilds.waiting) {
            let text =
                "the node is shutting down; after it restarts, check STATUS to see whether it is resyncing";
            local.answer(Reply::error(Code::UnknownResult, text));
        }
    }

    fn rebuild_refusal(&self) -> Option<&'static str> {
        if self.raft.is_recovering() {
            return Some("this node is already resyncing; nothing was done");
        }
        if self.raft.is_leader() {
            return Some("this node is the leader: run RAFT TRANSFER first; nothing was done");
        }
        if !self.raft.membership().has_quorum_without(self.raft.id()) {
            return Some(
                "the other voters do not form a majority, which a resync requires: add a voter first; nothing \
                 was done",
            );
        }
        None
    }

    /// The data folder is marked, durably: the next start begins anew, and until then nothing here counts.
    pub fn on_rebuild_marked(&mut self) {
        for local in std::mem::take(&mut self.rebuilds.waiting) {
            local.answer(Reply::Ok);
        }
    }
}

/// What whoever wants the cluster to do without yet another member is told.
pub(in crate::node) fn is_being_rebuilt(id: NodeId) -> Reply {
    let text = format!("node {id} is about to be rebuilt: wait until it is done; nothing was done");
    Reply::error(Code::Err, text)
}

fn no_word() -> Reply {
    let text = "the leader did not confirm that the cluster can spare this node; nothing was done";
    Reply::error(Code::ClusterDown, text)
}
