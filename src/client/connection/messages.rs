//! Writes pub/sub messages and confirmations, between replies.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop::consume_budget;

use super::subscriber::Subscriber;
use super::{Connection, Phase};
use crate::client::commands::TopicChange;
use crate::client::protocol::reply::Encoding;
use crate::client::service::registry::TopicCounts;
use crate::kv::{Code, Reply};
use crate::node::{Subscription, TopicKind};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Buffers the messages that are queued now. If the subscription has failed, the connection closes.
    pub(super) async fn put_messages(&mut self) -> io::Result<()> {
        for _ in 0..self.subscriber.as_deref().map_or(0, Subscriber::backlog) {
            // A backlog must not keep the driver waiting.
            consume_budget().await;
            self.dispatcher.refresh_access(&mut self.input);
            let (Some(subscriber), session) = (&mut self.subscriber, self.dispatcher.session()) else {
                break;
            };
            let encoding = subscriber.encoding(session.resp3());
            let Some(delivery) = subscriber.receive(session.access()) else {
                if subscriber.error().is_none() {
                    continue;
                }
                if self.input.phase() != Phase::Draining {
                    self.input.stop();
                }
                break;
            };
            let message = delivery.message();
            let head: &[&[u8]] = match delivery.topic() {
                (TopicKind::Channel, name) => &[b"message", name],
                (TopicKind::Shard, name) => &[b"smessage", name],
                (TopicKind::Pattern, pattern) => &[b"pmessage", pattern, &message.channel],
            };
            encoding.put_push_head(head.len() as u64 + 1, self.output.buffer());
            for field in head {
                encoding.put_value(field, self.output.buffer());
            }
            self.put_value(encoding, &message.payload).await?;
        }
        Ok(())
    }

    /// Changes the subscriptions. A topic's messages come between its two confirmations.
    pub(super) async fn change_topics(&mut self, encoding: Encoding, change: TopicChange) -> io::Result<()> {
        let (broker, subscribes) = (self.service.node.broker(), change.subscribes);
        let subscriber = self
            .subscriber
            .get_or_insert_with(|| Box::new(Subscriber::new(broker, encoding)));
        let confirmations = subscriber.change(change);
        let counts = subscriber.counts();
        self.dispatcher.session().client().details().topics = counts;
        if !subscribes {
            self.put_messages().await?;
            self.subscriber
                .take_if(|subscriber| counts.is_empty() && subscriber.error().is_none());
        }
        for confirmation in confirmations {
            encoding.put_push_head(3, self.output.buffer());
            for field in &confirmation {
                encoding.put(field, self.output.buffer());
            }
            self.flush_if_full().await?;
        }
        Ok(())
    }

    /// Ends all subscriptions without a confirmation.
    pub(super) fn drop_subscriber(&mut self) -> Option<Box<Subscriber>> {
        self.dispatcher.session().client().details().topics = TopicCounts::default();
        self.subscriber.take()
    }

    /// Tells a subscriber why it is disconnected, unless it asked for that.
    pub(super) fn put_subscriber_error(&mut self) {
        let Some(subscriber) = self.drop_subscriber() else {
            return;
        };
        let error = match (subscriber.error(), self.input.phase()) {
            (Some(error), _) => error.clone(),
            (None, Phase::Draining) => Subscription::ended(Code::ReadOnly, "the node is shutting down"),
            (None, _) => return,
        };
        self.service.counters.on_error(error.code);
        let encoding = subscriber.encoding(self.dispatcher.session().resp3());
        encoding.put(&Reply::Error(error), self.output.buffer());
    }
}
