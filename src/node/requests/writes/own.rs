//! The writes of this node's clients, from their arrival to their reply.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::message::{StreamId, StreamResponse, WriteKind};
use super::outbound::{Outbound, Pending};
use super::returns::Returns;
use super::{ParkedWrites, Proposal, Proposer};
use crate::kv::{Code, OriginTag, Reply, Write};
use crate::node::api::{Answers, Stage, Stages, abandoned_write};
use crate::node::context::{Context, Host, Local};
use crate::node::requests::errors::{never_sent, removed, too_many_parked};
use crate::node::requests::read_queue::WriteProgress;
use crate::node::requests::router::RETRY_MS;
use crate::raft::{EntryId, Index, NodeId, Term, Ticks};
use crate::transport::CallError;

/// A write gets a millisecond more than the request timeout for each [`SLOW_BYTES_PER_MS`] beyond this size.
const TIMELY_BYTES: usize = 4 << 20;
const SLOW_BYTES_PER_MS: usize = 8 << 10;

/// Numbers the writes by arrival. They take effect in the order of these positions, or not at all.
#[derive(Debug)]
pub(crate) struct OwnWrites {
    /// Identifies this process in the log.
    sender: u64,
    next_position: u64,
    /// The deadline of the latest write. The next one commits after it, so it gets at least as long.
    last_deadline: Ticks,
    stream: Option<Outbound>,
    /// The writes that wait for an open stream, or for the end of a hold. They follow those in `stream`.
    parked: ParkedWrites<Pending>,
    /// Whether writes stay parked, as far as they fit, because this node has just returned.
    pub is_held: bool,
    /// The abandoned writes that were rejected, until the engine takes the count.
    pub abandoned: usize,
    /// A leader that did not take a write, and when to try it again.
    backoff: Option<((Term, NodeId), Ticks)>,
    applied: EntryId,
    /// The highest index at which a leader has reported a write as applied.
    acknowledged: Index,
    /// Keeps these writes until they are complete, so that a worker thread frees them.
    oversized: Vec<Arc<Write>>,
    pub returns: Returns,
}

impl OwnWrites {
    pub(crate) fn new(cx: &Context) -> OwnWrites {
        let identity = [cx.raft.id().0, cx.raft.seed(), cx.now.wall_ms];
        let sender = xxh3_64(identity.map(u64::to_le_bytes).as_flattened());
        OwnWrites {
            sender,
            returns: Returns::new(sender),
            next_position: 0,
            last_deadline: Ticks(0),
            stream: None,
            parked: ParkedWrites::new(),
            is_held: false,
            abandoned: 0,
            backoff: None,
            applied: EntryId::default(),
            acknowledged: Index(0),
            oversized: Vec::new(),
        }
    }

    pub(crate) fn sender(&self) -> u64 {
        self.sender
    }

    pub(crate) fn len(&self) -> usize {
        self.parked.len() + self.stream.as_ref().map_or(0, Outbound::len)
    }

    pub(crate) fn next_position(&self) -> u64 {
        self.next_position
    }

    pub(crate) fn last_deadline(&self) -> Ticks {
        self.last_deadline
    }

    pub(crate) fn progress(&self) -> WriteProgress {
        let first = self
            .stream
            .as_ref()
            .and_then(Outbound::first)
            .or(self.parked.front());
        WriteProgress {
            completed: first.map_or(self.next_position, |first| first.position),
            acknowledged: self.acknowledged,
        }
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let deadlines = [
            self.stream.as_ref().and_then(|stream| stream.deadline(cx)),
            self.parked.front().map(|first| cx.postponed(first.deadline)),
            self.backoff.map(|(_, until)| until),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// When the oldest write in flight was sent to the current leader.
    #[inline]
    pub(crate) fn first_sent_at(&self, cx: &Context) -> Option<Ticks> {
        self.stream
            .as_ref()
            .filter(|stream| stream.is_open(cx))?
            .first_sent_at()
    }

    /// The deadline of the oldest write that waits for an open stream.
    pub(crate) fn first_parked_deadline(&self) -> Option<Ticks> {
        self.parked.front().map(|first| first.deadline)
    }

    pub(crate) fn is_forwarded_to(&self, id: NodeId) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.target().1 == id)
    }

    /// Accepts a new write. If this node leads, the caller must propose it.
    #[inline]
    #[must_use]
    pub(crate) fn submit<C>(
        &mut self,
        cx: &mut Context,
        write: Arc<Write>,
        kind: WriteKind,
        local: Local,
        host: &mut impl Host,
    ) -> Option<Proposal<C>> {
        let extra_ms = write.mutation().size_hint().saturating_sub(TIMELY_BYTES) / SLOW_BYTES_PER_MS;
        self.last_deadline = self
            .last_deadline
            .max(cx.request_deadline().after(extra_ms as u64));
        if extra_ms > 0 && write.mutation().is_oversized() {
            self.oversized.push(Arc::clone(&write));
        }
        let pending = Pending {
            position: self.next_position,
            deadline: self.last_deadline,
            write,
            kind,
            local,
            term: cx.raft.term(),
            was_on_leader: cx.raft.is_leader(),
            is_abandoned: false,
        };
        self.next_position += 1;
        if self.parked.is_empty() && !self.holds_back(cx) && self.open_stream(cx) {
            return self.send(cx, pending, host);
        }
        // A hold must not cause an error, so this iteration sends whatever exceeds the capacity.
        if self.parked.has_capacity(cx) || self.is_held && self.open_stream(cx) {
            self.parked.push_back(pending);
        } else {
            pending.local.reply(too_many_parked());
        }
        None
    }

    /// Sends parked writes, up to the first that the caller must propose.
    #[must_use]
    pub(crate) fn send_parked<C>(&mut self, cx: &mut Context, host: &mut impl Host) -> Option<Proposal<C>> {
        while !self.parked.is_empty() && !self.holds_back(cx) && self.open_stream(cx) {
            let pending = self.parked.pop_front()?;
            if let Some(proposal) = self.send(cx, pending, host) {
                return Some(proposal);
            }
        }
        None
    }

    #[inline]
    fn holds_back(&self, cx: &Context) -> bool {
        self.is_held && self.parked.has_capacity(cx)
    }

    /// Fails the parked writes of a client that has given up, and returns their number. No later write of that client
    /// can be in a stream.
    pub(crate) fn withdraw(&mut self, is_its: impl Fn(&Local) -> bool, error: &Reply) -> usize {
        let withdrawn = self.parked.extract(|pending| is_its(&pending.local));
        let count = withdrawn.len();
        withdrawn
            .into_iter()
            .for_each(|pending| pending.local.reply(error.clone()));
        count
    }

    /// The writes of a client that are in the stream, in order.
    pub(crate) fn sent_by(&mut self, is_its: impl Fn(&Local) -> bool) -> impl Iterator<Item = &mut Pending> {
        let sent = self.stream.iter_mut().flat_map(Outbound::pending_mut);
        sent.filter(move |pending| is_its(&pending.local))
    }

    /// Starts a stream if there is none. Returns whether the stream takes writes now.
    #[inline]
    fn open_stream(&mut self, cx: &mut Context) -> bool {
        let Some(target) = cx.leader_in_term() else {
            return false;
        };
        let is_backing_off = self.backoff.is_some_and(|(tried, _)| tried == target);
        if is_backing_off || cx.is_below_floor() || cx.raft.is_leader() && !cx.accepts_streams() {
            return false;
        }
        let stream = self.stream.get_or_insert_with(|| {
            let (sender, number) = (self.sender, cx.next_sequence());
            Outbound::new(StreamId { sender, number }, target)
        });
        stream.is_open(cx)
    }

    /// Adds the oldest unsent write to the open stream, or else parks it.
    #[inline]
    fn send<C>(&mut self, cx: &mut Context, pending: Pending, host: &mut impl Host) -> Option<Proposal<C>> {
        if let Some(error) = pending.pinning_error(cx) {
            pending.local.reply(error);
            return None;
        }
        let attempt = cx.next_sequence();
        let is_sent = match &mut self.stream {
            Some(stream) if cx.raft.is_leader() => {
                let proposal = Proposal::new(
                    cx,
                    Arc::clone(&pending.write),
                    pending.deadline,
                    Proposer::Own(attempt),
                )
                .of_kind(pending.kind);
                stream.push(cx, attempt, pending);
                return Some(proposal);
            }
            Some(stream) => stream.forward(cx, attempt, &pending, host),
            None => Ok(false),
        };
        match (&mut self.stream, is_sent) {
            (Some(stream), Ok(true)) => stream.push(cx, attempt, pending),
            (_, Err(error)) => pending.local.reply(error),
            _ => {
                self.backoff = cx.leader_in_term().zip(Some(cx.now.ticks.after(RETRY_MS)));
                self.parked.push_front(pending);
            }
        }
        None
    }

    /// Whether a [`Proposal`] may still be appended.
    #[inline]
    pub(crate) fn is_current(&self, cx: &Context, attempt: u64) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|stream| stream.is_open(cx) && stream.contains(attempt))
    }

    #[inline]
    pub(crate) fn on_appended(&mut self, attempt: u64, index: Index) {
        if let Some(stream) = &mut self.stream {
            stream.on_appended(attempt, index);
        }
    }

    pub(crate) fn may_skip_log(&self, attempt: u64) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|stream| stream.may_skip_log(attempt))
    }

    pub(crate) fn on_unlogged(&mut self, attempt: u64) {
        if let Some(stream) = &mut self.stream {
            stream.on_unlogged(attempt);
        }
    }

    /// Whether a write that arrived before this position still has no reply.
    #[inline]
    pub(crate) fn has_pending_before(&self, position: u64) -> bool {
        let first = self.stream.as_ref().and_then(Outbound::first);
        first.is_some_and(|first| first.position < position)
    }

    /// See [`Outbound::settle_before`].
    pub(crate) fn settle_before<'a>(
        &mut self,
        position: u64,
        readers: impl Iterator<Item = &'a Answers>,
        run: impl FnMut(u64, &Write) -> Option<Reply>,
    ) {
        if let Some(stream) = &mut self.stream {
            stream.settle_before(position, readers, run);
        }
    }

    pub(crate) fn on_returned(&mut self, attempt: u64) {
        if let Some(stream) = &mut self.stream {
            stream.on_returned(attempt);
        }
    }

    /// Completes a write that was rejected or that changed nothing.
    pub(crate) fn reply_without_entry(&mut self, attempt: u64, reply: Reply) {
        if let Some(attempt) = self.stream.as_mut().and_then(|stream| stream.remove(attempt)) {
            attempt.pending.local.reply(reply);
        }
    }

    /// Whether [`on_response`](Self::on_response) expects the result of this call.
    pub(crate) fn awaits(&self, call: u64) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|stream| stream.contains(call) || stream.is_closed_by(call))
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        stages: &Stages,
        call: u64,
        result: Result<Bytes, CallError>,
    ) {
        let Some(stream) = &mut self.stream else { return };
        let response = match result {
            Ok(bytes) => StreamResponse::decode(bytes),
            Err(CallError::NotSent | CallError::DeadlineExceeded { written: false }) => {
                Some(StreamResponse::Returned)
            }
            Err(CallError::Lost | CallError::DeadlineExceeded { written: true }) => None,
        };
        match response {
            _ if stream.is_closed_by(call) => stream.on_close_response(cx.now.ticks, response.as_ref()),
            Some(StreamResponse::Applied(index, reply)) => {
                let (term, _) = stream.target();
                // A read that follows the write would otherwise wait for the next heartbeat.
                cx.raft.learn_committed(EntryId { term, index });
                self.acknowledged = self.acknowledged.max(index);
                if let Some(attempt) = stream.on_completed(call) {
                    stages.record_n(Stage::Forward, attempt.since, cx.now.at, 1);
                    attempt.pending.local.reply_at(reply, cx.now.at);
                }
            }
            Some(StreamResponse::Returned) => stream.on_returned(call),
            Some(StreamResponse::Failed(error)) if is_final(&error) => self.reply_without_entry(call, error),
            _ => stream.on_doubt(cx.now.ticks),
        }
    }

    /// Call it before each entry is applied. Returns the entry's position if it is a write of this process.
    #[inline]
    pub(crate) fn recognize(&mut self, id: EntryId, tag: Option<OriginTag>) -> Option<u64> {
        self.applied = id;
        match tag {
            Some(tag) => (tag.sender == self.sender).then_some(tag.position),
            None => self.stream.as_ref()?.appended_as(id),
        }
    }

    /// Returns the client that still waits for the write at this position.
    #[inline]
    pub(crate) fn on_applied(&mut self, cx: &Context, stages: &Stages, position: u64) -> Option<Local> {
        let stream = self.stream.as_mut()?;
        let attempt = stream.on_applied(position)?;
        if stream.target().1 != cx.raft.id() {
            stages.record_n(Stage::Forward, attempt.since, cx.now.at, 1);
        }
        Some(attempt.pending.local)
    }

    pub(crate) fn on_snapshot_installed(&mut self, last: EntryId) {
        self.applied = last;
        if let Some(stream) = &mut self.stream {
            stream.on_snapshot_installed(last);
        }
    }

    /// Call it before Raft's output is collected, so that the request leaves in the same iteration.
    pub(crate) fn request_commit_index(&mut self, cx: &mut Context) {
        if let Some(stream) = &mut self.stream {
            stream.request_commit_index(cx);
        }
    }

    /// Parks the writes of a stream that has ended, and runs the timers.
    pub(crate) fn advance(&mut self, cx: &mut Context, host: &mut impl Host) {
        let now = cx.now.ticks;
        self.backoff.take_if(|(_, until)| *until <= now);
        for write in self
            .oversized
            .extract_if(.., |write| Arc::strong_count(write) == 1)
        {
            host.run_script(Box::new(move || drop(write)));
        }
        if let Some(stream) = &mut self.stream {
            stream.time_out(cx, cx.overdue(), &mut self.returns, host);
            stream.close_if_due(cx, host);
        }
        if let Some(ended) = self.stream.take_if(|stream| stream.has_ended(cx, self.applied)) {
            let target = ended.target();
            for pending in ended.into_retries(host).into_iter().rev() {
                if pending.is_abandoned {
                    self.abandoned += 1;
                    pending.local.reply(abandoned_write().into());
                    continue;
                }
                self.backoff = Some((target, now.after(RETRY_MS)));
                self.parked.push_front(pending);
            }
        }
        if cx.raft.leader().is_none() && cx.raft.is_removed() {
            self.fail_parked(Ticks(u64::MAX), removed);
        }
        self.fail_parked(cx.overdue(), || never_sent(cx));
    }

    pub(crate) fn stop(&mut self, cx: &Context, host: &mut impl Host) {
        if let Some(mut stream) = self.stream.take() {
            stream.time_out(cx, Ticks(u64::MAX), &mut self.returns, host);
        }
        self.fail_parked(Ticks(u64::MAX), || never_sent(cx));
    }

    fn fail_parked(&mut self, until: Ticks, error: impl Fn() -> Reply) {
        while self.parked.front().is_some_and(|first| first.deadline <= until)
            && let Some(pending) = self.parked.pop_front()
        {
            pending.local.reply(error());
        }
    }
}

/// Whether a leader's error is for the client. One that stops or is deposed replies with these codes instead.
fn is_final(error: &Reply) -> bool {
    !matches!(error, Reply::Error(error) if matches!(error.code, Code::UnknownResult | Code::TryAgain))
}
