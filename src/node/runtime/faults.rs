//! Network faults for the nodes that `raftline dev` starts.
//!
//! `dev` writes the faults to the node's standard input, so no port accepts them. Each node applies them to what it
//! receives, which spares a healthy cluster the cost of a proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::{io, thread};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::base::rng::Rng;
use crate::node::context::Context;
use crate::raft::{Message, NodeId, Ticks};
use crate::transport::Event;

/// Further messages pass without delay.
const HELD_MAX: usize = 4096;
/// The delay of each direction in slow motion. A round trip must stay below half of the default request timeout, or the
/// nodes would count as behind.
const SLOW_MOTION_MS: u64 = 800;

/// The faults of a whole cluster, by node id. Each line of JSON replaces the previous one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Faults {
    /// Messages from and to these nodes are dropped. Their connections stay open.
    pub(crate) isolated: BTreeSet<u64>,
    /// Raft responses from and to these nodes are delayed at random, which reorders them.
    pub(crate) delayed: BTreeSet<u64>,
    /// These nodes receive AppendEntries and its responses late, but in order. Heartbeats and votes keep their speed,
    /// so the leader stays.
    pub(crate) slowed: BTreeSet<u64>,
}

pub(super) struct FaultInjector {
    faults: watch::Receiver<Faults>,
    own: NodeId,
    /// Half of the election timeout, so that delays alone do not depose a leader.
    delay_max_ms: u64,
    rng: Rng,
    /// Delayed messages by due time and order of arrival.
    held: BTreeMap<(Ticks, u64), Event>,
    arrivals: u64,
}

impl FaultInjector {
    /// Returns `None` unless `raftline dev` started this node.
    pub(crate) fn start(cx: &Context) -> Option<FaultInjector> {
        if !cx.options.faults_from_stdin {
            return None;
        }
        let (sender, faults) = watch::channel(Faults::default());
        let read = move || {
            for line in io::stdin().lines().map_while(Result::ok) {
                match serde_json::from_str(&line) {
                    Ok(faults) => drop(sender.send_replace(faults)),
                    Err(error) => tracing::warn!(%error, "ignoring malformed faults on standard input"),
                }
            }
        };
        if let Err(error) = thread::Builder::new().name("faults".into()).spawn(read) {
            tracing::warn!(%error, "cannot start a thread; this node ignores injected faults");
        }
        Some(FaultInjector::new(
            faults,
            cx.raft.id(),
            cx.raft.election_timeout_ms() / 2,
        ))
    }

    fn new(faults: watch::Receiver<Faults>, own: NodeId, delay_max_ms: u64) -> FaultInjector {
        FaultInjector {
            faults,
            own,
            delay_max_ms,
            rng: Rng::new(own.0),
            held: BTreeMap::new(),
            arrivals: 0,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        self.held.keys().next().map(|(due, _)| *due)
    }

    /// Removes the events that are dropped or delayed, and adds those whose delay is over.
    pub(crate) fn apply(&mut self, now: Ticks, events: &mut Vec<Event>) {
        let (faults, own) = (self.faults.borrow(), self.own);
        let affects = |nodes: &BTreeSet<u64>, peer: NodeId| nodes.contains(&peer.0) || nodes.contains(&own.0);
        events.retain(|event| !sender(event).is_some_and(|peer| affects(&faults.isolated, peer)));
        let is_delayed = |event: &Event| {
            matches!(event, Event::Raft(envelope)
                if !envelope.message.is_request() && affects(&faults.delayed, envelope.from))
        };
        let is_slowed = |event: &Event| faults.slowed.contains(&own.0) && is_replication(event);
        let is_held = |event: &mut Event| is_delayed(event) || is_slowed(event);
        for event in events.extract_if(.., is_held).take(HELD_MAX - self.held.len()) {
            self.arrivals += 1;
            let fixed_ms = if is_slowed(&event) { SLOW_MOTION_MS } else { 0 };
            let random_ms = if is_delayed(&event) {
                self.rng.below(self.delay_max_ms + 1)
            } else {
                0
            };
            self.held
                .insert((now.after(fixed_ms + random_ms), self.arrivals), event);
        }
        while let Some(entry) = self.held.first_entry().filter(|entry| entry.key().0 <= now) {
            events.push(entry.remove());
        }
    }
}

fn is_replication(event: &Event) -> bool {
    matches!(event, Event::Raft(envelope)
        if matches!(envelope.message, Message::AppendEntries(_) | Message::AppendEntriesResponse(_)))
}

/// The sender of a message. Connection events and the results of calls have none, because they must not be lost.
fn sender(event: &Event) -> Option<NodeId> {
    match event {
        Event::Raft(envelope) => Some(envelope.from),
        Event::Lease(envelope) => Some(envelope.from),
        Event::Call { id, .. } => Some(id.peer),
        Event::StateHash { from, .. } | Event::Report { from, .. } => Some(*from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Envelope, Term, VoteResponse};

    fn response(from: u64) -> Event {
        let message = Message::PreVoteResponse(VoteResponse {
            round: 0,
            vote_granted: true,
        });
        Event::Raft(Envelope {
            from: NodeId(from),
            to: NodeId(1),
            term: Term(1),
            request_id: 0,
            message,
        })
    }

    #[test]
    fn isolation_drops_messages_and_delay_reorders_them() {
        let faults = Faults {
            isolated: [2].into(),
            delayed: (4..12).collect(),
            slowed: [1].into(),
        };
        let mut injector = FaultInjector::new(watch::channel(faults).1, NodeId(1), 100_000);
        let mut pass = |now, mut events| {
            injector.apply(Ticks(now), &mut events);
            events
                .iter()
                .map(|event| sender(event).unwrap().0)
                .collect::<Vec<_>>()
        };
        assert_eq!(pass(0, (2..12).map(response).collect()), [3]);
        let late = pass(100_000, Vec::new());
        assert!(late.len() == 8 && !late.is_sorted(), "{late:?}");
        assert_eq!(injector.deadline(), None);
    }
}
