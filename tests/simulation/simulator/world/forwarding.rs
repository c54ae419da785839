//! Faults that strike while a forwarded write is in flight. Faults at random times rarely hit that moment.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftline::kv::{self, Code, Reply};
use raftline::raft::Term;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::transport::Event as Peer;

use super::{Event, Fault, MS, Mark, Theme, World};
use crate::simulator::authority::kind_of;
use crate::simulator::host::CallId;
use crate::simulator::request::Request;

pub(super) struct Forwarding {
    is_enabled: bool,
    next_fault_at: u64,
    /// Calls and their responses are slow until then.
    slow_until: u64,
    held: Vec<HeldWrite>,
    /// The nodes whose stream write a leader has rejected.
    rejected: BTreeSet<u64>,
}

/// A write that its receiver has yet to read from a connection that the sender has closed.
struct HeldWrite {
    to: u64,
    boot: u64,
    call: CallId,
    term: Term,
    request: Bytes,
}

impl Forwarding {
    pub(super) fn new(theme: Theme, rng: &mut Rng) -> Forwarding {
        Forwarding {
            is_enabled: theme == Theme::Forwarding || rng.one_in(10),
            next_fault_at: 0,
            slow_until: 0,
            held: Vec::new(),
            rejected: BTreeSet::new(),
        }
    }

    pub(super) fn extra_delay_us(&self, now: u64, rng: &mut Rng) -> u64 {
        if now < self.slow_until {
            rng.below(80 * MS)
        } else {
            0
        }
    }

    pub(super) fn on_response(&mut self, call: CallId, response: &Bytes) {
        if call.is_stream_write
            && let Ok(Reply::Error(error)) = kv::decode_reply(response.clone())
            && !matches!(error.code, Code::UnknownResult | Code::TryAgain)
        {
            self.rejected.insert(call.caller);
        }
    }

    /// Checks a node's claim that the leader rejected a write, which it infers from a gap in its stream.
    pub(super) fn check_lost_rejection(&self, id: u64) {
        assert!(
            self.rejected.contains(&id),
            "streams have no gaps: a leader skipped a write of node {id} without rejecting it"
        );
    }
}

/// See `src/node/requests/writes/message.rs`.
pub(super) fn is_stream_write(request: &Bytes) -> bool {
    matches!(kind_of(request), Some(70 | 73))
}

fn call_event(call: CallId, term: Term, command: Bytes) -> Peer {
    let id = call.into();
    Peer::Call { id, term, command }
}

impl World {
    /// Sometimes schedules a fault for the call that is being sent.
    pub(super) fn disturb_call(&mut self, follower: u64, leader: u64) {
        let is_due = self.forwarding.is_enabled && self.forwarding.next_fault_at <= self.now;
        if !is_due || self.is_calm || self.clients.spare_leader || !self.rng.one_in(20) {
            return;
        }
        let (name, lasts_us) = match self.rng.below(6) {
            0..3 => ("a reset", self.reset_soon(follower, leader)),
            3..5 => ("two transfers", self.transfer_and_return(leader)),
            _ => ("a snapshot", self.compact_past(follower, leader)),
        };
        self.forwarding.next_fault_at = self.now + lasts_us;
        self.say(Mark::Fault, |_| {
            format!("{name} while node {follower} forwards to {leader}")
        });
    }

    /// Schedules a connection reset. Like the other faults, returns how long to wait before the next one.
    fn reset_soon(&mut self, follower: u64, leader: u64) -> u64 {
        let count = 1 + self.rng.below(2) as usize;
        for (from, to) in [(follower, leader), (leader, follower)].into_iter().take(count) {
            if let Some(number) = self.network.dialed(from, to) {
                let (most_us, by) = (2 * self.network.style.delay_us.1, None);
                self.after(0, most_us, Event::Break { from, to, number, by });
            }
        }
        100 * MS
    }

    /// Slow calls reach their receiver while it leads, while it does not, and when it leads again.
    fn transfer_and_return(&mut self, leader: u64) -> u64 {
        self.forwarding.slow_until = self.now + 20 * MS;
        self.order(leader, Request::transfer(None), (0, MS));
        self.order(leader, Request::transfer(Some(leader)), (10 * MS, 50 * MS));
        200 * MS
    }

    /// The follower's writes commit, but it receives nothing until a new leader has them only in a snapshot.
    fn compact_past(&mut self, follower: u64, leader: u64) -> u64 {
        for other in self.ids().into_iter().filter(|other| *other != follower) {
            self.network.cut(other, follower);
            self.order(other, "RAFT SNAPSHOT", (100 * MS, 200 * MS));
        }
        self.after(250 * MS, 350 * MS, Event::Strike(Fault::Kill, leader));
        self.after(350 * MS, 450 * MS, Event::Strike(Fault::Heal, leader));
        self.after(350 * MS, 600 * MS, Event::Start(leader));
        1000 * MS
    }

    /// Handles a call that has reached a running process. On a closed connection it may be lost or read much later.
    pub(super) fn receive_call(&mut self, to: u64, is_open: bool, call: CallId, term: Term, request: Bytes) {
        let boot = self.nodes[&to].boot;
        if is_open {
            self.input(to, call_event(call, term, request));
            self.release_held(to, call.caller, term);
        } else if self.rng.one_in(3) {
            self.input(to, call_event(call, term, request));
        } else if call.is_stream_write {
            self.forwarding.held.push(HeldWrite {
                to,
                boot,
                call,
                term,
                request,
            });
        }
    }

    /// Delivers held writes at the worst time: after their sender has closed the stream, or in a later term.
    fn release_held(&mut self, to: u64, caller: u64, term: Term) {
        let is_due = |held: &mut HeldWrite| held.to == to && (held.call.caller == caller || held.term < term);
        let due: Vec<HeldWrite> = self.forwarding.held.extract_if(.., is_due).collect();
        for held in due {
            if self.is_running(to, held.boot) && !self.is_calm {
                self.input(to, call_event(held.call, held.term, held.request));
            }
        }
    }
}
