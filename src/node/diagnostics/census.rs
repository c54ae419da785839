//! Sends a request about clients and subscriptions to the other members, and collects their responses.
//!
//! The client layer encodes and serves these requests. The replica only chooses the members and ends the wait.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::links::Links;
use crate::kv::Reply;
use crate::node::context::{CENSUS, Context, Host, Local};
use crate::raft::NodeId;

/// How long a census waits for a member that is not known to be unreachable.
pub(crate) const CENSUS_TIMEOUT_MS: u64 = 500;

#[derive(Debug)]
struct Census {
    caller: Local,
    responses: BTreeMap<NodeId, Option<Bytes>>,
    calls: usize,
}

/// Bounded by the transport's limit on calls. The host ends each call by its deadline, so a census needs no timer.
#[derive(Debug, Default)]
pub(crate) struct Censuses {
    /// By the sequence number of the first call.
    pending: BTreeMap<u64, Census>,
    /// The census and the member of each call in flight.
    calls: BTreeMap<u64, (u64, NodeId)>,
}

impl Censuses {
    /// Calls `only` or all other members, except those that are unreachable.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        links: &Links,
        request: &[u8],
        only: Option<NodeId>,
        caller: Local,
        host: &mut impl Host,
    ) {
        let members: Vec<NodeId> = (cx.raft.membership().others(cx.raft.id()))
            .filter(|id| only.is_none_or(|only| only == *id))
            .collect();
        let request = Bytes::from([&[CENSUS][..], request].concat());
        let deadline = cx.now.ticks.after(CENSUS_TIMEOUT_MS);
        let (mut first, mut calls) = (None, 0);
        for &member in &members {
            if links.is_responsive(cx, member)
                && let Some(sequence) = cx.call(member, request.clone(), deadline, host)
            {
                self.calls
                    .insert(sequence, (*first.get_or_insert(sequence), member));
                calls += 1;
            }
        }
        let census = Census {
            caller,
            responses: members.into_iter().map(|id| (id, None)).collect(),
            calls,
        };
        match first {
            Some(first) => drop(self.pending.insert(first, census)),
            None => census.finish(),
        }
    }

    /// Returns whether the call belonged to a census. `response` is `None` if it failed.
    pub(crate) fn on_response(&mut self, sequence: u64, response: Option<&Bytes>) -> bool {
        let Some((id, member)) = self.calls.remove(&sequence) else {
            return false;
        };
        if let Some(census) = self.pending.get_mut(&id) {
            census.responses.insert(member, response.cloned());
            census.calls -= 1;
            if census.calls == 0
                && let Some(census) = self.pending.remove(&id)
            {
                census.finish();
            }
        }
        true
    }

    /// Replies to all callers with the responses that have arrived.
    pub(crate) fn stop(&mut self) {
        std::mem::take(&mut self.pending)
            .into_values()
            .for_each(Census::finish);
    }
}

impl Census {
    fn finish(self) {
        let pair = |(id, response): (NodeId, Option<Bytes>)| {
            Reply::List(vec![
                Reply::Integer(id.0.cast_signed()),
                response.map_or(Reply::Nil, Reply::Value),
            ])
        };
        self.caller
            .reply(Reply::List(self.responses.into_iter().map(pair).collect()));
    }
}
