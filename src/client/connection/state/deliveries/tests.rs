//! What the tracker concludes from a send queue.

use bytes::Bytes;

use super::*;
use crate::client::Options;
use crate::client::commands::{self, Action};
use crate::kv::{Argv, Store, Write};
use crate::node::Node;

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
        is_paused: false,
    }
}

/// Polls once a second, and returns when an unacknowledged reply with a receipt counts as lost.
fn seconds_until_lost(paused_for_s: u64) -> Option<u64> {
    let service = Service::new(Node::channel(1).0, Options::default());
    let (mut deliveries, start) = (Deliveries::new(&service.receipts), Instant::now());
    deliveries.unsent.push_back(Claim::Receipt {
        ticket: 0,
        receipt: 7,
    });
    deliveries.on_written(REPLY_BYTES);
    deliveries.on_flushed(1, false);
    (1..100).find(|second| {
        let queue = SendQueue {
            is_paused: *second <= paused_for_s,
            ..queue(REPLY_BYTES, false)
        };
        deliveries.poll(queue, &service, start + Duration::from_secs(*second));
        deliveries.is_empty()
    })
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_not_reading_has_longer_than_a_silent_host() {
    assert_eq!([0, 20, 100].map(seconds_until_lost), [5, 25, 30].map(Some));
}

#[tokio::test(start_paused = true)]
async fn a_written_pop_without_a_receipt_is_lost_only_if_it_was_late_and_its_closed_client_reset_it() {
    let service = Service::new(Node::channel(1).0, Options::default());
    for case in 0..32 {
        let [is_written, is_late, is_half_closed, is_reset, is_acknowledged] =
            [1, 2, 4, 8, 16].map(|bit| case & bit != 0);
        let mut deliveries = Deliveries::new(&service.receipts);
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
        deliveries.poll(queue(unacknowledged_bytes, is_reset), &service, Instant::now());
        deliveries.give_up(is_reset);
        let is_lost = !is_written || is_late && is_half_closed && is_reset && !is_acknowledged;
        assert_eq!(deliveries.take_pops().len(), usize::from(is_lost), "{case:05b}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_host_loses_only_the_replies_with_a_receipt() {
    let service = Service::new(Node::channel(1).0, Options::default());
    let mut deliveries = Deliveries::new(&service.receipts);
    deliveries.unsent.push_back(Claim::Receipt {
        ticket: 0,
        receipt: 7,
    });
    pop(&mut deliveries, 1, Duration::from_secs(1));
    deliveries.on_written(2 * REPLY_BYTES);
    deliveries.on_flushed(2, true);
    deliveries.poll(
        queue(2 * REPLY_BYTES, false),
        &service,
        Instant::now() + SILENCE_MAX,
    );
    assert!(!deliveries.has_receipts() && deliveries.awaits_reset());
    deliveries.give_up(false);
    assert!(deliveries.is_empty());
}
