//! What happens to offers on slow and failed nodes.

use super::*;
use crate::node::context::OpenLog;

impl World {
    fn log_end(&mut self) -> u64 {
        self.machine(1).raft().log().last().index.0
    }

    /// Lets the paused disks take this long for one sync, while a further write waits for the next.
    fn sync_slowly(&mut self, ms: u64) {
        self.burst(1, "INCR n");
        self.pass(ms);
        for (replica, effects) in self.nodes.values_mut() {
            if std::mem::take(&mut effects.persisting) {
                replica.on_persisted();
            }
        }
        self.settle();
    }

    /// Settles the offer that the last entry will make to the leader's only waiter. No node does that: it
    /// shows what waiting for the commit of the push prevents.
    fn settle_in_the_same_batch(&mut self) {
        let (replica, effects) = self.nodes.get_mut(&1).unwrap();
        let waiter = replica.cx.store.waiters().of_node(1).next().unwrap();
        let store = replica
            .scripts
            .end_of_log(&replica.cx, &replica.services, effects);
        let id = store.unwrap().waiters().offer_of(waiter).unwrap();
        assert!(replica.cx.raft.commit_index().0 < id.index);
        OpenLog::interrupting(&mut replica.cx)
            .propose(kv::SettleOffer { id })
            .unwrap();
    }
}

#[test]
fn a_leader_that_cannot_commit_takes_no_job_for_its_own_waiter() {
    for (is_early, left) in [(false, "job"), (true, "")] {
        let mut world = start();
        let mut worker = world.block(1, "BLPOP q 0");
        world.pass(100);
        world.loses = |envelope| envelope.to == NodeId(1);
        world.pass(100);
        let mut producer = Client(submit(&mut world, 2, parse("RPUSH q job")));
        world.carry(2);
        if is_early {
            world.settle_in_the_same_batch();
        }
        world.pass(100);
        world.cut = vec![1];
        let leader = world.wait_for_leader();
        world.pass(1000);
        assert_eq!([producer.text(), worker.text()], ["1", "waits"]);
        assert_eq!(world.text(leader, "LRANGE q 0 -1"), left);
    }
}

#[test]
fn a_worker_that_leaves_while_the_push_waits_for_the_disks_takes_no_job() {
    for (nodes, is_early, left) in [(1, false, "job"), (3, false, "job"), (1, true, ""), (3, true, "")] {
        let mut world = if nodes == 1 {
            World::with_leader(1, |_| {}).0
        } else {
            start()
        };
        let worker = world.block(1, "BLMOVE q running LEFT RIGHT 0");
        world.pass(100);
        world.paused_disks = vec![1, 2, 3];
        let mut producer = Client(submit(&mut world, 1, parse("RPUSH q job")));
        if is_early {
            world.settle_in_the_same_batch();
        }
        world.pass(300);
        drop(worker);
        world.paused_disks.clear();
        world.pass(2000);
        assert_eq!([producer.text(), world.text(1, "LRANGE q 0 -1")], ["1", left]);
    }
}

#[test]
fn a_silent_waiter_delays_only_the_blocking_consumers_of_its_keys() {
    let mut world = continue_elsewhere("BLPOP q 0", false, "RPUSH q 1 2 3");
    let mut consumers = ["BLPOP q 0.01", "BLPOP q 0"].map(|line| world.block(1, line));
    for (line, expected) in [
        ("RPOP q", "3"),
        ("LLEN q", "1"),
        ("RPUSH p x", "1"),
        ("BLPOP p 0", "p x"),
    ] {
        assert_eq!(world.block(1, line).text(), expected, "{line}");
    }
    assert_eq!(consumers.each_mut().map(Client::text), ["waits"; 2]);
    world.pass(1000);
    assert_eq!(consumers.each_mut().map(Client::text), ["q 1", "q 2"]);
}

#[test]
fn the_waiters_behind_a_silent_one_get_the_first_elements() {
    let mut world = start();
    let mut clients = [3, 2, 1].map(|node| world.block(node, "BLMOVE q running LEFT RIGHT 0"));
    world.cut = vec![3];
    world.text(1, "RPUSH q 1 2 3");
    world.pass(1000);
    assert_eq!(clients.each_mut().map(Client::text), ["waits", "1", "2"]);
    assert_eq!(world.text(1, "LRANGE running 0 -1"), "1 2");
    world.pass(10_000);
    let error = clients[0].text();
    assert!(
        error.starts_with("CLUSTERDOWN") && !error.contains("nothing was popped"),
        "{error}"
    );
}

#[test]
fn a_pop_does_not_pass_an_offer_that_its_node_has_not_seen() {
    let mut world = start();
    let _silent = world.block(3, "BLMOVE p q LEFT LEFT 0");
    world.text(1, "RPUSH q old");
    world.cut = vec![3];
    submit(&mut world, 1, parse("RPUSH p moved"));
    assert_eq!(world.soon(1, "BLPOP q 0"), "q old");
    assert_eq!(world.text(1, "LRANGE p 0 -1"), "moved");
}

#[test]
fn a_backlog_behind_offers_takes_one_entry_for_each_pop() {
    const JOBS: u64 = 600;
    let (mut world, nodes) = (start(), [1, 2, 3, 1, 2, 3, 2, 2]);
    let mut workers = nodes.map(|node| world.block(node, "BLPOP q 0"));
    world.pass(100);
    let (before, mut received) = (world.log_end(), 0);
    submit(
        &mut world,
        1,
        parse(&format!("RPUSH q{}", " x".repeat(JOBS as usize))),
    );
    // No time passes, so no worker depends on a heartbeat.
    for _ in 0..10 * JOBS {
        world.round();
        for (n, worker) in workers.iter_mut().enumerate() {
            if worker.text() == "q x" {
                received += 1;
                *worker = Client(submit(
                    &mut world,
                    nodes[n],
                    parse("BLPOP q 0").blocking(n as u64),
                ));
            }
        }
    }
    let entries = world.log_end() - before;
    assert!(
        received == JOBS && entries < JOBS + 30,
        "{received} jobs in {entries} entries"
    );
}

#[test]
fn a_held_command_takes_its_turn_among_the_offers_of_further_pushes() {
    let mut world = start();
    let _movers = [2, 3].map(|node| world.block(node, "BLMOVE p q LEFT RIGHT 0"));
    world.holds_calls = true;
    world.burst(1, "RPUSH p 1");
    let mut client = world.block(1, "BLPOP q 0");
    world.burst(1, "RPUSH p 2");
    assert_eq!(world.text(1, "LRANGE q 0 -1"), "2");
    world.holds_calls = false;
    world.settle();
    assert_eq!(client.text(), "q 1");
}

#[test]
fn the_leader_gives_up_a_wait_before_its_node_does() {
    let mut world = start();
    let mut client = world.block(3, "BLPOP q 0");
    world.pass(100);
    world.cut = vec![3];
    world.pass(7600);
    assert_eq!(client.text(), "waits");
    assert!(world.machine(1).cx.store.waiters().is_empty());
}

#[test]
fn a_move_times_out_only_once_the_leader_cannot_run_it() {
    for (cut_ms, push, expected) in [
        (2000, "RPUSH other 1", ""),
        (2000, "RPUSH q 1", "1"),
        (12_000, "RPUSH q 1", "CLUSTERDOWN"),
    ] {
        let mut world = start();
        let mut client = world.block(3, "BLMOVE q running LEFT RIGHT 1");
        world.pass(100);
        world.cut = vec![3];
        world.pass(1900);
        assert_eq!(client.text(), "waits");
        world.text(1, push);
        world.pass(cut_ms - 1900);
        world.cut.clear();
        world.pass(3000);
        assert_eq!(client.text().split(' ').next(), Some(expected), "{push}");
        assert!(world.machine(1).cx.store.waiters().is_empty());
    }
}

#[test]
fn a_move_does_not_time_out_while_its_element_waits_for_the_disks() {
    let mut world = start();
    world.paused_disks = vec![1, 2, 3];
    let mut client = world.block(2, "BLMOVE q running LEFT RIGHT 0.1");
    world.burst(1, "RPUSH q job");
    world.pass(1500);
    world.paused_disks.clear();
    world.pass(100);
    assert_eq!(client.text(), "job");
}

#[test]
fn a_wait_on_slow_disks_ends_within_two_writes_of_its_timeout() {
    let mut world = start();
    world.text(1, "XGROUP CREATE s g $ MKSTREAM");
    world.paused_disks = vec![1, 2, 3];
    let mut clients = Vec::new();
    for line in [
        "BLMOVE q running LEFT RIGHT 1",
        "BRPOPLPUSH q running 1",
        "BRPOP q 1",
        "BLMPOP 1 1 q LEFT",
        "BZPOPMIN z 1",
        "XREADGROUP GROUP g c BLOCK 1000 STREAMS s >",
    ] {
        clients.extend([1, 2].map(|node| (node, line, world.block(node, line))));
    }
    // A write waits for the sync in progress, and then for its own.
    (0..4).for_each(|_| world.sync_slowly(1500));
    for (node, line, mut client) in clients {
        assert_eq!(client.text(), "", "node {node}: {line}");
    }
    world.paused_disks.clear();
    world.burst(1, "RPUSH q job");
    assert_eq!(world.machine(1).cx.store.waiters().counts().offers, 0);
    assert_eq!(world.text(1, "LRANGE q 0 -1"), "job");
}

#[test]
fn a_move_does_not_rely_on_a_withdrawal_that_was_lost_with_its_leader() {
    let mut world = start();
    let mut clients = [2, 3].map(|node| world.block(node, "BLMOVE q running LEFT RIGHT 0.2"));
    world.pass(100);
    world.loses =
        |envelope| envelope.from == NodeId(1) && matches!(envelope.message, raft::Message::AppendEntries(_));
    world.burst(1, "INCR n");
    world.pass(400);
    assert_eq!(clients.each_mut().map(Client::text), ["waits"; 2]);
    (world.cut, world.holds_calls) = (vec![1], true);
    let leader = world.wait_for_leader();
    world.pass(100);
    // The follower has applied another entry at the index that it got, and the new leader still has its waiter.
    let follower = &mut clients[usize::from(leader == 2)];
    assert_eq!(follower.text(), "waits");
    world.burst(leader, "RPUSH q job");
    world.holds_calls = false;
    world.pass(100);
    assert_eq!(follower.text(), "job");
}

#[test]
fn the_leader_names_a_follower_that_keeps_accepting_late() {
    let mut world = start();
    for (delay_ms, slow) in [(80, None), (80, None), (80, Some(3)), (0, None)] {
        let mut client = world.block(3, "BLPOP q 0");
        world.holds_calls = true;
        world.burst(1, "RPUSH q job");
        world.pass(delay_ms);
        world.holds_calls = false;
        world.settle();
        assert_eq!(client.text(), "q job");
        assert_eq!(world.machine(1).resources().slow_to_accept, slow.as_slice());
    }
}

#[test]
fn a_new_leader_offers_nothing_to_its_silent_predecessor() {
    let mut world = start();
    let _silent = world.block(1, "BLPOP q 0");
    world.pass(100);
    world.cut = vec![1];
    let leader = world.wait_for_leader();
    world.burst(leader, "RPUSH q 1 2; LPOP q");
    assert_eq!(world.text(leader, "LRANGE q 0 -1"), "2");
}

#[test]
#[ignore = "slow"]
fn a_pause_of_all_disks_at_any_step_loses_no_element_and_fails_no_waiter() {
    for rounds in 0..8 {
        let mut world = start();
        for (replica, _) in world.nodes.values_mut() {
            (
                replica.cx.options.request_timeout_ms,
                replica.cx.options.disk_wait_ms,
            ) = (4000, 56_000);
        }
        let mut clients = Vec::from([1, 2, 3].map(|node| world.block(node, "BLPOP q 2")));
        world.pass(100);
        submit(&mut world, 1, parse("RPUSH q a b c d e"));
        (0..rounds).for_each(|_| _ = world.round());
        world.paused_disks = vec![1, 2, 3];
        clients.extend([world.block(1, "BLPOP q 2"), world.block(2, "BLPOP q 0")]);
        world.pass(10_000);
        world.paused_disks.clear();
        world.pass(1000);
        let mut texts: Vec<String> = clients.iter_mut().map(Client::text).collect();
        texts.push(world.text(1, "LRANGE q 0 -1"));
        let mut jobs: Vec<&str> = texts.iter().flat_map(|text| text.split_whitespace()).collect();
        jobs.retain(|word| *word != "q");
        jobs.sort_unstable();
        assert_eq!(
            jobs,
            ["a", "b", "c", "d", "e"],
            "after {rounds} rounds: {texts:?}"
        );
    }
}

#[test]
fn a_node_that_is_behind_delays_other_consumers_once() {
    let mut world = start();
    // It answers heartbeats, but stores and applies nothing.
    world.loses = |envelope| {
        let has_entries =
            matches!(&envelope.message, raft::Message::AppendEntries(append) if !append.entries.is_empty());
        has_entries && envelope.to == NodeId(3)
    };
    let (mut behind, mut delayed) = (Vec::new(), 0);
    for job in 0..5 {
        behind.push(world.block(3, "BRPOP q 0"));
        let mut healthy = world.block(2, "BRPOP q 0");
        world.text(1, &format!("LPUSH q {job}"));
        delayed += usize::from(healthy.text() == "waits");
        world.pass(1000);
    }
    assert_eq!(delayed, 1);
    world.loses = |_| false;
    world.pass(1000);
    let mut recovered = world.block(3, "BRPOP r 0");
    world.text(1, "LPUSH r job");
    assert_eq!(recovered.text(), "r job");
}

#[test]
#[ignore = "slow"]
fn a_waiter_whose_offer_was_undone_keeps_waiting_beside_a_key_of_another_type() {
    let mut world = start();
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
    // As in Redis 7.4, an element makes the whole command run again.
    assert!(client.text().starts_with("WRONGTYPE"));
}
