//! RAFT VERIFY: the leader asks every member what its state hashes to at one index, and compares.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::divergence::Divergence;
use crate::kv::{self, Code, Reply};
use crate::node::context::{Context, Host, Origin, PeerRequest, list};
use crate::raft::{Index, NodeId, Ticks};
use crate::transport::CallError;

/// The comparisons under way, and the questions of others that wait until this node has applied an index. Bounded by
/// `max_pending`, which the caller checks against `len`.
#[derive(Debug)]
pub struct Verifications<C> {
    running: Vec<Verification<C>>,
    asked: Vec<Asked<C>>,
}

#[derive(Debug)]
struct Verification<C> {
    index: Index,
    deadline: Ticks,
    origin: Origin<C>,
    /// The calls that are not answered yet, by their sequence.
    waiting: BTreeMap<u64, NodeId>,
    hashes: BTreeMap<NodeId, u64>,
    /// Those that returned no hash, and why.
    failed: BTreeMap<NodeId, String>,
}

/// Another node wants to know the hash here.
#[derive(Debug)]
struct Asked<C> {
    index: Index,
    deadline: Ticks,
    origin: Origin<C>,
}

impl<C> Verifications<C> {
    pub fn new() -> Self {
        Verifications {
            running: Vec::new(),
            asked: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.running.len() + self.asked.len()
    }

    pub fn deadline(&self) -> Option<Ticks> {
        let running = self.running.iter().map(|verification| verification.deadline);
        running.chain(self.asked.iter().map(|asked| asked.deadline)).min()
    }

    /// This node leads, and somebody wants all states compared.
    pub fn start(
        &mut self,
        cx: &mut Context,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        let (index, own) = (Index(cx.store.applied()), cx.raft.id());
        // The answer has to be back before whoever asked this node gives up.
        let left_ms = deadline.since(cx.now.ticks);
        let deadline = cx.now.ticks.after(left_ms - left_ms / 4);
        let mut verification = Verification {
            index,
            deadline,
            origin,
            waiting: BTreeMap::new(),
            hashes: [(own, cx.store.hash())].into(),
            failed: BTreeMap::new(),
        };
        let order = PeerRequest::HashAt(index).encode();
        let members: Vec<NodeId> = cx.raft.membership().others(own).collect();
        for member in members {
            let sequence = cx.next_sequence();
            if host.call(member, cx.raft.term(), sequence, order.clone(), deadline) {
                verification.waiting.insert(sequence, member);
            } else {
                let why = CallError::NotSent.to_string();
                verification.failed.insert(member, why);
            }
        }
        self.running.push(verification);
        self.conclude(cx, host);
    }

    /// A member's answer to one of the questions; `false`: it is none.
    pub fn on_response(&mut self, sequence: u64, result: &Result<Bytes, CallError>) -> bool {
        for verification in &mut self.running {
            let Some(member) = verification.waiting.remove(&sequence) else {
                continue;
            };
            match result.as_ref().map(|reply| kv::decode_reply(reply.clone())) {
                Ok(Ok(Reply::Integer(hash))) => {
                    verification.hashes.insert(member, hash as u64);
                }
                Ok(Ok(Reply::Error(error))) => {
                    verification.failed.insert(member, error.text.into_owned());
                }
                Ok(_) => {
                    verification
                        .failed
                        .insert(member, "its response cannot be decoded".into());
                }
                Err(error) => {
                    verification.failed.insert(member, error.to_string());
                }
            }
            return true;
        }
        false
    }

    /// Another node wants to know what the state here hashes to at an index.
    pub fn push_query(&mut self, cx: &Context, index: Index, origin: Origin<C>) {
        let deadline = cx.request_deadline();
        self.asked.push(Asked {
            index,
            deadline,
            origin,
        });
    }

    /// Answers what can be answered by now.
    pub fn advance(&mut self, cx: &Context, hashes: &Divergence, host: &mut impl Host<CallId = C>) {
        if self.len() > 0 {
            self.serve_queries(cx, hashes, host);
            self.conclude(cx, host);
        }
    }

    pub fn serve_queries(&mut self, cx: &Context, hashes: &Divergence, host: &mut impl Host<CallId = C>) {
        let applied = Index(cx.store.applied());
        for asked in std::mem::take(&mut self.asked) {
            let reply = if asked.index <= applied {
                match hashes.hash_at(asked.index) {
                    Some(hash) => Reply::Integer(hash as i64),
                    None => Reply::error(Code::Err, "it no longer has the hash for that index"),
                }
            } else if asked.deadline <= cx.now.ticks {
                let text = format!("it has only applied up to index {applied}");
                Reply::error(Code::Err, text)
            } else {
                self.asked.push(asked);
                continue;
            };
            asked.origin.reply(reply, host);
        }
    }

    fn conclude(&mut self, cx: &Context, host: &mut impl Host<CallId = C>) {
        for mut verification in std::mem::take(&mut self.running) {
            if verification.deadline > cx.now.ticks && !verification.waiting.is_empty() {
                self.running.push(verification);
                continue;
            }
            for (sequence, member) in std::mem::take(&mut verification.waiting) {
                host.cancel(sequence);
                verification.failed.insert(member, "no response in time".into());
            }
            let reply = verdict(verification.index, &verification.hashes, &verification.failed);
            verification.origin.reply(reply, host);
        }
    }

    /// The node stops: nobody waits any longer.
    pub fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        for verification in std::mem::take(&mut self.running) {
            let text = "the leader is shutting down before all states were compared";
            verification
                .origin
                .reply(Reply::error(Code::TryAgain, text), host);
        }
        for asked in std::mem::take(&mut self.asked) {
            let reply = Reply::error(Code::Err, "it is shutting down");
            asked.origin.reply(reply, host);
        }
    }
}

/// `+OK` when all members have the same hash, else which differ and which said nothing.
fn verdict(index: Index, hashes: &BTreeMap<NodeId, u64>, failed: &BTreeMap<NodeId, String>) -> Reply {
    let mut by_hash: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
    for (id, hash) in hashes {
        by_hash.entry(*hash).or_default().push(*id);
    }
    let mut complaints = Vec::new();
    if by_hash.len() > 1 {
        let has = |(hash, ids): (&u64, &Vec<NodeId>)| format!("{hash:016x} on {}", list(ids.iter()));
        let all: Vec<String> = by_hash.iter().map(has).collect();
        let mut text = format!("the states differ at index {index}: {}", all.join(", "));
        let members = hashes.len() + failed.len();
        if let Some((right, _)) = by_hash.iter().find(|(_, ids)| ids.len() * 2 > members) {
            let wrong: Vec<&NodeId> = hashes
                .iter()
                .filter(|(_, hash)| *hash != right)
                .map(|(id, _)| id)
                .collect();
            text += &format!(
                "; keep a copy of the data directory of {} for analysis, then run RAFT REBUILD there",
                list(wrong.into_iter())
            );
        }
        complaints.push(text);
    }
    if !failed.is_empty() {
        let silent = |(id, why): (&NodeId, &String)| format!("node {id} returned no hash ({why})");
        complaints.extend(failed.iter().map(silent));
        if by_hash.len() == 1 {
            complaints.push(format!("{} agree at index {index}", list(hashes.keys())));
        }
    }
    if complaints.is_empty() {
        return Reply::Ok;
    }
    Reply::error(Code::Err, complaints.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(hashes: &[(u64, u64)], failed: &[u64]) -> String {
        let hashes = hashes.iter().map(|(id, hash)| (NodeId(*id), *hash)).collect();
        let failed = failed.iter().map(|id| (NodeId(*id), "why".into())).collect();
        match verdict(Index(7), &hashes, &failed) {
            Reply::Error(error) => error.text.into_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn those_that_differ_and_those_that_say_nothing_are_named() {
        assert_eq!(text(&[(1, 5), (2, 5), (3, 5)], &[]), "Ok");
        let said = text(&[(1, 5), (2, 6), (3, 5)], &[]);
        assert!(
            said.contains("0000000000000006 on node 2") && said.contains("data directory of node 2 "),
            "{said}"
        );
        let said = text(&[(1, 5), (2, 6)], &[3]);
        assert!(
            !said.contains("REBUILD") && said.contains("node 3 returned no hash (why)"),
            "{said}"
        );
        let said = text(&[(1, 5), (2, 5)], &[3]);
        assert!(said.contains("nodes 1, 2 agree at index 7"), "{said}");
    }
}
