//! Behaviour that depends on clocks: lease reads and disk stall detection.

use super::super::{Change, Index, Message, NodeId, Term};
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};

/// The lease duration: the voters' promise minus 20% and 2 ms.
const LEASE_MS: u64 = ELECTION_TIMEOUT_MS * 8 / 10 - 2;

/// A cluster with lease promises enabled, led by server 1.
pub(crate) fn with_leases(n: u64) -> World {
    let mut world = World::new(n, 0);
    world.promises_lease = true;
    for id in 1..=n {
        world.crash(id);
        world.restart(id);
    }
    world.tick(ELECTION_TIMEOUT_MS);
    world.campaign(1);
    world.settle();
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert!(world.raft(1).is_leader());
    world
}

#[test]
fn only_the_leader_serves_lease_reads() {
    let mut world = with_leases(3);
    assert_eq!(world.raft(1).lease_read(), Some(Index(1)));
    assert_eq!(world.raft(2).lease_read(), None);
    world.propose(1, "x").unwrap();
    world.settle();
    assert_eq!(world.raft(1).lease_read(), Some(Index(2)));
    assert_eq!(
        World::with_leader(3).raft(1).lease_read(),
        None,
        "nobody has promised"
    );
}

#[test]
fn trap_3_12_a_lease_starts_at_send_time_and_ends_before_the_promise() {
    let mut world = with_leases(3);
    // Heartbeat responses arrive late. The lease runs from when the heartbeats were sent.
    world.tick_one(1, HEARTBEAT_INTERVAL_MS);
    while world.network.iter().any(|envelope| envelope.from == NodeId(1)) {
        world.deliver(0);
    }
    let answers = std::mem::take(&mut world.network);
    world.tick_one(1, LEASE_MS / 2);
    world.network.clear();
    for answer in answers {
        world.arrive(answer);
    }
    world.isolate(1);
    world.tick_one(1, LEASE_MS / 2 - 1);
    assert!(world.with(1, |raft| raft.lease_read()).is_some());
    world.tick_one(1, 1);
    assert_eq!(world.with(1, |raft| raft.lease_read()), None);
}

/// The leader is isolated, and its clock runs as slowly as the drift limit allows.
#[test]
#[ignore = "slow"]
fn trap_3_12_no_other_server_leads_while_a_slow_leader_holds_its_lease() {
    for seed in 0..20 {
        let mut world = with_leases(5);
        world.tick(seed * 7);
        world.settle();
        world.isolate(1);
        for ms in 0..4 * ELECTION_TIMEOUT_MS {
            for id in 2..=5 {
                world.tick_one(id, 1);
            }
            if ms % 5 != 0 {
                world.tick_one(1, 1);
            }
            world.settle();
            let other = (2..=5).any(|id| world.raft(id).is_leader());
            let lease = world.with(1, |raft| raft.lease_read());
            assert!(!other || lease.is_none(), "after {ms} ms");
        }
        assert!(
            (2..=5).any(|id| world.raft(id).is_leader()),
            "the others never elect"
        );
    }
}

/// Neither a higher term nor a closed connection releases a voter from its promise.
#[test]
fn a_promise_outlives_the_term_it_was_made_in() {
    let mut world = with_leases(3);
    world.closed(2, 1);
    world.isolate(3);
    world.tick_one(3, 3 * ELECTION_TIMEOUT_MS);
    world.heal();
    world.cut(3, 1);
    world.cut(1, 3);
    // Server 3 requests votes in a later term without a pre-vote. Server 2 learns of the term first.
    let vote = super::super::RequestVote {
        round: 77,
        last_log: world.raft(3).log().last(),
        leadership_transfer: false,
    };
    let later = world.raft(2).term().next().next();
    for message in [
        Message::RequestVoteResponse(super::super::VoteResponse {
            round: 1,
            vote_granted: false,
        }),
        Message::RequestVote(vote),
    ] {
        world.arrive(super::super::Envelope {
            from: NodeId(3),
            to: NodeId(2),
            term: later,
            request_id: 0,
            message,
        });
    }
    assert!(world.raft(1).lease_read().is_some());
    assert_eq!(
        world
            .raft(2)
            .status()
            .hard_state
            .vote
            .filter(|vote| *vote == NodeId(3)),
        None
    );
}

#[test]
fn trap_3_4_a_restarted_voter_withholds_its_vote() {
    let mut world = with_leases(3);
    world.isolate(1);
    world.crash(2);
    world.restart(2);
    // Server 3 campaigns as early as it can. Server 2 must still keep its promise from before the restart.
    world.tick_one(3, 2 * ELECTION_TIMEOUT_MS);
    world.settle();
    assert!(world.raft(1).lease_read().is_some() && !world.raft(3).is_leader());
    for id in [2, 3] {
        world.tick_one(id, ELECTION_TIMEOUT_MS);
    }
    world.tick_one(1, ELECTION_TIMEOUT_MS);
    for _ in 0..3 * ELECTION_TIMEOUT_MS {
        world.tick_one(2, 1);
        world.tick_one(3, 1);
        world.settle();
    }
    assert!(world.raft(2).is_leader() || world.raft(3).is_leader());
}

/// The voters' election timeout may differ from the leader's.
#[test]
fn a_promise_that_is_shorter_than_the_lease_extends_none() {
    for missing_ms in [0, 1] {
        let mut world = with_leases(3);
        world.tick_one(1, HEARTBEAT_INTERVAL_MS);
        while world.network.iter().any(|envelope| envelope.from == NodeId(1)) {
            world.deliver(0);
        }
        for mut answer in std::mem::take(&mut world.network) {
            if let Message::HeartbeatResponse(response) = &mut answer.message {
                response.promised_ms -= missing_ms;
            }
            world.arrive(answer);
        }
        world.isolate(1);
        world.tick_one(1, LEASE_MS - HEARTBEAT_INTERVAL_MS);
        let is_held = world.with(1, |raft| raft.lease_read()).is_some();
        assert_eq!(is_held, missing_ms == 0);
    }
}

/// After two removals, the servers that granted the lease are no longer voters, and the remaining ones have not
/// promised.
#[test]
fn a_lease_does_not_outlive_the_voters_that_granted_it() {
    let mut world = with_leases(5);
    for id in [2, 3] {
        let change = Change::Remove(NodeId(id));
        world.with(1, |raft| raft.change_membership(change)).unwrap();
        while let Some(mut envelope) = (!world.network.is_empty()).then(|| world.network.remove(0)) {
            if let Message::HeartbeatResponse(response) = &mut envelope.message
                && envelope.from > NodeId(3)
            {
                response.promised_ms -= 1;
            }
            world.arrive(envelope);
        }
    }
    let voters = &world.raft(1).membership().voters;
    assert_eq!(voters.iter().map(|id| id.0).collect::<Vec<_>>(), [1, 4, 5]);
    assert_eq!(world.raft(1).lease_read(), None);
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert!(world.raft(1).lease_read().is_some(), "they have promised now");
}

/// A restarted voter may be configured differently, so its responses extend no lease until it promises again.
#[test]
fn a_promise_made_before_a_restart_extends_no_lease() {
    let mut world = with_leases(3);
    world.isolate(3);
    world.promises_lease = false;
    world.crash(2);
    world.restart(2);
    world.connect(1, 2);
    world.network.clear();
    world.tick_one(1, LEASE_MS);
    world.propose(1, "x").unwrap();
    world
        .network
        .retain(|envelope| envelope.message.name() != "Heartbeat");
    world.settle();
    assert_eq!(world.commit_index(1), 2, "server 2 has answered");
    assert_eq!(world.with(1, |raft| raft.lease_read()), None);
}

#[test]
fn trap_3_9_a_transfer_ends_the_lease_for_the_term() {
    let mut world = with_leases(3);
    world.with(1, |raft| raft.transfer(Some(NodeId(2)))).unwrap();
    assert_eq!(world.raft(1).lease_read(), None);
    // TimeoutNow is lost or delayed. The leader continues without a lease, which a late TimeoutNow could violate.
    world.network.clear();
    world.pass(2 * ELECTION_TIMEOUT_MS);
    assert!(world.raft(1).is_leader() && !world.raft(1).is_transferring());
    assert_eq!(world.raft(1).lease_read(), None);
    world.read(1, 1);
    world.settle();
    assert_eq!(world.reads.len(), 1, "a quorum still confirms reads");
}

#[test]
fn trap_3_28_a_leader_with_a_stalled_disk_transfers_leadership() {
    for n in [3, 5] {
        let mut world = World::with_leader(n);
        world.server(1).disk.is_held = true;
        world.propose(1, "x").unwrap();
        world.pass(1900);
        assert!(world.raft(1).is_leader(), "slow is not stalled");
        assert_eq!(world.commit_index(1), 2, "the others have it on their disks");
        world.pass(300);
        assert!(!world.raft(1).is_leader());
        let leader = world.leader().unwrap();
        assert_ne!(leader, 1);
        world.propose(leader, "y").unwrap();
        world.pass(HEARTBEAT_INTERVAL_MS);
        assert_eq!(world.commit_index(leader), 5);
    }
}

#[test]
fn trap_3_28_a_server_with_a_stalled_disk_neither_campaigns_nor_votes() {
    let mut world = World::with_leader(3);
    world.server(2).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.pass(2100);
    assert!(world.raft(2).is_disk_stalled());
    world.with(1, |raft| raft.transfer(Some(NodeId(2)))).unwrap();
    world.pass(2 * ELECTION_TIMEOUT_MS);
    assert!(world.raft(1).is_leader(), "the target can't take over");
    world.crash(1);
    world.pass(5 * ELECTION_TIMEOUT_MS);
    assert_eq!([2, 3].map(|id| world.raft(id).term()), [Term(1); 2]);
    assert!(!world.raft(2).is_leader() && !world.raft(3).is_leader());
    world.release_disk(2);
    world.pass(4 * ELECTION_TIMEOUT_MS);
    assert!(world.raft(2).is_leader() || world.raft(3).is_leader());
}

#[test]
fn a_leader_with_a_stalled_disk_lets_its_successor_catch_up_before_it_steps_down() {
    let mut world = World::with_leader(3);
    world.server(1).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.pass(1900);
    world.tick(100);
    // This follows the no-op that tests the other disks.
    let in_flight = world.propose(1, "y").unwrap();
    world.settle();
    assert!(!world.raft(1).is_leader());
    let leader = world.leader().expect("no election timeout is needed");
    assert!(world.raft(leader).log().holds(in_flight));
}

#[test]
fn a_large_write_may_take_longer_before_the_disk_counts_as_stalled() {
    let mut world = World::with_leader(3);
    world.server(1).disk.is_held = true;
    world.propose(1, &"x".repeat(8 << 20)).unwrap();
    world.pass(2900);
    assert!(world.raft(1).is_leader() && !world.raft(1).is_disk_stalled());
    world.pass(300);
    assert!(!world.raft(1).is_leader());
}

#[test]
fn a_sole_voter_with_a_stalled_disk_keeps_serving_reads() {
    let mut world = World::with_leader(1);
    world.server(1).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.pass(3000);
    world.read(1, 1);
    assert_eq!((world.reads.len(), world.commit_index(1)), (1, 1));
}

#[test]
fn a_leader_with_a_stalled_disk_stays_until_a_quorum_of_other_disks_works() {
    // The other disks stall with the leader's, or after they have stored its entry.
    for (others, is_stored) in [(&[2, 3][..], false), (&[2, 3], true), (&[2], false), (&[2], true)] {
        let mut world = World::with_leader(3);
        world.server(1).disk.is_held = true;
        if is_stored {
            world.propose(1, "x").unwrap();
            world.pass(100);
        }
        others.iter().for_each(|id| world.server(*id).disk.is_held = true);
        if !is_stored {
            world.propose(1, "x").unwrap();
        }
        world.pass(9000);
        world.read(1, 1);
        world.settle();
        assert_eq!((world.leader(), world.reads.len()), (Some(1), 1));
        assert_eq!(world.raft(1).log().last().index.0, 2 + u64::from(is_stored));
        others.iter().for_each(|id| world.release_disk(*id));
        world.pass(2500);
        assert!(world.leader().is_some_and(|id| id != 1));
    }
}
