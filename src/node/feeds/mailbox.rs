//! A subscriber's backlog, and the accounting of the messages in all backlogs.
//!
//! Each mailbox has its own lock, so a connection reads its messages without the broker's.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::Notify;

use super::topics::TopicKind;
use crate::base::lock;
use crate::kv::{Error, Message};

/// The maximum backlog of one subscriber, unless it is a single message. It equals Redis's default limit.
const BACKLOG_MAX_BYTES: usize = 32 << 20;

/// One message that is longer than this does not count towards the limit.
const LARGE_MESSAGE_BYTES: usize = BACKLOG_MAX_BYTES / 8;

/// The capacity that an empty queue keeps.
pub(super) const KEPT_CAPACITY: usize = 64;

/// The index of a message's entry, or 0 for a message of this node's own, and its position in that entry.
pub(super) type Place = (u64, u64);

/// A message of an applied entry. It counts towards the total once, while any subscriber has yet to receive it.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) message: Message,
    pub(super) place: Place,
    /// The number of live [`Match`]es.
    matches: AtomicUsize,
    total_bytes: Arc<AtomicUsize>,
}

/// A message, and a topic that it matches.
#[derive(Debug)]
struct Match {
    published: Arc<Published>,
    pattern: Option<Bytes>,
}

/// A message for one subscriber. It is a single pointer, because there can be millions.
#[derive(Debug)]
pub(crate) struct Delivery(Arc<Match>);

#[derive(Debug)]
pub(super) struct Mailbox {
    pub(super) id: u64,
    /// The ID of its user's lane.
    pub(super) lane: u64,
    backlog: Mutex<Backlog>,
    pub(super) wakeup: Notify,
}

#[derive(Debug, Default)]
struct Backlog {
    queue: VecDeque<Delivery>,
    bytes: usize,
    /// The largest message since the queue was empty, if that was large.
    exempt_bytes: usize,
    /// The subscriber has the messages of the log before this place from elsewhere.
    start: Place,
    /// Why no more messages follow those in the queue.
    end: Option<Error>,
}

impl Published {
    /// Copies a client's message, which would otherwise keep the buffer of its log entry alive.
    pub(super) fn new(message: &Message, place: Place, total_bytes: &Arc<AtomicUsize>) -> Arc<Published> {
        let mut message = message.clone();
        if message.key.is_none() {
            message.channel = Bytes::copy_from_slice(&message.channel);
            message.payload = Bytes::copy_from_slice(&message.payload);
        }
        Arc::new(Published {
            message,
            place,
            matches: AtomicUsize::new(0),
            total_bytes: Arc::clone(total_bytes),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        let message = &self.message;
        let key_bytes = message.key.as_ref().map_or(0, Bytes::len);
        size_of::<Published>() + message.channel.len() + message.payload.len() + key_bytes
    }
}

impl Drop for Match {
    fn drop(&mut self) {
        let published = &self.published;
        let is_last = published.matches.fetch_sub(1, Relaxed) == 1;
        let bytes = size_of::<Match>() + if is_last { published.bytes() } else { 0 };
        published.total_bytes.fetch_sub(bytes, Relaxed);
    }
}

impl Delivery {
    pub(super) fn new(published: &Arc<Published>, pattern: Option<Bytes>) -> Delivery {
        let is_first = published.matches.fetch_add(1, Relaxed) == 0;
        let bytes = size_of::<Delivery>() + size_of::<Match>() + if is_first { published.bytes() } else { 0 };
        published.total_bytes.fetch_add(bytes, Relaxed);
        Delivery(Arc::new(Match {
            published: Arc::clone(published),
            pattern,
        }))
    }

    pub(crate) fn message(&self) -> &Message {
        &self.0.published.message
    }

    pub(crate) fn place(&self) -> Place {
        self.0.published.place
    }

    fn precedes(&self, place: Place) -> bool {
        self.place() < place && self.place().0 > 0
    }

    /// The topic through which the subscriber receives it.
    pub(crate) fn topic(&self) -> (TopicKind, &Bytes) {
        match &self.0.pattern {
            Some(pattern) => (TopicKind::Pattern, pattern),
            None => (
                TopicKind::direct(self.message().is_sharded),
                &self.message().channel,
            ),
        }
    }
}

impl Clone for Delivery {
    fn clone(&self) -> Delivery {
        self.0
            .published
            .total_bytes
            .fetch_add(size_of::<Delivery>(), Relaxed);
        Delivery(Arc::clone(&self.0))
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.0
            .published
            .total_bytes
            .fetch_sub(size_of::<Delivery>(), Relaxed);
    }
}

impl Mailbox {
    pub(super) fn new(id: u64, lane: u64) -> Arc<Mailbox> {
        Arc::new(Mailbox {
            id,
            lane,
            backlog: Mutex::default(),
            wakeup: Notify::new(),
        })
    }

    /// Queues a message, unless the mailbox is closed. Returns whether that took the backlog over its limit.
    pub(super) fn push(&self, delivery: &Delivery) -> bool {
        let mut backlog = lock(&self.backlog);
        if backlog.end.is_some() || delivery.precedes(backlog.start) {
            return false;
        }
        if backlog.queue.is_empty() {
            self.wakeup.notify_one();
        }
        let bytes = delivery.0.published.bytes();
        if bytes > LARGE_MESSAGE_BYTES {
            backlog.exempt_bytes = backlog.exempt_bytes.max(bytes);
        }
        backlog.bytes += bytes;
        backlog.queue.push_back(delivery.clone());
        backlog.bytes > BACKLOG_MAX_BYTES + backlog.exempt_bytes
    }

    /// Takes the next message, if there is one. The error says why the mailbox was closed.
    pub(super) fn pop(&self) -> Result<Option<Delivery>, Error> {
        let mut backlog = lock(&self.backlog);
        let Some(delivery) = backlog.queue.pop_front() else {
            return backlog.end.clone().map_or(Ok(None), Err);
        };
        if backlog.queue.is_empty() {
            backlog.queue.shrink_to(KEPT_CAPACITY);
            backlog.exempt_bytes = 0;
        }
        backlog.bytes -= delivery.0.published.bytes();
        Ok(Some(delivery))
    }

    /// Takes the messages before `start` from `missed`, instead of from the broker.
    pub(super) fn replace_before(&self, start: Place, missed: &Mailbox) {
        let (mut missed, mut backlog) = (std::mem::take(&mut *lock(&missed.backlog)), lock(&self.backlog));
        missed.queue.extend(
            backlog
                .queue
                .drain(..)
                .filter(|delivery| !delivery.precedes(start)),
        );
        backlog.bytes = missed
            .queue
            .iter()
            .map(|delivery| delivery.0.published.bytes())
            .sum();
        (backlog.queue, backlog.start) = (missed.queue, start);
    }

    /// The number of messages, plus one for the error if it is closed.
    pub(super) fn len(&self) -> usize {
        let backlog = lock(&self.backlog);
        backlog.queue.len() + usize::from(backlog.end.is_some())
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.backlog).end.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        lock(&self.backlog).bytes
    }

    /// Accepts no more messages. The subscriber receives the error after those that are queued.
    pub(super) fn close(&self, error: Error) {
        lock(&self.backlog).end.get_or_insert(error);
        self.wakeup.notify_one();
    }

    /// Like [`Self::close`], but drops the backlog. `error` is given the number of messages and their size.
    pub(super) fn discard(&self, error: impl FnOnce(usize, usize) -> Error) {
        let mut backlog = lock(&self.backlog);
        let messages = std::mem::take(&mut backlog.queue).len();
        let error = error(messages, std::mem::take(&mut backlog.bytes));
        backlog.end = Some(error);
        self.wakeup.notify_one();
    }
}
