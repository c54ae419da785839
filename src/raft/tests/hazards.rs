//! Regression tests for failures seen in other Raft implementations. Those that concern a single module are in
//! `membership`, `progress`, `log`, `quorum`, `ready` and `snapshots`. Many also have a scenario in `testscripts/`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::{
    AppendEntries, Entry, EntryId, Envelope, Heartbeat, Index, Message, NodeId, ProposeError, Raft,
    Recovered, RequestVote, Term, Ticks, TimeoutNow,
};
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World, entries, membership, options};
use crate::base::rng::Rng;

/// Removes and returns the first message of this type in flight to this server.
fn take(world: &mut World, name: &str, to: u64) -> Envelope {
    let is_it = |envelope: &Envelope| envelope.message.name() == name && envelope.to == NodeId(to);
    let at = world
        .network
        .iter()
        .position(is_it)
        .unwrap_or_else(|| panic!("no {name} to {to}"));
    world.network.remove(at)
}

/// Delivers messages until one of this type is sent to this server, then removes and returns it.
fn wait_for(world: &mut World, name: &str, to: u64) -> Envelope {
    let is_it = |envelope: &Envelope| envelope.message.name() == name && envelope.to == NodeId(to);
    for _ in 0..1000 {
        if !world.network.iter().any(is_it) {
            world.deliver(0);
        }
    }
    take(world, name, to)
}

fn envelope(from: u64, to: u64, term: u64, message: Message) -> Envelope {
    Envelope {
        from: NodeId(from),
        to: NodeId(to),
        term: Term(term),
        request_id: 0,
        message,
    }
}

fn id(index: u64, term: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

/// An AppendEntries with the entries of `log` (given as terms) after `prev`.
fn append(prev: u64, log: &[u64], leader_commit: u64) -> Message {
    let terms = &log[..prev as usize];
    Message::AppendEntries(AppendEntries {
        session: 1,
        sequence: 1,
        prev_log: id(prev, terms.last().copied().unwrap_or(0)),
        entries: entries(log).split_off(prev as usize),
        leader_commit: Index(leader_commit),
        read_round: 0,
    })
}

/// Three servers. Server 2 starts with this log, in its last entry's term, and gets a heartbeat from server 1 in
/// `term`.
fn follower(log: &[u64], term: u64) -> World {
    let mut world = World::new(3, 0);
    world.preset(2, log);
    let heartbeat = Message::Heartbeat(Heartbeat {
        session: 1,
        read_round: 0,
        leader_commit: EntryId::default(),
    });
    world.arrive(envelope(1, 2, term, heartbeat));
    world.network.clear();
    world
}

/// A pre-vote never changes the voter's state, a rejection tells the candidate of a higher term, and followers grant
/// the pre-vote of their own restarted leader.
#[test]
fn trap_3_3_pre_votes_end_in_an_election() {
    let mut world = World::new(3, 0);
    world.preset(2, &[4]);
    let before = world.raft(2).status().hard_state;
    world.campaign(1);
    let pre_vote = take(&mut world, "PreVote", 2);
    world.network.clear();
    world.arrive(pre_vote);
    assert_eq!(world.raft(2).status().hard_state, before);
    world.settle();
    assert_eq!(world.raft(1).term(), Term(4));

    let mut world = World::with_leader(3);
    world.crash(1);
    world.restart(1);
    world.campaign(1);
    world.settle();
    assert!(world.raft(1).is_leader() && world.raft(1).term() == Term(2));
}

/// Within the minimum election timeout of hearing from a leader, a voter ignores vote requests of any term, except for
/// a leadership transfer. (The lease tests cover the same rule after a restart.)
#[test]
fn trap_3_4_a_voter_stays_with_a_leader_that_it_hears_from() {
    let mut world = World::with_leader(3);
    let request = |leadership_transfer| {
        let request = RequestVote {
            round: 7,
            last_log: id(9, 8),
            leadership_transfer,
        };
        envelope(3, 2, 9, Message::RequestVote(request))
    };
    world.tick_one(2, ELECTION_TIMEOUT_MS - HEARTBEAT_INTERVAL_MS - 1);
    world.arrive(request(false));
    assert_eq!(
        (world.raft(2).term(), world.raft(2).leader()),
        (Term(1), Some(NodeId(1)))
    );
    world.arrive(request(true));
    assert_eq!(world.raft(2).status().hard_state.vote, Some(NodeId(3)));

    let mut world = World::with_leader(3);
    world.server(2).clock = world.server(2).clock.after(ELECTION_TIMEOUT_MS);
    world.arrive(request(false));
    assert_eq!(world.raft(2).status().hard_state.vote, Some(NodeId(3)));
}

/// A server outside the membership does not campaign. (Tombstones belong to membership changes.)
#[test]
fn trap_3_5_a_removed_server_does_not_disrupt_the_cluster() {
    let recovered = Recovered {
        membership: membership(3),
        ..Recovered::default()
    };
    let mut raft = Raft::new(options(4, 1), recovered, Ticks(0));
    for s in 0..60 {
        raft.tick(Ticks(s * 1000));
        assert!(raft.ready().is_empty());
        assert!(raft.deadline() > Ticks(s * 1000), "no busy loop either");
    }
}

/// Partial partitions: a leader that sends but cannot receive steps down, and the only server that reaches a quorum
/// wins.
#[test]
fn trap_3_6_the_server_that_reaches_a_quorum_wins() {
    for one_way in [false, true] {
        let mut world = World::with_leader(5);
        for other in [2, 4, 5] {
            world.cut(other, 1);
            if !one_way {
                world.cut(1, other);
            }
        }
        // The other three can reach only server 3.
        for (a, b) in [(2, 4), (2, 5), (4, 5)] {
            world.cut(a, b);
            world.cut(b, a);
        }
        world.pass(8 * ELECTION_TIMEOUT_MS);
        assert_eq!(world.leader(), Some(3));
        world.propose(3, "x").unwrap();
        world.settle();
        assert_eq!(world.commit_index(3), world.raft(3).status().last_log.index.0);
    }
}

/// A follower does not count its own disk latency as leader silence, and each timeout is randomized again.
#[test]
fn trap_3_7_the_timer_restarts_when_the_write_ends() {
    let mut world = World::with_leader(3);
    world.server(2).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.settle();
    world.tick_one(2, ELECTION_TIMEOUT_MS - 1);
    let mut waits = std::collections::BTreeSet::new();
    world.persist(2);
    for _ in 0..20 {
        let wait = world.raft(2).deadline().since(world.servers[&2].clock);
        assert!(
            (ELECTION_TIMEOUT_MS..2 * ELECTION_TIMEOUT_MS).contains(&wait),
            "{wait}"
        );
        waits.insert(wait);
        world.tick(HEARTBEAT_INTERVAL_MS);
        world.settle();
    }
    assert!(waits.len() > 15, "{waits:?}");
}

/// Each write takes longer than an election timeout but does not count as a stall, so a leader could serve.
#[test]
#[ignore = "slow"]
fn trap_3_7_a_leader_is_elected_while_all_disks_are_slow() {
    const WRITE_MS: u64 = ELECTION_TIMEOUT_MS * 6 / 5;
    for (n, seed) in [(1, 0), (3, 1), (3, 2), (3, 3), (5, 4), (5, 5)] {
        let mut world = World::new(n, seed);
        let mut busy_ms = BTreeMap::new();
        for id in 1..=n {
            world.server(id).disk.is_held = true;
        }
        for _ in 0..20 * ELECTION_TIMEOUT_MS {
            world.pass(1);
            for id in 1..=n {
                let busy_ms = busy_ms.entry(id).or_insert(0);
                *busy_ms += 1;
                if world.servers[&id].disk.in_flight.is_none() {
                    *busy_ms = 0;
                } else if *busy_ms >= WRITE_MS {
                    *busy_ms = 0;
                    world.persist(id);
                }
            }
        }
        assert!(world.leader().is_some(), "{n} servers elect nobody");
    }
}

/// A bare majority is up, and one server takes longer to persist its vote than the others initially wait. The late vote
/// is useless, and the next election needs another write. The delayed responses reach all candidates at once, and they
/// must not all campaign at that moment.
#[test]
#[ignore = "slow"]
fn trap_3_7_a_leader_is_elected_while_one_disk_is_slow() {
    const WRITE_MS: u64 = 2 * ELECTION_TIMEOUT_MS - 1;
    for (n, seed) in [3, 5, 7]
        .into_iter()
        .flat_map(|n| (0..10).map(move |seed| (n, seed)))
    {
        let mut world = World::new(n, seed);
        (1..=n / 2).for_each(|id| world.crash(id));
        world.server(n).disk.is_held = true;
        let mut busy_ms = 0;
        for _ in 0..8 * ELECTION_TIMEOUT_MS {
            world.pass(1);
            if world.leader().is_some() {
                break;
            }
            busy_ms += 1;
            if world.servers[&n].disk.in_flight.is_none() {
                busy_ms = 0;
            } else if busy_ms >= WRITE_MS {
                busy_ms = 0;
                world.persist(n);
            }
        }
        assert!(world.leader().is_some(), "{n} servers, seed {seed}");
    }
}

/// Pre-vote responses that arrive after the pre-vote was won do not count as votes.
#[test]
fn trap_3_8_late_pre_votes_do_not_count() {
    let mut world = World::new(5, 0);
    world.campaign(1);
    let pre_votes: Vec<Envelope> = world.network.drain(..).collect();
    for pre_vote in pre_votes {
        world.arrive(pre_vote);
    }
    let answers: Vec<Envelope> = world.network.drain(..).collect();
    for answer in [answers.clone(), answers].concat() {
        world.arrive(answer);
    }
    assert_eq!(world.raft(1).term(), Term(1));
    assert!(!world.raft(1).is_leader());
}

/// A vote counts only in the term in which it was granted, even if a restarted candidate reuses the election number.
#[test]
fn trap_3_8_a_vote_of_an_earlier_term_does_not_count() {
    let mut world = World::new(3, 0);
    world.campaign(1);
    let mut late = wait_for(&mut world, "RequestVoteResponse", 1);
    world.crash(1);
    world.restart(1);
    world.network.clear();
    world.campaign(1);
    let request = wait_for(&mut world, "RequestVote", 3);
    let Message::RequestVote(request) = request.message else {
        unreachable!()
    };
    let Message::RequestVoteResponse(answer) = &mut late.message else {
        unreachable!()
    };
    answer.round = request.round;
    assert!(answer.vote_granted);
    assert_eq!((late.term, world.raft(1).term()), (Term(1), Term(2)));
    world.network.clear();
    world.arrive(late);
    assert!(!world.raft(1).is_leader());
}

/// A ReadIndex response meant for the previous process does not match a request of the current one.
#[test]
fn trap_3_11_a_response_to_a_request_from_before_a_restart_confirms_nothing() {
    let mut world = World::with_leader(3);
    world.read(2, 1);
    let late = wait_for(&mut world, "ReadIndexResponse", 2);
    world.crash(2);
    world.restart(2);
    world.settle();
    world.propose(1, "x").unwrap();
    world.settle();
    world.pass(100);
    world.read(2, 2);
    world.network.clear();
    world.arrive(late);
    assert_eq!(world.reads, []);
    world.pass(1000);
    assert_eq!(world.reads, [(2, 2, Index(2))]);
}

/// A rejection carries the term but confirms no session: a restarted server may lead again and reuse session numbers.
#[test]
fn trap_3_15_a_rejection_from_an_earlier_term_confirms_nothing() {
    let mut world = World::with_leader(3);
    world.propose(1, "x").unwrap();
    let old = take(&mut world, "AppendEntries", 2);
    let Message::AppendEntries(request) = &old.message else {
        unreachable!()
    };
    let session = request.session;
    world.isolate(1);
    world.campaign(2);
    world.pass(5000);
    assert!(world.raft(2).term() > old.term);
    world.heal();
    world.network.clear();
    world.arrive(old);
    let refusal = take(&mut world, "AppendEntriesResponse", 1);
    let Message::AppendEntriesResponse(answer) = refusal.message else {
        unreachable!()
    };
    assert!(answer.conflict.is_some());
    assert_ne!(answer.session, session);
    assert_eq!(answer.read_round, 0);
}

/// In an idle cluster a dead voter's log is up to date, so the transfer must choose a voter that responds.
#[test]
fn trap_3_9_leadership_is_not_transferred_to_a_dead_server() {
    for dead in [2, 3] {
        let mut world = World::with_leader(3);
        world.isolate(dead);
        world.pass(ELECTION_TIMEOUT_MS / 2);
        world.with(1, |raft| raft.transfer(None)).unwrap();
        world.settle();
        assert!(world.raft(5 - dead).is_leader(), "without {dead}");
    }
}

/// A leadership transfer blocks proposals and new reads. The target campaigns only once its whole log is durable. If it
/// does not campaign, the leader resumes after an election timeout.
#[test]
fn trap_3_9_a_transfer_waits_for_the_target_until_a_timeout() {
    let mut world = World::with_leader(3);
    world.server(2).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.settle();
    world.with(1, |raft| raft.transfer(Some(NodeId(2)))).unwrap();
    assert_eq!(world.propose(1, "y"), Err(ProposeError::Transferring));
    world.read(1, 1);
    world.read(3, 2);
    world.settle();
    assert_eq!(world.reads, []);
    let early = Message::TimeoutNow(TimeoutNow { last_log: id(2, 1) });
    world.arrive(envelope(1, 2, 1, early));
    assert_eq!(
        world.raft(2).leader(),
        Some(NodeId(1)),
        "2@1 is not durable there"
    );
    world.pass(ELECTION_TIMEOUT_MS);
    assert!(world.raft(1).is_leader() && !world.raft(1).is_transferring());
    assert_eq!(world.reads.len(), 2);
    world.propose(1, "y").unwrap();
    world.settle();
    assert_eq!(world.commit_index(1), 3);
}

/// The round trip to the leader may take longer than the retry interval.
#[test]
fn a_late_response_to_a_retried_read_index_request_counts() {
    let mut world = World::with_leader(3);
    world.read(3, 1);
    let late = wait_for(&mut world, "ReadIndexResponse", 3);
    world.tick(ELECTION_TIMEOUT_MS / 2 + 1);
    world.settle_but("ReadIndexResponse");
    assert_eq!(world.reads, []);
    world.arrive(late);
    assert_eq!(world.reads.len(), 1);
}

/// A new leader serves no read until the first entry of its term commits, even if a quorum confirms its leadership.
#[test]
fn trap_3_10_reads_wait_for_the_first_commit_of_the_term() {
    let mut world = World::new(3, 0);
    for id in 1..=3 {
        world.preset(id, &[1, 1]);
    }
    world.campaign(1);
    while !world.raft(1).is_leader() {
        world.deliver(0);
    }
    world.read(1, 1);
    world.read(2, 2);
    for _ in 0..300 {
        world.tick(1);
        for envelope in std::mem::take(&mut world.network) {
            if envelope.message.name() != "AppendEntries" {
                world.arrive(envelope);
            }
        }
    }
    assert!(world.raft(1).is_leader());
    assert_eq!(world.reads, []);
    world.pass(ELECTION_TIMEOUT_MS);
    world.reads.sort_unstable();
    assert_eq!(world.reads, [(1, 1, Index(3)), (2, 2, Index(3))]);
}

/// An entry is neither committed nor visible to reads before it is durable, even in a single-node cluster.
#[test]
fn trap_3_13_a_single_voter_counts_itself_when_durable() {
    let mut world = World::new(1, 0);
    world.campaign(1);
    assert_eq!(world.commit_index(1), 1);
    world.server(1).disk.is_held = true;
    world.propose(1, "x").unwrap();
    world.read(1, 1);
    assert_eq!((world.commit_index(1), world.server(1).applied.len()), (1, 1));
    assert_eq!(world.reads, [(1, 1, Index(1))]);
    world.persist(1);
    assert_eq!((world.commit_index(1), world.server(1).applied.len()), (2, 2));
}

/// After a reconnect, responses from the old session are ignored and the follower is probed with one request.
#[test]
fn trap_3_15_a_new_connection_is_a_new_session() {
    let mut world = World::with_leader(3);
    world.isolate(3);
    world.propose(1, "x").unwrap();
    world.propose(1, "y").unwrap();
    let old: Vec<Envelope> = world.network.drain(..).collect();
    for request in old {
        world.arrive(request);
    }
    let answers: Vec<Envelope> = world.network.drain(..).collect();
    assert_eq!(answers.len(), 2);
    world.connect(1, 2);
    for answer in answers {
        world.arrive(answer);
    }
    let follower = world.raft(1).status().followers[0];
    assert_eq!((follower.match_index, follower.inflight), (Index(1), 1));
    world.settle();
    assert_eq!(world.commit_index(1), 3);
}

/// A follower commits only entries that are known to match the leader's log, whatever the leader's commit index.
#[test]
fn trap_3_16_a_divergent_entry_is_not_committed() {
    let mut world = follower(&[1, 2, 2], 3);
    let heartbeat = Message::Heartbeat(Heartbeat {
        session: 1,
        read_round: 0,
        leader_commit: EntryId::default(),
    });
    world.arrive(envelope(1, 2, 3, heartbeat));
    assert_eq!(world.commit_index(2), 0);
    world.arrive(envelope(1, 2, 3, append(1, &[1], 3)));
    assert_eq!(world.commit_index(2), 1, "only 1@1 was compared");
    world.arrive(envelope(1, 2, 3, append(1, &[1, 3], 2)));
    assert_eq!(world.commit_index(2), 2);
    world.arrive(envelope(1, 2, 3, append(2, &[1, 3, 3], 2)));
    assert_eq!(
        world.commit_index(2),
        3,
        "which the leader had named before, and now it is compared"
    );
}

/// The leader's side: a heartbeat's commit index never exceeds what its receiver has acknowledged.
#[test]
fn trap_3_16_a_heartbeat_commits_only_what_its_receiver_has_acknowledged() {
    let mut world = World::with_leader(3);
    world.cut(1, 3);
    world.propose(1, "x").unwrap();
    world.settle();
    world.heal();
    world.tick_one(1, HEARTBEAT_INTERVAL_MS);
    for (to, commit) in [(2, 2), (3, 1)] {
        let heartbeat = take(&mut world, "Heartbeat", to).message;
        assert!(
            matches!(heartbeat, Message::Heartbeat(h) if h.leader_commit.index == Index(commit)),
            "{heartbeat:?}"
        );
    }
}

/// A delayed request does not truncate entries that a newer one appended.
#[test]
fn trap_3_17_nothing_is_truncated_without_a_conflict() {
    let mut world = follower(&[1], 3);
    world.arrive(envelope(1, 2, 3, append(1, &[1, 3, 3, 3], 0)));
    for late in [
        append(1, &[1, 3], 0),
        append(0, &[1], 0),
        append(2, &[1, 3], 0),
        append(1, &[1, 3, 3], 0),
    ] {
        world.arrive(envelope(1, 2, 3, late));
        assert_eq!(world.terms(2), [1, 3, 3, 3]);
        assert_eq!(world.server(2).disk.entries.len(), 4);
    }
}

/// A conflict removes the whole suffix, also on disk, before the follower acknowledges.
#[test]
fn trap_3_18_a_conflict_removes_the_whole_tail() {
    let mut world = follower(&[1, 2, 2, 2], 3);
    world.release_disk(2);
    world.server(2).disk.is_held = true;
    world.arrive(envelope(1, 2, 3, append(1, &[1, 3], 0)));
    assert_eq!(world.terms(2), [1, 3]);
    assert!(world.network.is_empty());
    assert_eq!(world.server(2).disk.entries.len(), 4);
    world.persist(2);
    assert_eq!(world.server(2).disk.entries, entries(&[1, 3]));
    assert_eq!(world.network.len(), 1);
}

/// Entries covered by a snapshot match by definition, so a request that starts before it truncates nothing.
#[test]
fn trap_3_19_a_request_from_before_the_snapshot_is_no_conflict() {
    let mut world = World::with_leader(3);
    for what in ["a", "b", "c"] {
        world.propose(1, what).unwrap();
        world.settle();
    }
    world.pass(HEARTBEAT_INTERVAL_MS);
    world.take_snapshot(2, 1);
    assert_eq!(world.raft(2).log().base(), id(3, 1));
    let mut request = append(1, &[1, 1, 1, 1], 4);
    let Message::AppendEntries(ref mut append) = request else {
        unreachable!();
    };
    append.entries = (2..=4)
        .filter_map(|index| world.raft(1).log().entry(Index(index)).cloned())
        .collect();
    world.arrive(envelope(1, 2, 1, request));
    let Message::AppendEntriesResponse(answer) = take(&mut world, "AppendEntriesResponse", 1).message else {
        panic!("no answer");
    };
    assert_eq!((answer.conflict, answer.last_index), (None, Index(4)));
    assert_eq!(world.terms(2), [1]);
}

/// The leader has compacted its whole log and does not know the follower's progress. No probe could find a match, so it
/// sends the snapshot immediately.
#[test]
fn trap_3_20_a_purged_log_and_an_unknown_follower() {
    let mut world = World::with_leader(3);
    world.isolate(3);
    for what in ["a", "b", "c", "d", "e"] {
        world.propose(1, what).unwrap();
    }
    world.settle();
    world.take_snapshot(1, 0);
    assert!(world.raft(1).log().is_empty());
    world.crash(1);
    world.restart(1);
    world.heal();
    world.preset(3, &[]);
    world.campaign(1);
    world.settle();
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert_eq!((world.commit_index(1), world.commit_index(3)), (7, 7));
    assert_eq!(world.raft(3).log().base(), id(6, 1));
    assert_eq!(world.servers[&3].applied, world.servers[&1].applied);
}

#[test]
fn trap_3_22_a_heartbeat_is_not_a_probe() {
    for log in [&[][..], &[1, 2, 2]] {
        let mut world = follower(log, 3);
        let heartbeat = Message::Heartbeat(Heartbeat {
            session: 5,
            read_round: 6,
            leader_commit: EntryId::default(),
        });
        world.arrive(envelope(1, 2, 3, heartbeat));
        assert_eq!(world.network.len(), 1);
        assert_eq!(world.network[0].message.name(), "HeartbeatResponse");
        assert_eq!(world.terms(2), log);
    }
}

/// However an old-term suffix is spread over five servers, the leader commits it only with an entry of its own term.
#[test]
fn trap_3_23_an_earlier_term_is_not_committed_by_counting() {
    for holders in 0..8u64 {
        let mut world = World::new(5, holders);
        world.max_append_bytes = 1;
        world.preset(1, &[1, 2, 2]);
        for other in 2..=4 {
            let log: &[u64] = if holders >> (other - 2) & 1 == 1 {
                &[1, 2, 2]
            } else {
                &[1]
            };
            world.preset(other, log);
        }
        world.preset(5, &[1]);
        world.campaign(1);
        let carries_own = |envelope: &Envelope| {
            matches!(&envelope.message, Message::AppendEntries(append)
                if append.entries.iter().any(|entry| entry.id == id(4, 3)))
        };
        let mut kept = Vec::new();
        for _ in 0..100 {
            for envelope in std::mem::take(&mut world.network) {
                // No follower gets the leader's own entry, but one that lacks the previous entry may reject the
                // request.
                let would_take = world.raft(envelope.to.0).log().last().index >= Index(3);
                match carries_own(&envelope) && would_take {
                    true => kept.push(envelope),
                    false => world.arrive(envelope),
                }
            }
        }
        assert!(world.raft(1).is_leader());
        assert_eq!(world.commit_index(1), 0, "holders {holders:b}");
        for envelope in kept {
            world.arrive(envelope);
        }
        world.settle();
        assert_eq!(world.commit_index(1), 4);
    }
}

/// Each message and each write is limited in size, holds at least one entry, and has no gaps.
#[test]
fn trap_3_25_batches_are_bounded_and_contiguous() {
    let sizes = |entries: &[Entry]| entries.iter().map(Entry::size_bytes).sum::<usize>();
    let is_contiguous = |entries: &[Entry]| entries.windows(2).all(|w| w[1].id.index == w[0].id.index.next());
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut world = World::with_leader(3);
        let limits = options(1, 0);
        world.isolate(3);
        for _ in 0..20 {
            let id = [1, 2][rng.below(2) as usize];
            world.server(id).disk.is_held = true;
            let size = [1, 50, 150, 400][rng.below(4) as usize];
            let _ = world.with(1, |raft| raft.propose(Bytes::from(vec![0; size])));
            for envelope in std::mem::take(&mut world.network) {
                if let Message::AppendEntries(append) = &envelope.message {
                    let first = append.entries.first().expect("at least one entry");
                    assert_eq!(first.id.index, append.prev_log.index.next());
                    assert!(append.entries.len() == 1 || sizes(&append.entries) <= limits.max_append_bytes);
                    assert!(is_contiguous(&append.entries));
                }
                world.arrive(envelope);
            }
            for id in [1, 2] {
                if let Some(batch) = &world.server(id).disk.in_flight {
                    assert!(batch.entries.len() <= 1 || sizes(&batch.entries) <= limits.max_batch_bytes);
                    assert!(is_contiguous(&batch.entries));
                }
                if rng.one_in(3) {
                    world.persist(id);
                }
            }
        }
        for _ in 0..40 {
            world.release_disk(1);
            world.release_disk(2);
            world.settle();
        }
        assert_eq!(world.commit_index(1), world.raft(1).status().last_log.index.0);
    }
}

/// A data directory that was rolled back, or whose disk lost writes, lacks entries it acknowledged: its log ends too
/// early, its term is older than the acknowledgement, or it holds a dead leader's uncommitted entries. The server
/// commits none of these and is excluded from quorums until it has caught up.
#[test]
fn trap_3_38_a_data_directory_restored_from_an_old_copy_is_detected() {
    for (copy, term) in [
        (&[1][..], 2),
        (&[1], 1),
        (&[1, 1, 1, 1], 1),
        (&[1, 1, 1], 1),
        (&[1, 1, 1, 1], 2),
    ] {
        let mut world = World::new(3, 0);
        (1..=3).for_each(|id| world.preset(id, &[1]));
        world.campaign(1);
        world.settle();
        world.propose(1, "x").unwrap();
        world.settle();
        world.pass(HEARTBEAT_INTERVAL_MS);
        assert_eq!((world.terms(3), world.commit_index(3)), (vec![1, 2, 2], 3));
        world.damaged = Some(3);
        world.preset(3, copy);
        world.preset_term(3, term);
        world.tick(HEARTBEAT_INTERVAL_MS);
        let heartbeat = take(&mut world, "Heartbeat", 3);
        world.arrive(heartbeat);
        let status = world.raft(3).status();
        assert!(status.is_recovering, "{copy:?}");
        assert_eq!(status.commit_index, Index(0), "{copy:?}");
        world.pass(3 * ELECTION_TIMEOUT_MS);
        assert!(!world.raft(3).status().is_recovering, "{copy:?}");
        assert_eq!((world.terms(3), world.commit_index(3)), (vec![1, 2, 2], 3));
    }
}

/// A write never completes, like one that has failed while the process is still running. Messages that depend on it are
/// held back, so a vote that is not durable elects no leader.
#[test]
fn trap_3_30_a_vote_that_is_not_durable_elects_no_leader() {
    let mut world = World::with_leader(3);
    world.crash(1);
    world.server(2).disk.is_held = true;
    world.server(3).disk.is_held = true;
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.leader(), None);
    assert!(
        world.raft(2).term() > Term(1) || world.raft(3).term() > Term(1),
        "one has tried"
    );
    for id in 2..=3 {
        let (due, now) = (world.raft(id).deadline(), world.server(id).clock);
        assert!(
            due > now,
            "server {id} has nothing to do before {due:?}, and it is {now:?}"
        );
    }
    world.release_disk(3);
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert_eq!(world.leader(), None, "its own vote counts, the other's waits");
    world.release_disk(2);
    world.pass(6 * ELECTION_TIMEOUT_MS);
    assert!(world.leader().is_some());
}
