//! What the tracker concludes from a send queue.

use bytes::Bytes;
use futures::FutureExt;

use super::*;
use crate::client::Options;
use crate::client::commands::{self, Action};
use crate::client::testing::deliver_at_least_once;
use crate::kv::{Argv, FeatureLevel, Store, Write};
use crate::node::{Node, Queue};

const REPLY_BYTES: usize = 10;

fn write(line: &'static str) -> Write {
    let argv: Argv = line.split(' ').map(Bytes::from).collect();
    match commands::parse(&argv) {
        Ok(Action::Write(mutation)) => Write::new(mutation, None),
        other => panic!("{other:?}"),
    }
}

/// Starts a pop without a receipt, whose reply takes this long.
fn pop(deliveries: &mut Deliveries<'_>, ticket: u64, took: Duration) {
    let (mut store, start) = (Store::at_latest_level(), Instant::now());
    store.apply_write(1, 0, &write("RPUSH q a"));
    let mut reply = store.apply_write(2, 0, &write("LPOP q"));
    deliveries.on_task(ticket, &write("LPOP q").into(), start);
    deliveries.on_reply(ticket, &mut reply, start + took);
}

fn queue(unacknowledged_bytes: usize, is_closed: bool) -> SendQueue {
    SendQueue {
        unacknowledged_bytes: unacknowledged_bytes as u64,
        is_closed,
        ..SendQueue::default()
    }
}

/// Flushes the reply to a recorded pop, which has taken this long.
fn recorded_pop(deliveries: &mut Deliveries<'_>, took: Duration, is_half_closed: bool) {
    let (mut store, start) = (Store::at_level(FeatureLevel::LATEST), Instant::now());
    store.apply_write(1, 0, &write("RPUSH q a"));
    let mut reply = store.apply_write(2, 0, &write("LPOP q"));
    deliveries.on_task(0, &write("LPOP q").into(), start);
    deliveries.on_reply(0, &mut reply, start + took);
    deliveries.on_written(REPLY_BYTES);
    deliveries.on_flushed(1, is_half_closed);
}

fn service() -> (Arc<Service>, Queue) {
    let (node, queue) = Node::channel(16);
    deliver_at_least_once(&node);
    (Service::new(node, Options::default()), queue)
}

/// What the node has been told: the receipts that are sent, and those that are delivered.
fn confirmed(queue: &mut Queue) -> (Vec<u64>, Vec<u64>) {
    match queue
        .recv_tasks()
        .now_or_never()
        .flatten()
        .map(|mut tasks| tasks.requests.remove(0).1)
    {
        Some(Task::Confirm(confirmation)) => (confirmation.sent, confirmation.delivered),
        other => other.map_or_else(Default::default, |task| panic!("{task:?}")),
    }
}

/// Polls once a second, and returns when an unacknowledged reply with a receipt counts as lost.
fn seconds_until_lost(paused_for_s: u64, is_linked: bool) -> Option<u64> {
    let (service, _queue) = service();
    let (mut deliveries, start) = (Deliveries::new(&service), Instant::now());
    deliveries.is_linked = is_linked;
    recorded_pop(&mut deliveries, Duration::ZERO, false);
    (1..100).find(|second| {
        let queue = SendQueue {
            is_paused: *second <= paused_for_s,
            ..queue(REPLY_BYTES, false)
        };
        deliveries.poll(queue, start + Duration::from_secs(*second));
        deliveries.is_empty()
    })
}

#[tokio::test(start_paused = true)]
async fn a_reply_is_sent_once_all_of_it_has_left_and_delivered_once_it_is_acknowledged() {
    let (service, mut tasks) = service();
    let mut deliveries = Deliveries::new(&service);
    recorded_pop(&mut deliveries, Duration::ZERO, false);
    assert!(deliveries.poll_at() <= Some(Instant::now()));
    for (unacknowledged, unsent_bytes, sent, delivered) in [
        (10, 1, &[][..], &[][..]),
        (10, 0, &[2], &[]),
        (1, 0, &[], &[]),
        (0, 0, &[], &[2]),
    ] {
        let queue = SendQueue {
            unsent_bytes,
            ..queue(unacknowledged, false)
        };
        deliveries.poll(queue, Instant::now());
        assert_eq!(confirmed(&mut tasks), (sent.to_vec(), delivered.to_vec()));
    }
    assert!(deliveries.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reset_returns_a_recorded_pop_only_if_it_was_not_sent_or_its_client_may_have_been_gone() {
    for case in 0..16 {
        let [is_linked, is_late, is_half_closed, is_unsent] = [1, 2, 4, 8].map(|bit| case & bit != 0);
        let (service, mut tasks) = service();
        let mut deliveries = Deliveries::new(&service);
        deliveries.is_linked = is_linked;
        recorded_pop(
            &mut deliveries,
            Duration::from_secs(is_late.into()),
            is_half_closed,
        );
        let queue = SendQueue {
            unsent_bytes: is_unsent.into(),
            ..queue(REPLY_BYTES, true)
        };
        deliveries.poll(queue, Instant::now());
        deliveries.give_up(queue);
        let returns = is_unsent || is_half_closed || is_late && !is_linked;
        assert_eq!(confirmed(&mut tasks).1.is_empty(), returns, "{case:04b}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_after_a_silence_returns_a_pop_that_was_sent() {
    for (silence_ms, is_delivered) in [(200, true), (600, false)] {
        let (service, mut tasks) = service();
        let mut deliveries = Deliveries::new(&service);
        recorded_pop(&mut deliveries, Duration::ZERO, false);
        deliveries.poll(
            queue(REPLY_BYTES, false),
            Instant::now() + Duration::from_millis(silence_ms),
        );
        assert_eq!(confirmed(&mut tasks), (vec![2], vec![]));
        deliveries.give_up(queue(REPLY_BYTES, true));
        assert_eq!(confirmed(&mut tasks).1 == [2], is_delivered, "{silence_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_link_confirms_the_answered_pops_and_keeps_the_others() {
    let (service, mut tasks) = service();
    let mut deliveries = Deliveries::new(&service);
    deliveries.on_linked(vec![(3, 70), (4, 71)], 4);
    assert_eq!(confirmed(&mut tasks), (vec![], vec![70]));
    assert_eq!(deliveries.claim(4).and_then(Claim::receipt), Some(71));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_not_reading_has_longer_than_a_silent_host() {
    assert_eq!(
        [0, 20, 100].map(|paused| seconds_until_lost(paused, false)),
        [5, 25, 30].map(Some)
    );
    assert_eq!(seconds_until_lost(0, true), Some(30));
}

#[tokio::test(start_paused = true)]
async fn a_written_pop_without_a_receipt_is_lost_only_if_it_was_late_and_its_closed_client_reset_it() {
    let service = Service::new(Node::channel(1).0, Options::default());
    for case in 0..32 {
        let [is_written, is_late, is_half_closed, is_reset, is_acknowledged] =
            [1, 2, 4, 8, 16].map(|bit| case & bit != 0);
        let mut deliveries = Deliveries::new(&service);
        pop(&mut deliveries, 0, Duration::from_secs(is_late.into()));
        if is_written {
            deliveries.on_written(REPLY_BYTES);
            deliveries.on_flushed(1, is_half_closed);
        }
        deliveries.on_ended(1, is_half_closed);
        let unacknowledged_bytes = if is_written && !is_acknowledged {
            REPLY_BYTES
        } else {
            0
        };
        deliveries.poll(queue(unacknowledged_bytes, is_reset), Instant::now());
        deliveries.give_up(queue(unacknowledged_bytes, is_reset));
        let is_lost = !is_written || is_late && is_half_closed && is_reset && !is_acknowledged;
        assert_eq!(deliveries.take_pops().len(), usize::from(is_lost), "{case:05b}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_host_loses_only_the_replies_with_a_receipt() {
    let service = Service::new(Node::channel(1).0, Options::default());
    let mut deliveries = Deliveries::new(&service);
    recorded_pop(&mut deliveries, Duration::ZERO, false);
    pop(&mut deliveries, 1, Duration::from_secs(1));
    deliveries.on_written(REPLY_BYTES);
    deliveries.on_flushed(2, true);
    deliveries.poll(
        queue(2 * REPLY_BYTES, false),
        Instant::now() + in_transit::SILENCE_MAX,
    );
    assert!(!deliveries.has_receipts() && deliveries.awaits_reset());
    deliveries.give_up(SendQueue::default());
    assert!(deliveries.is_empty());
}
