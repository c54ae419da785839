//! The connection's pub/sub subscriptions.
//!
//! A change of subscriptions first waits for a linearizable read. A lagging or restarting node therefore never delivers
//! a message whose PUBLISH completed before SUBSCRIBE was sent, and delivers all that completed before UNSUBSCRIBE.

use bytes::Bytes;

use super::request::Request;
use crate::client::acl::auth::Access;
use crate::client::commands::{Action, TopicChange, err};
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::registry::TopicCounts;
use crate::kv::{Error, Reply};
use crate::node::{Broker, Delivery, Subscription, TopicKind};

/// The approximate memory of a topic in the broker's tables, without its name.
const TOPIC_BYTES: usize = 256;

/// A connection with at least one topic, or whose subscription has failed.
pub(super) struct Subscriber {
    subscription: Subscription,
    /// The encoding of the first request. The RESP version may have changed since.
    encoding: Encoding,
    counts: TopicCounts,
    memory_bytes: usize,
    /// Why the subscription failed. Sent after all replies, or the client would take it for one of them.
    error: Option<Error>,
}

impl Subscriber {
    pub(super) fn new(broker: &Broker, encoding: Encoding) -> Subscriber {
        Subscriber {
            subscription: broker.subscriber(),
            encoding,
            counts: TopicCounts::default(),
            memory_bytes: 0,
            error: None,
        }
    }

    pub(super) fn encoding(&self, resp3: bool) -> Encoding {
        self.encoding.at_version(resp3)
    }

    pub(super) fn counts(&self) -> TopicCounts {
        self.counts
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    pub(super) fn backlog(&self) -> usize {
        if self.error.is_some() {
            0
        } else {
            self.subscription.backlog()
        }
    }

    /// Waits until there is a backlog. Cancel safe.
    pub(super) async fn ready(subscriber: Option<&Subscriber>) {
        match subscriber {
            Some(subscriber) if subscriber.error.is_none() => subscriber.subscription.ready().await,
            _ => std::future::pending().await,
        }
    }

    /// Applies a change and returns its confirmations, which stop early if the subscription has ended.
    pub(super) fn change(&mut self, change: TopicChange) -> Vec<[Reply; 3]> {
        let TopicChange {
            kind,
            subscribes,
            mut names,
        } = change;
        if names.is_empty() {
            names = self.subscription.names(kind);
        }
        if names.is_empty() {
            return vec![self.confirmation(kind, subscribes, Reply::Nil)];
        }
        let confirmations = names.into_iter().map_while(|name| {
            if self.subscription.set(kind, &name, subscribes).ok()? {
                self.count(kind, &name, subscribes);
            }
            Some(self.confirmation(kind, subscribes, Reply::Value(name)))
        });
        confirmations.collect()
    }

    fn count(&mut self, kind: TopicKind, name: &[u8], subscribes: bool) {
        let (count, bytes) = match kind {
            TopicKind::Channel => (&mut self.counts.channels, TOPIC_BYTES + name.len()),
            TopicKind::Shard => (&mut self.counts.shards, TOPIC_BYTES + name.len()),
            // A pattern is also compiled and indexed.
            TopicKind::Pattern => (&mut self.counts.patterns, 8 * (TOPIC_BYTES + name.len())),
        };
        (*count, self.memory_bytes) = match subscribes {
            true => (*count + 1, self.memory_bytes + bytes),
            false => (*count - 1, self.memory_bytes - bytes),
        };
    }

    fn confirmation(&self, kind: TopicKind, subscribes: bool, name: Reply) -> [Reply; 3] {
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
    pub(super) fn receive(&mut self, access: &Access) -> Option<Delivery> {
        self.try_receive(access)
            .map_err(|error| self.error = Some(error))
            .ok()?
    }

    fn try_receive(&self, access: &Access) -> Result<Option<Delivery>, Error> {
        let Some(delivery) = self.subscription.receive()? else {
            return Ok(None);
        };
        let is_visible = access
            .may_receive(&delivery)
            .map_err(|error| Subscription::ended(error.code, &error.text))?;
        Ok(is_visible.then_some(delivery))
    }
}

/// Applies the rules for a subscribed RESP2 client, which cannot distinguish a message from a list reply.
pub(super) fn restrict_resp2(request: &mut Request) {
    let name = request.trace.command_name().unwrap_or_default();
    let pong = |text| {
        Ok(Action::Respond(
            Reply::List(vec![Reply::Value("pong".into()), Reply::Value(text)]).into(),
        ))
    };
    request.action = match (name, &request.action) {
        ("QUIT" | "RESET", _) | (_, Err(_) | Ok(Action::Subscription(_))) => return,
        ("PING", Ok(Action::Respond(Response::Reply(Reply::Value(text))))) => pong(text.clone()),
        ("PING", _) => pong(Bytes::new()),
        _ => Err(err(format!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            name.to_ascii_lowercase()
        ))),
    };
}
