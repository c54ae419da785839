//! When a follower's request counts as its confirmation of the leader.

use super::super::{Change, Membership, NodeId};
use super::operator::add;
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};

fn cluster(voters: u64) -> World {
    let mut world = World::with_leader(voters);
    world.finish_changes();
    world
}

/// Delivers only the request for a new read, and returns whether the leader responds.
fn responds_at_once(world: &mut World, id: u64) -> bool {
    world.network.clear();
    world.read(id, id);
    assert_eq!(world.network[0].message.name(), "ReadIndex");
    world.deliver(0);
    world
        .network
        .iter()
        .any(|sent| sent.message.name() == "ReadIndexResponse")
}

fn readers(world: &World) -> Vec<u64> {
    world.reads.iter().map(|(id, ..)| *id).collect()
}

#[test]
fn a_request_confirms_no_read_of_another_server() {
    let mut world = cluster(3);
    world.read(1, 1);
    assert!(responds_at_once(&mut world, 2));
    world.settle();
    assert_eq!(readers(&world), [2]);
}

/// The old leader responds to a request that was sent before the election. Nothing has told it of the new term.
#[test]
fn a_delayed_request_serves_no_read_that_follows_an_election() {
    let mut world = cluster(3);
    world.read(2, 1);
    let request = world.network.remove(0);
    world.isolate(1);
    while world.leader() == Some(1) {
        world.tick_one(2, 1);
        world.tick_one(3, 1);
        world.settle();
    }
    world.reads.clear();
    world.read(2, 2);
    world.network.clear();
    world.heal();
    world.arrive(request);
    assert_eq!(world.network[0].message.name(), "ReadIndexResponse");
    world.settle();
    assert_eq!(world.reads, []);
}

#[test]
fn a_resent_request_serves_no_later_read() {
    let mut world = cluster(3);
    world.read(2, 1);
    let first = world.network.remove(0);
    world.tick_one(2, ELECTION_TIMEOUT_MS / 2);
    world.read(2, 2);
    world.network.clear();
    world.arrive(first);
    world.settle();
    assert!(matches!(world.reads[..], [(2, 1, _)]));
}

#[test]
fn five_voters_need_one_confirmation_from_a_third_server() {
    for (confirming, expected) in [(2, &[][..]), (3, &[2])] {
        let mut world = cluster(5);
        assert!(!responds_at_once(&mut world, 2));
        world.network.retain(|sent| sent.to == NodeId(confirming));
        world.settle();
        assert_eq!(readers(&world), expected);
    }
}

#[test]
fn a_learner_does_not_count() {
    let mut world = cluster(3);
    world.new_server(4, Membership::default());
    world.change(1, add(4)).unwrap();
    world.tick(HEARTBEAT_INTERVAL_MS);
    world.settle_but("AppendEntries");
    assert!(world.raft(1).progress_of(NodeId(4)).unwrap().is_intact);
    assert!(!responds_at_once(&mut world, 4));
}

#[test]
fn a_joint_configuration_needs_both_majorities() {
    for (voters, requester, expected) in [(3, 2, true), (3, 3, false), (4, 2, false)] {
        let mut world = cluster(voters);
        world.change(1, Change::Remove(NodeId(voters))).unwrap();
        assert!(world.raft(1).membership().is_joint());
        assert_eq!(responds_at_once(&mut world, requester), expected);
    }
}

/// A forwarded write does not say whether its sender is recovering.
#[test]
fn a_restarted_server_counts_only_once_it_reports_that_it_has_its_data() {
    let mut world = cluster(3);
    let counts = |world: &World| world.raft(1).is_confirmed_by_request(NodeId(3));
    assert!(counts(&world));
    world.damaged = Some(3);
    world.lose_log(3);
    world.isolate(2);
    world.restart(3);
    world.connect(1, 3);
    assert!(!counts(&world));
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert!(!counts(&world) && world.raft(3).is_recovering());
    world.heal();
    world.pass(ELECTION_TIMEOUT_MS);
    assert!(counts(&world));
}
