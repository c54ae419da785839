//! Pub/sub on one node: queues the messages of applied entries for the local subscribers.
//!
//! Every node applies the same entries, so all subscribers see one order. A subscription has no gaps: when a message
//! cannot be queued, or the node may have skipped one, the subscription ends with an error.
//!
//! Dispatching costs the product of messages, subscriptions and the cost of one match, so it is spread out. A message
//! is dispatched when it is published, as long as the event loop iteration's slice lasts. The rest waits in a journal
//! for later iterations. The lock is held for one chunk of work at a time. A slice is about a millisecond.
//!
//! The reply to PUBLISH waits until the patterns of all users on the node have been tried. If that takes more than some
//! tens of microseconds, the receivers are counted after the commit. In a script, counting is subject to the time
//! limit.
//!
//! Subscriptions are not replicated. They start after a linearizable read, so replaying the log delivers nothing.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, ready};

use bytes::Bytes;
use tokio::sync::Notify;

use super::allowance::Allowance;
use super::mailbox::{Delivery, Mailbox, Published};
use super::patterns::Pattern;
use super::recent::{Missed, Recent};
use super::relay::Relay;
use super::router::{Count, Holding, Router, ended};
use super::shared_topics::{Audience, Copies, Page, RemoteCount, Unsent};
use super::topics::{TopicKind, Topics};
use crate::base::glob::Steps;
use crate::base::limits::{ARGUMENTS_MAX, PROCESSED_MAX_BYTES};
use crate::base::lock;
use crate::kv::{Code, Error, Message, Store};
use crate::raft::NodeId;

/// The work for which the lock is held: some tens of microseconds.
const CHUNK_STEPS: usize = 1 << 13;

/// About a millisecond. An iteration of the event loop has one slice while it applies entries, and one afterwards.
const SLICE_STEPS: usize = 1 << 18;

/// What each new message adds to the slice while the journal is half full. It pays for skipping a message, up to a
/// limit for each entry. Only several very large entries in a row can disconnect subscribers that they do not concern.
const MESSAGE_STEPS: usize = 256;
const EXTRA_MAX_STEPS: usize = 32 * SLICE_STEPS;

/// The approximate memory of a subscription in the tables, whose nodes may be half empty, without its name.
const TOPIC_BYTES: usize = 320;

/// The subscribers of a node. Clones are handles to the same broker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Broker(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    router: Mutex<Router>,
    /// Held while waiting for `router`, so that a thread that works chunk after chunk cannot starve the others.
    turnstile: Mutex<()>,
    subscribers: AtomicUsize,
    /// Whether the router may have work left. Changes only under its lock.
    is_behind: AtomicBool,
    /// The steps that publishing has used in this iteration.
    used_steps: AtomicUsize,
    /// The size of the messages that are queued or being written.
    total_bytes: Arc<AtomicUsize>,
    dispatched: Notify,
    relay: Relay,
    recent: Mutex<Recent>,
    copies: Mutex<Copies>,
}

/// Counts the deliveries that a message would cause on this node.
pub(crate) struct Receivers<'a> {
    broker: &'a Broker,
    channel: &'a [u8],
    is_sharded: bool,
    count: Count,
    steps: usize,
}

impl Broker {
    /// Adds a subscriber without topics. `filter` says whether a message concerns its user, also after a reload.
    pub(crate) fn subscriber(
        &self,
        user: &str,
        filter: impl FnMut(&Delivery) -> bool + Send + 'static,
    ) -> Subscription {
        self.0.subscribers.fetch_add(1, Relaxed);
        let (mailbox, allowance) = self.lock().join(user, Box::new(filter));
        Subscription {
            broker: self.clone(),
            mailbox,
            allowance,
        }
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.0.relay
    }

    pub(crate) fn subscribers(&self) -> usize {
        self.0.subscribers.load(Relaxed)
    }

    /// How many subscribers were disconnected for their backlogs.
    pub(crate) fn evicted(&self) -> u64 {
        self.lock().evicted
    }

    /// The memory of all topics, and of the messages for subscribers and other shards.
    pub(super) fn bytes(&self) -> (usize, usize) {
        let copied_bytes = self.copies().bytes();
        let topic_bytes = self.lock().allowance.used_bytes() + copied_bytes;
        (
            topic_bytes,
            self.0.total_bytes.load(Relaxed) + self.0.relay.bytes(),
        )
    }

    /// Limits the topics, and separately the messages for subscribers and those for other shards.
    pub(super) fn limit_memory(&self, topic_bytes: usize, message_bytes: usize) {
        self.0.relay.limit_memory(message_bytes);
        let mut router = self.lock();
        router.messages_max_bytes = Some(message_bytes);
        // That share is half of what the topics have left free.
        let max_bytes = topic_bytes.saturating_add(router.allowance.used_bytes() / 2);
        router.allowance.set_max_bytes(max_bytes);
    }

    /// Calls `read` with the broker locked. It must return quickly.
    pub(crate) fn with_topics<T>(&self, read: impl FnOnce(&Topics) -> T) -> T {
        read(&self.lock().topics)
    }

    /// Removes some topics of subscribers that have left. `Ready` if none remain.
    pub(crate) fn clean_up(&self) -> Poll<()> {
        self.lock().clean_up(&mut Steps::new(CHUNK_STEPS))
    }

    pub(crate) fn receivers<'a>(&'a self, channel: &'a [u8], is_sharded: bool) -> Receivers<'a> {
        Receivers {
            broker: self,
            channel,
            is_sharded,
            count: Count::default(),
            steps: 0,
        }
    }

    /// Returns a function that does one chunk of counting the receivers in each call.
    pub(in crate::node) fn receivers_among<'a>(
        &'a self,
        audience: Audience,
        channel: &'a [u8],
        is_sharded: bool,
    ) -> impl FnMut() -> Poll<usize> + use<'a> {
        let mut own = self.receivers(channel, is_sharded);
        let (mut count, mut remote) = (RemoteCount::default(), Poll::Pending);
        move || {
            if remote.is_pending() {
                let steps = &mut Steps::new(CHUNK_STEPS);
                remote = (self.copies()).count(audience, (channel, is_sharded), &mut count, steps);
            }
            match ready!(remote) {
                Some(found) if audience != Audience::All => Poll::Ready(found),
                found => own.advance().map(|own| own + found.unwrap_or(0)),
            }
        }
    }

    /// The receivers on the other members apart from `except`, if this node leads and can count them in one chunk.
    pub(crate) fn remote_receivers(
        &self,
        except: Option<NodeId>,
        channel: &[u8],
        is_sharded: bool,
    ) -> Option<usize> {
        let (copies, steps) = (self.copies(), &mut Steps::new(CHUNK_STEPS));
        let count = &mut RemoteCount::without(except);
        match copies
            .is_complete
            .then(|| copies.count(Audience::All, (channel, is_sharded), count, steps))?
        {
            Poll::Ready(found) => Some(found.unwrap_or(0)),
            Poll::Pending => None,
        }
    }

    /// On a leader, the subscriptions of the other members.
    pub(in crate::node) fn copies(&self) -> MutexGuard<'_, Copies> {
        let _turn = lock(&self.0.turnstile);
        lock(&self.0.copies)
    }

    /// The next page of this node's subscriptions that the leader lacks.
    pub(in crate::node) fn next_page(&self) -> Option<Page> {
        let router = &mut *self.lock();
        router.unsent.next_page(&router.topics)
    }

    pub(in crate::node) fn has_unsent(&self) -> bool {
        !self.lock().unsent.is_empty()
    }

    /// Makes the next page a first one.
    pub(in crate::node) fn share_again(&self) {
        self.lock().unsent = Unsent::default();
    }

    /// The position that follows the messages published so far.
    pub(crate) fn position(&self) -> u64 {
        self.lock().journal.end()
    }

    /// Publishes messages that are not in the log.
    pub(in crate::node) fn publish(&self, messages: &[Message]) {
        self.deliver(0, messages, None);
    }

    /// Publishes the messages of the last entry, and keeps them for the subscribers of proxies.
    pub(in crate::node) fn on_applied(&self, store: &Store) {
        let (index, messages) = (store.applied(), store.messages());
        let size = |message: &Message| size_of::<Published>() + message.channel.len() + message.payload.len();
        let mut recent = lock(&self.0.recent);
        let copies = (messages.iter().map(size).sum::<usize>() <= recent.max_bytes())
            .then(|| self.copy(index, messages));
        match &copies {
            Some(copies) => recent.extend(copies),
            None => recent.skip_to(index),
        }
        drop(recent);
        self.deliver(index, messages, copies);
    }

    /// The node has not seen the messages up to this index.
    pub(in crate::node) fn skip_to(&self, index: u64) {
        lock(&self.0.recent).skip_to(index);
    }

    /// Keeps more of the recent messages from now on.
    pub(crate) fn expect_proxies(&self) {
        lock(&self.0.recent).has_proxies = true;
    }

    pub(in crate::node) fn recent_bytes(&self) -> usize {
        lock(&self.0.recent).bytes
    }

    pub(in crate::node) fn limit_recent(&self, bytes: usize) {
        let mut recent = lock(&self.0.recent);
        recent.limit_bytes = Some(bytes);
        recent.extend(&[]);
    }

    fn copy(&self, index: u64, messages: &[Message]) -> Vec<Arc<Published>> {
        let copy = |(number, message)| Published::new(message, (index, number), &self.0.total_bytes);
        (0..).zip(messages).map(copy).collect()
    }

    fn deliver(&self, index: u64, messages: &[Message], copies: Option<Vec<Arc<Published>>>) {
        if messages.is_empty() || self.subscribers() == 0 {
            return;
        }
        let bytes = messages
            .iter()
            .map(|message| message.channel.len() + message.payload.len());
        if messages.len() > 2 * ARGUMENTS_MAX || bytes.sum::<usize>() > PROCESSED_MAX_BYTES {
            // Copying them would stall the event loop.
            return self.disconnect_all(
                Code::Busy,
                "one script or transaction has published too much to deliver",
            );
        }
        let published = copies.unwrap_or_else(|| self.copy(index, messages));
        let mut router = self.lock();
        router.append(published);
        self.0.is_behind.store(true, Relaxed);
        let is_half_full = router.journal.bytes() > router.journal_max_bytes() / 2;
        drop(router);
        let left = SLICE_STEPS.saturating_sub(self.0.used_steps.load(Relaxed));
        let extra = if is_half_full {
            messages.len() * MESSAGE_STEPS
        } else {
            0
        };
        self.0
            .used_steps
            .fetch_add(self.dispatch(left + extra.min(EXTRA_MAX_STEPS)), Relaxed);
    }

    /// Ends an iteration of the event loop: dispatches one slice of what is left, and renews the slice for publishing.
    #[inline]
    pub(super) fn end_iteration(&self) {
        if self.is_behind() {
            self.dispatch(SLICE_STEPS);
        }
        self.0.used_steps.store(0, Relaxed);
    }

    /// Whether work is left, for which the event loop should run again at once.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.0.is_behind.load(Relaxed)
    }

    /// Works until it is done or has used the allowance. Returns the steps that it used.
    fn dispatch(&self, allowance: usize) -> usize {
        let mut used = 0;
        while used < allowance && self.is_behind() {
            let (mut router, mut steps) = (self.lock(), Steps::new(CHUNK_STEPS));
            let progress = router.dispatch(&self.0.total_bytes, &mut steps);
            self.0.is_behind.store(progress.is_pending(), Relaxed);
            used += steps.used();
        }
        if used > 0 {
            self.0.dispatched.notify_waiters();
        }
        used
    }

    /// Ends all subscriptions after the messages that are already queued.
    pub(super) fn disconnect_all(&self, code: Code, why: &str) {
        if self.subscribers() > 0 {
            let mut router = self.lock();
            router.disconnect(None, &ended(code, why));
            self.after_departure(&mut router);
        }
    }

    /// Cleans up after a subscriber with few topics at once, and leaves the rest to the event loop.
    fn after_departure(&self, router: &mut Router) {
        let is_unfinished = router.clean_up(&mut Steps::new(CHUNK_STEPS)).is_pending();
        self.0.is_behind.fetch_or(is_unfinished, Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Router> {
        let _turn = lock(&self.0.turnstile);
        lock(&self.0.router)
    }
}

impl Receivers<'_> {
    /// Does one chunk of work, which is enough unless patterns are many or expensive.
    pub(crate) fn advance(&mut self) -> Poll<usize> {
        let (mut router, mut steps) = (self.broker.lock(), Steps::new(CHUNK_STEPS));
        let count = router.count(self.channel, self.is_sharded, &mut self.count, &mut steps);
        self.steps += steps.used();
        count
    }

    /// The work so far, in [`Steps`].
    pub(crate) fn steps(&self) -> usize {
        self.steps
    }
}

/// One subscriber's topics and backlog. Dropping it unsubscribes from everything.
#[derive(Debug)]
pub(crate) struct Subscription {
    broker: Broker,
    mailbox: Arc<Mailbox>,
    allowance: Arc<Allowance>,
}

/// A topic that is compiled and charged, but not yet subscribed to.
#[derive(Debug)]
pub(crate) struct Reserved {
    kind: TopicKind,
    pub(crate) name: Bytes,
    /// `None` if the subscriber already has the topic.
    holding: Option<Holding>,
}

impl Subscription {
    /// The error with which a subscriber is disconnected.
    pub(crate) fn ended(code: Code, why: &str) -> Error {
        ended(code, why)
    }

    /// Call after a login. The arguments are those of [`Broker::subscriber`].
    pub(crate) fn set_user(&self, user: &str, filter: impl FnMut(&Delivery) -> bool + Send + 'static) {
        self.broker.lock().set_user(&self.mailbox, user, Box::new(filter));
    }

    /// Fails if the topic would exceed the allowance of the connection or its user.
    pub(crate) fn reserve(&self, kind: TopicKind, name: Bytes) -> Result<Reserved, Error> {
        let mut holding = None;
        if self.broker.lock().holds(self.mailbox.id, kind, &name) == Some(false) {
            let pattern = (kind == TopicKind::Pattern).then(|| Arc::new(Pattern::new(&name)));
            let bytes = TOPIC_BYTES + name.len() + pattern.as_deref().map_or(0, Pattern::memory_bytes);
            let _charge = self.allowance.charge(bytes)?;
            holding = Some(Holding { pattern, _charge });
        }
        Ok(Reserved { kind, name, holding })
    }

    /// Returns whether the topic is new; `None` if the subscription has ended.
    pub(crate) fn add(&self, topic: Reserved) -> Option<bool> {
        let (mut router, id) = (self.broker.lock(), self.mailbox.id);
        match topic.holding {
            Some(holding) => router.add(id, topic.kind, topic.name, holding),
            None => router.holds(id, topic.kind, &topic.name).map(|_| false),
        }
    }

    /// Returns whether the subscriber had the topic; `None` if the subscription has ended.
    pub(crate) fn remove(&self, kind: TopicKind, name: &Bytes) -> Option<bool> {
        self.broker.lock().remove(&self.mailbox, kind, name)
    }

    pub(crate) fn first_topic(&self, kind: TopicKind) -> Option<Bytes> {
        self.broker.lock().first_topic(self.mailbox.id, kind)
    }

    /// Ends the subscription without an error. The backlog remains.
    pub(crate) fn leave(&self) {
        self.end(Code::Err, "the subscriber has left");
    }

    /// Ends the subscription. The subscriber receives the error after its backlog.
    pub(crate) fn end(&self, code: Code, why: &str) {
        self.mailbox.close(ended(code, why));
        let mut router = self.broker.lock();
        router.leave(self.mailbox.id);
        self.broker.after_departure(&mut router);
    }

    /// How often [`Self::receive`] can return a message or an error without waiting.
    pub(crate) fn backlog(&self) -> usize {
        self.mailbox.len()
    }

    /// Whether its client may go on not reading. No eviction frees the message that a connection is sending, so that
    /// also needs all messages to be within their limit.
    pub(crate) fn may_pause(&self) -> bool {
        self.mailbox.is_open()
            && self.broker.0.total_bytes.load(Relaxed) <= self.broker.lock().backlogs_max_bytes()
    }

    /// Takes the next message, if there is one. The error says why the subscription has ended.
    pub(crate) fn receive(&self) -> Result<Option<Delivery>, Error> {
        self.mailbox.pop()
    }

    /// Whether it has received all of its messages that were published before the call.
    pub(crate) fn is_current(&self) -> bool {
        let router = self.broker.lock();
        router.has_reached(&self.mailbox, router.journal.end()) && self.backlog() == 0
    }

    /// Does one chunk of the search for missed messages. The result is whether the backlog starts with all of them.
    pub(crate) fn catch_up(&self, missed: &mut Missed) -> Poll<bool> {
        missed.advance(
            &lock(&self.broker.0.recent),
            &self.mailbox,
            &mut Steps::new(CHUNK_STEPS),
        )
    }

    /// Waits until there is a backlog. Cancel safe.
    pub(crate) async fn ready(&self) {
        while self.backlog() == 0 {
            self.mailbox.wakeup.notified().await;
        }
    }

    /// Waits until the messages before `position` have been dispatched to this subscriber, and returns true. Returns
    /// false if there is a backlog before that.
    pub(crate) async fn reaches(&self, position: u64) -> bool {
        loop {
            let dispatched = self.broker.0.dispatched.notified();
            if self.broker.lock().has_reached(&self.mailbox, position) {
                return true;
            }
            tokio::select! {
                biased;
                () = self.ready() => return false,
                () = dispatched => {}
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.leave();
        self.broker.0.subscribers.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests;
