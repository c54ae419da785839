//! The broker's limits, and the work that it does in one iteration of the event loop.

use super::*;
use crate::node::feeds::Feeds;

fn subscribe_as(
    broker: &Broker,
    user: &str,
    kind: TopicKind,
    names: impl IntoIterator<Item = String>,
) -> Subscription {
    let subscription = broker.subscriber(user, |delivery| delivery.message().key.is_none());
    for name in names {
        let topic = subscription.reserve(kind, name.into()).unwrap();
        assert_eq!(subscription.add(topic), Some(true));
    }
    subscription
}

fn subscribe(broker: &Broker, channel: usize) -> Subscription {
    subscribe_as(broker, "app", TopicKind::Channel, [channel.to_string()])
}

fn message(channel: impl ToString, payload: impl Into<Bytes>) -> Message {
    Message {
        channel: channel.to_string().into(),
        payload: payload.into(),
        is_sharded: false,
        key: None,
    }
}

/// A notification, which the filter of these tests hides.
fn hidden(channel: usize, payload: Bytes) -> Message {
    Message {
        key: Some("secret".into()),
        ..message(channel, payload)
    }
}

fn publish(broker: &Broker, channel: usize, mebibytes: usize) {
    broker.publish(&[message(channel, vec![0; mebibytes << 20])]);
    finish(broker);
}

/// Returns the number of iterations.
fn finish(broker: &Broker) -> usize {
    let mut iterations = 0;
    while iterations == 0 || broker.is_behind() {
        broker.end_iteration();
        iterations += 1;
    }
    iterations
}

/// Returns the count, and the number of times that it took the lock.
fn count(broker: &Broker, channel: &str) -> (usize, usize) {
    let (mut receivers, mut chunks) = (broker.receivers(channel.as_bytes(), false), 1);
    loop {
        match receivers.advance() {
            Poll::Ready(count) => return (count, chunks),
            Poll::Pending => chunks += 1,
        }
    }
}

fn payloads(subscription: &Subscription) -> Vec<Bytes> {
    let deliveries = std::iter::from_fn(|| subscription.receive().unwrap());
    deliveries
        .map(|delivery| delivery.message().payload.clone())
        .collect()
}

/// Patterns that each take a million steps to reject the channel, and one that matches it.
fn expensive_patterns(broker: &Broker, count: usize) -> (Subscription, String) {
    let misses = (0..count).map(|n| format!("app/*{}b{n}", "a".repeat(1000)));
    let subscription = subscribe_as(broker, "greedy", TopicKind::Pattern, misses.chain(["*a".into()]));
    (subscription, format!("app/{}", "a".repeat(2010)))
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
    assert_eq!(count(&broker, "0"), (1, 1));
    publish(&broker, 0, 1);
    drop(fast);
    assert_eq!(broker.0.total_bytes.load(Relaxed), 0);
    assert_eq!(broker.lock().journal.bytes(), 0);
}

#[test]
fn one_large_message_does_not_count_towards_a_backlog() {
    let broker = Broker::default();
    let subscription = subscribe(&broker, 0);
    [1, 40, 1]
        .into_iter()
        .for_each(|mebibytes| publish(&broker, 0, mebibytes));
    assert_eq!(payloads(&subscription).len(), 3);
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
fn the_total_bound_also_evicts_the_backlog_of_an_ended_subscription() {
    let broker = Broker::default();
    let ended: Vec<_> = (0..8).map(|channel| subscribe(&broker, channel)).collect();
    (0..8).for_each(|channel| publish(&broker, channel, 31));
    broker.disconnect_all(Code::ClusterDown, "no quorum");
    let healthy = subscribe(&broker, 8);
    publish(&broker, 8, 9);
    assert!(healthy.receive().unwrap().is_some());
    let evicted = ended
        .iter()
        .filter(|subscription| subscription.receive().is_err());
    assert_eq!(evicted.count(), 1);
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

#[test]
fn a_large_fanout_is_spread_over_iterations_and_keeps_its_order() {
    let broker = Broker::default();
    let all: Vec<_> = (0..1000).map(|_| subscribe(&broker, 0)).collect();
    let queued = || all.iter().map(Subscription::backlog).sum::<usize>();
    let messages: Vec<_> = (0..100).map(|n| message(0, n.to_string())).collect();
    // The entries of one iteration share a slice.
    messages.chunks(10).for_each(|entry| broker.publish(entry));
    let mut before = 0;
    loop {
        assert!(queued() - before <= 25_000, "{before} to {}", queued());
        before = queued();
        if !broker.is_behind() {
            break;
        }
        broker.end_iteration();
    }
    let expected: Vec<_> = messages.into_iter().map(|message| message.payload).collect();
    assert!(all.iter().all(|subscription| payloads(subscription) == expected));
}

#[test]
fn expensive_patterns_are_matched_in_slices_and_delay_only_their_user() {
    let broker = Broker::default();
    let (greedy, channel) = expensive_patterns(&broker, 2);
    let other = subscribe(&broker, 0);
    broker.publish(&[message(&channel, "first"), message(0, "second")]);
    assert_eq!((greedy.backlog(), other.backlog()), (0, 1));
    assert!(finish(&broker) >= 6, "even one match takes several iterations");
    assert_eq!(payloads(&greedy), ["first"]);
    let (receivers, chunks) = count(&broker, &channel);
    assert!(
        receivers == 1 && chunks >= 2_000_000 / CHUNK_STEPS,
        "{receivers}, {chunks}"
    );
}

#[test]
fn a_user_that_falls_too_far_behind_is_disconnected_alone() {
    let broker = Broker::default();
    let (greedy, channel) = expensive_patterns(&broker, 100);
    let other = subscribe(&broker, 0);
    broker.publish(&[message(&channel, "")]);
    let large = Bytes::from(vec![0; 32 << 20]);
    for _ in 0..6 {
        broker.publish(&[hidden(1, large.clone()), message(0, "x")]);
        broker.end_iteration();
    }
    assert_eq!(greedy.receive().unwrap_err().code, Code::Busy);
    finish(&broker);
    assert_eq!(payloads(&other), ["x"; 6]);
    assert_eq!(broker.lock().journal.bytes(), 0);
}

#[test]
fn hidden_events_count_towards_no_backlog() {
    let broker = Broker::default();
    let all: Vec<_> = (0..200).map(|_| subscribe(&broker, 0)).collect();
    // Together they exceed every limit, within one iteration.
    let burst = vec![hidden(0, vec![0; 32 << 10].into()); 1000];
    (0..10).for_each(|_| broker.publish(&burst));
    broker.publish(&[message(0, "visible")]);
    finish(&broker);
    assert!(
        all.iter()
            .all(|subscription| payloads(subscription) == ["visible"])
    );

    all[0].set_user("root", |_| true);
    broker.publish(&burst[..1]);
    assert_eq!((all[0].backlog(), all[1].backlog()), (1, 0));
}

#[test]
fn the_topics_of_a_subscriber_that_left_are_removed_in_slices() {
    let broker = Broker::default();
    drop(subscribe_as(
        &broker,
        "app",
        TopicKind::Channel,
        (0..10_000).map(|n| n.to_string()),
    ));
    let channels = || broker.with_topics(|topics| topics.names(TopicKind::Channel).len());
    assert!(channels() > 9000);
    broker.end_iteration();
    assert!((5000..9000).contains(&channels()) && broker.is_behind());
    assert_eq!(count(&broker, "9999").0, 0, "a count does not include them");
    assert_eq!((finish(&broker), channels()), (1, 0));
}

#[test]
fn an_allowance_holds_many_channels_but_few_large_patterns() {
    let broker = Broker::default();
    let subscription = broker.subscriber("app", |_| true);
    let reserved = |kind, name: &str, most| {
        let topics = (0..most).map_while(|_| subscription.reserve(kind, name.to_owned().into()).ok());
        topics.collect::<Vec<_>>().len()
    };
    assert_eq!(reserved(TopicKind::Channel, &"c".repeat(100), 150_000), 150_000);
    // Compiled, each class takes 48 bytes.
    let patterns = reserved(TopicKind::Pattern, &"[]".repeat(2000), 1000);
    assert!((600..(64 << 20) / (2000 * 48)).contains(&patterns), "{patterns}");
}
