//! Finds out whether the cluster has gone on without this node, which was paused or had lost its network.
//!
//! Clients then resend their writes to other nodes, and go on to newer values. The originals still reach this node, and
//! would undo those. So a connection whose client has closed asks whether its [`Silence`] overlaps such an *absence*.
//!
//! A node cannot tell its own absence from a pause of all nodes or a long election, after which no write may be lost.
//! So each node records its *lapses*, in which it had no contact with a quorum, and one that returns asks the others
//! whether they had the same one. Only durations are exchanged. If no member can tell, as before 0.1.7, the cluster is
//! taken to have gone on.
//!
//! The node sends no write until it knows, so that connections can still withdraw those that were in flight.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::kv::{Reply, decode_reply};
use crate::node::api::{Presence, Silence};
use crate::node::context::{Context, Host, PeerRequest};
use crate::raft::{NodeId, Ticks};
use crate::transport::CallError;

/// The shortest lapse, and by how much two nodes may differ on the start and the end of a common one.
const LAPSE_MS: u64 = Silence::MIN_MS / 2;

/// A node has contact until it has missed this many heartbeats.
const HEARTBEATS: u64 = 3;

/// The longest wait for the other members, and the interval between two attempts to ask one.
const INQUIRY_MAX_MS: u64 = 1000;
const ASK_INTERVAL_MS: u64 = 20;

/// The longest time that connections get after an absence to notice that their clients have closed.
const NOTICE_MAX_MS: u64 = 250;

/// TCP doubles the interval between retransmissions up to this, so input can be as late as the absence was long.
const RETRANSMISSION_MAX_MS: u64 = 120_000;

/// The most lapses, and the most absences, that are remembered.
const KEPT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// The last iteration with contact.
    contact_at: Option<Ticks>,
    /// The end of the last pause of the process, if it has had no contact since.
    resumed_at: Option<Ticks>,
    /// Each includes the [`LAPSE_MS`] that follow it.
    lapses: VecDeque<Range<Ticks>>,
    /// The state's time after the last lapse. The next write ends that one early, unless the process was paused.
    idle_time_ms: Option<u64>,
    inquiry: Option<Inquiry>,
    /// The absences whose input may still arrive.
    recent: VecDeque<Range<Ticks>>,
    held_until: Ticks,
}

/// Asks the other members about a lapse of this node.
#[derive(Debug)]
struct Inquiry {
    lapse: Range<Ticks>,
    members: BTreeMap<NodeId, Response>,
    ask_at: Ticks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    /// With the number of the call.
    Awaited(u64),
    WentOn,
    Lapsed,
    Unknown,
}

impl Absences {
    /// Call it before [`Context::now`] advances.
    #[inline]
    pub(crate) fn measure_step(&mut self, cx: &Context, now: Ticks) {
        if now.since(cx.now.ticks) > Silence::MIN_MS {
            self.resumed_at = Some(now);
        }
    }

    /// Call it in each iteration, after the peers' messages.
    #[inline]
    pub(crate) fn advance(&mut self, cx: &mut Context, host: &mut impl Host) {
        if !has_contact(cx) {
            return;
        }
        let now = cx.now.ticks;
        if self
            .idle_time_ms
            .take_if(|ms| *ms != cx.store.time_ms())
            .is_some()
            && let Some(last) = self.lapses.back_mut()
        {
            last.end = last.end.min(now);
        }
        let before = self.contact_at.replace(now);
        if before.is_none_or(|before| now.since(before) > LAPSE_MS) {
            self.end_lapse(cx, before);
        }
        if self.inquiry.is_some() || !self.recent.is_empty() {
            self.review(cx, host);
        }
    }

    /// The lapse with which a process starts has no `start`, and is no absence: no connection has outlived it.
    #[cold]
    fn end_lapse(&mut self, cx: &Context, start: Option<Ticks>) {
        let now = cx.now.ticks;
        remember(&mut self.lapses, start.unwrap_or_default()..now.after(LAPSE_MS));
        self.idle_time_ms = self.resumed_at.take().is_none().then(|| cx.store.time_ms());
        // A message that had waited in a socket may have passed for contact.
        let start = self.inquiry.take().map(|open| open.lapse.start).or(start);
        let start = start.filter(|start| now.since(*start) > Silence::MIN_MS && may_be_absent(cx));
        self.inquiry = start.map(|start| Inquiry {
            lapse: start..now,
            members: BTreeMap::new(),
            ask_at: now,
        });
    }

    #[cold]
    fn review(&mut self, cx: &mut Context, host: &mut impl Host) {
        let now = cx.now.ticks;
        self.recent.retain(|absence| {
            now.since(absence.end)
                < absence.end.since(absence.start).min(RETRANSMISSION_MAX_MS) + Silence::MIN_MS
        });
        let Some(inquiry) = &mut self.inquiry else { return };
        let Some(has_gone_on) = inquiry.result(cx) else {
            return inquiry.ask(cx, host);
        };
        if has_gone_on {
            remember(&mut self.recent, inquiry.lapse.clone());
            self.held_until = now.after(NOTICE_MAX_MS.min(cx.timely_ms() / 2));
        }
        self.inquiry = None;
    }

    /// Returns whether the call belongs to the inquiry.
    pub(crate) fn on_response(&mut self, call: u64, result: &Result<Bytes, CallError>) -> bool {
        let Some(Inquiry { members, .. }) = &mut self.inquiry else {
            return false;
        };
        let Some((&id, _)) = members
            .iter()
            .find(|(_, response)| **response == Response::Awaited(call))
        else {
            return false;
        };
        match result.as_ref().cloned().map(decode_reply) {
            Ok(Ok(Reply::Integer(0))) => members.insert(id, Response::Lapsed),
            Ok(Ok(Reply::Integer(_))) => members.insert(id, Response::WentOn),
            Ok(_) => members.insert(id, Response::Unknown),
            Err(_) => members.remove(&id),
        };
        true
    }

    /// Whether this node was part of a working cluster during another member's lapse.
    pub(crate) fn has_gone_on(&self, cx: &Context, lapse: Silence) -> bool {
        let Range { start, mut end } = lapse.at(cx.now.ticks);
        let contact_at = self.contact_at.unwrap_or_default();
        if !has_contact(cx) || cx.now.ticks.since(contact_at) > LAPSE_MS {
            end = end.min(contact_at);
        }
        for own in self.lapses.iter().rev() {
            if own.contains(&end) {
                end = own.start;
            }
        }
        end.since(start) > LAPSE_MS
    }

    /// Whether this node was absent for over [`Silence::MIN_MS`] of this time. `None` if it does not know yet.
    pub(crate) fn was_absent(&self, cx: &Context, time: &Range<Ticks>) -> Option<bool> {
        let overlaps = |other: &Range<Ticks>| {
            time.end.min(other.end).since(time.start.max(other.start)) > Silence::MIN_MS
        };
        if self.recent.iter().any(overlaps) {
            return Some(true);
        }
        let is_open = self
            .undecided_since(cx)
            .is_some_and(|start| overlaps(&(start..cx.now.ticks)));
        (!is_open).then_some(false)
    }

    /// The start of a lapse that may turn out to be an absence.
    #[inline]
    fn undecided_since(&self, cx: &Context) -> Option<Ticks> {
        let ongoing = self
            .contact_at
            .filter(|at| cx.now.ticks.since(*at) > Silence::MIN_MS && may_be_absent(cx));
        self.inquiry.as_ref().map(|open| open.lapse.start).or(ongoing)
    }

    /// Whether this node must send no write yet.
    #[inline]
    pub(crate) fn holds_writes(&self, cx: &Context) -> bool {
        self.inquiry.is_some()
            || cx.now.ticks < self.held_until
            || self.resumed_at.is_some() && self.undecided_since(cx).is_some()
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        Some(self.held_until).filter(|until| *until > cx.now.ticks)
    }

    #[inline]
    pub(crate) fn presence(&self, cx: &Context) -> Presence {
        let now = cx.now.ticks;
        let is_long_ago = |at| now.since(at) > Silence::MIN_MS;
        match (self.undecided_since(cx), self.recent.back()) {
            (Some(_), _) if self.resumed_at.or(self.contact_at).is_some_and(is_long_ago) => Presence::CutOff,
            (Some(_), _) => Presence::Returned { ago_ms: 0 },
            (None, Some(absence)) => Presence::Returned {
                ago_ms: now.since(absence.end),
            },
            (None, None) if may_be_absent(cx) => Presence::Present,
            (None, None) => Presence::Exempt,
        }
    }
}

impl Inquiry {
    fn ask(&mut self, cx: &mut Context, host: &mut impl Host) {
        let now = cx.now.ticks;
        if now < self.ask_at {
            return;
        }
        self.ask_at = now.after(ASK_INTERVAL_MS);
        let request = PeerRequest::WentOn(Silence {
            start_ago_ms: now.since(self.lapse.start),
            end_ago_ms: now.since(self.lapse.end),
        });
        let others = cx.raft.membership().others(cx.raft.id());
        for id in Vec::from_iter(others.filter(|id| !self.members.contains_key(id))) {
            if let Some(call) = cx.call(id, request.encode(), now.after(INQUIRY_MAX_MS), host) {
                self.members.insert(id, Response::Awaited(call));
            }
        }
    }

    /// Whether the others have gone on. The leader is the first to know that writes have resumed.
    fn result(&self, cx: &Context) -> Option<bool> {
        let has_any = |wanted| self.members.values().any(|response| *response == wanted);
        if has_any(Response::WentOn) {
            return Some(true);
        }
        let has_lapsed = |id| id == cx.raft.id() || self.members.get(&id) == Some(&Response::Lapsed);
        let has_responded = |id| matches!(self.members.get(&id), Some(Response::Lapsed | Response::Unknown));
        let is_over = cx.raft.leader().is_some_and(has_lapsed) && !cx.raft.has_quorum(|id| !has_lapsed(id))
            || cx.raft.membership().others(cx.raft.id()).all(has_responded)
            || cx.now.ticks.since(self.lapse.end) >= INQUIRY_MAX_MS.min(cx.timely_ms());
        is_over.then(|| !has_any(Response::Lapsed))
    }
}

#[inline]
fn has_contact(cx: &Context) -> bool {
    let is_recent = |at| cx.now.ticks.since(at) <= HEARTBEATS * cx.raft.heartbeat_interval_ms();
    cx.raft.last_contact().is_some_and(is_recent)
}

#[inline]
fn may_be_absent(cx: &Context) -> bool {
    !cx.options.runs_abandoned_writes && cx.raft.membership().has_quorum_without(cx.raft.id())
}

fn remember(times: &mut VecDeque<Range<Ticks>>, time: Range<Ticks>) {
    if times.len() == KEPT_MAX {
        times.pop_front();
    }
    times.push_back(time);
}
