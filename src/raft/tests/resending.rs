//! Data crosses a slow link once, and lost data is sent again.

use std::collections::VecDeque;

use super::super::{Envelope, Message, NodeId};
use super::snapshots::{is_there, lagging};
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};

/// The index of the first entry or the number of the chunk that a message carries.
fn data(envelope: &Envelope) -> Option<u64> {
    match &envelope.message {
        Message::AppendEntries(request) => request.entries.first().map(|entry| entry.id.index.0),
        Message::InstallSnapshot(request) => Some(request.chunk),
        _ => None,
    }
}

/// Lets server 3 catch up over an ordered link on which each message with data takes three election timeouts, and
/// heartbeats overtake. The first copy of `lost` is dropped. Returns all data that was sent.
fn catch_up_slowly(mut world: World, mut lost: Option<u64>) -> Vec<u64> {
    let (mut link, mut sent) = (VecDeque::new(), Vec::new());
    for step in 1..5000 {
        while !world.network.is_empty() {
            let envelope = world.network.remove(0);
            let is_bulk = matches!(
                envelope.message,
                Message::AppendEntries(_) | Message::InstallSnapshot(_)
            );
            if is_bulk && envelope.to == NodeId(3) {
                sent.extend(data(&envelope));
                if lost.take_if(|lost| data(&envelope) == Some(*lost)).is_none() {
                    link.push_back(envelope);
                }
            } else {
                world.arrive(envelope);
            }
        }
        if is_there(&world) {
            return sent;
        }
        if step % (3 * ELECTION_TIMEOUT_MS / HEARTBEAT_INTERVAL_MS) == 0
            && let Some(envelope) = link.pop_front()
        {
            world.arrive(envelope);
        }
        while link.front().is_some_and(|envelope| data(envelope).is_none()) {
            world.arrive(link.pop_front().unwrap());
        }
        world.tick(HEARTBEAT_INTERVAL_MS);
    }
    panic!("server 3 has not caught up after {sent:?}");
}

fn with_three_entries_in_flight() -> World {
    let mut world = World::with_leader(3);
    for _ in 0..3 {
        world.propose(1, &"x".repeat(300)).unwrap();
    }
    world
}

#[test]
fn trap_3_27_a_large_entry_in_flight_is_not_resent() {
    assert_eq!(catch_up_slowly(with_three_entries_in_flight(), None), [2, 3, 4]);
}

#[test]
fn a_probe_in_flight_is_not_resent() {
    let mut world = with_three_entries_in_flight();
    world.network.retain(|envelope| envelope.to != NodeId(3));
    world.connect(1, 3);
    assert_eq!(catch_up_slowly(world, None), [2, 3, 4]);
}

#[test]
fn a_lost_entry_is_resent_once() {
    assert_eq!(
        catch_up_slowly(with_three_entries_in_flight(), Some(4)),
        [2, 3, 4, 4]
    );
}

#[test]
fn only_a_lost_chunk_is_resent() {
    let sent = catch_up_slowly(lagging(30), None);
    assert!(sent.len() > 4 && sent.is_sorted_by(|a, b| a < b), "{sent:?}");
    for lost in [0, sent.len() - 1] {
        let mut expected = sent.clone();
        expected.insert(lost, sent[lost]);
        assert_eq!(catch_up_slowly(lagging(30), Some(sent[lost])), expected);
    }
}
