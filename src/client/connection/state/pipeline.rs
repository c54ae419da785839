//! The requests of a connection that are in flight. They complete in any order and leave in request order.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::overlap::Overlap;
use super::progress::{Continuation, State};
use super::trace::Trace;
use super::window::{ReplySize, Window};
use crate::base::limits::{PIPELINE_MAX_BYTES, PIPELINE_REQUESTS_MAX};
use crate::client::commands::{Action, ConnectionAction, Kind, Local, TransactionAction};
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::Code;
use crate::node::{Answer, InFlight, Outcome, Stamp, Task, Tasks, Withdrawal};

/// The limit on pending writes that return values. No budget counts a replaced value until its reply arrives.
const EXCHANGES_MAX: usize = 64;

/// What Tokio allocates for a channel and its first block of messages.
const CHANNEL_BYTES: usize = 3 << 10;

type Channel = (mpsc::UnboundedSender<Answer>, mpsc::UnboundedReceiver<Answer>);

#[inline]
fn open(channel: &mut Option<Channel>) -> &mut Channel {
    // Bounded by PIPELINE_REQUESTS_MAX: each request in flight has one reply.
    channel.get_or_insert_with(mpsc::unbounded_channel)
}

pub(crate) struct Slot {
    pub(crate) encoding: Encoding,
    /// Whether CLIENT REPLY suppresses the reply.
    pub(crate) is_silent: bool,
    pub(crate) bytes: usize,
    pub(crate) reply_size: ReplySize,
    pub(crate) state: State,
    pub(crate) begins_feed: bool,
    pub(crate) ends_feed: bool,
    /// Set for an executed write; see [`Answer::at`].
    pub(crate) done_at: Stamp,
    pub(crate) trace: Trace,
}

impl Slot {
    /// Whether the reply has its own memory, unlike that to a read.
    pub(crate) fn is_copy(&self) -> bool {
        self.reply_size == ReplySize::Unbounded || self.done_at != Stamp::default()
    }
}

pub(crate) struct Pipeline {
    /// Whether no request may start until the pipeline is empty.
    pub(crate) is_exclusive: bool,
    /// See [`InFlight::connection`].
    number: u32,
    /// Oldest first, with consecutive tickets from `first_ticket`.
    slots: VecDeque<Slot>,
    first_ticket: u64,
    /// The size of the requests and replies in `slots`, without values that are shared with the store.
    bytes: usize,
    pending: Pending,
    overlap: Overlap,
    window: Window,
    batch: Vec<(u64, Task)>,
    /// The length of the last batch, which predicts the next.
    batch_len: usize,
    /// For the replies. An idle connection has none.
    channel: Option<Channel>,
    received: Vec<Answer>,
}

/// The incomplete requests that later ones may have to wait for.
#[derive(Default)]
struct Pending {
    writes: usize,
    reads: usize,
    exchanges: usize,
    /// Reads after a WATCH must not see older data than it does, nor a change that its check omits.
    watches: usize,
    /// Whether a feed starts is known only when the reply to FEED is written.
    feed: bool,
}

impl Pipeline {
    pub(crate) fn new(client_id: u64) -> Pipeline {
        Pipeline {
            is_exclusive: false,
            number: client_id as u32,
            slots: VecDeque::new(),
            first_ticket: 0,
            bytes: 0,
            pending: Pending::default(),
            overlap: Overlap::default(),
            window: Window::default(),
            batch: Vec::new(),
            batch_len: 0,
            channel: None,
            received: Vec::new(),
        }
    }

    /// Sets the first ticket of a new pipeline.
    pub(crate) fn start_at(&mut self, ticket: u64) {
        self.first_ticket = ticket;
    }

    pub(crate) fn last_mut(&mut self) -> Option<&mut Slot> {
        self.slots.back_mut()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.slots.len() < PIPELINE_REQUESTS_MAX && self.bytes < PIPELINE_MAX_BYTES
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.window.reserved_bytes()
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
            + self.received.capacity() * size_of::<Answer>()
            + self.channel.as_ref().map_or(0, |_| CHANNEL_BYTES)
    }

    /// Frees what the requests in flight do not need.
    pub(crate) fn shrink(&mut self) {
        self.slots.shrink_to_fit();
        self.received.shrink_to_fit();
        self.channel.take_if(|_| self.slots.is_empty());
    }

    /// Drops all requests and replies, and accepts no more replies.
    pub(crate) fn abort(&mut self) {
        self.slots.clear();
        (self.bytes, self.window) = (0, Window::default());
        open(&mut self.channel).1.close();
        while self.try_receive().is_some() {}
    }

    /// Takes the replies that have yet to arrive, once the connection has ended.
    pub(crate) fn take_inbox(&mut self) -> mpsc::UnboundedReceiver<Answer> {
        // Bounded, because it has no sender.
        std::mem::replace(&mut open(&mut self.channel).1, mpsc::unbounded_channel().1)
    }

    fn tickets_of(&self, is_selected: fn(&Slot) -> bool) -> impl Iterator<Item = u64> {
        let all = (self.first_ticket..).zip(&self.slots);
        all.filter(move |(_, slot)| is_selected(slot))
            .map(|(ticket, _)| ticket)
    }

    /// The tickets of the writes that have no outcome yet.
    pub(crate) fn pending_writes(&self) -> impl Iterator<Item = u64> {
        self.tickets_of(|slot| matches!(&slot.state, State::Waiting(next) if next.is_write()))
    }

    /// The tickets of the complete writes that were executed, or whose outcome is unknown.
    pub(crate) fn executed_writes(&self) -> impl Iterator<Item = u64> {
        self.tickets_of(|slot| {
            let error = match &slot.state {
                State::Ready(response) => response.error(),
                _ => None,
            };
            match error.map(|error| error.code) {
                Some(Code::UnknownResult) => true,
                // A leader's rejection has a time too. Other errors may follow effects, as in a script.
                Some(Code::ClusterDown | Code::TryAgain | Code::Busy | Code::ReadOnly) => false,
                _ => slot.done_at != Stamp::default(),
            }
        })
    }

    /// Whether the next reply to be sent is complete, and an error.
    pub(crate) fn starts_with_error(&self) -> bool {
        let first = self.slots.front().map(|slot| &slot.state);
        matches!(first, Some(State::Ready(response)) if response.error().is_some())
    }

    pub(crate) fn has_pending_watch(&self) -> bool {
        self.pending.watches > 0
    }

    pub(crate) fn has_pending_write(&self) -> bool {
        self.pending.writes > 0
    }

    /// Whether there are pending writes, all of them in RESP and with a reply that the client wants.
    pub(crate) fn awaits_replies_to_writes(&self) -> bool {
        let is_write = |slot: &&Slot| matches!(&slot.state, State::Waiting(next) if next.is_write());
        let is_awaited = |slot: &Slot| !slot.is_silent && slot.encoding != Encoding::Line;
        self.has_pending_write() && self.slots.iter().filter(is_write).all(is_awaited)
    }

    /// Asks the node to fail pending writes that are not on their way to the log yet.
    pub(crate) fn withdrawal(&mut self, withdrawal: Withdrawal) -> Tasks {
        let answers = open(&mut self.channel).0.clone();
        Tasks::new(vec![(0, Task::Withdraw(withdrawal))], answers, Stamp::default())
    }

    pub(crate) fn will_end_feed(&self) -> bool {
        self.slots.iter().any(|slot| slot.ends_feed)
    }

    /// Whether `action` must wait, even if it would only be queued in a transaction.
    #[inline]
    pub(crate) fn blocks(&self, action: &Action) -> bool {
        let is_excess = self.pending.exchanges >= EXCHANGES_MAX && action.returns_values();
        let follows_watch =
            self.pending.watches > 0 && !matches!(action, Action::Transaction(TransactionAction::Watch(_)));
        self.pending.feed || follows_watch || is_excess
    }

    /// Whether requests in flight must complete before `action` executes.
    #[inline]
    pub(crate) fn conflicts_with(&self, action: &Action, has_feed: bool) -> bool {
        let is_exclusive = match action {
            // These are expensive to build. A lease may have many keys.
            Action::Local(Local::Page(_)) => true,
            Action::Read(read) => read.is_listing(),
            // It applies to a whole batch.
            Action::Connection(ConnectionAction::NoTouch(_)) => true,
            // These change the encoding of events, which would overtake the pending replies.
            Action::Connection(ConnectionAction::Reset | ConnectionAction::Hello { .. }) => has_feed,
            _ => false,
        };
        match action.kind() {
            _ if is_exclusive => self.pending.reads + self.pending.writes > 0,
            Kind::Write if action.returns_values() && self.window.is_full() => true,
            Kind::Read if self.window.is_full() => true,
            Kind::Write => self.pending.reads > 0 && !self.overlap.admits(action),
            Kind::Read => self.pending.writes > 0 && !self.overlap.admits(action),
            Kind::Independent => false,
        }
    }

    /// `free_bytes` is the memory for replies that other connections have not reserved.
    pub(crate) fn begin_batch(&mut self, may_overlap: bool, free_bytes: usize) {
        self.window.resize(free_bytes);
        let pending = InFlight {
            reads: self.pending.reads > 0,
            writes: self.pending.writes > 0,
            connection: self.number,
            ..InFlight::default()
        };
        self.overlap.begin_batch(may_overlap, self.first_ticket, pending);
        self.batch = Vec::with_capacity(self.batch_len);
    }

    /// Adds a task to the batch, for the slot that is pushed next.
    #[inline]
    pub(crate) fn add_task(&mut self, task: Task, continuation: &Continuation) {
        let ticket = self.next_ticket();
        self.overlap.on_task(ticket, &task, continuation);
        self.batch.push((ticket, task));
        self.add_pending(continuation);
    }

    /// The same for a request whose outcome is known. It is completed like any other.
    pub(crate) fn add_outcome(&mut self, outcome: Outcome, continuation: &Continuation) {
        let (ticket, at) = (self.next_ticket(), Stamp::default());
        // Only an aborted pipeline has no receiver.
        let _ = open(&mut self.channel).0.send(Answer { ticket, outcome, at });
        self.add_pending(continuation);
    }

    #[inline]
    fn add_pending(&mut self, continuation: &Continuation) {
        self.pending.feed |= matches!(continuation, Continuation::Feed(_));
        self.pending.watches += usize::from(matches!(continuation, Continuation::Watch(..)));
        self.pending.exchanges += usize::from(continuation.is_exchange());
        self.pending.writes += usize::from(continuation.is_write());
        self.pending.reads += usize::from(continuation.is_read());
    }

    #[inline]
    pub(crate) fn push(&mut self, slot: Slot) {
        self.bytes += slot.bytes;
        self.window.add(slot.reply_size);
        self.slots.push_back(slot);
    }

    pub(crate) fn take_batch(&mut self) -> Option<Tasks> {
        let requests = std::mem::take(&mut self.batch);
        self.batch_len = requests.len();
        (self.batch_len > 0).then(|| Tasks {
            requests,
            answers: open(&mut self.channel).0.clone(),
            at: Stamp::default(),
            in_flight: self.overlap.before_batch(),
            tracked: None,
        })
    }

    pub(crate) fn try_receive(&mut self) -> Option<Answer> {
        self.channel.as_mut()?.1.try_recv().ok()
    }

    /// Waits for replies from the node, and keeps them for [`Self::received`]. Cancel safe.
    pub(crate) async fn receive_many(&mut self) -> usize {
        let (_, inbox) = open(&mut self.channel);
        inbox.recv_many(&mut self.received, PIPELINE_REQUESTS_MAX).await
    }

    /// The replies that [`Self::receive_many`] has kept. The caller drains them, and puts the buffer back.
    pub(crate) fn received(&mut self) -> &mut Vec<Answer> {
        &mut self.received
    }

    /// Completes a request with the result of `resume`. Ignores an unknown ticket and a duplicate reply.
    #[inline]
    pub(crate) fn complete(
        &mut self,
        ticket: u64,
        at: Stamp,
        resume: impl FnOnce(Continuation, &Trace) -> State,
    ) -> Option<(&mut Trace, Option<&Response>)> {
        let index = usize::try_from(ticket.wrapping_sub(self.first_ticket)).ok()?;
        let slot = self.slots.get_mut(index)?;
        let State::Waiting(continuation) = &mut slot.state else {
            return None;
        };
        let continuation = std::mem::replace(continuation, Continuation::Read);
        let is_write = continuation.is_write();
        self.pending.watches -= usize::from(matches!(continuation, Continuation::Watch(..)));
        self.pending.exchanges -= usize::from(continuation.is_exchange());
        self.pending.writes = self.pending.writes.saturating_sub(is_write.into());
        self.pending.reads = self.pending.reads.saturating_sub(continuation.is_read().into());
        slot.done_at = at;
        slot.state = resume(continuation, &slot.trace);
        // A read shares its values with the store, but the reply to a write may be their only owner.
        let (response, bytes) = match &slot.state {
            State::Ready(response) if is_write => (Some(response), response.bytes()),
            State::Ready(response) => (Some(response), response.overhead_bytes()),
            State::Deferred(deferred) => (None, deferred.memory_bytes()),
            _ => (None, 0),
        };
        self.bytes -= slot.bytes;
        slot.bytes = size_of::<Slot>() + bytes;
        self.bytes += slot.bytes;
        Some((&mut slot.trace, response))
    }

    pub(crate) fn first_ticket(&self) -> u64 {
        self.first_ticket
    }

    #[inline]
    pub(crate) fn next_ticket(&self) -> u64 {
        self.first_ticket + self.slots.len() as u64
    }

    /// The encoding of the next reply.
    pub(crate) fn next_encoding(&self) -> Option<Encoding> {
        self.slots.front().map(|slot| slot.encoding)
    }

    pub(crate) fn starts_with_subscription(&self) -> bool {
        let name = self.slots.front().and_then(|slot| slot.trace.command_name());
        name.is_some_and(|name| name.ends_with("SUBSCRIBE"))
    }

    /// The request with this ticket, if it is complete.
    #[inline]
    pub(crate) fn ready(&self, ticket: u64) -> Option<&Slot> {
        let slot = self.slots.get((ticket - self.first_ticket) as usize);
        slot.filter(|slot| !matches!(slot.state, State::Waiting(_)))
    }

    /// Removes the oldest request, if it is complete.
    #[inline]
    pub(crate) fn pop_ready(&mut self) -> Option<Slot> {
        let slot = self.ready(self.first_ticket)?;
        let &Slot {
            bytes,
            reply_size,
            begins_feed,
            ..
        } = slot;
        self.bytes -= bytes;
        self.pending.feed &= !begins_feed;
        self.window.remove(reply_size, bytes);
        self.first_ticket += 1;
        self.slots.pop_front()
    }

    /// Undoes [`Self::pop_ready`] for a request other than FEED.
    pub(crate) fn put_back(&mut self, slot: Slot) {
        self.bytes += slot.bytes;
        self.first_ticket -= 1;
        self.window.add(slot.reply_size);
        self.slots.push_front(slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every request is moved several times in these types, and a move of over 128 bytes calls `memcpy`.
    #[test]
    fn requests_stay_small() {
        let sizes = [size_of::<Action>(), size_of::<Slot>(), size_of::<(u64, Task)>()];
        assert!(sizes.iter().all(|size| *size <= 128), "{sizes:?}");
    }
}
