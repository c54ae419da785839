//! The connection's pub/sub subscriptions.
//!
//! A change of subscriptions first waits for a linearizable read, and then for the broker to dispatch the messages up
//! to it. A lagging or restarting node therefore never delivers a message whose PUBLISH completed before SUBSCRIBE was
//! sent, and delivers all that completed before UNSUBSCRIBE. Buffered changes share that read's `confirmation`.

use crate::client::acl::auth::Access;
use crate::client::protocol::reply::Encoding;
use crate::client::service::registry::TopicCounts;
use crate::kv::{Error, Reply};
use crate::node::{Broker, Delivery, Subscription, TopicKind, is_announcement};
use crate::wire::link_state::Received;

/// A connection with at least one topic, or whose subscription has failed.
pub(crate) struct Subscriber {
    subscription: Subscription,
    /// The encoding of the first request. The RESP version may have changed since.
    encoding: Encoding,
    counts: TopicCounts,
    /// Why the subscription failed. Sent after all replies, or the client would take it for one of them.
    error: Option<Error>,
    /// The number of replies up to that of the connection's last write, which its own messages must follow.
    last_write: u64,
    /// A number of replies, and how many messages are due once they are written.
    held: Option<(u64, usize)>,
    /// Set for the client of a proxy.
    pub(crate) last_received: Option<Received>,
}

impl Subscriber {
    pub(crate) fn new(broker: &Broker, access: &Access, encoding: Encoding) -> Subscriber {
        Subscriber {
            subscription: broker.subscriber(access.user(), access.message_filter()),
            encoding,
            counts: TopicCounts::default(),
            error: None,
            last_write: 0,
            held: None,
            last_received: None,
        }
    }

    pub(crate) fn encoding(&self, resp3: bool) -> Encoding {
        self.encoding.at_version(resp3)
    }

    pub(crate) fn counts(&self) -> TopicCounts {
        self.counts
    }

    pub(crate) fn subscription(&self) -> &Subscription {
        &self.subscription
    }

    /// Call after a login.
    pub(crate) fn set_user(&self, access: &Access) {
        self.subscription.set_user(access.user(), access.message_filter());
    }

    pub(crate) fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    pub(crate) fn backlog(&self) -> usize {
        if self.error.is_some() {
            0
        } else {
            self.subscription.backlog()
        }
    }

    /// Whether it has neither topics nor anything left to send.
    pub(crate) fn is_unused(&self) -> bool {
        self.counts.is_empty() && self.backlog() == 0 && self.error.is_none()
    }

    pub(crate) fn on_write(&mut self, ticket: u64) {
        self.last_write = ticket + 1;
    }

    /// Whether messages wait for the reply to a write, once this number of replies is written.
    pub(crate) fn awaits_reply(&self, replies: u64) -> bool {
        replies < self.last_write
    }

    /// How many messages may follow this number of replies. They wait only for the writes that preceded them.
    pub(crate) fn due(&mut self, replies: u64) -> usize {
        let backlog = self.backlog();
        if !self.awaits_reply(replies) {
            self.held = None;
            return backlog;
        }
        let released = self.held.take_if(|(until, _)| *until <= replies);
        let count = released.map_or(0, |(_, count)| count.min(backlog));
        self.held.get_or_insert((self.last_write, backlog - count));
        count
    }

    /// Waits until there is a backlog. Cancel safe.
    pub(crate) async fn ready(subscriber: Option<&Subscriber>) {
        match subscriber {
            Some(subscriber) if subscriber.error.is_none() => subscriber.subscription.ready().await,
            _ => std::future::pending().await,
        }
    }

    /// Counts a topic that was added or removed.
    pub(crate) fn count(&mut self, kind: TopicKind, subscribes: bool) {
        let count = match kind {
            TopicKind::Channel => &mut self.counts.channels,
            TopicKind::Shard => &mut self.counts.shards,
            TopicKind::Pattern => &mut self.counts.patterns,
        };
        *count = if subscribes { *count + 1 } else { *count - 1 };
    }

    pub(crate) fn confirmation(&self, kind: TopicKind, subscribes: bool, name: Reply) -> [Reply; 3] {
        let unsharded = self.counts.channels + self.counts.patterns;
        let (added, removed, count) = match kind {
            TopicKind::Channel => ("subscribe", "unsubscribe", unsharded),
            TopicKind::Pattern => ("psubscribe", "punsubscribe", unsharded),
            TopicKind::Shard => ("ssubscribe", "sunsubscribe", self.counts.shards),
        };
        let label = if subscribes { added } else { removed };
        [Reply::Value(label.into()), name, Reply::Integer(count as i64)]
    }

    /// Takes one item of the backlog. Returns `None` if the user may not see it, or if the subscription fails.
    pub(crate) fn receive(&mut self, access: &Access) -> Option<Delivery> {
        self.try_receive(access)
            .map_err(|error| self.error = Some(error))
            .ok()?
    }

    /// Where another link would continue. The broker must have the messages up to the index `applied`.
    pub(crate) fn received(&mut self, applied: u64) -> Option<Received> {
        let last = self.last_received.as_mut()?;
        if last.index <= applied && self.subscription.is_current() {
            *last = Received::through(applied);
        }
        Some(last.clone())
    }

    fn try_receive(&mut self, access: &Access) -> Result<Option<Delivery>, Error> {
        let Some(delivery) = self.subscription.receive()? else {
            return Ok(None);
        };
        if let Some(last) = self
            .last_received
            .as_mut()
            .filter(|last| last.place() <= delivery.place())
        {
            let ((index, number), (kind, name)) = (delivery.place(), delivery.topic());
            *last = Received {
                index,
                number,
                pattern: (kind == TopicKind::Pattern).then(|| name.clone()),
            };
        }
        let is_visible = access
            .may_receive(&delivery)
            .map_err(|error| Subscription::ended(error.code, &error.text))?;
        // Behind a proxy, the cluster looks like one server.
        let is_hidden = self.last_received.is_some() && is_announcement(&delivery.message().channel);
        Ok((is_visible && !is_hidden).then_some(delivery))
    }
}
