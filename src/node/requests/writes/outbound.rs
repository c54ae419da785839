//! The sender's end of one write stream: what is known about each write in flight, and where the stream ends.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::expiry::expires_at;
use super::message::{Header, StreamId, StreamResponse, WriteKind};
use super::returns::{Abandoned, Returns};
use crate::kv::{Code, Reply, Write};
use crate::node::api::{Answers, Stamp};
use crate::node::cluster::{check_size, is_readable_by};
use crate::node::context::{Context, Host, Local, Service};
use crate::node::links::link_closed;
use crate::node::requests::errors::{covered_by_snapshot, never_sent, not_master, unconfirmed, unknown};
use crate::node::requests::router::RETRY_MS;
use crate::raft::{EntryId, Index, NodeId, Term, Ticks};

/// A read ticket that no read waits for. Those of clients count up from 1.
const UNUSED_TICKET: u64 = 0;

/// A client's write that has no reply yet.
#[derive(Debug)]
pub(crate) struct Pending {
    pub position: u64,
    pub deadline: Ticks,
    pub write: Arc<Write>,
    pub kind: WriteKind,
    pub local: Local,
    /// The term in which it arrived, and whether this node led then.
    pub term: Term,
    pub was_on_leader: bool,
    /// Whether its client has given up during an absence of this node, so that it must not be sent again.
    pub is_abandoned: bool,
}

impl Pending {
    /// The error for a write that may change data only on this node, and no longer can.
    #[inline]
    pub(super) fn pinning_error(&self, cx: &Context) -> Option<Reply> {
        if !self.write.is_pinned() {
            return (!cx.raft.is_leader() && cx.is_unlinked(&self.write)).then(link_closed);
        }
        let mutation = self.write.mutation();
        let may_go_on = match cx.raft.is_leader() {
            // The client may have resent it to the leader of a term in between.
            true => cx.raft.term().0 <= self.term.0 + 1,
            // Its client must move, and can resend it only if nothing after a rejected write has run.
            false if self.was_on_leader => false,
            // A replica runs scripts that only read, and the leader finds out whether this is one.
            false => mutation.has_script() && !mutation.is_oversized(),
        };
        (!may_go_on).then(not_master)
    }
}

impl AsRef<Write> for Pending {
    fn as_ref(&self) -> &Write {
        &self.write
    }
}

/// A write in a stream.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub pending: Pending,
    pub since: Stamp,
    /// Also identifies the call to the leader.
    number: u64,
    sent_at: Ticks,
    state: State,
    /// Whether an installed snapshot may contain the write, so that its absence from the log proves nothing.
    is_covered: bool,
    order: Order,
}

/// Whether a later request of its connection has overtaken a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    Kept,
    /// One takes effect with an entry that this node has not applied yet.
    Due,
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Sent,
    /// This node appended it as the leader.
    Appended(Index),
    /// This node ran it as the leader, and it needs no entry.
    Unlogged,
    /// It is certainly not in any log.
    Returned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// A write was returned. The earlier ones still get their responses.
    Draining,
    /// A response was lost. The leader is asked to close the stream at this time.
    CloseAt(Ticks),
    /// The call with this number asks the leader to close the stream.
    Closing(u64),
    /// No entry of the stream follows this index.
    Closed(Index),
}

#[derive(Debug)]
pub(crate) struct Outbound {
    id: StreamId,
    term: Term,
    leader: NodeId,
    phase: Phase,
    next_offset: u64,
    /// Sorted by position, number and deadline alike.
    attempts: VecDeque<Attempt>,
    /// The highest position of this stream that was applied here.
    applied_position: Option<u64>,
    /// The last term in which [`Outbound::request_commit_index`] sent a request.
    requested_in: Term,
    encoding: Option<Encoding>,
}

/// The request for an oversized write, which a worker thread encodes.
#[derive(Debug)]
struct Encoding {
    header: Header,
    since: Ticks,
    deadline: Ticks,
    request: Arc<OnceLock<Bytes>>,
}

impl Outbound {
    pub(crate) fn new(id: StreamId, (term, leader): (Term, NodeId)) -> Outbound {
        Outbound {
            id,
            term,
            leader,
            phase: Phase::Open,
            next_offset: 0,
            attempts: VecDeque::new(),
            applied_position: None,
            requested_in: Term(0),
            encoding: None,
        }
    }

    pub(crate) fn target(&self) -> (Term, NodeId) {
        (self.term, self.leader)
    }

    pub(crate) fn len(&self) -> usize {
        self.attempts.len()
    }

    pub(crate) fn first(&self) -> Option<&Pending> {
        self.attempts.front().map(|attempt| &attempt.pending)
    }

    pub(crate) fn pending_mut(&mut self) -> impl Iterator<Item = &mut Pending> {
        self.attempts.iter_mut().map(|attempt| &mut attempt.pending)
    }

    pub(crate) fn first_sent_at(&self) -> Option<Ticks> {
        let encoding = || self.encoding.as_ref().map(|encoding| encoding.since);
        self.attempts
            .front()
            .map(|attempt| attempt.sent_at)
            .or_else(encoding)
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let timeout = cx.postponed(self.first()?.deadline);
        match self.phase {
            Phase::CloseAt(at) => Some(timeout.min(at)),
            _ => Some(timeout),
        }
    }

    pub(crate) fn is_open(&self, cx: &Context) -> bool {
        self.phase == Phase::Open && cx.leader_in_term() == Some(self.target())
    }

    /// Sends a write to the leader. Returns `false` if it cannot be sent now, and an error if the leader cannot take it
    /// at all.
    pub(crate) fn forward(
        &mut self,
        cx: &Context,
        number: u64,
        pending: &Pending,
        host: &mut impl Host,
    ) -> Result<bool, Reply> {
        let header = Header {
            stream: self.id,
            offset: self.next_offset,
            position: pending.position,
            kind: pending.kind,
            is_pinned: pending.write.is_pinned(),
        };
        let expiry = expires_at(cx, self.leader, pending.deadline);
        if !is_readable_by(cx, self.leader, &pending.write)? {
            return Ok(false);
        }
        let request = match pending.write.mutation().is_oversized() {
            true => self.encode_in_background(cx, header, expiry, pending, host),
            false => Some(header.encode_with(&pending.write, expiry)),
        };
        let Some(request) = request else {
            return Ok(false);
        };
        check_size(request.len())?;
        let deadline = pending.deadline.after(cx.delay_max_ms());
        Ok(host.call(self.leader, self.term, number, request, deadline))
    }

    /// Returns the request once it is ready.
    #[cold]
    fn encode_in_background(
        &mut self,
        cx: &Context,
        header: Header,
        expiry: Option<Ticks>,
        pending: &Pending,
        host: &mut impl Host,
    ) -> Option<Bytes> {
        self.encoding.take_if(|encoding| encoding.header != header);
        let encoding = self.encoding.get_or_insert_with(|| {
            let request = Arc::new(OnceLock::new());
            let (slot, write) = (Arc::clone(&request), Arc::clone(&pending.write));
            host.run_script(Box::new(move || {
                drop(slot.set(header.encode_with(&write, expiry)))
            }));
            Encoding {
                header,
                since: cx.now.ticks,
                deadline: pending.deadline,
                request,
            }
        });
        encoding.request.get().cloned()
    }

    #[inline]
    pub(crate) fn push(&mut self, cx: &Context, number: u64, pending: Pending) {
        self.next_offset += 1;
        self.attempts.push_back(Attempt {
            pending,
            since: cx.now.at,
            number,
            sent_at: self
                .encoding
                .take()
                .map_or(cx.now.ticks, |encoding| encoding.since),
            state: State::Sent,
            is_covered: false,
            order: Order::Kept,
        });
    }

    /// Nearly every search is for the newest attempt or the oldest.
    #[inline]
    fn find(&self, wanted: u64, key: impl Fn(&Attempt) -> u64) -> Option<usize> {
        match (key(self.attempts.front()?), key(self.attempts.back()?)) {
            (first, _) if wanted <= first => (wanted == first).then_some(0),
            (_, last) if wanted == last => Some(self.attempts.len() - 1),
            _ => self.attempts.binary_search_by_key(&wanted, key).ok(),
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.find(number, |attempt| attempt.number).is_some()
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Attempt> {
        self.attempts
            .get_mut(self.find(number, |attempt| attempt.number)?)
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Attempt> {
        self.attempts.remove(self.find(number, |attempt| attempt.number)?)
    }

    pub(crate) fn on_appended(&mut self, number: u64, index: Index) {
        if let Some(attempt) = self.get_mut(number) {
            attempt.state = State::Appended(index);
        }
    }

    pub(crate) fn may_skip_log(&self, number: u64) -> bool {
        let found = self.find(number, |attempt| attempt.number);
        let attempt = found.and_then(|at| self.attempts.get(at));
        attempt.is_some_and(|attempt| attempt.pending.kind.may_skip_log())
    }

    pub(crate) fn on_unlogged(&mut self, number: u64) {
        if let Some(attempt) = self.get_mut(number) {
            attempt.state = State::Unlogged;
        }
    }

    /// Removes a write that the leader has completed.
    pub(crate) fn on_completed(&mut self, number: u64) -> Option<Attempt> {
        let attempt = self.remove(number)?;
        let order = if attempt.pending.kind.may_skip_log() {
            Order::Lost
        } else {
            Order::Due
        };
        self.overtake(attempt.pending.position, &attempt.pending.local.answers, order);
        Some(attempt)
    }

    /// Marks a connection's writes below `position`.
    fn overtake(&mut self, position: u64, connection: &Answers, order: Order) {
        let earlier = self
            .attempts
            .iter_mut()
            .take_while(|attempt| attempt.pending.position < position);
        for attempt in earlier.filter(|attempt| attempt.pending.local.answers.same_channel(connection)) {
            attempt.order = attempt.order.max(order);
        }
    }

    /// Call it before the write at `position` is applied, with the connections whose reads are served then. Earlier
    /// writes of these connections and of its own have no entry, and cannot be resent. So the skippable ones get
    /// their reply from `run`, which receives the number of the call, or else keep waiting for the leader's.
    #[cold]
    pub(crate) fn settle_before<'a>(
        &mut self,
        position: u64,
        readers: impl Iterator<Item = &'a Answers>,
        mut run: impl FnMut(u64, &Write) -> Option<Reply>,
    ) {
        let end = self
            .attempts
            .partition_point(|attempt| attempt.pending.position < position);
        let next = self.attempts.get(end).map(|next| &next.pending);
        if let Some(writer) = next.filter(|next| next.position == position) {
            self.overtake(position, &writer.local.answers.clone(), Order::Due);
        }
        readers.for_each(|reader| self.overtake(position, reader, Order::Due));
        // The last goes first. If a script keeps waiting for the leader's reply, no earlier one may see a later state.
        for at in (0..end).rev() {
            let Some(attempt) = self
                .attempts
                .get(at)
                .filter(|attempt| attempt.order == Order::Due)
            else {
                continue;
            };
            let pending = &attempt.pending;
            let may_run = pending.kind.may_skip_log() && !attempt.is_covered;
            match may_run.then(|| run(attempt.number, &pending.write)).flatten() {
                Some(reply) => {
                    if let Some(attempt) = self.attempts.remove(at) {
                        attempt.pending.local.reply(reply);
                    }
                }
                None => self.overtake(pending.position + 1, &pending.local.answers.clone(), Order::Lost),
            }
        }
    }

    pub(crate) fn on_returned(&mut self, number: u64) {
        if let Some(attempt) = self.get_mut(number) {
            attempt.state = State::Returned;
            if self.phase == Phase::Open {
                self.phase = Phase::Draining;
            }
        }
    }

    /// Records that only the log can tell the outcome of a write.
    pub(crate) fn on_doubt(&mut self, now: Ticks) {
        if matches!(self.phase, Phase::Open | Phase::Draining) {
            self.phase = Phase::CloseAt(now);
        }
    }

    pub(crate) fn close_if_due(&mut self, cx: &mut Context, host: &mut impl Host) {
        if matches!(self.phase, Phase::CloseAt(at) if at <= cx.now.ticks) {
            let (call, request) = (cx.next_sequence(), self.id.encode_close());
            self.phase = match host.call(self.leader, self.term, call, request, cx.request_deadline()) {
                true => Phase::Closing(call),
                false => Phase::CloseAt(cx.now.ticks.after(RETRY_MS)),
            };
        }
    }

    /// Requests a read index if the stream's end is in the log, or about to be. The response advances this node's
    /// commit index, which an otherwise idle leader would send only with its next heartbeat.
    pub(crate) fn request_commit_index(&mut self, cx: &mut Context) {
        if let Some((term, _)) = cx.leader_in_term()
            && (term > self.term || matches!(self.phase, Phase::Closed(_)))
            && term > self.requested_in
        {
            self.requested_in = term;
            cx.raft.read(UNUSED_TICKET);
        }
    }

    pub(crate) fn is_closed_by(&self, call: u64) -> bool {
        self.phase == Phase::Closing(call)
    }

    pub(crate) fn on_close_response(&mut self, now: Ticks, response: Option<&StreamResponse>) {
        self.phase = match response {
            Some(StreamResponse::Closed(last)) => Phase::Closed(*last),
            _ => Phase::CloseAt(now.after(RETRY_MS)),
        };
    }

    /// The position of the write that this node appended as this entry.
    #[inline]
    pub(crate) fn appended_as(&self, id: EntryId) -> Option<u64> {
        let is_skipped = |attempt: &Attempt| match attempt.state {
            State::Appended(index) => index < id.index,
            state => state == State::Unlogged,
        };
        let next = self.attempts.iter().find(|attempt| !is_skipped(attempt))?;
        (id.term == self.term && next.state == State::Appended(id.index)).then_some(next.pending.position)
    }

    #[inline]
    pub(crate) fn on_applied(&mut self, position: u64) -> Option<Attempt> {
        self.applied_position = Some(position);
        match self.find(position, |attempt| attempt.pending.position)? {
            0 => self.attempts.pop_front(),
            at => self.attempts.remove(at),
        }
    }

    pub(crate) fn on_snapshot_installed(&mut self, last: EntryId) {
        for attempt in &mut self.attempts {
            attempt.is_covered |= match attempt.state {
                State::Sent => self.term <= last.term,
                State::Appended(index) => index <= last.index,
                // The snapshot may contain a later write.
                State::Unlogged => self.term <= last.term,
                State::Returned => false,
            };
        }
    }

    /// Whether no remaining write can be committed after `applied`.
    pub(crate) fn has_ended(&self, cx: &Context, applied: EntryId) -> bool {
        let are_all_returned = || {
            self.attempts
                .iter()
                .all(|attempt| attempt.state == State::Returned)
        };
        applied.term > self.term
            || matches!(self.phase, Phase::Closed(last) if last <= applied.index)
            || (!self.is_open(cx) && are_all_returned())
    }

    /// Consumes a stream that has ended. Returns the writes to send again, in order, and fails the others.
    pub(crate) fn into_retries(self, host: &mut impl Host) -> Vec<Pending> {
        let mut retries = Vec::new();
        for attempt in self.attempts {
            host.cancel(attempt.number);
            if attempt.is_covered && attempt.state != State::Returned {
                attempt.pending.local.reply(covered_by_snapshot());
            } else if attempt.order != Order::Kept
                || !attempt.pending.kind.may_skip_log()
                    && Some(attempt.pending.position) < self.applied_position
            {
                // The leader skips only writes that it rejects or that change nothing. A retry would be out of order.
                let text = match attempt.pending.kind.may_skip_log() {
                    true if !attempt.pending.write.mutation().has_script() => {
                        "the leader's reply to this write was lost; nothing was written"
                    }
                    true => "the leader's reply to this script was lost; nothing was written",
                    false => "the leader rejected this write, and its reply was lost; nothing was written",
                };
                attempt.pending.local.reply(Reply::error(Code::TryAgain, text));
            } else {
                retries.push(attempt.pending);
            }
        }
        retries
    }

    /// Fails the writes whose deadline is at most `until`.
    pub(crate) fn time_out(
        &mut self,
        cx: &Context,
        until: Ticks,
        returns: &mut Returns,
        host: &mut impl Host,
    ) {
        self.encoding.take_if(|encoding| encoding.deadline <= until);
        while self.first().is_some_and(|first| first.deadline <= until)
            && let Some(attempt) = self.attempts.pop_front()
        {
            host.cancel(attempt.number);
            let index = match attempt.state {
                State::Appended(index) => Some(index),
                _ => None,
            };
            if let Some(note) = attempt.pending.write.note()
                && cx.links.leave_to_successor(note.link)
            {
                attempt.pending.local.reply(unknown());
                continue;
            }
            let is_forwarded = attempt.state == State::Sent && self.leader != cx.raft.id();
            // It has not expired, and could still undo what its client now writes through other nodes.
            if is_forwarded && cx.service == Service::Ended {
                host.abort_connection(self.leader);
            }
            if (is_forwarded || index.is_some()) && attempt.pending.write.is_pop() {
                let (write, term, position) = (attempt.pending.write, self.term, attempt.pending.position);
                returns.watch(
                    cx,
                    Abandoned {
                        write,
                        term,
                        position,
                        index,
                    },
                );
            }
            attempt.pending.local.reply(match attempt.state {
                State::Returned => never_sent(cx),
                State::Unlogged => unconfirmed(),
                State::Sent | State::Appended(_) => unknown(),
            });
        }
    }
}
