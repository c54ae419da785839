//! What only feature level 5 does.

use super::*;

#[test]
fn a_script_follows_a_waiter_unless_its_client_cannot_know_of_the_push() {
    let [push, pop] = [
        "return redis.call('RPUSH', 'q', 'a', 'b')",
        "return redis.call('LPOP', 'q')",
    ];
    for (is_pipelined, popped, served) in [(true, "b", "q a"), (false, "a", "q b")] {
        let mut world = start_at(5);
        let mut client = world.poll(2, "BLPOP q 5");
        submit(&mut world, 1, eval(push));
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let (replica, effects) = world.nodes.get_mut(&1).unwrap();
        match is_pipelined {
            true => replica.submit_pipelined(vec![(7, eval(pop))], answers, effects),
            false => replica.submit_any(vec![(7, eval(pop))], answers, effects),
        }
        world.pass(50);
        assert_eq!(
            (answer(&mut inbox), client.text()),
            (Some(value(popped)), served.into())
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_waiter_whose_offer_was_undone_ignores_a_key_of_another_type() {
    let mut world = start_at(5);
    let mut client = world.block(2, "BLPOP text q 0");
    world.pass(100);
    // The acceptance arrives after the leader has undone the offer, and another client has taken the element.
    world.holds_calls = true;
    world.burst(1, "SET text v; RPUSH q x");
    world.pass(4100);
    world.burst(1, "DEL q");
    world.pass(200);
    world.holds_calls = false;
    world.pass(500);
    assert_eq!(client.text(), "waits");
    world.burst(1, "RPUSH q y");
    world.pass(100);
    assert_eq!(client.text(), "q y");
}

#[test]
fn a_move_whose_node_is_cut_off_moves_nothing() {
    let wait = "BLMOVE q running LEFT RIGHT 0";
    for ends_first in [false, true] {
        let mut world = continue_elsewhere(5, wait, ends_first, "RPUSH q 1 2 3");
        assert_eq!(world.text(2, "LLEN running"), "0");
        for job in ["1", "2", "3"] {
            assert_eq!([world.soon(1, wait), world.text(1, "LPOP running")], [job; 2]);
        }
    }
}

#[test]
fn a_silent_waiter_delays_writes_only_if_one_needs_its_element_and_only_once() {
    let mut world = continue_elsewhere(5, "BLPOP q 0", false, "RPUSH q 1 2 3");
    let mut replies = |lines: [&str; 2], ms| {
        let inboxes = lines.map(|line| submit(&mut world, 1, parse(line)));
        world.settle();
        world.pass(ms);
        inboxes.map(|inbox| Client(inbox).text())
    };
    assert_eq!(replies(["RPUSH q 4", "INCR n"], 0), ["4", "1"]);
    assert_eq!(replies(["LPOP q", "INCR n"], 260), ["1", "2"]);
    assert_eq!(replies(["LPOP q", "INCR n"], 0), ["2", "3"]);
}

#[test]
fn a_write_behind_a_push_waits_for_no_commit_if_the_waiter_is_on_the_leader() {
    let mut world = start_at(5);
    let mut client = world.block(1, "BLPOP q 0");
    world.pass(100);
    let before = world.machine(1).raft().log().last().index.0;
    world.cut = vec![2, 3];
    world.burst(1, "RPUSH q x; DEL q");
    assert_eq!(world.machine(1).raft().log().last().index.0, before + 3);
    world.cut.clear();
    world.pass(1500);
    assert_eq!(client.text(), "q x");
}

#[test]
fn a_timeout_takes_an_element_that_a_silent_waiter_has_not() {
    let mut world = continue_elsewhere(5, "BLPOP q 0", false, "RPUSH q a");
    assert_eq!(world.soon(2, "BLPOP q 0.01"), "q a");
}

#[test]
fn a_read_behind_a_push_waits_for_the_waiter_but_not_for_a_silent_one() {
    for (cut, expected) in [(vec![], "0"), (vec![3], "1")] {
        let mut world = start_at(5);
        let _client = world.block(3, "BLPOP q 0");
        world.pass(100);
        (world.cut, world.holds_calls) = (cut, true);
        world.burst(1, "RPUSH q x");
        let [mut length, mut other] =
            ["LLEN q", "LLEN p"].map(|line| Client(submit(&mut world, 1, parse(line))));
        world.pass(100);
        assert_eq!([length.text(), other.text()], ["waits", "0"]);
        world.holds_calls = false;
        world.pass(160);
        assert_eq!(length.text(), expected);
    }
}
