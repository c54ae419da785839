//! The order of one connection's reads when only some of them can use the leader's lease, and reads that
//! no leader can confirm.

use super::scripts::cluster;
use super::streams::replies;
use super::*;
use crate::kv::DbIndex;
use crate::node::{Task, Tasks};

fn lease_get(key: &'static str) -> Task {
    Task::query(Query::Get(key.into()), ReadMode::Lease)
}

impl World {
    fn with_read_lease() -> (World, u64) {
        let mut world = World::new(3, |_| {});
        world.promises_lease = true;
        (1..=3).for_each(|id| world.restart(id));
        let leader = world.wait_for_leader();
        world.pass(200);
        assert_eq!(world.reply(leader, Task::command(set("k", "v"))), Reply::Ok);
        (world, leader)
    }

    /// Runs one node, and delivers nothing.
    fn run_alone(&mut self, id: u64) {
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        machine.tick(self.now);
        while machine.work(effects).unwrap() {}
    }
}

#[test]
fn a_read_that_finds_the_lease_waits_for_an_earlier_one_that_did_not() {
    let (mut world, leader) = World::with_read_lease();
    world.now.ticks = world.now.ticks.after(400);
    world.now.wall_ms += 400;
    world.run_alone(leader);
    world.carry(leader);
    assert_eq!(world.machine(leader).raft().leader_read_index(), None);
    let mut first = world.pipeline(leader, vec![lease_get("k")]);
    world.run_alone(leader);
    // The responses to the earlier heartbeat renew the lease, but do not confirm the read.
    for follower in (1..=3).filter(|id| *id != leader) {
        world.run_alone(follower);
        world.carry(follower);
    }
    assert!(world.machine(leader).raft().leader_read_index().is_some());
    let mut second = world.pipeline(leader, vec![lease_get("k")]);
    world.run_alone(leader);
    assert!(first.is_empty() && second.is_empty());
    world.pass(20);
    assert_eq!(
        [replies(&mut first), replies(&mut second)],
        [[value("v")], [value("v")]]
    );
}

#[test]
fn a_quorum_read_delays_the_lease_reads_of_its_own_connection_only() {
    let (mut world, leader) = World::with_read_lease();
    let mut own = world.pipeline(leader, vec![get("k"), lease_get("k")]);
    for _ in 0..2 {
        let mut other = world.ask(leader, lease_get("k"));
        world.run_alone(leader);
        assert_eq!(answer(&mut other), Some(value("v")));
    }
    assert!(own.is_empty());
    world.pass(20);
    assert_eq!(replies(&mut own), [value("v"), value("v")]);
}

#[test]
fn a_removed_leader_fails_its_pending_reads_before_their_deadline() {
    let (mut world, leader) = World::with_leader(3, |options| options.request_timeout_ms = 60_000);
    // The last node of a round receives responses between the arrival of a read and its own iteration.
    if leader != 3 {
        world.transfer_to(3);
    }
    world.pass(200);
    let leader = 3;
    let _removal = world.ask(leader, remove(leader));
    let mut reads = Vec::new();
    while !world.machine(leader).raft().is_removed() {
        assert!(reads.len() < 1000, "the leader was not removed");
        reads.push(world.ask(leader, get("k")));
        world.now.ticks = world.now.ticks.after(1);
        world.round();
    }
    world.pass(20);
    let replies: Vec<Option<Reply>> = reads.iter_mut().map(answer).collect();
    assert!(replies.iter().all(Option::is_some), "{replies:?}");
    let was_pending =
        |reply: &Reply| matches!(reply, Reply::Error(error) if error.text.ends_with("nothing was read"));
    assert!(replies.iter().flatten().any(was_pending), "{replies:?}");
}

fn read_settings(world: &mut World, id: u64) -> mpsc::UnboundedReceiver<Answer> {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    let task = Task::Settings(DbIndex::ZERO, ReadMode::Quorum);
    replica.submit_tasks(Tasks::new(vec![(0, task)], answers, Stamp::default()), effects);
    inbox
}

#[test]
fn a_read_of_settings_waits_for_a_quorum_for_one_election_timeout() {
    for id in 1..=3 {
        let (mut world, _) = World::with_leader(3, |_| {});
        world.cut = vec![id];
        let (mut key, mut settings) = (world.ask(id, get("k")), read_settings(&mut world, id));
        world.pass(450);
        assert!(settings.is_empty());
        world.pass(100);
        assert!(matches!(settings.try_recv().unwrap().outcome, Outcome::View(_)));
        assert!(key.is_empty());
        world.pass(3500);
        assert_eq!(code(answer(&mut key)), Some(Code::ClusterDown));
    }
}

/// Redis and 0.1.5 reply on a node that is behind, and 0.1.6 fails.
#[test]
fn a_node_that_is_behind_shows_its_applied_settings_unless_it_has_just_started() {
    for is_restarted in [false, true] {
        let mut world = cluster(|_| {});
        if is_restarted {
            drop(world.ask(3, Task::Snapshot));
            world.pass(200);
            world.loses = |envelope| envelope.to.0 == 3;
            world.restart(3);
        } else {
            world.loses =
                |envelope| envelope.to.0 == 3 && matches!(envelope.message, Message::AppendEntries(_));
        }
        assert_eq!(world.reply(1, Task::command(set("k", "v"))), Reply::Ok);
        assert!(world.machine(3).cx.store.applied() > 0);
        let mut settings = read_settings(&mut world, 3);
        world.pass(450);
        assert!(settings.is_empty(), "{is_restarted}");
        world.pass(550);
        assert_eq!(settings.is_empty(), is_restarted);
        world.loses = |_| false;
        world.pass(2900);
        assert!(matches!(settings.try_recv().unwrap().outcome, Outcome::View(_)));
    }
}

#[test]
fn a_follower_whose_disk_has_stalled_shows_its_applied_settings_at_once() {
    let mut world = cluster(|_| {});
    world.paused_disks = vec![3];
    for _ in 0..30 {
        assert_eq!(world.reply(1, Task::command(set("k", "v"))), Reply::Ok);
        world.pass(100);
    }
    let mut settings = read_settings(&mut world, 3);
    world.run_alone(3);
    assert!(matches!(settings.try_recv().unwrap().outcome, Outcome::View(_)));
}
