//! RAFT VERIFY: the leader asks every member what its state hashes to at one index, and compares.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::divergence::Divergence;
use crate::kv::{self, Code, Reply};
use crate::node::context::{Context, Host, Origin, PeerRequest, list};
use crate::raft::{Index, NodeId, Ticks};
use crate::transport::CallError;

/// A member's response if it has applied an index long ago. Other members recognize the text.
pub(crate) const HASH_FORGOTTEN: &str = "it no longer has the hash for that index";

/// The comparisons in flight, and peers' queries for an index that is not applied yet. Bounded by `max_pending`.
#[derive(Debug)]
pub(crate) struct Verifications<C> {
    running: Vec<Verification<C>>,
    queries: Vec<HashQuery<C>>,
}

#[derive(Debug)]
struct Verification<C> {
    index: Index,
    deadline: Ticks,
    origin: Origin<C>,
    /// The calls in flight, by sequence.
    waiting: BTreeMap<u64, NodeId>,
    hashes: BTreeMap<NodeId, u64>,
    /// The members that returned no hash, and why.
    failed: BTreeMap<NodeId, String>,
}

#[derive(Debug)]
struct HashQuery<C> {
    index: Index,
    deadline: Ticks,
    origin: Origin<C>,
}

impl<C> Verifications<C> {
    pub(crate) fn new() -> Self {
        Verifications {
            running: Vec::new(),
            queries: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len() + self.queries.len()
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        let running = self.running.iter().map(|verification| verification.deadline);
        running
            .chain(self.queries.iter().map(|query| query.deadline))
            .min()
    }

    /// On the leader, requests every member's hash at the applied index.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        let (index, own) = (Index(cx.store.applied()), cx.raft.id());
        // Leave time for the reply to arrive before the caller times out.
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
        let request = PeerRequest::HashAt(index).encode();
        let members: Vec<NodeId> = cx.raft.membership().others(own).collect();
        for member in members {
            if let Some(sequence) = cx.call(member, request.clone(), deadline, host) {
                verification.waiting.insert(sequence, member);
            } else {
                let why = CallError::NotSent.to_string();
                verification.failed.insert(member, why);
            }
        }
        self.running.push(verification);
        self.conclude(cx, host);
    }

    /// Handles the response to a call. Returns `false` if the call was not made here.
    pub(crate) fn on_response(&mut self, sequence: u64, result: &Result<Bytes, CallError>) -> bool {
        for verification in &mut self.running {
            let Some(member) = verification.waiting.remove(&sequence) else {
                continue;
            };
            let why = match result.as_ref().map(|reply| kv::decode_reply(reply.clone())) {
                Ok(Ok(Reply::Integer(hash))) => {
                    verification.hashes.insert(member, hash as u64);
                    return true;
                }
                Ok(Ok(Reply::Error(error))) => error.text.into_owned(),
                Ok(_) => "its response cannot be decoded".into(),
                Err(error) => error.to_string(),
            };
            verification.failed.insert(member, why);
            return true;
        }
        false
    }

    pub(crate) fn push_query(&mut self, cx: &Context, index: Index, origin: Origin<C>) {
        let deadline = cx.request_deadline();
        self.queries.push(HashQuery {
            index,
            deadline,
            origin,
        });
    }

    pub(crate) fn advance(&mut self, cx: &Context, hashes: &Divergence, host: &mut impl Host<CallId = C>) {
        if self.len() > 0 {
            self.serve_queries(cx, hashes, host);
            self.conclude(cx, host);
        }
    }

    pub(crate) fn serve_queries(
        &mut self,
        cx: &Context,
        hashes: &Divergence,
        host: &mut impl Host<CallId = C>,
    ) {
        let applied = Index(cx.store.applied());
        for query in std::mem::take(&mut self.queries) {
            let reply = if query.index <= applied {
                match hashes.hash_at(query.index) {
                    Some(hash) => Reply::Integer(hash as i64),
                    None => Reply::error(Code::Err, HASH_FORGOTTEN),
                }
            } else if query.deadline <= cx.now.ticks {
                let text = format!("it has only applied up to index {applied}");
                Reply::error(Code::Err, text)
            } else {
                self.queries.push(query);
                continue;
            };
            query.origin.reply(reply, host);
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

    pub(crate) fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        for verification in std::mem::take(&mut self.running) {
            let text = "the leader is shutting down before all states were compared";
            verification
                .origin
                .reply(Reply::error(Code::TryAgain, text), host);
        }
        for query in std::mem::take(&mut self.queries) {
            let reply = Reply::error(Code::Err, "it is shutting down");
            query.origin.reply(reply, host);
        }
    }
}

/// `+OK` if all members have the same hash; otherwise an error that names those that differ or did not respond.
fn verdict(index: Index, hashes: &BTreeMap<NodeId, u64>, failed: &BTreeMap<NodeId, String>) -> Reply {
    let mut by_hash: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
    for (id, hash) in hashes {
        by_hash.entry(*hash).or_default().push(*id);
    }
    let mut findings = Vec::new();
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
        findings.push(text);
    }
    if !failed.is_empty() {
        let silent = |(id, why): (&NodeId, &String)| format!("node {id} returned no hash ({why})");
        findings.extend(failed.iter().map(silent));
        if by_hash.len() == 1 {
            findings.push(format!("{} agree at index {index}", list(hashes.keys())));
        }
    }
    if findings.is_empty() {
        return Reply::Ok;
    }
    Reply::error(Code::Err, findings.join("; "))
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
    fn diverged_and_unresponsive_nodes_are_named() {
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
