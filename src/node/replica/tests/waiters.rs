//! The cluster's order of blocked clients, and what happens to it during faults. Node 1 leads.

mod delivery;
mod offers;

use std::sync::Arc;

use super::scripts::{call, cluster, command, eval, run_worker, submit};
use super::*;
use crate::kv::reply_text as text;
use crate::kv::{DbIndex, Error, Mutation, SetUser, Write};
use crate::node::api::{Permit, Task, Tasks};
use crate::node::context::Local;
use crate::node::requests::BlockedCommand;

struct Client(mpsc::UnboundedReceiver<Answer>);

impl Client {
    fn text(&mut self) -> String {
        answer(&mut self.0).map_or("waits".into(), |reply| text(&reply))
    }
}

fn parse(line: &str) -> Task {
    command(&line.split(' ').collect::<Vec<_>>())
}

fn start() -> World {
    let mut world = World::new(3, |options| {
        (options.max_pending, options.request_timeout_ms) = (1000, 8000)
    });
    world.wait_for_leader();
    world.pass(200);
    world.transfer_to(1);
    world.pass(100);
    world
}

impl World {
    fn block(&mut self, node: u64, line: &str) -> Client {
        self.block_as(self.now.ticks.0, node, line)
    }

    fn block_as(&mut self, client: u64, node: u64, line: &str) -> Client {
        let inbox = submit(self, node, parse(line).blocking(client));
        self.settle();
        self.pass(10);
        Client(inbox)
    }

    /// A client that has just timed out and waits again, so that the leader defers it.
    fn poll(&mut self, node: u64, line: &str) -> Client {
        let client = self.now.ticks.0;
        let mut first = self.block_as(client, node, "BLPOP absent 0.001");
        self.pass(100);
        assert_eq!(first.text(), "");
        self.block_as(client, node, line)
    }

    fn text(&mut self, node: u64, line: &str) -> String {
        text(&call(self, node, parse(line)))
    }

    /// Sends the commands together, and delivers all messages without any time passing.
    fn burst(&mut self, node: u64, lines: &str) {
        lines
            .split("; ")
            .for_each(|line| drop(submit(self, node, parse(line))));
        self.settle();
    }
}

#[test]
fn the_longest_waiter_is_served_first_on_any_node_without_waiting_for_a_heartbeat() {
    for (wait, push, prefix) in [
        ("BLPOP q 0", "RPUSH q #", "q "),
        ("BLMOVE q done LEFT LEFT 0", "RPUSH q #", ""),
        ("BZMPOP 0 1 q MIN COUNT 5", "ZADD q 1 #", "q "),
        ("XREADGROUP GROUP g c# BLOCK 0 STREAMS s >", "XADD s # f v", "s "),
    ] {
        let mut world = start();
        world.text(1, "XGROUP CREATE s g $ MKSTREAM");
        let clients = [3, 1, 2, 2, 1, 3].map(|node| world.block(node, &wait.replace('#', &node.to_string())));
        for (n, mut client) in (1..).zip(clients) {
            world.burst(1 + n % 3, &push.replace('#', &n.to_string()));
            let reply = client.text();
            assert!(
                reply.starts_with(&format!("{prefix}{n}")),
                "{wait}: {n} got {reply}"
            );
        }
    }
}

#[test]
fn a_push_serves_a_waiter_before_any_later_command() {
    for (wait, writes, expected) in [
        ("BLPOP q 5", "RPUSH q x; DEL q", "q x"),
        ("BLPOP q 5", "RPUSH q x; LPOP q", "q x"),
        ("BZPOPMIN q 5", "ZADD q 1 x; FLUSHALL", "q x 1"),
        (
            "XREAD BLOCK 5000 STREAMS s $",
            "XADD s 1 f a; XADD s 2 f b; DEL s",
            "s 1-0 f a",
        ),
        (
            "XREADGROUP GROUP g c BLOCK 5000 STREAMS s >",
            "XADD s 1 f a; DEL s",
            "s 1-0 f a",
        ),
    ] {
        for node in [1, 2] {
            let mut world = start();
            world.text(1, "XGROUP CREATE s g $ MKSTREAM");
            let mut client = world.poll(node, wait);
            world.burst(1, writes);
            world.pass(100);
            assert_eq!(client.text(), expected, "{writes} on node {node}");
        }
    }
}

#[test]
fn polling_an_idle_cluster_takes_no_entries_and_leaves_no_waiter_behind() {
    let (mut world, mut ends) = (start(), Vec::new());
    for _ in 0..4 {
        let mut clients = [1, 2, 3].map(|node| world.block_as(0, node, "BRPOP q 1"));
        world.pass(1200);
        assert_eq!(clients.each_mut().map(Client::text), [""; 3]);
        ends.push(world.machine(1).raft().log().last());
    }
    assert_eq!(ends[1..], [ends[0]; 3]);
    world.text(3, "RPUSH q a");
    assert_eq!(world.machine(1).cx.store.waiters().counts().offers, 0);
}

#[test]
fn logged_and_deferred_waiters_keep_their_order_under_a_new_leader() {
    let mut world = start();
    let logged = [3, 1].map(|node| world.block(node, "BLPOP q 60"));
    let _first_waits = [1, 2, 3].map(|node| world.block_as(0, node, "BLPOP q 0.001"));
    world.pass(100);
    let deferred = [3, 2, 1].map(|node| world.block_as(0, node, "BLPOP q 60"));
    assert_eq!(world.machine(1).cx.store.waiters().of_node(2).count(), 0);
    world.transfer_to(2);
    world.text(2, "RPUSH q a b c d e");
    let replies = logged.into_iter().chain(deferred).map(|mut client| client.text());
    assert_eq!(replies.collect::<Vec<_>>(), ["q a", "q b", "q c", "q d", "q e"]);
}

#[test]
fn the_waiters_of_an_isolated_node_swallow_nothing_and_wait_on_when_it_returns() {
    let mut world = start();
    let [mut isolated, mut other] = [3, 2].map(|node| world.block(node, "BLPOP q 0"));
    world.cut = vec![3];
    world.text(1, "RPUSH q a");
    world.pass(2100);
    assert_eq!(other.text(), "q a");
    world.cut.clear();
    world.pass(1500);
    assert_eq!(isolated.text(), "waits");
    world.burst(1, "RPUSH q b; DEL q");
    assert_eq!(isolated.text(), "q b");
}

#[test]
fn the_waiters_of_a_restarted_node_and_clients_that_have_left_swallow_nothing() {
    let mut world = start();
    let _dead = world.block(3, "BLPOP q 0");
    drop(world.block(2, "BLPOP q 0"));
    world.pass(100);
    world.restart(3);
    world.pass(100);
    world.text(1, "RPUSH q a b");
    assert_eq!(world.text(2, "LRANGE q 0 -1"), "a b");
    assert!(world.machine(1).cx.store.waiters().is_empty());
}

#[test]
fn a_paused_node_gets_an_element_whose_key_expires_meanwhile() {
    for pause_ms in [1300, 3500] {
        let mut world = start();
        let mut client = world.block(3, "BLPOP signal 0");
        world.cut = vec![3];
        call(
            &mut world,
            1,
            eval("redis.call('LPUSH', 'signal', 1) redis.call('PEXPIRE', 'signal', 1000)"),
        );
        world.pass(pause_ms);
        world.cut.clear();
        world.pass(1500);
        assert_eq!(client.text(), "signal 1", "{pause_ms}");
    }
}

#[test]
fn a_timeout_needs_no_leader_and_loses_no_element() {
    let mut world = start();
    let mut client = world.block(3, "BLPOP q 0.2");
    world.pass(100);
    world.cut = vec![3];
    world.text(1, "RPUSH q a");
    world.pass(400);
    assert_eq!(client.text(), "");
    world.cut.clear();
    world.pass(1500);
    assert_eq!(world.text(2, "LRANGE q 0 -1"), "a");
}

#[test]
fn a_follower_that_lags_reports_a_wrong_type_and_finds_an_element() {
    for (write, expected) in [("SET q text", "WRONGTYPE"), ("RPUSH q a", "q a")] {
        let mut world = start();
        world.burst(1, write);
        let mut client = world.block(2, "BLPOP q 0.001");
        world.pass(200);
        assert!(client.text().starts_with(expected), "{write}");
    }
}

#[test]
fn a_key_that_gets_another_type_right_after_the_wait_began_is_no_error() {
    let mut world = start();
    let mut client = world.block(2, "BLPOP q 0.1");
    world.burst(1, "SET q text");
    world.pass(200);
    assert_eq!(client.text(), "");
}

#[test]
fn a_blocking_group_read_resets_the_idle_time() {
    let mut world = start();
    world.burst(1, "XGROUP CREATE s g $ MKSTREAM; XGROUP CREATECONSUMER s g c");
    world.pass(3000);
    let _client = world.poll(2, "XREADGROUP GROUP g c BLOCK 300 STREAMS s >");
    let info = world.text(1, "XINFO CONSUMERS s g");
    let idle = info.split(' ').skip_while(|word| *word != "idle").nth(1);
    assert!(idle.unwrap().parse::<u64>().unwrap() < 100, "{info}");
}

#[test]
fn waiters_that_come_or_go_during_a_slow_script_miss_nothing() {
    let mut world = start();
    let mut leaving = world.block(2, "BLPOP p 0.1");
    world.pass(50);
    submit(
        &mut world,
        1,
        eval("for _ = 1, 1e6 do end redis.call('RPUSH', 'p', 'a')"),
    );
    world.pass(80);
    let mut coming = world.block(3, "BLPOP q 0");
    world.burst(1, "RPUSH q b; DEL q");
    run_worker(&mut world, 1);
    assert_eq!([leaving.text(), coming.text()], ["p a", "q b"]);
}

/// Node 3 is cut off while its client waits. The client continues at node 1, at once or when its wait has ended.
fn continue_elsewhere(wait: &str, ends_first: bool, push: &str) -> World {
    let mut world = start();
    world.text(1, "XGROUP CREATE s g $ MKSTREAM");
    let mut first = world.block(3, wait);
    world.pass(100);
    world.cut = vec![3];
    if ends_first {
        world.pass(10_000);
        assert!(first.text().starts_with("CLUSTERDOWN"), "{wait}");
    }
    world.text(1, push);
    world
}

impl World {
    /// The reply to a command that may have to wait for the eviction of a node.
    fn soon(&mut self, node: u64, line: &str) -> String {
        let mut client = self.block(node, line);
        self.pass(1000);
        client.text()
    }
}

#[test]
#[ignore = "slow"]
fn the_only_consumer_gets_its_jobs_in_order_after_its_node_is_cut_off() {
    for (wait, push, expected) in [
        ("BLPOP q 0", "RPUSH q 1 2 3", "q #"),
        ("BZPOPMIN q 0", "ZADD q 1 1 2 2 3 3", "q # #"),
        ("BLMPOP 0 1 q LEFT", "RPUSH q 1 2 3", "q #"),
    ] {
        for ends_first in [false, true] {
            let mut world = continue_elsewhere(wait, ends_first, push);
            for job in ["1", "2", "3"] {
                assert_eq!(world.soon(1, wait), expected.replace('#', job), "{wait}");
            }
        }
    }
}

#[test]
fn a_group_read_whose_node_is_cut_off_delivers_nothing() {
    let wait = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >";
    let mut world = continue_elsewhere(wait, false, "XADD s 1 f a");
    world.text(1, "XADD s 2 f b");
    assert_eq!(
        [world.soon(1, wait), world.soon(1, wait)],
        ["s 1-0 f a", "s 2-0 f b"]
    );
}

#[test]
#[ignore = "slow"]
fn a_wait_that_ends_while_its_acceptance_is_in_flight_has_an_unknown_result() {
    let mut world = start();
    let mut client = world.block(2, "BLPOP q 0");
    world.pass(100);
    world.holds_calls = true;
    world.burst(1, "RPUSH q x");
    assert!(!world.machine(2).is_idle());
    world.cut = vec![2];
    world.pass(12_000);
    assert!(client.text().starts_with("UNKNOWNRESULT"));
}

#[test]
fn an_offer_that_settles_after_its_wait_has_failed_returns_to_its_key() {
    let mut world = start();
    world.set_delivery(kv::DeliveryMode::AtMostOnce);
    let mut client = world.block(2, "BLPOP q 1");
    world.pass(100);
    let settled_at = world.machine(1).raft().log().last().index.0 + 2;
    submit(&mut world, 1, parse("RPUSH q a b"));
    while world.machine(1).raft().log().last().index.0 < settled_at {
        assert!(world.round());
    }
    world.cut = vec![2];
    world.pass(12_000);
    assert!(client.text().starts_with("UNKNOWNRESULT"));
    assert_eq!(world.text(1, "LRANGE q 0 -1"), "b");
    world.cut.clear();
    world.pass(2000);
    assert_eq!(world.text(1, "LRANGE q 0 -1"), "a b");
}

#[test]
#[ignore = "slow"]
fn an_acceptance_completes_once_across_a_change_of_leader() {
    let mut world = start();
    let mut client = world.block(3, "BLPOP q 0");
    world.pass(100);
    world.holds_calls = true;
    world.burst(1, "RPUSH q a b");
    world.cut = vec![1];
    world.pass(2000);
    world.holds_calls = false;
    world.pass(1000);
    assert_eq!([client.text(), world.text(2, "LRANGE q 0 -1")], ["q a", "b"]);
}

#[test]
fn a_client_that_leaves_behind_a_silent_waiter_takes_nothing() {
    let mut world = start();
    let _silent = world.block(3, "BLPOP q 0");
    let mut leaving = world.block_as(1, 2, "BLPOP q 0");
    world.pass(100);
    world.cut = vec![3];
    world.text(1, "RPUSH q a b");
    let error = Error::new(Code::Err, "left");
    assert!(!world.machine(2).blocked.unblock(1, Some(error)));
    world.pass(1200);
    assert_eq!(
        [leaving.text(), world.text(1, "LRANGE q 0 -1")],
        ["ERR left", "a b"]
    );
}

#[test]
fn more_waiters_than_max_pending_accept_at_once() {
    let mut world = cluster(|options| options.max_pending = 4);
    let mut clients = [2; 8].map(|node| world.block(node, "BLPOP q 0"));
    world.text(1, "RPUSH q x x x x x x x x");
    assert_eq!(clients.each_mut().map(Client::text), ["q x"; 8]);
}

/// Denies a command as soon as the state has a stored user.
#[derive(Debug)]
struct WithoutUsers;

impl Permit for WithoutUsers {
    fn denial(&self, store: &Store) -> Option<Error> {
        (!store.users().is_empty()).then(|| Error::new(Code::Err, "denied"))
    }
}

#[test]
fn a_waiter_on_the_leader_takes_nothing_behind_an_unapplied_revocation() {
    let (mut world, (answers, inbox)) = (start(), mpsc::unbounded_channel());
    let command = BlockedCommand {
        link: None,
        is_pinned: false,
        is_ordered: true,
        db: DbIndex::ZERO,
        op: Mutation::parse("BLPOP q 0").blocking().unwrap(),
        permit: Some(Arc::new(WithoutUsers)),
    };
    let (now, leader) = (world.now.ticks, world.machine(1));
    leader
        .blocked
        .admit(&leader.cx.store, now, 1, command, Local { answers, ticket: 0 });
    world.pass(100);
    let change = SetUser {
        name: "app".into(),
        rules: vec![],
    };
    let change = Task::from(Write::new(change.into(), None));
    let (leader, effects) = world.nodes.get_mut(&1).unwrap();
    leader.submit_tasks(
        Tasks::new(vec![(0, change)], leader.blocked.answers(), leader.cx.now.at),
        effects,
    );
    world.burst(1, "RPUSH q secret; DEL q");
    world.pass(100);
    assert_eq!(Client(inbox).text(), "ERR denied");
}

/// Uses more than half of each node's reserve.
fn deplete_disks(world: &mut World) {
    for id in [3, 2, 1] {
        world.free_space(id, 900);
        world.free_space(id, 400);
    }
    world.pass(1100);
}

#[test]
#[ignore = "slow"]
fn waits_time_out_on_full_disks_and_only_the_logged_ones_take_an_entry() {
    let waits = ["BLMOVE q done LEFT LEFT 2", "BRPOPLPUSH q done 2", "BLPOP q 2"];
    for node in [1, 2] {
        let mut world = start();
        let logged = waits.map(|line| world.block(node, line));
        world.pass(100);
        assert_eq!(world.machine(1).cx.store.waiters().of_node(node).count(), 3);
        deplete_disks(&mut world);
        let mut endless = world.block(3, "BLMOVE q done LEFT LEFT 0");
        world.pass(1000);
        assert_eq!(logged.map(|mut client| client.text()), [""; 3]);
        assert!(world.machine(1).cx.store.waiters().is_empty());

        let end = world.machine(1).raft().log().last();
        let unlogged = waits.map(|line| world.block(node, line));
        // A node repeats a removal whose confirmation is late.
        let removed = vec![kv::WaiterId::first_of(node)];
        let repeated = kv::WaiterChanges {
            cancelled: removed.clone(),
            withdrawn: removed,
            ..Default::default()
        };
        let Replica { registrar, cx, .. } = world.machine(1);
        registrar.on_changes(cx, repeated, false);
        world.pass(2100);
        assert_eq!(unlogged.map(|mut client| client.text()), [""; 3]);
        assert_eq!(world.machine(1).raft().log().last(), end);

        (1..=3).for_each(|id| world.free_space(id, u64::MAX));
        world.pass(1100);
        assert!(world.machine(1).cx.store.waiters().of_node(3).next().is_some());
        world.burst(1, "RPUSH q job");
        assert_eq!(endless.text(), "job");
    }
}

#[test]
fn a_move_on_full_disks_serves_the_waiters_that_remain() {
    let mut world = start();
    world.text(1, "RPUSH jobs a b c");
    let mut early = world.block(2, "BLMOVE q done LEFT LEFT 2");
    let [gone, mut logged] = [2, 3].map(|node| world.block(node, "BLMOVE q done LEFT RIGHT 0"));
    world.pass(100);
    deplete_disks(&mut world);
    let mut unlogged = world.block(2, "BLMOVE q done LEFT RIGHT 0");
    drop(gone);
    world.pass(2100);
    assert_eq!(early.text(), "");
    for (client, job) in [(&mut logged, "a"), (&mut unlogged, "b")] {
        assert_eq!(world.text(1, "LMOVE jobs q LEFT RIGHT"), job);
        world.pass(300);
        assert_eq!(client.text(), job);
    }
    assert_eq!(world.text(1, "LRANGE done 0 -1"), "a b");
}

#[test]
fn an_undone_offer_passes_to_a_waiter_that_came_after_the_disks_were_full() {
    let mut world = start();
    world.text(1, "RPUSH jobs a");
    let first = world.block(3, "BLPOP q 0");
    world.pass(100);
    deplete_disks(&mut world);
    let mut second = world.block(2, "BLPOP q 0");
    world.pass(100);
    drop(first);
    world.burst(1, "LMOVE jobs q LEFT LEFT");
    world.pass(300);
    assert_eq!(second.text(), "q a");
}

#[test]
fn a_leader_that_paces_writes_takes_acceptances_and_timeouts_at_once() {
    for node in [1, 2] {
        let mut world = start();
        let overwrite = format!("SET k {}", "y".repeat(1000));
        world.burst(1, &format!("RPUSH source x; {overwrite}"));
        let mut served = world.block(node, "BLPOP q 0");
        let mut idle = world.block(node, "BLPOP absent 0.1");
        world.nodes.get_mut(&1).unwrap().1.holds_snapshots = true;
        let _snapshot = world.ask(1, Task::Snapshot);
        world.machine(1).hold_memory(450_000, 400_000);
        world.pass(20);
        world.burst(1, &format!("LMOVE source q LEFT LEFT; {overwrite}"));
        world.pass(20);
        assert!(world.machine(1).cx.pauses_writes());
        assert_eq!(served.text(), "q x", "node {node}");
        world.pass(110);
        assert!(world.machine(1).cx.pauses_writes());
        assert_eq!(idle.text(), "", "node {node}");
    }
}
