//! Pub/sub on one node: queues the messages of applied entries for the local subscribers.
//!
//! Every node applies the same entries, so all subscribers see one order. A subscription has no gaps: when a message
//! cannot be queued, or the node may have skipped one, the subscription ends with an error.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::topics::{TopicKind, Topics};
use crate::kv::{Code, Error, Message};

/// The maximum backlog of one subscriber. It equals Redis's default limit.
const BACKLOG_MAX_BYTES: usize = 32 << 20;

/// The maximum memory of all backlogs, in which a shared message counts once.
const TOTAL_MAX_BYTES: usize = 256 << 20;

/// The subscribers of a node. Clones are handles to the same broker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Broker(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    topics: Topics,
    mailboxes: BTreeMap<u64, Mailbox>,
    last_id: u64,
    /// The number of deliveries in all mailboxes.
    queued: usize,
    /// The size of the messages that are queued or being written.
    message_bytes: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct Mailbox {
    topics: BTreeSet<(TopicKind, Bytes)>,
    queue: VecDeque<Delivery>,
    bytes: usize,
    /// Why no more messages follow those in the queue.
    end: Option<Error>,
    wakeup: Arc<Notify>,
}

/// A message for one subscriber.
#[derive(Debug)]
pub(crate) struct Delivery {
    message: Arc<Counted>,
    pattern: Option<Bytes>,
}

/// A message that counts towards the total until its last delivery is dropped.
#[derive(Debug)]
struct Counted {
    message: Message,
    total: Arc<AtomicUsize>,
}

impl Broker {
    /// Adds a subscriber without topics.
    pub(crate) fn subscriber(&self) -> Subscription {
        let (mut shared, mailbox) = (self.lock(), Mailbox::default());
        shared.last_id += 1;
        let (id, wakeup) = (shared.last_id, Arc::clone(&mailbox.wakeup));
        shared.mailboxes.insert(id, mailbox);
        Subscription {
            broker: self.clone(),
            id,
            wakeup,
        }
    }

    pub(crate) fn subscribers(&self) -> usize {
        self.lock().mailboxes.len()
    }

    /// Calls `read` with the broker locked.
    pub(crate) fn with_topics<T>(&self, read: impl FnOnce(&Topics) -> T) -> T {
        read(&self.lock().topics)
    }

    /// The number of deliveries that a message would cause on this node.
    pub(crate) fn receivers(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.lock().topics.receivers(channel, is_sharded).count()
    }

    #[inline]
    pub(in crate::node) fn publish(&self, messages: &[Message]) {
        messages.iter().for_each(|message| self.lock().publish(message));
    }

    /// Ends all subscriptions after the messages that are already queued.
    pub(super) fn disconnect_all(&self, code: Code, why: &str) {
        let shared = &mut *self.lock();
        for (id, mailbox) in &mut shared.mailboxes {
            mailbox.close(*id, &mut shared.topics, Subscription::ended(code, why));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    fn publish(&mut self, message: &Message) {
        let (mut counted, mut slow) = (None, BTreeSet::new());
        for (id, pattern) in self.topics.receivers(&message.channel, message.is_sharded) {
            let Some(mailbox) = self.mailboxes.get_mut(&id) else {
                continue;
            };
            let counted = counted.get_or_insert_with(|| Counted::new(message, &self.message_bytes));
            mailbox.push(Delivery {
                message: Arc::clone(counted),
                pattern: pattern.cloned(),
            });
            self.queued += 1;
            if mailbox.bytes > BACKLOG_MAX_BYTES {
                slow.insert(id);
            }
        }
        slow.into_iter().for_each(|id| self.evict(id));
        while self.message_bytes.load(Ordering::Relaxed) + self.queued * size_of::<Delivery>()
            > TOTAL_MAX_BYTES
            && self.queued > 0
            && let Some((&slowest, _)) = self.mailboxes.iter().max_by_key(|(_, mailbox)| mailbox.bytes)
        {
            self.evict(slowest);
        }
    }

    /// Drops the backlog of a slow subscriber and ends its subscription.
    fn evict(&mut self, id: u64) {
        let Some(mailbox) = self.mailboxes.get_mut(&id) else {
            return;
        };
        let (messages, bytes) = (
            std::mem::take(&mut mailbox.queue).len(),
            std::mem::take(&mut mailbox.bytes),
        );
        self.queued -= messages;
        tracing::warn!(
            messages,
            bytes,
            "disconnecting a subscriber that reads too slowly"
        );
        let why =
            format!("this subscriber reads too slowly, and {messages} messages ({bytes} bytes) were dropped");
        mailbox.close(id, &mut self.topics, Subscription::ended(Code::Busy, &why));
    }
}

impl Mailbox {
    fn push(&mut self, delivery: Delivery) {
        if self.queue.is_empty() {
            self.wakeup.notify_one();
        }
        self.bytes += delivery.message.bytes();
        self.queue.push_back(delivery);
    }

    fn close(&mut self, id: u64, topics: &mut Topics, error: Error) {
        self.leave(id, topics);
        self.end.get_or_insert(error);
        self.wakeup.notify_one();
    }

    fn leave(&mut self, id: u64, topics: &mut Topics) {
        for (kind, name) in std::mem::take(&mut self.topics) {
            topics.remove(kind, &name, id);
        }
    }
}

impl Counted {
    /// Copies the message, which would otherwise keep the buffer of its log entry alive.
    fn new(message: &Message, total: &Arc<AtomicUsize>) -> Arc<Counted> {
        let message = Message {
            channel: Bytes::copy_from_slice(&message.channel),
            payload: Bytes::copy_from_slice(&message.payload),
            ..message.clone()
        };
        let counted = Counted {
            message,
            total: Arc::clone(total),
        };
        total.fetch_add(counted.bytes(), Ordering::Relaxed);
        Arc::new(counted)
    }

    fn bytes(&self) -> usize {
        let Message {
            channel,
            payload,
            key,
            ..
        } = &self.message;
        size_of::<Counted>() + channel.len() + payload.len() + key.as_ref().map_or(0, Bytes::len)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

impl Delivery {
    pub(crate) fn message(&self) -> &Message {
        &self.message.message
    }

    /// The topic through which the subscriber receives it.
    pub(crate) fn topic(&self) -> (TopicKind, &Bytes) {
        match &self.pattern {
            Some(pattern) => (TopicKind::Pattern, pattern),
            None if self.message().is_sharded => (TopicKind::Shard, &self.message().channel),
            None => (TopicKind::Channel, &self.message().channel),
        }
    }
}

/// One subscriber's topics and backlog. Dropping it unsubscribes from everything.
#[derive(Debug)]
pub(crate) struct Subscription {
    broker: Broker,
    id: u64,
    wakeup: Arc<Notify>,
}

impl Subscription {
    /// The error with which a subscriber is disconnected.
    pub(crate) fn ended(code: Code, why: &str) -> Error {
        Error::new(
            code,
            format!("{why}: the subscription ends; reconnect and subscribe again"),
        )
    }

    /// Adds or removes a topic, and returns whether that changed anything.
    pub(crate) fn set(&self, kind: TopicKind, name: &Bytes, is_subscribed: bool) -> Result<bool, Error> {
        let Shared {
            topics, mailboxes, ..
        } = &mut *self.broker.lock();
        let mailbox = mailboxes.entry(self.id).or_default();
        if let Some(error) = &mailbox.end {
            return Err(error.clone());
        }
        if is_subscribed {
            topics.insert(kind, name, self.id);
            Ok(mailbox.topics.insert((kind, name.clone())))
        } else {
            topics.remove(kind, name, self.id);
            Ok(mailbox.topics.remove(&(kind, name.clone())))
        }
    }

    pub(crate) fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        let shared = self.broker.lock();
        let topics = shared
            .mailboxes
            .get(&self.id)
            .into_iter()
            .flat_map(|mailbox| &mailbox.topics);
        topics
            .filter(|(other, _)| *other == kind)
            .map(|(_, name)| name.clone())
            .collect()
    }

    /// How often [`Self::receive`] can return a message or an error without waiting.
    pub(crate) fn backlog(&self) -> usize {
        let shared = self.broker.lock();
        shared.mailboxes.get(&self.id).map_or(0, |mailbox| {
            mailbox.queue.len() + usize::from(mailbox.end.is_some())
        })
    }

    /// Takes the next message, if there is one. The error says why the subscription has ended.
    pub(crate) fn receive(&self) -> Result<Option<Delivery>, Error> {
        const KEPT_CAPACITY: usize = 64;
        let Shared {
            queued, mailboxes, ..
        } = &mut *self.broker.lock();
        let mailbox = mailboxes.entry(self.id).or_default();
        let Some(delivery) = mailbox.queue.pop_front() else {
            return mailbox.end.clone().map_or(Ok(None), Err);
        };
        if mailbox.queue.is_empty() {
            mailbox.queue.shrink_to(KEPT_CAPACITY);
        }
        mailbox.bytes -= delivery.message.bytes();
        *queued -= 1;
        Ok(Some(delivery))
    }

    /// Waits until there is a backlog. Cancel safe.
    pub(crate) async fn ready(&self) {
        while self.backlog() == 0 {
            self.wakeup.notified().await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut shared = self.broker.lock();
        if let Some(mut mailbox) = shared.mailboxes.remove(&self.id) {
            mailbox.leave(self.id, &mut shared.topics);
            shared.queued -= mailbox.queue.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::feeds::Feeds;

    fn subscribe(broker: &Broker, channel: usize) -> Subscription {
        let subscription = broker.subscriber();
        assert_eq!(
            subscription.set(TopicKind::Channel, &channel.to_string().into(), true),
            Ok(true)
        );
        subscription
    }

    fn publish(broker: &Broker, channel: usize, mebibytes: usize) {
        let (channel, payload) = (channel.to_string().into(), vec![0; mebibytes << 20].into());
        broker.publish(&[Message {
            channel,
            payload,
            is_sharded: false,
            key: None,
        }]);
    }

    #[test]
    fn only_the_slow_subscriber_is_disconnected_and_its_memory_is_freed() {
        let broker = Broker::default();
        let (slow, fast) = (subscribe(&broker, 0), subscribe(&broker, 0));
        for _ in 0..10 {
            publish(&broker, 0, 4);
            assert!(fast.receive().unwrap().is_some());
        }
        assert_eq!(slow.receive().unwrap_err().code, Code::Busy);
        assert_eq!(broker.receivers(b"0", false), 1);
        publish(&broker, 0, 1);
        drop(fast);
        let shared = broker.lock();
        assert_eq!(
            (shared.queued, shared.message_bytes.load(Ordering::Relaxed)),
            (0, 0)
        );
    }

    #[test]
    fn the_total_bound_evicts_the_longest_backlog() {
        let broker = Broker::default();
        let all: Vec<_> = (0..9).map(|channel| subscribe(&broker, channel)).collect();
        (0..9).for_each(|channel| publish(&broker, channel, if channel == 3 { 31 } else { 29 }));
        for (channel, subscription) in all.iter().enumerate() {
            assert_eq!(subscription.receive().is_err(), channel == 3);
        }
    }

    #[test]
    fn a_snapshot_ends_subscriptions_after_the_messages_before_the_gap() {
        let feeds = Feeds::new(0);
        let subscription = subscribe(feeds.broker(), 0);
        publish(feeds.broker(), 0, 0);
        feeds.jump(100);
        publish(feeds.broker(), 0, 0);
        assert!(subscription.receive().unwrap().is_some());
        assert_eq!(subscription.receive().unwrap_err().code, Code::Compacted);
    }
}
