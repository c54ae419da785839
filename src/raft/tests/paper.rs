//! Statements from the Raft paper and their consequences, each with its section.

use super::super::types::{Index, NodeId};
use super::world::{HEARTBEAT_INTERVAL_MS, World};

/// Raft 5.3: "the leader keeps track of the highest index it knows to be committed, and it includes that index in
/// future AppendEntries RPCs (including heartbeats) so that the other servers eventually find out". This includes
/// servers that restart or campaign unsuccessfully while the cluster is idle.
#[test]
fn heartbeats_of_an_idle_leader_carry_the_commit_index() {
    let mut world = World::with_leader(3);
    world.crash(2);
    world.restart(2);
    assert_eq!(world.commit_index(2), 0);
    world.connect(1, 2);
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert_eq!(world.commit_index(2), 1);

    world.cut(1, 3);
    world.propose(1, "x").unwrap();
    world.settle();
    world.heal();
    world.pass(2000);
    assert_eq!((world.commit_index(1), world.commit_index(3)), (2, 2));
    world.propose(1, "y").unwrap();
    world.settle();
    world.campaign(3);
    world.network.clear();
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert!(world.raft(1).is_leader());
    assert_eq!(world.commit_index(3), 3);
}

/// Raft 5.3: "after a rejection, the leader decrements nextIndex and retries [...] Eventually nextIndex will reach a
/// point where the leader and follower logs match". This must hold when responses take longer than a heartbeat
/// interval, so that the same request is in flight several times.
#[test]
fn logs_converge_even_when_responses_are_slow() {
    let mut world = World::new(3, 0);
    world.preset(1, &[1, 1, 4, 4, 5]);
    world.preset(2, &[1, 1, 4, 4, 5]);
    world.preset(3, &[1, 1, 2, 2, 3, 3, 3]);
    world.cut(1, 3);
    world.campaign(1);
    world.settle();
    assert!(world.raft(1).is_leader());
    world.heal();
    for _ in 0..30 {
        let in_flight = std::mem::take(&mut world.network);
        world.tick(HEARTBEAT_INTERVAL_MS);
        for envelope in in_flight {
            world.arrive(envelope);
        }
    }
    assert_eq!(world.terms(3), [1, 1, 4, 4, 5, 6]);
}

/// Diss. 6.4: "the follower waits for its state machine to advance at least as far as the readIndex". Entries that
/// arrive after the read index commit without waiting for a heartbeat.
#[test]
fn a_read_index_also_commits_entries_that_arrive_after_it() {
    let mut world = World::with_leader(3);
    world.cut(1, 3);
    world.propose(1, "x").unwrap();
    world.settle();
    world.heal();
    world.read(3, 7);
    world.settle();
    assert_eq!(
        (world.reads.as_slice(), world.commit_index(3)),
        (&[(3, 7, Index(2))][..], 1)
    );
    world.with(1, |raft| raft.peer_connected(NodeId(3), 3000));
    world.settle();
    assert_eq!(world.commit_index(3), 2, "without a heartbeat");
}
