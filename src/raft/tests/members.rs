//! Membership changes and recovery, checked against known failures and the dissertation.

use std::collections::BTreeSet;

use super::super::{
    Change, ChangeError, Envelope, Index, Membership, Message, NodeId, Payload, RequestVote, Term,
};
use super::operator::add;
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World};

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The membership in effect at a server.
fn members(world: &World, id: u64) -> Membership {
    world.raft(id).status().membership.clone()
}

/// A cluster of `n` led by server 1, whose data directories are bound.
fn bound(n: u64) -> World {
    let mut world = World::with_leader(n);
    world.finish_changes();
    assert_eq!(members(&world, 1).incarnations.len() as u64, n);
    world
}

/// Like [`bound`], but the last server has restarted with an empty disk and the leader no longer hears from it.
fn wiped(n: u64) -> World {
    let mut world = bound(n);
    world.damaged = Some(n);
    world.wipe(n);
    world.restart(n);
    world.pass(ELECTION_TIMEOUT_MS);
    world
}

fn why(result: Result<(), ChangeError>) -> String {
    match result {
        Err(ChangeError::Refused(why)) => why,
        other => panic!("not refused: {other:?}"),
    }
}

/// The servers to which a message of this type is in flight.
fn receivers(world: &World, name: &str) -> BTreeSet<NodeId> {
    let sent = world
        .network
        .iter()
        .filter(|envelope| envelope.message.name() == name);
    sent.map(|envelope| envelope.to).collect()
}

/// A leader accepts a change only after committing an entry of its own term, and only one change at a time.
#[test]
fn trap_3_1_changes_wait_for_a_commit_in_the_term_and_run_one_at_a_time() {
    let mut world = bound(3);
    world.new_server(4, Membership::default());
    world.campaign(2);
    while !world.raft(2).is_leader() {
        let i = world
            .network
            .iter()
            .position(|envelope| envelope.message.name() != "AppendEntries");
        match i {
            Some(i) => world.deliver(i),
            None => world.campaign(2),
        }
        world.tick_one(3, ELECTION_TIMEOUT_MS);
    }
    assert_eq!(world.change(2, add(4)), Err(ChangeError::NotLeader));
    world.settle();
    world.isolate(3);
    assert_eq!(world.change(2, add(4)), Ok(()));
    assert_eq!(world.change(2, add(5)), Err(ChangeError::InProgress));
    assert_eq!(
        world.change(2, Change::Bind(NodeId(3), 9)),
        Err(ChangeError::InProgress)
    );
    world.settle();
    assert_eq!(world.change(2, Change::Remove(NodeId(4))), Ok(()));
    assert_eq!(world.change(1, add(5)), Err(ChangeError::NotLeader));
}

/// A membership takes effect when appended and reverts when overwritten. This also holds on the leader that appended
/// it, which then counts votes by the previous membership.
#[test]
fn trap_3_2_an_overwritten_change_leaves_no_trace() {
    let mut world = bound(3);
    world.isolate(1);
    world.change(1, Change::Remove(NodeId(3))).unwrap();
    assert_eq!(members(&world, 1).voters, ids(&[1, 2]));
    assert_eq!(members(&world, 1).outgoing, ids(&[1, 2, 3]));
    world.pass(4 * ELECTION_TIMEOUT_MS);
    let leader = world.leader().expect("a leader");
    assert_ne!(leader, 1);
    world.heal();
    world.pass(2 * ELECTION_TIMEOUT_MS);
    for id in 1..=3 {
        assert_eq!(
            (members(&world, id).voters, members(&world, id).is_joint()),
            (ids(&[1, 2, 3]), false)
        );
    }
    assert!(!world.raft(leader).is_changing());
}

/// The leader notifies a removed server, which then stops campaigning and receives no more messages. The leader gives
/// up on a server that does not respond.
#[test]
fn trap_3_5_a_removed_server_is_notified_and_then_no_longer_contacted() {
    for answers in [true, false] {
        let mut world = bound(4);
        if !answers {
            world.isolate(4);
        }
        world.change(1, Change::Remove(NodeId(4))).unwrap();
        world.finish_changes();
        assert_eq!(members(&world, 1).voters, ids(&[1, 2, 3]));
        if !answers {
            assert!(world.raft(1).status().followers.iter().any(|f| f.id == NodeId(4)));
        }
        world.pass(6 * ELECTION_TIMEOUT_MS);
        assert!(world.raft(1).status().followers.iter().all(|f| f.id != NodeId(4)));
        assert_eq!(world.raft(4).is_removed(), answers);
        assert!((1..=3).all(|id| !world.raft(id).is_removed()));
        if answers {
            let (term, clock) = (world.raft(4).term(), world.servers[&4].clock);
            for i in 0..20 {
                world.server(4).clock = clock.after(i * ELECTION_TIMEOUT_MS);
                world.with(4, |_| ());
                assert_eq!(world.network, [], "it has nothing to say");
            }
            assert_eq!(world.raft(4).term(), term);
        }
    }
}

#[test]
fn trap_3_5_the_entry_that_removes_a_server_reaches_it_when_it_is_committed() {
    let mut world = bound(4);
    world.change(1, Change::Remove(NodeId(4))).unwrap();
    while members(&world, 1).is_joint() {
        world.deliver(0);
    }
    world.isolate(2);
    world.isolate(3);
    world.settle();
    world.tick_one(1, HEARTBEAT_INTERVAL_MS);
    world.settle();
    assert!(
        members(&world, 4).is_joint(),
        "servers 2 and 3 may still need its vote"
    );
    world.heal();
    world.pass(ELECTION_TIMEOUT_MS);
    assert_eq!(members(&world, 4).voters, ids(&[1, 2, 3]));
    assert!(!members(&world, 4).is_joint());
}

/// In a joint configuration a candidate needs both majorities (Diss. 4.3), whichever membership its voters have.
#[test]
fn trap_3_8_votes_are_counted_by_both_configurations() {
    let mut world = bound(3);
    world.join(1, 4);
    world.finish_changes();
    assert_eq!(members(&world, 1).voters, ids(&[1, 2, 3, 4]));
    // Servers 1 and 2 have the joint configuration in which 1 leaves: {2, 3, 4} and {1, 2, 3, 4}.
    world.isolate(3);
    world.isolate(4);
    world.change(1, Change::Remove(NodeId(1))).unwrap();
    world.settle();
    assert!(members(&world, 2).is_joint());
    world.crash(1);
    world.heal();
    world.tick(2 * ELECTION_TIMEOUT_MS);
    world.network.clear();
    world.cut(2, 4);
    world.campaign(2);
    world.settle();
    assert!(
        !world.raft(2).is_leader(),
        "2 and 3 are a majority of the new voters, and not of the old ones"
    );
    world.heal();
    world.pass(4 * ELECTION_TIMEOUT_MS);
    let leader = world.leader().expect("2, 3 and 4 are a majority of both");
    assert_eq!(members(&world, leader).voters, ids(&[2, 3, 4]));
    assert!(!members(&world, leader).is_joint());
}

/// Three servers. Entry 'x' is stored only on the leader and server 3, which then loses its log.
fn with_lost_log() -> World {
    let mut world = bound(3);
    world.isolate(2);
    world.propose(1, "x").unwrap();
    world.settle();
    world.damaged = Some(3);
    world.lose_log(3);
    world
}

/// Like [`with_lost_log`], but server 3 has restarted and is the only follower that the leader can reach.
fn recovering() -> World {
    let mut world = with_lost_log();
    world.heal();
    world.isolate(2);
    world.restart(3);
    world.tick(HEARTBEAT_INTERVAL_MS);
    world.settle();
    world
}

/// An entry committed with a server's acknowledgement must survive the loss of that server's log. The server neither
/// votes nor counts towards quorums until it has fetched the log again.
#[test]
fn trap_3_31_a_recovering_server_grants_no_vote_and_then_recovers() {
    let mut world = with_lost_log();
    let last = world.raft(1).status().last_log.index;
    assert_eq!(world.commit_index(1), last.0);
    world.restart(3);
    assert!(world.raft(3).status().is_recovering);
    // With the vote of server 3, server 2 would be elected without 'x'.
    world.isolate(1);
    world.cut.retain(|(a, b)| *a == 1 || *b == 1);
    world.pass(8 * ELECTION_TIMEOUT_MS);
    assert!(!world.raft(2).is_leader() && !world.raft(3).is_leader());
    world.heal();
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.leader(), Some(1));
    assert!(!world.raft(3).status().is_recovering && !world.servers[&3].disk.recovering);
    assert!(world.raft(1).status().followers.iter().all(|f| !f.is_recovering));
    // Server 3 now counts towards quorums and votes again.
    world.isolate(2);
    let entry = world.propose(1, "y").unwrap();
    world.settle();
    assert_eq!(world.commit_index(1), entry.index.0);
    world.heal();
    world.isolate(1);
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.leader(), Some(3), "2 lacks 'y'");
}

/// A recovering server is excluded from quorums, however promptly it responds: no entry commits, no read is confirmed,
/// and the leader steps down.
#[test]
fn trap_3_31_a_recovering_server_counts_toward_no_quorum() {
    let mut world = recovering();
    let status = world.raft(1).status();
    let follower = status.followers.iter().find(|f| f.id == NodeId(3)).unwrap();
    assert!(follower.is_recovering);
    let commit_index = world.commit_index(1);
    let entry = world.propose(1, "y").unwrap();
    world.read(1, 1);
    world.settle();
    assert_eq!(
        world.terms(3).len() as u64,
        entry.index.0,
        "it is sent everything"
    );
    assert_eq!((world.commit_index(1), world.reads.len()), (commit_index, 0));
    assert!(world.raft(3).status().is_recovering);
    assert!(world.with(1, |raft| raft.transfer(Some(NodeId(3)))).is_err());
    world.pass(2 * ELECTION_TIMEOUT_MS);
    assert!(!world.raft(1).is_leader(), "no quorum answers");
}

/// A server may lose its log again while recovering. The same leader must discard the acknowledgements it received
/// meanwhile and resend the whole log.
#[test]
fn trap_3_31_a_log_that_is_lost_twice_is_fetched_twice() {
    let mut world = recovering();
    let entry = world.propose(1, "y").unwrap();
    world.settle();
    assert_eq!(
        world.terms(3).len() as u64,
        entry.index.0,
        "it has fetched everything"
    );
    assert!(
        world.raft(3).status().is_recovering,
        "and nobody confirms that this is all"
    );
    world.lose_log(3);
    world.restart(3);
    world.connect(1, 3);
    world.settle();
    assert!(
        world.commit_index(1) < entry.index.0,
        "'y' was never on two servers that count"
    );
    world.heal();
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.leader(), Some(1));
    assert!(!world.raft(3).status().is_recovering);
    assert_eq!(world.terms(3), world.terms(1));
}

/// Once a server has requested its recovery index, in-flight acknowledgements from its previous process are ignored.
/// Otherwise the index it receives could be too low.
#[test]
fn trap_3_31_late_acknowledgements_from_before_a_restart_do_not_count() {
    let mut world = bound(3);
    world.isolate(2);
    let entry = world.propose(1, "x").unwrap();
    let sent: Vec<Envelope> = world.network.drain(..).collect();
    for envelope in sent {
        world.arrive(envelope);
    }
    let late: Vec<Envelope> = world.network.drain(..).collect();
    assert!(
        late.iter()
            .any(|envelope| envelope.message.name() == "AppendEntriesResponse")
    );
    world.damaged = Some(3);
    world.lose_log(3);
    world.restart(3);
    // The leader hears the request first, and then the acknowledgement.
    let question = Message::ReadIndex(super::super::ReadIndex {
        id: 1,
        recovering: true,
    });
    world.arrive(Envelope {
        from: NodeId(3),
        to: NodeId(1),
        term: world.raft(1).term(),
        request_id: 0,
        message: question,
    });
    for envelope in late {
        world.arrive(envelope);
    }
    assert!(world.commit_index(1) < entry.index.0, "'x' is on server 1 only");
}

/// A wiped member is a new server with the same ID. One command makes it a learner and resets its progress. It becomes
/// a voter again after catching up.
#[test]
fn trap_3_37_a_wiped_member_rejoins_from_scratch() {
    let mut world = bound(3);
    world.propose(1, "x").unwrap();
    world.settle();
    world.pass(HEARTBEAT_INTERVAL_MS);
    let late = Envelope {
        ..world
            .raft(3)
            .status()
            .leader
            .map(|_| ack_of_everything(&world))
            .unwrap()
    };
    world.damaged = Some(3);
    world.wipe(3);
    world.restart(3);
    assert!(why(world.change(1, add(3))).contains("already a member"));
    world.pass(ELECTION_TIMEOUT_MS);
    world.change(1, add(3)).unwrap();
    let joint = members(&world, 1);
    assert_eq!((joint.voters, joint.outgoing), (ids(&[1, 2]), ids(&[1, 2, 3])));
    assert_eq!(joint.learners, ids(&[3]));
    assert!(!joint.incarnations.contains_key(&NodeId(3)));
    world.arrive(late);
    let match_index = |world: &World| {
        let status = world.raft(1).status();
        status
            .followers
            .iter()
            .find(|f| f.id == NodeId(3))
            .unwrap()
            .match_index
    };
    assert_eq!(match_index(&world), Index(0), "that was another data folder's");
    // The server stays a learner until its data directory is bound, even though it has caught up.
    world.pass(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(match_index(&world), world.raft(1).status().last_log.index);
    assert_eq!(members(&world, 1).learners, ids(&[3]));
    assert!(why(world.change(1, Change::Promote(NodeId(3)))).contains("has not been connected"));
    let folder = world.servers[&3].incarnation;
    world.connect(1, 3);
    world.change(1, Change::Bind(NodeId(3), folder)).unwrap();
    assert_eq!(match_index(&world), Index(0));
    world.finish_changes();
    assert_eq!(members(&world, 3).voters, ids(&[1, 2, 3]));
    assert!(why(world.change(1, Change::Bind(NodeId(9), folder))).contains("not a member"));
    assert_eq!(world.change(1, Change::Bind(NodeId(3), folder)), Ok(()));
    assert!(!world.raft(1).is_changing(), "it is so already");
}

/// A new leader assumes that a member it has not heard from yet is responsive, so frequent elections could keep a wiped
/// member out forever. The leader therefore accepts `is_wiped` (the server's connection was rejected) as evidence,
/// unless the member is responding.
#[test]
fn trap_3_37_a_new_leader_readmits_a_wiped_member_immediately() {
    let mut world = wiped(3);
    world.with(1, |raft| raft.transfer(Some(NodeId(2)))).unwrap();
    world.settle();
    let add_wiped = |id| match add(id) {
        Change::Add { id, addresses, .. } => Change::Add {
            id,
            addresses,
            is_wiped: true,
        },
        other => other,
    };
    assert!(why(world.change(2, add(3))).contains("already a member, and may be about to respond"));
    assert!(why(world.change(2, add_wiped(1))).contains("already a member, and is responding"));
    world.change(2, add_wiped(3)).unwrap();
    assert_eq!(members(&world, 2).learners, ids(&[3]));
}

/// The entry that readmits a wiped member is overwritten by another leader. The member stays connected while the
/// membership names its old incarnation. It is excluded from quorums and readmitted automatically.
#[test]
fn trap_3_37_a_member_with_another_incarnation_counts_toward_no_quorum_and_resyncs() {
    let mut world = wiped(5);
    for (a, b) in [(1, 2), (1, 3), (1, 4)] {
        world.cut(a, b);
        world.cut(b, a);
    }
    world.change(1, add(5)).unwrap();
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert_eq!(members(&world, 5).learners, ids(&[5]), "let in");
    world.crash(1);
    world.pass(ELECTION_TIMEOUT_MS);
    world.campaign(2);
    world.settle();
    world.connect(2, 5);
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert_eq!(members(&world, 5).learners, ids(&[]), "that was replaced");
    world.isolate(3);
    let commit_index = world.commit_index(2);
    world.propose(2, "x").unwrap();
    world.settle();
    let last = |id| world.raft(id).status().last_log;
    assert_eq!((last(4), last(5)), (last(2), last(2)));
    assert_eq!(
        world.commit_index(2),
        commit_index,
        "two of five, and one that was not meant"
    );
    world.heal();
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    let (id, folder) = world.raft(2).unbound().unwrap();
    assert_eq!((id, folder), (NodeId(5), world.servers[&5].incarnation));
    world.change(2, Change::Bind(id, folder)).unwrap();
    assert_eq!(members(&world, 2).learners, ids(&[5]));
    assert!(
        !members(&world, 2).incarnations.contains_key(&id),
        "not while it is being left"
    );
    world.finish_changes();
    assert_eq!(members(&world, 5).voters, ids(&[1, 2, 3, 4, 5]));
    assert_eq!(world.raft(2).unbound(), None);
}

/// An acknowledgement from server 3 in the leader's current session.
fn ack_of_everything(world: &World) -> Envelope {
    let mut other_world = World::with_leader(3);
    other_world.propose(1, "x").unwrap();
    while !matches!(other_world.network[0].message, Message::AppendEntriesResponse(_)) {
        other_world.deliver(0);
    }
    let mut envelope = other_world.network.remove(0);
    let last = world.raft(1).status().last_log;
    if let Message::AppendEntriesResponse(answer) = &mut envelope.message {
        answer.last_index = last.index;
    }
    Envelope {
        from: NodeId(3),
        term: last.term,
        ..envelope
    }
}

/// A server learns of its promotion from the log, possibly late, so a learner must respond to vote requests.
#[test]
fn trap_3_43_learners_vote_and_do_not_campaign() {
    let mut world = bound(3);
    world.join(1, 4);
    world.settle();
    world.bind(1);
    while !members(&world, 4).incarnations.contains_key(&NodeId(4)) {
        world.deliver(0);
    }
    world.network.clear();
    assert_eq!(members(&world, 4).learners, ids(&[4]));
    world.tick_one(4, 3 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.network, [], "a learner does not ask for votes");
    let request = RequestVote {
        round: 1,
        last_log: world.raft(1).status().last_log,
        leadership_transfer: true,
    };
    world.arrive(Envelope {
        from: NodeId(2),
        to: NodeId(4),
        term: Term(9),
        request_id: 0,
        message: Message::RequestVote(request),
    });
    assert!(world.network.iter().any(grants));
}

fn grants(envelope: &Envelope) -> bool {
    match &envelope.message {
        Message::RequestVoteResponse(vote) | Message::PreVoteResponse(vote) => vote.vote_granted,
        _ => false,
    }
}

/// A server without a membership may be a member that lost all its state.
#[test]
fn trap_3_37_a_server_that_knows_no_membership_grants_no_vote() {
    let mut world = bound(3);
    world.wipe(3);
    world.restart(3);
    world.isolate(1);
    let last_log = world.raft(2).status().last_log;
    let request = RequestVote {
        round: 1,
        last_log,
        leadership_transfer: true,
    };
    for message in [Message::PreVote(request), Message::RequestVote(request)] {
        world.with(3, |raft| {
            raft.step(Envelope {
                from: NodeId(2),
                to: NodeId(3),
                term: Term(9),
                request_id: 0,
                message,
            });
        });
    }
    assert_eq!(world.network.len(), 2);
    assert!(!world.network.iter().any(grants));
}

/// A readmitted wiped member is still an outgoing voter. It may have voted before the wipe, so it grants no vote. No
/// quorum relies on its vote until its new data directory is bound.
#[test]
fn trap_3_37_a_wiped_member_grants_no_vote_as_an_outgoing_voter() {
    let mut world = wiped(3);
    world.change(1, add(3)).unwrap();
    world.isolate(2);
    for _ in 0..20 {
        world.tick_one(1, HEARTBEAT_INTERVAL_MS / 2);
        world.settle();
    }
    let membership = members(&world, 3);
    assert_eq!(
        (membership.outgoing, membership.learners),
        (ids(&[1, 2, 3]), ids(&[3]))
    );
    let request = RequestVote {
        round: 1,
        last_log: world.raft(1).status().last_log,
        leadership_transfer: true,
    };
    world.heal();
    for message in [Message::PreVote(request), Message::RequestVote(request)] {
        world.arrive(Envelope {
            from: NodeId(2),
            to: NodeId(3),
            term: Term(9),
            request_id: 0,
            message,
        });
    }
    assert!(!world.network.iter().any(grants));
}

/// Servers 3 and 4 miss that 5 is removed, wiped and added again. While fetching the log, 5 passes through the
/// membership in which its old incarnation was a voter. A vote granted then would complete a majority.
#[test]
fn trap_3_37_a_server_replaying_the_membership_of_its_old_incarnation_grants_no_vote() {
    let mut world = bound(5);
    let folder = world.servers[&5].incarnation;
    world.crash(5);
    let past = std::mem::take(&mut world.servers.get_mut(&5).unwrap().disk);
    world.wipe(5);
    world.servers.get_mut(&5).unwrap().disk = past;
    assert_ne!(world.servers[&5].incarnation, folder);
    world.restart(5);
    assert!(members(&world, 5).voters.contains(&NodeId(5)));
    world.network.clear();
    let last_log = world.raft(3).status().last_log;
    let request = RequestVote {
        round: 1,
        last_log,
        leadership_transfer: true,
    };
    for message in [Message::PreVote(request), Message::RequestVote(request)] {
        world.with(5, |raft| {
            raft.step(Envelope {
                from: NodeId(3),
                to: NodeId(5),
                term: Term(9),
                request_id: 0,
                message,
            });
        });
    }
    assert_eq!(world.network.len(), 2);
    assert!(!world.network.iter().any(grants));
    world.network.clear();
    world.campaign(5);
    assert!(world.network.is_empty(), "nor does it ask for votes");
}

/// A learner is promoted automatically once it has caught up. An earlier promotion is rejected with the reason, and
/// commits do not wait for the learner.
#[test]
fn trap_3_43_a_learner_is_promoted_when_it_has_caught_up() {
    let mut world = bound(3);
    world.join(1, 4);
    world.settle();
    world.bind(1);
    world.isolate(4);
    world.settle();
    for i in 0..20 {
        world.propose(1, &format!("command {i}")).unwrap();
        world.settle();
    }
    world.pass(ELECTION_TIMEOUT_MS);
    let last = world.raft(1).status().last_log.index;
    assert_eq!(world.commit_index(1), last.0);
    assert!(why(world.change(1, Change::Promote(NodeId(4)))).contains("has not responded"));
    let catch_up = |world: &World| {
        let status = world.raft(1).status();
        status
            .followers
            .iter()
            .find(|f| f.id == NodeId(4))
            .unwrap()
            .catch_up
    };
    assert!(catch_up(&world).is_some_and(|c| c.lacks >= 20 && !c.is_caught_up));
    assert_eq!(members(&world, 1).learners, ids(&[4]));
    world.heal();
    world.finish_changes();
    assert_eq!(members(&world, 4).voters, ids(&[1, 2, 3, 4]));
    assert_eq!(catch_up(&world), None, "it learns no more");
    let last = world.raft(1).log().last();
    world.change(1, Change::Promote(NodeId(4))).unwrap();
    assert_eq!(world.raft(1).log().last(), last, "it is a voter already");
}

/// A change that would leave no quorum, or that the current voters cannot commit, is rejected with the voter counts.
#[test]
fn trap_3_44_changes_without_a_quorum_are_rejected() {
    let mut world = bound(2);
    world.isolate(2);
    world.pass(ELECTION_TIMEOUT_MS / 2);
    let sentence = why(world.change(1, Change::Remove(NodeId(2))));
    assert!(
        sentence.contains("the present voters are 2, a majority is 2, and only 1"),
        "{sentence}"
    );
    assert!(sentence.contains("node 2 has not responded for"), "{sentence}");

    let mut world = bound(3);
    world.isolate(3);
    world.pass(ELECTION_TIMEOUT_MS / 2);
    let sentence = why(world.change(1, Change::Remove(NodeId(2))));
    assert!(
        sentence.contains("the new voters are 2, a majority is 2, and only 1"),
        "{sentence}"
    );
    world.change(1, Change::Remove(NodeId(3))).unwrap();
    world.finish_changes();
    world.change(1, Change::Remove(NodeId(2))).unwrap();
    world.finish_changes();
    assert!(why(world.change(1, Change::Remove(NodeId(1)))).contains("last voter"));
    world.propose(1, "x").unwrap();
    assert_eq!(world.commit_index(1), world.raft(1).status().last_log.index.0);
    assert!(why(world.change(1, Change::Remove(NodeId(2)))).contains("not a member"));
}

/// Two members with the same address would give one server two votes.
#[test]
fn trap_3_45_an_address_belongs_to_one_member() {
    let mut world = bound(3);
    world.join(1, 4);
    world.settle();
    let Change::Add { addresses, .. } = add(4) else {
        unreachable!()
    };
    let again = Change::Add {
        id: NodeId(5),
        addresses,
        is_wiped: false,
    };
    assert!(why(world.change(1, again)).contains("node 4 already has"));
}

/// A leader completes any joint configuration in its log, whether or not it is committed or the leader's own.
#[test]
fn trap_3_46_every_leader_finishes_the_change_it_finds() {
    for reached in [2..=2, 2..=4] {
        let mut world = bound(4);
        for id in (2..=4).filter(|id| !reached.contains(id)) {
            world.isolate(id);
        }
        world.change(1, Change::Remove(NodeId(4))).unwrap();
        let sent: Vec<Envelope> = world.network.drain(..).collect();
        for envelope in sent {
            world.arrive(envelope);
        }
        world.crash(1);
        world.network.clear();
        world.heal();
        world.pass(6 * ELECTION_TIMEOUT_MS);
        let leader = world.leader().expect("a leader");
        let now = members(&world, leader);
        assert!(!now.is_joint() && !world.raft(leader).is_changing());
        if *reached.end() == 4 {
            assert_eq!(now.voters, ids(&[1, 2, 3]));
        }
    }
}

/// A removed leader completes the change without counting itself, transfers leadership and steps down, even if the
/// transfer times out.
#[test]
fn trap_3_47_a_removed_leader_transfers_leadership_and_leaves() {
    for takes_over in [true, false] {
        let mut world = bound(3);
        world.change(1, Change::Remove(NodeId(1))).unwrap();
        let removed = |world: &World| {
            let status = world.raft(1).status();
            !status.is_changing && !status.membership.contains(NodeId(1))
        };
        for _ in 0..100 {
            if removed(&world) {
                break;
            }
            world.deliver(0);
        }
        assert!(removed(&world));
        if !takes_over {
            let is_other = |envelope: &Envelope| envelope.message.name() != "TimeoutNow";
            for _ in 0..2 * ELECTION_TIMEOUT_MS {
                world.tick(1);
                world.network.retain(is_other);
                world.settle_but("TimeoutNow");
            }
        } else {
            world.settle();
            assert!([2, 3].contains(&world.leader().expect("a leader at once")));
        }
        assert!(!world.raft(1).is_leader());
        world.pass(4 * ELECTION_TIMEOUT_MS);
        let leader = world.leader().expect("a leader");
        assert_eq!(members(&world, leader).voters, ids(&[2, 3]));
        assert!(world.raft(1).is_removed());
    }
}

/// Of two servers, only the removed leader holds the final membership entry when it loses leadership. It denies its
/// vote to the other server, whose log is shorter, so it has to lead once more (Diss. 4.2.2).
#[test]
fn trap_3_47_a_removed_leader_leads_again_if_only_it_has_the_whole_log() {
    for restarts in [false, true] {
        let mut world = bound(2);
        world.change(1, Change::Remove(NodeId(1))).unwrap();
        for _ in 0..100 {
            if !members(&world, 1).contains(NodeId(1)) {
                break;
            }
            world.deliver(0);
        }
        assert!(members(&world, 1).voters == ids(&[2]) && world.raft(1).is_changing());
        assert!(members(&world, 2).is_joint(), "server 2 has not got the end yet");
        world.network.clear();
        if restarts {
            world.crash(1);
            world.restart(1);
        } else {
            world.isolate(1);
            world.pass(4 * ELECTION_TIMEOUT_MS);
            world.heal();
        }
        assert_eq!(world.leader(), None);
        world.pass(12 * ELECTION_TIMEOUT_MS);
        assert_eq!(world.leader(), Some(2));
        assert_eq!(members(&world, 2).voters, ids(&[2]));
        assert!(world.raft(1).is_removed());
    }
}

/// A member is wiped and removed, and reconnects while the leader is still notifying it. Acknowledgements from the old
/// incarnation must not be attributed to the new one.
#[test]
fn trap_3_37_a_wiped_server_that_is_being_removed_does_not_enter_recovery() {
    let mut world = bound(3);
    world.damaged = Some(3);
    world.wipe(3);
    world.pass(ELECTION_TIMEOUT_MS);
    world.change(1, Change::Remove(NodeId(3))).unwrap();
    world.settle();
    assert!(!members(&world, 1).contains(NodeId(3)) && !world.raft(1).is_changing());
    world.restart(3);
    world.connect(1, 3);
    world.pass(ELECTION_TIMEOUT_MS);
    assert!(!world.raft(3).status().is_recovering);
}

/// Diss. 4.3: a joint configuration commits with both majorities. A departing leader does not count towards the new
/// one.
#[test]
fn a_joint_configuration_commits_by_both_majorities() {
    let mut world = bound(3);
    world.isolate(3);
    world.change(1, Change::Remove(NodeId(1))).unwrap();
    world.settle();
    assert!(world.raft(1).is_changing(), "2 alone is no majority of 2 and 3");
    world.propose(1, "x").unwrap();
    world.settle();
    assert!(world.commit_index(1) < world.raft(1).status().last_log.index.0);
    world.heal();
    world.pass(4 * ELECTION_TIMEOUT_MS);
    assert_eq!(members(&world, world.leader().unwrap()).voters, ids(&[2, 3]));
}

/// Diss. 4.2.1: any number of servers join one at a time while commands commit, and each ends up with the leader's log.
#[test]
fn a_cluster_grows_from_one_and_shrinks_again() {
    let mut world = bound(1);
    for id in 2..=7 {
        world.join(1, id);
        world.propose(1, &format!("with {id}")).unwrap();
        world.finish_changes();
        assert_eq!(members(&world, id).voters.len() as u64, id);
    }
    world.pass(HEARTBEAT_INTERVAL_MS);
    for id in 1..=7 {
        assert_eq!(world.commit_index(id), world.raft(1).status().last_log.index.0);
    }
    for id in 1..=6 {
        let leader = world.leader().expect("a leader");
        world.change(leader, Change::Remove(NodeId(id))).unwrap();
        for _ in 0..100 {
            world.pass(HEARTBEAT_INTERVAL_MS);
            let leader = world.leader();
            if leader.is_some_and(|l| {
                !members(&world, l).contains(NodeId(id))
                    && !world.raft(l).is_changing()
                    && world.raft(l).has_committed_in_term()
                    && members(&world, l).contains(NodeId(l))
            }) {
                break;
            }
        }
        assert!(!members(&world, 7).contains(NodeId(id)), "{id}");
    }
    assert_eq!((world.leader(), members(&world, 7).voters), (Some(7), ids(&[7])));
}

/// Diss. 4.1: a restarted server takes the membership from its log, not from its configuration.
#[test]
fn a_restart_finds_the_membership_in_the_log() {
    let mut world = bound(3);
    world.join(1, 4);
    world.finish_changes();
    for id in 1..=4 {
        world.crash(id);
        world.restart(id);
        assert_eq!(members(&world, id).voters, ids(&[1, 2, 3, 4]));
    }
    let last = world.raft(4).log().last().index;
    let entries = (1..=last.0).filter_map(|i| world.raft(4).log().entry(Index(i)));
    let changes = entries.filter(|entry| matches!(entry.payload, Payload::Membership(_)));
    assert!(changes.count() >= 3);
    assert!(receivers(&world, "Heartbeat").is_empty());
}
