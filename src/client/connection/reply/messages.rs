//! Writes pub/sub messages and confirmations, between replies.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::checkpoint::put_checkpoint;
use super::hangup::{gets_reasons, log_withheld};
use super::writer::Writer;
use crate::client::commands::TopicChange;
use crate::client::connection::state::{Context, Phase, Subscriber};
use crate::client::protocol::reply::Encoding;
use crate::kv::{Code, Error, Reply};
use crate::node::{Subscription, TopicKind};
use crate::wire::link_state::{Received, SavedTopic};

/// How many messages are freed at once.
const BATCH: usize = 256;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Buffers the messages that are due now. If the subscription has failed, the connection closes.
    pub(crate) async fn put_messages(
        &mut self,
        cx: &mut Context<'_>,
        is_between_replies: bool,
    ) -> io::Result<()> {
        let replies = cx.pipeline.first_ticket();
        for _ in 0..cx.subscriber.as_deref_mut().map_or(0, |own| own.due(replies)) {
            // Yields before the permissions are refreshed, so that they are current for the message.
            cx.quantum.yield_if_spent().await;
            cx.refresh_access();
            let (session, quantum) = (&cx.session, &mut cx.quantum);
            let Some(subscriber) = &mut cx.subscriber else {
                break;
            };
            let encoding = subscriber.encoding(session.resp3());
            let Some(delivery) = quantum.run(|| subscriber.receive(session.access())).await else {
                if subscriber.error().is_none() {
                    continue;
                }
                if cx.input.phase() != Phase::Draining {
                    cx.input.stop();
                }
                break;
            };
            let message = delivery.message();
            let head: &[&[u8]] = match delivery.topic() {
                (TopicKind::Channel, name) => &[b"message", name],
                (TopicKind::Shard, name) => &[b"smessage", name],
                (TopicKind::Pattern, pattern) => &[b"pmessage", pattern, &message.channel],
            };
            encoding.put_push_head(head.len() as u64 + 1, cx.output.buffer());
            for field in head {
                encoding.put_value(field, cx.output.buffer());
            }
            self.put_value(cx, encoding, &message.payload).await?;
            // A proxy holds only so much without a checkpoint, and a backlog may be longer.
            if is_between_replies
                && cx
                    .link
                    .as_ref()
                    .is_some_and(|link| link.pipe.lock().held_bytes > 0)
            {
                self.flush(cx).await?;
                put_checkpoint(cx);
            }
        }
        Ok(())
    }

    /// Changes the subscriptions. A topic's messages come between its two confirmations.
    pub(super) async fn change_topics(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        change: TopicChange,
    ) -> io::Result<()> {
        join(cx, encoding);
        self.put_messages_before(cx, cx.service.node.broker().position())
            .await?;
        if cx.subscriber.as_deref().and_then(Subscriber::error).is_some() {
            return Ok(());
        }
        let confirmations = match change.subscribes {
            true => subscribe(cx, change.kind, change.names).await,
            false => {
                let confirmations = unsubscribe(cx, change.kind, change.names).await;
                self.put_messages(cx, false).await?;
                Ok(confirmations)
            }
        };
        match confirmations {
            Ok(confirmations) => {
                for confirmation in confirmations {
                    self.put_confirmation(cx, encoding, confirmation).await?;
                }
            }
            Err(error) => encoding.put(&Reply::Error(error), cx.output.buffer()),
        }
        cx.subscriber.take_if(|subscriber| subscriber.is_unused());
        Ok(())
    }

    /// Waits for the broker to dispatch the messages before `position`, and sends them meanwhile. Ends the subscription
    /// if the broker takes longer than a request may.
    async fn put_messages_before(&mut self, cx: &mut Context<'_>, position: u64) -> io::Result<()> {
        let mut left = cx.service.options.request_timeout;
        while let Some(subscriber) = &cx.subscriber
            && subscriber.error().is_none()
        {
            let (subscription, start) = (subscriber.subscription(), Instant::now());
            match cx
                .service
                .pauses
                .timeout(left, subscription.reaches(position))
                .await
            {
                Some(true) => break,
                Some(false) => left = left.saturating_sub(cx.service.pauses.elapsed(start)),
                None => subscription.end(
                    Code::Busy,
                    "this node is too far behind in matching this user's subscriptions",
                ),
            }
            self.put_messages(cx, false).await?;
            self.flush(cx).await?;
        }
        Ok(())
    }

    pub(super) async fn put_confirmation(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        confirmation: [Reply; 3],
    ) -> io::Result<()> {
        encoding.put_push_head(3, cx.output.buffer());
        for field in &confirmation {
            encoding.put(field, cx.output.buffer());
        }
        self.flush_if_full(cx).await
    }

    /// Ends a Cluster client's subscriptions to shard channels before the node exits. As when a slot migrates in Redis,
    /// the client then reloads the slots and subscribes again.
    pub(super) async fn move_shard_channels(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(subscriber) = cx.subscriber.as_deref().filter(|own| own.counts().shards > 0) else {
            return Ok(());
        };
        let encoding = subscriber.encoding(cx.session.resp3());
        if cx.input.phase() == Phase::Draining
            && encoding != Encoding::Line
            && cx.follows_slots()
            && cx.service.node.published().other_leader().is_some()
        {
            let confirmations = unsubscribe(cx, TopicKind::Shard, Vec::new()).await;
            self.put_messages(cx, false).await?;
            for confirmation in confirmations {
                self.put_confirmation(cx, encoding, confirmation).await?;
            }
        }
        Ok(())
    }
}

/// Changes the subscriptions as a step of a transaction, and returns the confirmations.
pub(crate) async fn change_topics_quietly(
    cx: &mut Context<'_>,
    encoding: Encoding,
    change: TopicChange,
) -> Result<Vec<[Reply; 3]>, Error> {
    join(cx, encoding);
    let confirmations = match change.subscribes {
        true => subscribe(cx, change.kind, change.names).await,
        false => Ok(unsubscribe(cx, change.kind, change.names).await),
    };
    cx.subscriber.take_if(|subscriber| subscriber.is_unused());
    confirmations
}

fn join(cx: &mut Context<'_>, encoding: Encoding) {
    let (broker, access) = (cx.service.node.broker(), cx.session.access());
    let subscriber = cx
        .subscriber
        .get_or_insert_with(|| Box::new(Subscriber::new(broker, access, encoding)));
    if let Some(link) = &mut cx.link {
        let (since, is_line) = (
            cx.service.node.links().journal().applied(),
            subscriber.encoding(false) == Encoding::Line,
        );
        subscriber.last_received.get_or_insert(Received::through(since));
        link.saved.topic = SavedTopic { since, is_line };
    }
}

/// Adds all the topics, or none if they exceed a limit, and returns the confirmations. Stops early if the
/// subscription ends.
async fn subscribe(
    cx: &mut Context<'_>,
    kind: TopicKind,
    names: Vec<Bytes>,
) -> Result<Vec<[Reply; 3]>, Error> {
    let (broker, quantum) = (cx.service.node.broker(), &mut cx.quantum);
    let Some(subscription) = cx.subscriber.as_deref().map(Subscriber::subscription) else {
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
                cx.service.counters.on_error(&error);
                return Err(error);
            }
        }
    }
    for topic in topics {
        let name = topic.name.clone();
        let Some(confirmation) = change_topic(cx, kind, true, name, |to, _| to.add(topic)).await else {
            break;
        };
        confirmations.push(confirmation);
    }
    Ok(confirmations)
}

/// Removes the topics, or all of this kind if `names` is empty, and returns the confirmations. Stops early if the
/// subscription ends.
async fn unsubscribe(cx: &mut Context<'_>, kind: TopicKind, names: Vec<Bytes>) -> Vec<[Reply; 3]> {
    let (is_all, mut names) = (names.is_empty(), names.into_iter());
    let mut confirmations = Vec::new();
    while let Some(subscriber) = &cx.subscriber {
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
        let removed = change_topic(cx, kind, false, name, |from, name| from.remove(kind, name));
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
    cx: &mut Context<'_>,
    kind: TopicKind,
    subscribes: bool,
    name: Bytes,
    change: impl FnOnce(&Subscription, &Bytes) -> Option<bool>,
) -> Option<[Reply; 3]> {
    let (subscriber, quantum) = (cx.subscriber.as_deref_mut()?, &mut cx.quantum);
    if quantum.run(|| change(subscriber.subscription(), &name)).await? {
        subscriber.count(kind, subscribes);
        cx.has_unshared_topics = cx.service.node.published().other_leader().is_some();
        if let Some(link) = &mut cx.link {
            link.saved.set_topic(kind, &name, subscribes);
        }
        cx.session.client().details().topics = subscriber.counts();
    }
    Some(subscriber.confirmation(kind, subscribes, Reply::Value(name)))
}

/// Frees the backlog of a connection that has ended. Many with long backlogs may end at once.
pub(crate) async fn discard_messages(cx: &mut Context<'_>) {
    let Some(subscriber) = cx.drop_subscriber() else {
        return;
    };
    let (subscription, quantum) = (subscriber.subscription(), &mut cx.quantum);
    subscription.leave();
    let free_batch = || (0..BATCH).all(|_| matches!(subscription.receive(), Ok(Some(_))));
    while quantum.run(free_batch).await {}
}

/// Tells a subscriber why it is disconnected, unless it asked for that or could not parse the reason.
pub(super) fn put_subscriber_error(cx: &mut Context<'_>) {
    let Some(subscriber) = cx.drop_subscriber() else {
        return;
    };
    let error = match (subscriber.error(), cx.input.phase()) {
        (Some(error), _) => error.clone(),
        (None, Phase::Draining) => Subscription::ended(Code::ReadOnly, Error::STOPPING),
        (None, _) => return,
    };
    cx.service.counters.on_error(&error);
    let encoding = subscriber.encoding(cx.session.resp3());
    match gets_reasons(cx, encoding) {
        true => encoding.put(&Reply::Error(error), cx.output.buffer()),
        false => log_withheld(cx, &error),
    }
}
