//! Writes pub/sub messages and confirmations, between replies.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

use super::subscriber::Subscriber;
use super::{Connection, Phase};
use crate::client::commands::TopicChange;
use crate::client::protocol::reply::Encoding;
use crate::client::service::registry::TopicCounts;
use crate::kv::{Code, Error, Reply};
use crate::node::{Subscription, TopicKind};

/// How many messages are freed at once.
const BATCH: usize = 256;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Buffers the messages that are due now. If the subscription has failed, the connection closes.
    pub(super) async fn put_messages(&mut self) -> io::Result<()> {
        let replies = self.pipeline.first_ticket();
        for _ in 0..self.subscriber.as_deref_mut().map_or(0, |own| own.due(replies)) {
            // Yields before the permissions are refreshed, so that they are current for the message.
            self.dispatcher.quantum().yield_if_spent().await;
            self.dispatcher.refresh_access(&mut self.input);
            let (session, quantum) = self.dispatcher.session_and_quantum();
            let Some(subscriber) = &mut self.subscriber else {
                break;
            };
            let encoding = subscriber.encoding(session.resp3());
            let Some(delivery) = quantum.run(|| subscriber.receive(session.access())).await else {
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
        self.join(encoding);
        self.put_messages_before(self.service.node.broker().position())
            .await?;
        if self.subscriber.as_deref().and_then(Subscriber::error).is_some() {
            return Ok(());
        }
        let confirmations = match change.subscribes {
            true => self.subscribe(change.kind, change.names).await,
            false => {
                let confirmations = self.unsubscribe(change.kind, change.names).await;
                self.put_messages().await?;
                Ok(confirmations)
            }
        };
        match confirmations {
            Ok(confirmations) => {
                for confirmation in confirmations {
                    self.put_confirmation(encoding, confirmation).await?;
                }
            }
            Err(error) => encoding.put(&Reply::Error(error), self.output.buffer()),
        }
        self.subscriber.take_if(|subscriber| subscriber.is_unused());
        Ok(())
    }

    /// Changes the subscriptions as a step of a transaction, and returns the confirmations.
    pub(super) async fn change_topics_quietly(
        &mut self,
        encoding: Encoding,
        change: TopicChange,
    ) -> Result<Vec<[Reply; 3]>, Error> {
        self.join(encoding);
        let confirmations = match change.subscribes {
            true => self.subscribe(change.kind, change.names).await,
            false => Ok(self.unsubscribe(change.kind, change.names).await),
        };
        self.subscriber.take_if(|subscriber| subscriber.is_unused());
        confirmations
    }

    fn join(&mut self, encoding: Encoding) {
        let (broker, access) = (self.service.node.broker(), self.dispatcher.session().access());
        self.subscriber
            .get_or_insert_with(|| Box::new(Subscriber::new(broker, access, encoding)));
    }

    /// Waits for the broker to dispatch the messages before `position`, and sends them meanwhile. Ends the subscription
    /// if the broker takes longer than a request may.
    async fn put_messages_before(&mut self, position: u64) -> io::Result<()> {
        let mut left = self.service.options.request_timeout;
        while let Some(subscriber) = &self.subscriber
            && subscriber.error().is_none()
        {
            let (subscription, start) = (subscriber.subscription(), Instant::now());
            match timeout(left, subscription.reaches(position)).await {
                Ok(true) => break,
                Ok(false) => left = left.saturating_sub(start.elapsed()),
                Err(_) => subscription.end(
                    Code::Busy,
                    "this node is too far behind in matching this user's subscriptions",
                ),
            }
            self.put_messages().await?;
            self.flush().await?;
        }
        Ok(())
    }

    /// Adds all the topics, or none if they exceed a limit, and returns the confirmations. Stops early if the
    /// subscription ends.
    async fn subscribe(&mut self, kind: TopicKind, names: Vec<Bytes>) -> Result<Vec<[Reply; 3]>, Error> {
        let (broker, quantum) = (self.service.node.broker(), self.dispatcher.quantum());
        let Some(subscription) = self.subscriber.as_deref().map(Subscriber::subscription) else {
            return Ok(Vec::new());
        };
        // The user's closed connections must not count against its limit.
        quantum.complete(|| broker.clean_up()).await;
        let (mut topics, mut confirmations) = (Vec::new(), Vec::new());
        for name in names {
            match quantum.run(|| subscription.reserve(kind, name)).await {
                Ok(topic) => topics.push(topic),
                Err(error) => {
                    quantum.run(|| drop(topics)).await;
                    self.service.counters.on_error(&error);
                    return Err(error);
                }
            }
        }
        for topic in topics {
            let name = topic.name.clone();
            let Some(confirmation) = self.change_topic(kind, true, name, |to, _| to.add(topic)).await else {
                break;
            };
            confirmations.push(confirmation);
        }
        Ok(confirmations)
    }

    /// Removes the topics, or all of this kind if `names` is empty, and returns the confirmations. Stops early if the
    /// subscription ends.
    async fn unsubscribe(&mut self, kind: TopicKind, names: Vec<Bytes>) -> Vec<[Reply; 3]> {
        let (is_all, mut names) = (names.is_empty(), names.into_iter());
        let mut confirmations = Vec::new();
        while let Some(subscriber) = &self.subscriber {
            let name = match is_all {
                true => subscriber.subscription().first_topic(kind),
                false => names.next(),
            };
            let Some(name) = name else {
                if confirmations.is_empty() {
                    confirmations.push(subscriber.confirmation(kind, false, Reply::Nil));
                }
                break;
            };
            let removed = self.change_topic(kind, false, name, |from, name| from.remove(kind, name));
            let Some(confirmation) = removed.await else {
                break;
            };
            confirmations.push(confirmation);
        }
        confirmations
    }

    /// Applies `change`, which returns whether it had an effect. Returns the confirmation, unless the subscription has
    /// ended.
    async fn change_topic(
        &mut self,
        kind: TopicKind,
        subscribes: bool,
        name: Bytes,
        change: impl FnOnce(&Subscription, &Bytes) -> Option<bool>,
    ) -> Option<[Reply; 3]> {
        let (subscriber, quantum) = (self.subscriber.as_deref_mut()?, self.dispatcher.quantum());
        if quantum.run(|| change(subscriber.subscription(), &name)).await? {
            subscriber.count(kind, subscribes);
            self.dispatcher.session().client().details().topics = subscriber.counts();
        }
        Some(subscriber.confirmation(kind, subscribes, Reply::Value(name)))
    }

    pub(super) async fn put_confirmation(
        &mut self,
        encoding: Encoding,
        confirmation: [Reply; 3],
    ) -> io::Result<()> {
        encoding.put_push_head(3, self.output.buffer());
        for field in &confirmation {
            encoding.put(field, self.output.buffer());
        }
        self.flush_if_full().await
    }

    /// Frees the backlog of a connection that has ended. Many with long backlogs may end at once.
    pub(super) async fn discard_messages(&mut self) {
        let Some(subscriber) = self.drop_subscriber() else {
            return;
        };
        let (subscription, quantum) = (subscriber.subscription(), self.dispatcher.quantum());
        subscription.leave();
        let free_batch = || (0..BATCH).all(|_| matches!(subscription.receive(), Ok(Some(_))));
        while quantum.run(free_batch).await {}
    }

    /// Ends a Cluster client's subscriptions to shard channels before the node exits. As when a slot migrates in Redis,
    /// the client then reloads the slots and subscribes again.
    pub(super) async fn move_shard_channels(&mut self) -> io::Result<()> {
        let Some(subscriber) = self.subscriber.as_deref().filter(|own| own.counts().shards > 0) else {
            return Ok(());
        };
        let encoding = subscriber.encoding(self.dispatcher.session().resp3());
        if self.input.phase() == Phase::Draining
            && encoding != Encoding::Line
            && self.dispatcher.moves_subscriptions()
        {
            let confirmations = self.unsubscribe(TopicKind::Shard, Vec::new()).await;
            self.put_messages().await?;
            for confirmation in confirmations {
                self.put_confirmation(encoding, confirmation).await?;
            }
        }
        Ok(())
    }

    /// Ends all subscriptions without a confirmation.
    pub(super) fn drop_subscriber(&mut self) -> Option<Box<Subscriber>> {
        self.dispatcher.session().client().details().topics = TopicCounts::default();
        self.subscriber.take()
    }

    /// Tells a subscriber why it is disconnected, unless it asked for that or could not parse the reason.
    pub(super) fn put_subscriber_error(&mut self) {
        let Some(subscriber) = self.drop_subscriber() else {
            return;
        };
        let error = match (subscriber.error(), self.input.phase()) {
            (Some(error), _) => error.clone(),
            (None, Phase::Draining) => Subscription::ended(Code::ReadOnly, Error::STOPPING),
            (None, _) => return,
        };
        self.service.counters.on_error(&error);
        let encoding = subscriber.encoding(self.dispatcher.session().resp3());
        match self.gets_reasons(encoding) {
            true => encoding.put(&Reply::Error(error), self.output.buffer()),
            false => self.log_withheld(&error),
        }
    }
}
