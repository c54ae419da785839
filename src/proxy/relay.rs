//! One client of the proxy, without I/O.
//!
//! The caller moves bytes between the relay and two sockets, the client's and the link's. After each such event, after
//! a change of the leader and at [`Relay::deadline_ms`], it calls [`Relay::advance`] until that returns `None`.

use bytes::{Buf, Bytes, BytesMut};

use super::buffer::Buffer;
use super::discovery::{Leader, Outage};
use super::link::{Link, LinkError, take_frame};
use super::saved::Saved;
use crate::base::limits::{ALLOWANCE_BYTES, PROXY_HELD_MAX_BYTES, PROXY_PATIENCE_MS, PROXY_STATE_MAX_BYTES};
use crate::net::SendQueue;
use crate::wire::link::{
    Doubt, Members, Opening, Origin, Referral, Report, TOKEN_BYTES, ToProxy, WINDOW_BYTES,
};

/// How long a link may take until its first checkpoint, and from its last frame until the node closes it.
const OPENING_MAX_MS: u64 = 10_000;
const CLOSING_MAX_MS: u64 = 2000;

/// The bounds of the pause before another link to the same leader.
const RETRY_MIN_MS: u64 = 5;
const RETRY_MAX_MS: u64 = 200;

/// Idle clients resume this long after the others.
const IDLE_DELAY_MS: u64 = 250;

/// The input that is read before the link takes it.
const BUFFERED_BYTES: usize = 256 << 10;

/// The output that is received before the client takes it.
pub(super) const OUTPUT_BYTES: usize = 1 << 20;

/// What the caller must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connect to the leader, after this many failures. If that fails, call [`Relay::on_link_lost`].
    Dial(usize),
    /// Close the link's socket, or stop dialing.
    HangUp,
    /// Call [`Relay::report`].
    Report,
    /// Close the client's socket, and drop the relay.
    Finish(Close),
}

/// Why a client's connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Close {
    /// The client has closed it.
    ByClient,
    /// The node has, as after `QUIT` or a changed password.
    ByNode,
    /// The link was lost at a point from which no other can continue.
    CannotResume,
    /// The client has waited too long for a link.
    NoLeader,
    /// The client reads nothing, although its buffer is full or the proxy's memory is scarce.
    Stalled,
    /// The proxy has changed to another cluster, where the client's state has no meaning.
    OtherCluster,
}

/// What the proxy counts or learns.
#[derive(Debug, PartialEq)]
pub(super) enum Notice {
    Resumed,
    Doubt(Doubt),
    Members(Box<Members>),
}

/// What the memory of all clients together means for one of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    /// Whether it is over half full. A client must then read its output.
    pub(super) is_scarce: bool,
    /// Whether another client has the turn to use the rest. This one then waits beyond a small allowance.
    pub(super) lacks_turn: bool,
    /// Whether it is full. A client then stays within that allowance, and streams.
    pub(super) is_full: bool,
}

/// Limits how long a condition may hold without a break.
#[derive(Default)]
struct Patience {
    deadline_ms: Option<u64>,
}

impl Patience {
    fn is_exhausted(&mut self, holds: bool, now_ms: u64) -> bool {
        self.deadline_ms = holds.then(|| self.deadline_ms.unwrap_or(now_ms + PROXY_PATIENCE_MS));
        self.deadline_ms.take_if(|deadline| *deadline <= now_ms).is_some()
    }
}

/// The buffers and the link of one client. Times are milliseconds on any monotonic clock.
#[derive(Default)]
pub struct Relay {
    token: [u8; TOKEN_BYTES],
    pub(super) origin: Option<Origin>,
    saved: Saved,
    link: Option<Box<Link>>,
    /// What the client may have, after the `written_bytes` that it has.
    output: Buffer,
    written_bytes: u64,
    /// The length with which the output has last started. The link replaces what the client takes of that.
    batch_bytes: usize,
    has_input_ended: bool,
    is_client_gone: bool,
    has_closed_in_order: bool,
    /// Whether some output came too late for the client, or may have.
    has_dropped_output: bool,
    is_stopping: bool,
    /// Whether its unanswered input has met a lost link or an outage, and no link has served it since.
    is_delayed: bool,
    close: Option<Close>,
    pub(super) room: Room,
    /// The links that were lost since the last checkpoint, and the term of the latest.
    failures: usize,
    lost_term: u64,
    /// Since when there is a leader but no link.
    unlinked_since_ms: Option<u64>,
    /// The wait for a link that serves the client, and the wait for the client to read.
    unserved: Patience,
    stalled: Patience,
    dial_at_ms: Option<u64>,
    pub(super) notices: Vec<Notice>,
}

impl Relay {
    /// The token must be unique and unpredictable.
    pub fn new(token: [u8; TOKEN_BYTES]) -> Relay {
        Relay {
            token,
            ..Relay::default()
        }
    }

    /// The approximate size of its buffers.
    pub(super) fn bytes(&self) -> usize {
        self.saved.bytes() + self.output.allocated_bytes() + self.link.as_deref().map_or(0, Link::bytes)
    }

    /// Whether its unanswered input or its held output exceeds the allowance. The next checkpoint may free both.
    pub(super) fn needs_turn(&self) -> bool {
        let is_large = |link: &Link| self.saved.input_bytes().max(link.held.len()) >= ALLOWANCE_BYTES;
        self.link
            .as_deref()
            .is_some_and(|link| link.is_serving && is_large(link))
    }

    /// The output that only waits for the client.
    pub(super) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Whether nothing depends on its next link yet.
    pub(super) fn is_idle(&self) -> bool {
        !self.saved.is_waiting() && !self.has_input_ended && !self.saved.checkpoint().has_pops
    }

    /// Whether it has a link that the node has yet to restore.
    pub(super) fn is_opening(&self) -> bool {
        self.link.as_ref().is_some_and(|link| !link.is_serving)
    }

    /// Says whether the caller has yet to dial, because other clients resume first. The link's deadline starts after
    /// that. Meanwhile, the client's library may give up and send its requests again.
    pub(super) fn set_queued(&mut self, is_queued: bool, now_ms: u64) {
        self.is_delayed |= is_queued && self.saved.has_unanswered();
        if let Some(link) = &mut self.link {
            link.deadline_ms = (!is_queued).then(|| link.deadline_ms.unwrap_or(now_ms + OPENING_MAX_MS));
        }
    }

    /// What may hold the client's login, if it waits for a node.
    pub(super) fn login(&self) -> Option<Referral> {
        self.saved.is_waiting().then(|| self.saved.login())
    }

    /// Whether the caller should read from the client. Many clients send a whole pipeline before they read, and the
    /// close of one that has given up follows all of its input.
    pub fn wants_input(&self) -> bool {
        let serving = self
            .link
            .as_ref()
            .filter(|link| link.is_serving && self.output.is_empty());
        let is_ahead = serving.is_some_and(|link| self.saved.end() - link.offset >= BUFFERED_BYTES as u64);
        let is_paused =
            self.room.lacks_turn && self.needs_turn() && self.saved.input_bytes() >= ALLOWANCE_BYTES;
        !self.has_input_ended && (self.close.is_some() || !is_ahead && !is_paused && !self.is_input_full())
    }

    /// Takes bytes from the client.
    pub fn on_input(&mut self, bytes: &[u8]) {
        if self.close.is_none() && !self.is_stopping {
            self.saved.push(bytes);
        }
    }

    /// The client has closed, at least its sending half. Its last requests run only if nothing delays them.
    pub fn on_input_ended(&mut self) {
        (self.has_input_ended, self.has_closed_in_order) = (true, true);
    }

    /// The proxy is stopping, and discards further input. The client can resume until a checkpoint answers
    /// either all of its requests or, as for a blocking command, none.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.has_input_ended |= !self.saved.has_unanswered();
    }

    /// The client's connection has failed.
    pub fn on_client_gone(&mut self) {
        (self.has_input_ended, self.is_client_gone) = (true, true);
        self.has_dropped_output |= !std::mem::take(&mut self.output).is_empty();
        if let Some(link) = self.link.as_deref_mut().filter(|link| link.is_open) {
            link.end();
            link.owes_report = true;
        }
    }

    /// What the caller should write to the client next.
    pub fn output(&self) -> &[u8] {
        self.output.chunk_at(0)
    }

    /// The client's socket has taken this much of the output.
    pub fn on_written(&mut self, bytes: usize) {
        self.output.consume(bytes);
        self.written_bytes += bytes as u64;
        self.stalled = Patience::default();
    }

    /// Tells the node how much of its output has arrived, given the state of the client's socket.
    pub fn report(&mut self, queue: SendQueue) {
        if let Some(link) = &mut self.link {
            let without = |bytes: u64| self.written_bytes.saturating_sub(bytes + link.output_start);
            let report = Report {
                delivered_bytes: without(queue.unacknowledged_bytes),
                sent_bytes: if self.has_closed_in_order {
                    0
                } else {
                    without(queue.unsent_bytes)
                },
                is_closed: queue.is_closed || self.is_client_gone,
                is_paused: queue.is_paused || !self.output.is_empty(),
            };
            link.send_report(self.saved.checkpoint().answered, report);
        }
    }

    /// What the caller should write to the link.
    pub fn frames(&self) -> &[u8] {
        self.link.as_ref().map_or(&[], |link| &link.outgoing)
    }

    /// The link's socket has taken this much of the frames.
    pub fn on_sent(&mut self, bytes: usize) {
        if let Some(link) = &mut self.link {
            link.outgoing.advance(bytes.min(link.outgoing.len()));
            if link.outgoing.is_empty() {
                link.outgoing = BytesMut::new();
            }
        }
    }

    /// Whether the caller should read from the link. Its first checkpoint has a deadline, and must not wait for the
    /// client.
    pub fn wants_frames(&self) -> bool {
        let is_opening = |link: &Link| !link.is_serving && !self.saved.is_overtaken;
        let is_paused = |link: &Link| self.room.lacks_turn && link.held.len() >= ALLOWANCE_BYTES;
        self.link
            .as_ref()
            .is_some_and(|link| is_opening(link) || !self.is_output_full(link) && !is_paused(link))
    }

    /// Takes bytes from the link.
    ///
    /// # Errors
    /// The caller must close the link, and call [`Relay::on_link_lost`].
    pub fn on_frames(&mut self, bytes: &[u8], now_ms: u64) -> Result<(), LinkError> {
        let Some(mut link) = self.link.take() else {
            return Ok(());
        };
        link.incoming.extend_from_slice(bytes);
        let result = self.receive(&mut link, now_ms);
        if link.incoming.is_empty() {
            link.incoming = BytesMut::new();
        }
        if link.is_serving {
            self.unserved = Patience::default();
        }
        // The node's next request for a report would wait behind its output.
        link.owes_report |= self.is_output_full(&link);
        self.link = Some(link);
        if let Err(LinkError::Rejected(error)) = &result
            && !self.saved.has_sent()
        {
            self.reject(Close::ByNode, error);
        }
        result
    }

    /// The link's socket has failed or was closed, or dialing has failed.
    pub fn on_link_lost(&mut self) {
        let Some(link) = self.link.take() else { return };
        (self.failures, self.lost_term) = (self.failures + 1, link.term);
        self.is_delayed = self.saved.has_unanswered();
        if !self.saved.can_resume() && !self.has_input_ended {
            self.close.get_or_insert(Close::CannotResume);
        }
    }

    /// When [`Relay::advance`] is due without another event.
    pub fn deadline_ms(&self) -> Option<u64> {
        let of_link = self
            .link
            .as_ref()
            .map_or(self.dial_at_ms, |link| link.deadline_ms);
        [of_link, self.unserved.deadline_ms, self.stalled.deadline_ms]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the next thing to do, apart from moving bytes.
    pub fn advance(&mut self, now_ms: u64, leader: Result<Leader, Outage>) -> Option<Step> {
        self.dial_at_ms = None;
        if let Ok(leader) = leader {
            self.saved.on_committed(leader.applied);
        }
        self.limit_stall(now_ms);
        self.limit_outage(now_ms, leader.err());
        if self
            .link
            .as_deref()
            .is_some_and(|link| self.is_useless(link, now_ms, leader.ok()))
        {
            self.on_link_lost();
            return Some(Step::HangUp);
        }
        let is_full = self.is_input_full();
        if let Some(link) = &mut self.link {
            link.send_input(&mut self.saved, self.has_input_ended);
            if is_full && link.is_serving {
                self.saved.drop_input_before(link.offset);
            }
            return (link.owes_report && link.outgoing.len() < WINDOW_BYTES).then_some(Step::Report);
        }
        let is_done = self.has_input_ended && !self.saved.has_unanswered() && !self.must_confirm();
        if let Some(close) = self.close.or(is_done.then_some(Close::ByClient)) {
            let has_left = close == Close::NoLeader && self.has_input_ended;
            return self.output.is_empty().then_some(Step::Finish(if has_left {
                Close::ByClient
            } else {
                close
            }));
        }
        self.unlinked_since_ms = leader.is_ok().then(|| self.unlinked_since_ms.unwrap_or(now_ms));
        self.dial_if_due(now_ms, leader.ok()?)
    }

    /// Whether a client that has closed needs another link, without which the elements of its last pops would return.
    fn must_confirm(&self) -> bool {
        self.saved.checkpoint().has_pops && self.saved.can_resume() && !self.has_dropped_output
    }

    fn limit(&self, bytes: usize) -> usize {
        if self.room.is_full { ALLOWANCE_BYTES } else { bytes }
    }

    /// The held output counts too, so that the node sees a slow reader progress at its own pace.
    fn is_output_full(&self, link: &Link) -> bool {
        let max_bytes = self.limit(OUTPUT_BYTES).max(self.batch_bytes);
        !self.output.is_empty() && self.output.len() + link.held.len() >= max_bytes
    }

    /// Whether its library may have sent the same requests again. A close cannot be seen behind a full buffer.
    fn may_have_given_up(&self) -> bool {
        self.is_delayed && (self.has_input_ended || self.is_input_full())
    }

    fn is_input_full(&self) -> bool {
        self.saved.input_bytes() >= self.limit(PROXY_HELD_MAX_BYTES)
    }

    fn receive(&mut self, link: &mut Link, now_ms: u64) -> Result<(), LinkError> {
        while let Some(frame) = take_frame(&mut link.incoming)? {
            link.window = link.window.saturating_add(frame.window as usize);
            link.is_open |= frame.window > 0;
            link.owes_report |= frame.asks;
            if self.close.is_none() {
                self.on_frame(link, frame, now_ms)?;
            }
        }
        Ok(())
    }

    fn on_frame(&mut self, link: &mut Link, frame: ToProxy, now_ms: u64) -> Result<(), LinkError> {
        self.notices
            .extend(frame.doubt.map(|_| Notice::Doubt(frame.doubt())));
        self.notices.extend(frame.members.map(Notice::Members));
        link.held.push(&frame.output);
        for change in &frame.changes {
            self.saved.on_change(change, self.limit(PROXY_STATE_MAX_BYTES));
        }
        if let Some(checkpoint) = frame.checkpoint {
            if checkpoint.kept > link.offset {
                return Err(LinkError::Violation("a checkpoint is ahead of the input".into()));
            }
            let is_blocked = link.is_serving && checkpoint.offset == self.saved.checkpoint().offset;
            self.saved.on_checkpoint(checkpoint, now_ms);
            self.has_input_ended |= self.is_stopping && (is_blocked || !self.saved.has_unanswered());
            self.release(link);
            if !std::mem::replace(&mut link.is_serving, true) {
                (link.deadline_ms, self.failures, self.is_delayed) = (None, 0, false);
                self.notices.extend(link.is_resumption.then_some(Notice::Resumed));
            }
        } else if !self.saved.can_resume() || link.held.len() > self.limit(PROXY_HELD_MAX_BYTES) {
            self.saved.is_overtaken = true;
            self.release(link);
        }
        if frame.closes {
            self.close = Some(if self.has_input_ended {
                Close::ByClient
            } else {
                Close::ByNode
            });
            self.release(link);
            link.end();
            link.deadline_ms = Some(now_ms + CLOSING_MAX_MS);
        }
        Ok(())
    }

    fn release(&mut self, link: &mut Link) {
        let has_output = !link.held.is_empty();
        self.has_dropped_output |= has_output && (self.is_client_gone || self.has_closed_in_order);
        if self.is_client_gone {
            link.owes_report |= has_output;
            link.held = Buffer::default();
        } else if self.output.is_empty() {
            self.batch_bytes = link.held.len();
        }
        self.output.append(&mut link.held);
    }

    /// Ends the connection. Only a client none of whose input was sent gets the error, because it says that nothing
    /// has run, and a library takes it for a reply.
    fn reject(&mut self, close: Close, error: &str) {
        if self.close.replace(close).is_none() && !self.saved.has_sent() && !self.is_client_gone {
            self.output.push(format!("-{error}\r\n").as_bytes());
        }
    }

    fn limit_stall(&mut self, now_ms: u64) {
        let is_stalled = !self.output.is_empty()
            && (self.room.is_scarce || self.is_input_full() || self.close.is_some() || self.has_input_ended);
        if self.stalled.is_exhausted(is_stalled, now_ms) {
            self.close.get_or_insert(Close::Stalled);
            self.on_client_gone();
        }
    }

    fn limit_outage(&mut self, now_ms: u64, outage: Option<Outage>) {
        let (is_open, is_serving) = self
            .link
            .as_ref()
            .map_or((false, false), |link| (link.is_open, link.is_serving));
        self.is_delayed |= !is_open && outage.is_some() && self.saved.has_unanswered();
        // The link to a frozen node stays open.
        let is_unlinked = self.close.is_none()
            && (self.saved.is_waiting() || self.has_input_ended)
            && (!is_serving || outage.is_some());
        let is_hopeless = outage.is_some_and(Outage::is_lasting) || !is_open && self.may_have_given_up();
        if self.unserved.is_exhausted(is_unlinked, now_ms) || is_unlinked && is_hopeless {
            let cause = outage.map_or("the leader accepts no link from the proxy".into(), |outage| {
                outage.to_string()
            });
            self.reject(Close::NoLeader, &format!("CLUSTERDOWN {cause}; nothing was done"));
        }
    }

    fn is_useless(&self, link: &Link, now_ms: u64, leader: Option<Leader>) -> bool {
        self.close.is_some() && !link.is_open
            || self.close == Some(Close::NoLeader)
            || link.deadline_ms.is_some_and(|deadline| deadline <= now_ms)
            || leader.is_some_and(|leader| leader.term > link.term)
    }

    fn dial_if_due(&mut self, now_ms: u64, leader: Leader) -> Option<Step> {
        let delay_ms = match self.failures {
            0 => 0,
            _ if !self.saved.is_waiting() && !self.has_input_ended => IDLE_DELAY_MS,
            _ if leader.term != self.lost_term => 0,
            failures => (RETRY_MIN_MS << (failures - 1).min(8)).min(RETRY_MAX_MS),
        };
        self.dial_at_ms = self.unlinked_since_ms.map(|since| since + delay_ms);
        self.dial_at_ms.take_if(|at| *at <= now_ms)?;
        let (opening, state) = self.saved.opening(now_ms);
        let opening = Opening {
            token: Bytes::copy_from_slice(&self.token),
            cluster_id: Bytes::copy_from_slice(&leader.cluster_id),
            term: leader.term,
            members: leader.members,
            origin: self.origin.clone(),
            ..opening
        };
        let link = self.link.insert(Box::new(Link::open(opening, state)));
        link.output_start = self.written_bytes + self.output.len() as u64;
        (link.deadline_ms, self.unlinked_since_ms) = (Some(now_ms + OPENING_MAX_MS), None);
        Some(Step::Dial(self.failures))
    }
}
