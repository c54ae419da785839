//! Snapshots (Raft 7): log compaction, transfer, storage and installation, including under message loss.

use super::super::{
    AppendEntriesResponse, Entry, EntryId, Envelope, HardState, Index, InstallSnapshot, Membership, Message,
    NodeId, ProposeError, Raft, Recovered, SnapshotHeader, Term, Ticks, VoteResponse,
};
use super::world::{ELECTION_TIMEOUT_MS, HEARTBEAT_INTERVAL_MS, World, entries, membership, options};
use crate::base::rng::Rng;

fn id(index: u64, term: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: Index(index),
    }
}

fn header(last: EntryId, membership_index: u64, n: u64) -> SnapshotHeader {
    SnapshotHeader {
        last,
        membership: membership(n),
        membership_index: Index(membership_index),
    }
}

/// Three servers led by server 1, with the given log size limit.
fn leading_with(max_log_bytes: usize) -> World {
    let mut world = World::new(3, 0);
    world.max_log_bytes = max_log_bytes;
    (1..=3).for_each(|id| world.restart(id));
    world.campaign(1);
    world.settle();
    world
}

/// Server 1 leads and has compacted `commands` entries that server 3 never received.
pub(crate) fn lagging(commands: u64) -> World {
    lagging_with(usize::MAX, commands)
}

fn lagging_with(max_log_bytes: usize, commands: u64) -> World {
    let mut world = leading_with(max_log_bytes);
    world.isolate(3);
    for i in 0..commands {
        world.propose(1, &format!("command {i}")).unwrap();
        world.settle();
    }
    world.take_snapshot(1, 0);
    assert!(world.raft(1).log().is_empty());
    world.heal();
    world.connect(1, 3);
    world
}

/// The numbers of the chunks in flight to server 3.
fn chunks(world: &World) -> Vec<u64> {
    let chunk = |envelope: &Envelope| match &envelope.message {
        Message::InstallSnapshot(request) => Some(request.chunk),
        _ => None,
    };
    world.network.iter().filter_map(chunk).collect()
}

pub(crate) fn is_there(world: &World) -> bool {
    let (leader, follower) = (&world.servers[&1], &world.servers[&3]);
    leader.applied == follower.applied
}

/// Delivers messages until `done`, advancing time whenever none is in flight.
fn deliver_until(world: &mut World, done: impl Fn(&World) -> bool) {
    for _ in 0..10_000 {
        if done(world) {
            return;
        }
        match world.network.is_empty() {
            true => world.tick(HEARTBEAT_INTERVAL_MS / 4),
            false => world.deliver(0),
        }
    }
    panic!("it never comes: {:?}", world.network);
}

#[test]
fn several_chunks_are_in_flight() {
    let mut world = lagging(39);
    let mut most = 0;
    while !is_there(&world) {
        most = most.max(chunks(&world).len());
        match world.network.is_empty() {
            true => world.tick(HEARTBEAT_INTERVAL_MS / 4),
            false => world.deliver(0),
        }
    }
    assert_eq!(most, 4);
    let follower = world
        .raft(1)
        .status()
        .followers
        .into_iter()
        .find(|f| f.id == NodeId(3));
    assert_eq!(
        follower.and_then(|f| f.snapshot),
        Some(Index(40)),
        "it is not yet durable there"
    );
    world.settle();
    let follower = world
        .raft(1)
        .status()
        .followers
        .into_iter()
        .find(|f| f.id == NodeId(3));
    assert_eq!(
        follower.map(|f| (f.match_index, f.snapshot)),
        Some((Index(40), None))
    );
}

/// After a reconnect, chunks that are already stored are not sent again.
#[test]
fn a_transfer_resumes_after_a_broken_connection() {
    let mut world = lagging(39);
    deliver_until(&mut world, |world| chunks(world).contains(&6));
    world.network.clear();
    world.connect(1, 3);
    let first = chunks(&world);
    assert!(first.len() == 1 && first[0] >= 3, "{first:?}");
    deliver_until(&mut world, is_there);
}

#[test]
fn an_outdated_transfer_can_be_restarted_with_the_newest_snapshot() {
    let mut world = lagging(39);
    deliver_until(&mut world, |world| chunks(world).contains(&2));
    world.isolate(3);
    world.propose(1, "delete everything").unwrap();
    world.settle();
    world.take_snapshot(1, 0);
    let is_sending = |world: &World, index| {
        world
            .raft(1)
            .status()
            .followers
            .iter()
            .any(|follower| follower.snapshot == Some(Index(index)))
    };
    assert!(is_sending(&world, 40));
    world.with(1, |raft| {
        raft.restart_outdated_transfers(|peer| peer == NodeId(3))
    });
    world.heal();
    deliver_until(&mut world, |world| is_sending(world, 41));
    deliver_until(&mut world, is_there);
}

/// A restarted follower has lost the partial snapshot and reports that to the leader.
#[test]
fn a_transfer_restarts_with_a_new_process() {
    let mut world = lagging(39);
    deliver_until(&mut world, |world| chunks(world).contains(&6));
    world.network.clear();
    world.crash(3);
    world.restart(3);
    world.connect(1, 3);
    deliver_until(&mut world, is_there);
}

/// Chunks and responses are reordered, duplicated and lost, also across reconnects.
#[test]
#[ignore = "slow"]
fn lost_duplicated_and_reordered_chunks_are_harmless() {
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let mut world = lagging(10 + rng.below(40));
        for round in 0.. {
            assert!(round < 20_000, "seed {seed}: it never comes");
            if is_there(&world) {
                break;
            }
            if rng.one_in(200) {
                world.connect(1, 3);
            }
            if world.network.is_empty() {
                world.tick(HEARTBEAT_INTERVAL_MS / 2);
                continue;
            }
            let pick = rng.below(world.network.len() as u64) as usize;
            match rng.below(10) {
                0 => drop(world.network.remove(pick)),
                1 => world.network.push(world.network[pick].clone()),
                _ => world.deliver(pick),
            }
        }
    }
}

/// While a batch is being written, the snapshot waits for the next batch. The leader is notified once that is durable.
#[test]
fn a_snapshot_is_installed_after_the_batch_in_flight() {
    let mut world = World::with_leader(3);
    world.server(3).disk.is_held = true;
    world.propose(1, "held").unwrap();
    world.settle();
    assert_eq!(
        world.servers[&3]
            .disk
            .in_flight
            .as_ref()
            .map(|batch| batch.entries.len()),
        Some(1)
    );
    world.isolate(3);
    for what in ["a", "b", "c"] {
        world.propose(1, what).unwrap();
        world.settle();
    }
    world.take_snapshot(1, 0);
    world.heal();
    world.connect(1, 3);
    world.settle();
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert!(is_there(&world), "memory does not wait");
    assert_eq!(world.raft(3).status().log_durable, Index(1));
    world.persist(3);
    let second = world.servers[&3].disk.in_flight.as_ref();
    assert_eq!(second.and_then(|batch| batch.install), Some(id(5, 1)));
    let matched = |world: &World| {
        world
            .raft(1)
            .status()
            .followers
            .iter()
            .find(|f| f.id == NodeId(3))
            .map(|f| f.match_index)
    };
    assert!(matched(&world) < Some(Index(5)));
    world.persist(3);
    assert_eq!(world.raft(3).status().log_durable, Index(5));
    world.settle();
    assert_eq!(matched(&world), Some(Index(5)));
}

/// After a crash between the snapshot file and the batch, the next start completes the installation.
#[test]
fn an_install_interrupted_between_file_and_log_is_finished_at_startup() {
    let mut world = lagging(5);
    world.server(3).disk.is_held = true;
    deliver_until(&mut world, is_there);
    assert_eq!(world.servers[&3].disk.base, EntryId::default());
    world.crash(3);
    world.server(3).disk.is_held = false;
    world.restart(3);
    assert_eq!(world.raft(3).log().base(), id(6, 1));
    world.connect(1, 3);
    world.settle();
    world.pass(HEARTBEAT_INTERVAL_MS);
    assert_eq!(world.commit_index(3), 6);
}

fn follower(terms: &[u64], term: u64) -> Raft {
    let recovered = Recovered {
        hard_state: HardState {
            term: Term(term),
            vote: None,
        },
        membership: membership(3),
        entries: entries(terms),
        ..Recovered::default()
    };
    Raft::new(options(2, 0), recovered, Ticks(0))
}

fn chunk(last: EntryId) -> Message {
    Message::InstallSnapshot(InstallSnapshot {
        session: 7,
        header: header(last, 0, 3),
        chunk: 0,
        data: bytes::Bytes::new(),
        done: false,
    })
}

fn step(raft: &mut Raft, term: u64, message: Message) {
    raft.step(Envelope {
        from: NodeId(1),
        to: NodeId(2),
        term: Term(term),
        request_id: 9,
        message,
    });
}

/// Raft figure 13, receiver's steps 6 and 7.
#[test]
fn entries_after_the_snapshot_are_kept_if_the_log_holds_its_last_entry() {
    for (last, stays) in [(id(2, 1), true), (id(2, 2), false), (id(9, 2), false)] {
        let mut raft = follower(&[1, 1, 1, 2], 2);
        assert!(raft.install_snapshot(header(last, 0, 3)));
        assert_eq!(raft.status().commit_index, last.index);
        assert_eq!(raft.log().last(), if stays { id(4, 2) } else { last });
        assert_eq!(raft.status().log_durable, if stays { Index(4) } else { Index(0) });
        let batch = raft.ready().batch.unwrap();
        assert_eq!((batch.install, batch.entries.len()), (Some(last), 0));
        raft.persisted();
        assert_eq!(raft.status().log_durable, raft.log().last().index);
    }
}

/// A follower whose log has the snapshot's last entry needs no snapshot: the entry is committed.
#[test]
fn a_follower_whose_log_holds_the_last_entry_skips_the_snapshot() {
    let mut raft = follower(&[1, 1, 2], 2);
    step(&mut raft, 2, chunk(id(2, 1)));
    let ready = raft.ready();
    assert!(ready.chunks_to_store.is_empty());
    let Message::InstallSnapshotResponse(answer) = ready.messages[0].message else {
        panic!("{:?}", ready.messages);
    };
    assert!(answer.installed && answer.session == 7 && ready.messages[0].request_id == 9);
    assert_eq!(raft.status().commit_index, Index(2));
}

/// A snapshot holds the committed membership at its index. Installing it supersedes all earlier memberships, and later
/// ones in a log that is discarded.
#[test]
fn trap_3_41_the_membership_of_a_snapshot_is_the_committed_one() {
    let single = Recovered {
        membership: membership(1),
        ..Recovered::default()
    };
    let mut raft = Raft::new(options(1, 0), single, Ticks(0));
    let persist_all = |raft: &mut Raft| {
        while raft.ready().batch.is_some() {
            raft.persisted()
        }
    };
    raft.tick(raft.deadline());
    persist_all(&mut raft);
    raft.ready();
    raft.record_membership().unwrap();
    let before = raft.snapshot_header(Index(1)).unwrap();
    assert_eq!(
        (before.membership_index, raft.snapshot_header(Index(2))),
        (Index(0), None)
    );
    persist_all(&mut raft);
    raft.ready();
    assert_eq!(raft.snapshot_header(Index(2)).unwrap().membership_index, Index(2));

    let uncommitted = |index, n| Entry {
        id: id(index, 1),
        payload: membership(n).into(),
    };
    for (last, expected) in [
        (id(1, 1), membership(5)),
        (id(2, 1), membership(5)),
        (id(3, 1), membership(2)),
        (id(3, 2), membership(2)),
    ] {
        let recovered = Recovered {
            hard_state: HardState {
                term: Term(2),
                vote: None,
            },
            membership: membership(3),
            entries: [entries(&[1]), vec![uncommitted(2, 4), uncommitted(3, 5)]].concat(),
            ..Recovered::default()
        };
        let mut raft = Raft::new(options(2, 0), recovered, Ticks(0));
        assert_eq!(raft.status().membership, &membership(5));
        assert!(raft.install_snapshot(header(last, 1, 2)));
        assert_eq!(raft.status().membership, &expected, "{last}");
        assert_eq!(raft.snapshot_header(last.index).unwrap(), header(last, 1, 2));
    }
}

/// A snapshot that contradicts committed entries is rejected. One that covers only committed entries is ignored.
#[test]
fn trap_3_42_a_snapshot_never_replaces_committed_entries() {
    let mut raft = follower(&[1, 2, 2], 2);
    step(&mut raft, 2, chunk(id(2, 2)));
    while raft.ready().batch.is_some() {
        raft.persisted();
    }
    assert_eq!(raft.status().commit_index, Index(2));
    for last in [id(1, 1), id(2, 2), id(2, 1), id(5, 1), id(5, 3), id(0, 0)] {
        assert!(!raft.install_snapshot(header(last, 0, 1)), "{last}");
        raft.ready();
    }
    for last in [id(2, 1), id(1, 2), id(5, 1), id(5, 3)] {
        step(&mut raft, 2, chunk(last));
        let ready = raft.ready();
        assert!(
            ready.messages.is_empty() && ready.chunks_to_store.is_empty() || last == id(1, 2),
            "{last}"
        );
    }
    assert_eq!(
        (raft.log().base(), raft.log().last()),
        (EntryId::default(), id(3, 2))
    );
    assert_eq!(raft.status().membership, &membership(3));
}

/// A leader that cannot read its snapshot sends nothing until it has taken another, even of the same state.
#[test]
fn the_leader_waits_for_a_replacement_of_a_lost_snapshot() {
    let mut world = lagging(5);
    world.server(1).disk.snapshots.clear();
    world.settle();
    world.pass(ELECTION_TIMEOUT_MS);
    assert!(!is_there(&world) && world.raft(1).wants_snapshot());
    world.take_snapshot(1, 0);
    deliver_until(&mut world, is_there);
}

/// The leader keeps the log after a snapshot in transfer, even when it has taken a newer snapshot.
#[test]
fn the_log_after_a_snapshot_in_flight_is_kept() {
    let mut world = lagging(20);
    deliver_until(&mut world, |world| chunks(world).contains(&3));
    let sent = world.raft(1).snapshot().last;
    world.propose(1, "more").unwrap();
    world.settle_without(3);
    world.take_snapshot(1, 0);
    assert!(world.raft(1).snapshot().last.index > sent.index);
    assert_eq!(world.raft(1).log().base(), sent);
    deliver_until(&mut world, is_there);
    assert_eq!(world.raft(3).log().base(), sent, "one snapshot was enough");
}

/// Even near the size limit, the log after the newest snapshot is kept. Otherwise that snapshot would be useless.
#[test]
fn the_log_after_a_snapshot_in_flight_is_kept_near_the_size_limit() {
    let mut world = lagging_with(1000, 10);
    deliver_until(&mut world, |world| !chunks(world).is_empty());
    while world.raft(1).log_bytes() < 600 {
        world.propose(1, "more").unwrap();
        world.settle_without(3);
    }
    world.forget(1, 0);
    assert_eq!(world.raft(1).log().base(), world.raft(1).snapshot().last);
}

/// The newest snapshot ends before the in-memory log begins, and that log is repeatedly trimmed to a few entries while
/// many writes arrive during the transfer. With a small log limit, catching up may take several snapshots.
#[test]
fn a_follower_catches_up_while_the_log_is_evicted_from_memory() {
    for (max_log_bytes, writes, snapshots) in [(usize::MAX, 9, 1..2), (4000, 1, 1..9)] {
        let mut world = leading_with(max_log_bytes);
        world.isolate(3);
        let write = |world: &mut World| {
            let _ = world.propose(1, "0123456789");
            world.settle_without(3);
            world.forget(1, 30);
        };
        (0..100).for_each(|_| write(&mut world));
        world.pass(21 * ELECTION_TIMEOUT_MS);
        assert!(!world.raft(1).wants_snapshot(), "nobody is there who needs one");
        world.heal();
        world.connect(1, 3);
        for step in 0.. {
            assert!(step < 10_000, "it never arrives: {:?}", world.network);
            if is_there(&world) {
                break;
            }
            let is_sent_one = world
                .raft(1)
                .status()
                .followers
                .iter()
                .any(|f| f.snapshot.is_some());
            let writes = if is_sent_one {
                writes
            } else {
                u64::from(step < 300)
            };
            (0..writes).for_each(|_| write(&mut world));
            world.take_needed_snapshots();
            match world.network.is_empty() {
                true => world.tick(HEARTBEAT_INTERVAL_MS / 4),
                false => world.deliver(0),
            }
        }
        let installed: u64 = world.installs.values().sum();
        assert!(snapshots.contains(&installed), "{installed} snapshots");
    }
}

/// A lagging follower is throttled only while writes commit, and still catches up.
#[test]
fn a_lagging_follower_is_throttled_under_write_load() {
    let rests = |others_write: bool| {
        let (mut world, mut rests) = (lagging(50), 0);
        for _ in 0..10_000 {
            if is_there(&world) {
                return rests;
            }
            if others_write && world.commit_index(1) < 100 {
                world.propose(1, "more").unwrap();
            }
            world.settle_without(3);
            match world.network.is_empty() {
                true => rests += 1,
                false => world.deliver(0),
            }
            world.tick(1);
        }
        panic!("it never arrives: {:?}", world.network);
    };
    assert_eq!(rests(false), 0);
    assert!(rests(true) > 0);
}

/// Without a quorum no snapshot can free the log, so the leader limits uncommitted entries. With a quorum it resumes.
#[test]
fn trap_3_26_uncommitted_entries_are_bounded() {
    let mut world = World::with_leader(3);
    world.isolate(1);
    let (mut taken, entry) = (0, "x".repeat(100));
    let refused = loop {
        match world.propose(1, &entry) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused, ProposeError::TooMuchUncommitted);
    let most = options(1, 0).max_uncommitted_bytes;
    assert!(
        (most / 400..=most / 100 + 1).contains(&taken),
        "{taken} of 100 bytes"
    );
    world.heal();
    world.pass(2 * ELECTION_TIMEOUT_MS);
    world.propose(1, "one more").unwrap();
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert_eq!(world.commit_index(1), world.raft(1).status().last_log.index.0);
}

/// A full log, on the leader or a follower, accepts no entries until a snapshot frees space.
#[test]
fn trap_3_26_a_full_log_waits_for_a_snapshot() {
    let mut world = leading_with(300);
    let refused = loop {
        match world.propose(1, "0123456789") {
            Ok(_) => world.settle(),
            Err(error) => break error,
        }
    };
    assert_eq!(refused, ProposeError::LogFull);
    world.pass(HEARTBEAT_INTERVAL_MS);
    let full = world.raft(1).status().last_log.index;
    world.take_snapshot(1, 0);
    world.propose(1, "one more").unwrap();
    world.pass(2 * HEARTBEAT_INTERVAL_MS);
    assert_eq!(
        world.raft(2).status().last_log.index,
        full,
        "the followers' logs are full"
    );
    world.take_snapshot(2, 0);
    // Continuous reads trigger heartbeats, which must not prevent lost entries from being resent.
    for ticket in 0..4 * ELECTION_TIMEOUT_MS / HEARTBEAT_INTERVAL_MS {
        world.read(1, ticket);
        world.pass(HEARTBEAT_INTERVAL_MS / 2);
    }
    assert_eq!(world.commit_index(1), full.0 + 1);
    assert_eq!(world.raft(3).status().last_log.index, full);
}

/// A snapshot header is available only for a committed entry that has not been compacted.
#[test]
fn a_header_exists_only_for_a_committed_uncompacted_entry() {
    let mut world = World::with_leader(3);
    world.settle();
    let header = world.raft(1).snapshot_header(Index(1)).unwrap();
    assert_ne!(header.membership, Membership::NONE);
    assert_eq!(world.raft(1).snapshot_header(Index(0)), None);
    assert_eq!(world.raft(1).snapshot_header(Index(2)), None, "not yet committed");
    world.propose(1, "a").unwrap();
    world.settle();
    world.take_snapshot(1, 0);
    assert_eq!(world.raft(1).snapshot_header(Index(1)), None, "no longer known");
    assert_eq!(
        world.raft(1).snapshot_header(Index(2)).as_ref(),
        Some(world.raft(1).snapshot())
    );
}

/// A leader may apply entries that only its followers have persisted. Compaction must keep those it has yet to write.
#[test]
fn unwritten_entries_are_not_dropped() {
    let mut world = World::with_leader(3);
    world.server(1).disk.is_held = true;
    for what in ["with the disk", "waits", "waits too"] {
        world.propose(1, what).unwrap();
        world.settle();
    }
    assert_eq!(world.commit_index(1), 4);
    world.take_snapshot(1, 0);
    assert_eq!(
        (world.raft(1).snapshot().last, world.raft(1).log().base()),
        (id(4, 1), id(2, 1))
    );
    world.release_disk(1);
    assert_eq!(world.raft(1).status().log_durable, Index(4));
}

/// A snapshot may end in a joint configuration. Elections and commits need both majorities, and the next leader
/// completes the change.
#[test]
fn trap_3_41_a_joint_configuration_in_a_snapshot_is_finished() {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    let joint = Membership {
        voters: ids(&[2]),
        outgoing: ids(&[1, 2]),
        ..Membership::default()
    };
    let recovered = Recovered {
        hard_state: HardState {
            term: Term(3),
            vote: None,
        },
        snapshot: id(5, 3),
        membership: joint,
        membership_index: Index(5),
        ..Recovered::default()
    };
    let mut raft = Raft::new(options(2, 0), recovered, Ticks(0));
    raft.tick(raft.deadline());
    for _ in 0..2 {
        let asked = work(&mut raft);
        assert!(!raft.is_leader(), "server 1 has to agree");
        let (Message::PreVote(request) | Message::RequestVote(request)) = asked.message else {
            panic!("{asked:?}");
        };
        let vote = VoteResponse {
            round: request.round,
            vote_granted: true,
        };
        let answer = match asked.message {
            Message::PreVote(_) => Message::PreVoteResponse(vote),
            _ => Message::RequestVoteResponse(vote),
        };
        step(&mut raft, asked.term.0, answer);
    }
    assert!(raft.is_leader());
    let Message::AppendEntries(request) = work(&mut raft).message else {
        panic!("no entries");
    };
    assert!(raft.status().membership.is_joint(), "nothing is committed yet");
    let answer = AppendEntriesResponse {
        session: request.session,
        sequence: request.sequence,
        prev_log_index: Index(5),
        last_index: Index(6),
        read_round: request.read_round,
        conflict: None,
        recovering: false,
    };
    step(&mut raft, 4, Message::AppendEntriesResponse(answer));
    work(&mut raft);
    let status = raft.status();
    assert_eq!(
        (status.membership.voters.clone(), status.commit_index),
        (ids(&[2]), Index(7))
    );
    assert!(!status.membership.is_joint());
}

/// Processes all ready work and returns the last message to server 1, ignoring heartbeats.
fn work(raft: &mut Raft) -> Envelope {
    let mut last = None;
    loop {
        let ready = raft.ready();
        if ready.is_empty() {
            return last.expect("a message");
        }
        last = ready
            .messages
            .into_iter()
            .rfind(|envelope| !matches!(envelope.message, Message::Heartbeat(_)))
            .or(last);
        if ready.batch.is_some() {
            raft.persisted();
        }
    }
}
