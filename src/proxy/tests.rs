//! A relay's bounds and deadlines, against scripted frames.

use bytes::{Bytes, BytesMut};

use super::relay::{OUTPUT_BYTES, Room};
use super::{Close, Leader, Outage, Relay, Step};
use crate::base::limits::{ALLOWANCE_BYTES, PROXY_HELD_MAX_BYTES, PROXY_PATIENCE_MS};
use crate::base::rng::Rng;
use crate::net::SendQueue;
use crate::wire::link::{Change, Checkpoint, Frame, GREETING, ToNode, ToProxy, WINDOW_BYTES};

const REQUEST: &[u8] = b"INCR n\n";
const NO_LEADER: Result<Leader, Outage> = Err(Outage::NoLeader);
const FULL: Room = Room {
    is_scarce: true,
    lacks_turn: false,
    is_full: true,
};

fn leader(term: u64) -> Leader {
    Leader {
        cluster_id: [1; 16],
        term,
        applied: 100 * term,
        members: 0,
    }
}

fn frame(fill: impl FnOnce(&mut ToProxy)) -> BytesMut {
    let (mut frame, mut bytes) = (ToProxy::default(), BytesMut::new());
    fill(&mut frame);
    frame.put(&mut bytes);
    bytes
}

fn receive(relay: &mut Relay, fill: impl FnOnce(&mut ToProxy)) {
    relay.on_frames(&frame(fill), 0).unwrap();
}

/// Answers the requests for reports, and returns the other steps.
fn steps(relay: &mut Relay, now_ms: u64, leader: Result<Leader, Outage>) -> Vec<Step> {
    let mut steps = Vec::new();
    while !matches!(steps.last(), Some(Step::Finish(_))) {
        match relay.advance(now_ms, leader) {
            Some(Step::Report) => relay.report(SendQueue::default()),
            Some(step) => steps.push(step),
            None => break,
        }
    }
    steps
}

fn sent(relay: &mut Relay) -> Vec<ToNode> {
    let mut bytes = BytesMut::from(relay.frames().strip_prefix(GREETING).unwrap_or(relay.frames()));
    relay.on_sent(relay.frames().len());
    std::iter::from_fn(|| ToNode::take(&mut bytes).unwrap()).collect()
}

/// A relay whose link in term 1 has sent one request.
fn in_flight() -> Relay {
    let mut relay = Relay::new([7; 16]);
    relay.on_input(REQUEST);
    assert_eq!(steps(&mut relay, 0, Ok(leader(1))), [Step::Dial(0)]);
    assert!(sent(&mut relay).iter().all(|frame| frame.input.is_empty()));
    receive(&mut relay, |frame| {
        (frame.window, frame.checkpoint) = (WINDOW_BYTES as u32, Some(Checkpoint::default()))
    });
    assert_eq!(steps(&mut relay, 0, Ok(leader(1))), []);
    assert_eq!(sent(&mut relay)[0].input, REQUEST);
    relay
}

#[test]
fn output_without_a_checkpoint_is_dropped_and_the_floor_stays() {
    let mut relay = in_flight();
    receive(&mut relay, |frame| frame.output = ":1\r\n".into());
    assert_eq!(steps(&mut relay, 0, Ok(leader(2))), [Step::HangUp, Step::Dial(1)]);
    let opening = sent(&mut relay).remove(0).opening.unwrap();
    assert_eq!(
        (opening.sent, opening.checkpoint.floor),
        (REQUEST.len() as u64, 100)
    );
    assert_eq!(relay.output(), b"");
}

#[test]
fn only_a_reply_beyond_the_largest_value_streams_and_cannot_resume() {
    let mut relay = in_flight();
    for _ in 0..PROXY_HELD_MAX_BYTES >> 20 {
        receive(&mut relay, |frame| frame.output = vec![0; 1 << 20].into());
    }
    assert!(relay.wants_frames() && relay.output().is_empty());
    assert_eq!(relay.bytes() >> 20, PROXY_HELD_MAX_BYTES >> 20);
    receive(&mut relay, |frame| frame.output = vec![0].into());
    assert!(!relay.wants_frames());
    relay.on_written(PROXY_HELD_MAX_BYTES + 1);
    assert_eq!(
        steps(&mut relay, 0, Ok(leader(2))),
        [Step::HangUp, Step::Finish(Close::CannotResume)]
    );
}

#[test]
fn a_long_outage_gives_an_error_only_if_nothing_was_sent() {
    let (mut idle, mut new, mut old) = (Relay::new([7; 16]), Relay::new([7; 16]), in_flight());
    new.on_input(REQUEST);
    old.on_link_lost();
    for relay in [&mut idle, &mut new, &mut old] {
        assert_eq!(steps(relay, 0, NO_LEADER), []);
        assert_eq!(steps(relay, PROXY_PATIENCE_MS - 1, NO_LEADER), []);
    }
    assert_eq!(
        (idle.deadline_ms(), new.deadline_ms()),
        (None, Some(PROXY_PATIENCE_MS))
    );
    assert_eq!(
        steps(&mut old, PROXY_PATIENCE_MS, NO_LEADER),
        [Step::Finish(Close::NoLeader)]
    );
    steps(&mut new, PROXY_PATIENCE_MS, NO_LEADER);
    assert!(new.output().starts_with(b"-CLUSTERDOWN none of the nodes"));
}

#[test]
fn a_client_that_never_reads_is_closed_in_bounded_memory() {
    let mut relay = in_flight();
    relay.room = FULL;
    receive(&mut relay, |frame| {
        frame.output = vec![0; ALLOWANCE_BYTES + 1].into()
    });
    while relay.wants_input() {
        relay.on_input(&[b'\n'; 1000]);
        steps(&mut relay, 0, Ok(leader(1)));
        assert!(relay.bytes() < 3 * ALLOWANCE_BYTES + WINDOW_BYTES);
    }
    steps(&mut relay, PROXY_PATIENCE_MS, Ok(leader(1)));
    relay.on_link_lost();
    assert_eq!(
        steps(&mut relay, PROXY_PATIENCE_MS, Ok(leader(1))),
        [Step::Finish(Close::Stalled)]
    );
}

#[test]
fn a_frozen_leader_without_a_successor_is_an_outage() {
    let mut relay = in_flight();
    steps(&mut relay, 0, NO_LEADER);
    assert_eq!(
        steps(&mut relay, PROXY_PATIENCE_MS, NO_LEADER),
        [Step::HangUp, Step::Finish(Close::NoLeader)]
    );
}

#[test]
fn the_last_write_of_a_closed_client_runs_unless_it_was_delayed() {
    for end in [Relay::on_input_ended, Relay::on_client_gone] {
        let mut relay = Relay::new([7; 16]);
        steps(&mut relay, 0, Ok(leader(1)));
        assert_eq!(steps(&mut relay, 0, Ok(leader(2))), [Step::HangUp]);
        relay.on_input(REQUEST);
        end(&mut relay);
        assert_eq!(steps(&mut relay, 0, Ok(leader(2))), [Step::Dial(1)]);
        receive(&mut relay, |frame| frame.window = WINDOW_BYTES as u32);
        steps(&mut relay, 0, Ok(leader(2)));
        assert!(
            sent(&mut relay)
                .iter()
                .any(|frame| frame.input == REQUEST && frame.ends)
        );
        assert_eq!(
            steps(&mut relay, 0, Ok(leader(3))),
            [Step::HangUp, Step::Finish(Close::ByClient)]
        );
    }
}

#[test]
fn a_queued_link_has_no_deadline_and_sends_nothing_for_a_client_that_has_given_up() {
    let mut relay = Relay::new([7; 16]);
    steps(&mut relay, 0, Ok(leader(1)));
    steps(&mut relay, 0, Ok(leader(2)));
    assert_eq!(steps(&mut relay, 1000, Ok(leader(2))), [Step::Dial(1)]);
    relay.set_queued(true, 1000);
    assert_eq!(relay.deadline_ms(), None);
    relay.on_input(REQUEST);
    relay.set_queued(true, 1000);
    relay.on_input_ended();
    assert_eq!(
        steps(&mut relay, 2000, Ok(leader(2))).first(),
        Some(&Step::HangUp)
    );
}

#[test]
fn a_proxy_that_stops_during_a_failover_resumes_only_the_requests_in_flight() {
    let mut relay = in_flight();
    relay.stop();
    relay.on_input(b"DEL n\n");
    assert_eq!(steps(&mut relay, 0, NO_LEADER), []);
    assert_eq!(steps(&mut relay, 0, Ok(leader(2))), [Step::HangUp, Step::Dial(1)]);
    receive(&mut relay, |frame| {
        (frame.window, frame.checkpoint) = (WINDOW_BYTES as u32, Some(Checkpoint::default()))
    });
    steps(&mut relay, 0, Ok(leader(2)));
    let last = sent(&mut relay).pop().unwrap();
    assert!(last.input == REQUEST && !last.ends);
    receive(&mut relay, |frame| frame.checkpoint = Some(Checkpoint::default()));
    steps(&mut relay, 0, Ok(leader(2)));
    assert!(sent(&mut relay).pop().unwrap().ends);
}

#[test]
fn the_node_hears_of_a_slow_readers_progress() {
    let mut relay = in_flight();
    receive(&mut relay, |frame| {
        (frame.output, frame.checkpoint) = (vec![0; 3 * OUTPUT_BYTES].into(), Some(Checkpoint::default()))
    });
    for round in 1..=3 {
        relay.on_written(1000);
        assert!(relay.wants_frames());
        receive(&mut relay, |frame| frame.output = vec![0; 1000].into());
        assert!(!relay.wants_frames());
        assert_eq!(steps(&mut relay, round * PROXY_PATIENCE_MS, Ok(leader(1))), []);
        let report = sent(&mut relay).pop().unwrap().report.unwrap();
        assert_eq!((report.delivered_bytes, report.is_paused), (round * 1000, true));
    }
}

#[test]
fn only_output_that_precedes_a_reset_can_have_been_read_without_an_acknowledgement() {
    for (closes_first, written, sent_bytes) in [(false, 10, 10), (false, 0, 0), (true, 10, 0)] {
        let mut relay = in_flight();
        if closes_first {
            relay.on_input_ended();
        }
        receive(&mut relay, |frame| {
            (frame.output, frame.checkpoint) = (vec![0; 10].into(), Some(Checkpoint::default()))
        });
        relay.on_written(written);
        relay.on_client_gone();
        relay.report(SendQueue {
            unacknowledged_bytes: written as u64,
            ..SendQueue::default()
        });
        let report = sent(&mut relay).pop().unwrap().report.unwrap();
        assert_eq!((report.delivered_bytes, report.sent_bytes), (0, sent_bytes));
    }
}

#[test]
fn a_client_whose_close_would_be_hidden_does_not_resume() {
    let mut relay = in_flight();
    relay.on_link_lost();
    relay.room = FULL;
    relay.on_input(&[b'\n'; ALLOWANCE_BYTES]);
    assert_eq!(
        steps(&mut relay, 0, Ok(leader(2))),
        [Step::Finish(Close::NoLeader)]
    );
}

#[test]
fn a_client_without_the_turn_waits_beyond_its_allowance_unless_its_link_is_lost() {
    let mut relay = in_flight();
    relay.room.lacks_turn = true;
    assert!(relay.wants_input() && relay.wants_frames() && !relay.needs_turn());
    receive(&mut relay, |frame| frame.output = vec![0; ALLOWANCE_BYTES].into());
    relay.on_input(&[b'\n'; ALLOWANCE_BYTES]);
    assert!(!relay.wants_input() && !relay.wants_frames() && relay.output().is_empty());
    assert_eq!(steps(&mut relay, 0, Ok(leader(2))), [Step::HangUp, Step::Dial(1)]);
    assert!(relay.wants_input() && relay.wants_frames());
}

#[test]
fn a_corrupt_frame_never_makes_a_relay_send_other_input() {
    let mut rng = Rng::new(1);
    for _ in 0..2000 {
        let (mut relay, offset) = (in_flight(), REQUEST.len() as u64);
        let mut bytes = frame(|frame| {
            frame.output = ":1\r\n".into();
            frame.changes.push(Change {
                key: "k".into(),
                value: Some(Bytes::new()),
                is_prefix: true,
            });
            frame.checkpoint = Some(Checkpoint {
                answered: 1,
                offset,
                kept: offset,
                ..Checkpoint::default()
            });
        });
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] = rng.next_u64() as u8;
        if relay.on_frames(&bytes, 0).is_err() {
            relay.on_link_lost();
        }
        relay.on_input(b"PING\n");
        steps(&mut relay, 0, Ok(leader(1)));
        assert!(
            sent(&mut relay)
                .iter()
                .all(|frame| frame.input.is_empty() || frame.input == "PING\n")
        );
    }
}
