//! When the leader raises the feature level, and what waits for that.

use super::scripts::{call, command, submit};
use super::*;
use crate::kv::{Control, Mutation, Write};
use crate::node::cluster::level_error;
use crate::node::snapshot::seed_state;

fn level_of(world: &mut World, id: u64) -> FeatureLevel {
    world.machine(id).versions().level
}

fn control_at(world: &mut World, id: u64, index: u64) -> Option<Control> {
    match &world.machine(id).raft().log().entry(Index(index))?.payload {
        Payload::Command(bytes) => kv::decode_control(bytes),
        _ => None,
    }
}

fn assert_held_back(world: &mut World, remedy: &str) {
    world.wait_for_leader();
    world.pass(2000);
    world.transfer_to(1);
    assert_eq!(level_of(world, 1), FeatureLevel::FLOOR);
    assert_eq!(world.nodes[&1].1.required_level, FeatureLevel::FLOOR.0);
    assert_rejected(
        &level_error(&world.machine(1).cx, FeatureLevel::LATEST, "NEW"),
        remedy,
    );
}

#[test]
fn the_level_passes_the_floor_when_no_member_is_old_absent_or_pinned() {
    let mut world = World::with_old_log(3, FeatureLevel::V3, &[]);
    (world.previous, world.pinned) = (vec![3], vec![3]);
    world.restart(3);
    assert_held_back(&mut world, "upgrade node 3 (it runs 0.1.7)");
    (world.previous, world.cut) = (vec![], vec![3]);
    world.restart(3);
    assert_held_back(&mut world, "start or remove node 3");
    world.cut.clear();
    assert_held_back(&mut world, "remove cluster.max_feature_level on node 3");
    world.pinned.clear();
    world.restart(3);
    world.pass(1100);
    for id in 1..=3 {
        assert_eq!(level_of(&mut world, id), FeatureLevel::LATEST);
        assert_eq!(world.nodes[&id].1.required_level, FeatureLevel::LATEST.0);
    }
}

#[test]
fn a_pin_below_the_level_lowers_nothing_and_is_a_problem() {
    let (mut world, _) = World::with_leader(1, |_| {});
    assert_eq!(world.reply(1, Task::Snapshot), Reply::Ok);
    world.pinned = vec![1];
    world.restart(1);
    world.wait_for_leader();
    assert_eq!(level_of(&mut world, 1), FeatureLevel::LATEST);
    assert!(world.has_problem(1, "cannot be rolled back"));
}

#[test]
fn a_new_cluster_starts_at_the_highest_level_that_its_running_members_support() {
    for (previous, level) in [(vec![], FeatureLevel::LATEST), (vec![2], FeatureLevel::FLOOR)] {
        let mut world = World::new(3, |_| {});
        world.nodes.remove(&3);
        (world.pinned, world.previous) = (previous.clone(), previous);
        world.restart(2);
        let leader = world.wait_for_leader();
        assert_eq!(
            control_at(&mut world, leader, 2),
            Some(Control::RaiseLevel(level))
        );
    }
}

#[test]
fn requests_wait_for_the_raise_and_follow_the_uncommitted_entries_of_any_level() {
    for level in (1..=FeatureLevel::FLOOR.0).map(FeatureLevel) {
        let mut world = World::with_old_log(3, level, &[set("k", "old").into()]);
        world.cut = vec![3];
        let mut inboxes = [1, 2].map(|id| {
            [&["GET", "k"][..], &["HSET", "h", &id.to_string(), "v"]]
                .map(|args| submit(&mut world, id, command(args)))
        });
        let leader = world.wait_for_leader();
        world.pass(200);
        for [read, write] in &mut inboxes {
            assert_eq!(
                (answer(read), answer(write)),
                (Some(value("old")), Some(Reply::Integer(1))),
                "{level}"
            );
        }
        let raise = (level < FeatureLevel::FLOOR).then_some(Control::RaiseLevel(FeatureLevel::FLOOR));
        assert_eq!(control_at(&mut world, leader, 6), raise, "{level}");
        assert_eq!(level_of(&mut world, leader), FeatureLevel::FLOOR);
    }
}

#[test]
fn a_fenced_shard_an_unfinished_import_and_a_full_log_rise_too() {
    let slots = crate::base::slot::SlotRange::ALL;
    let fence = [kv::AssignSlots { slots }.into(), kv::Fence { slots }.into()];
    let import = [Mutation::parse("IMPORT BEGIN")];
    for (mutations, max_log_bytes) in [(&fence[..], usize::MAX), (&import, usize::MAX), (&[], 1)] {
        let writes = Vec::from_iter(mutations.iter().map(|it| Write::new(it.clone(), None)));
        let mut world = World::with_old_log(3, FeatureLevel::V4, &writes);
        world.max_log_bytes = max_log_bytes;
        (1..=3).for_each(|id| world.restart(id));
        let leader = world.wait_for_leader();
        world.pass(1100);
        let store = &world.machine(leader).cx.store;
        assert_eq!(
            (store.is_fenced(), store.import().is_some()),
            (writes.len() == 2, writes.len() == 1)
        );
        assert_eq!(store.level(), FeatureLevel::LATEST, "{mutations:?}");
    }
}

#[test]
fn a_write_outside_a_stream_has_no_effect() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    let mut request = vec![1];
    Write::from(set("k", "v")).encode(&mut request);
    let (replica, effects) = world.nodes.get_mut(&leader).unwrap();
    replica.on_call((9, 9), replica.raft().term(), &request.into(), effects);
    let (_, response) = effects.answers.pop().unwrap();
    assert_eq!(code(kv::decode_reply(response).ok()), Some(Code::TryAgain));
    assert_eq!(world.reply(leader, get("k")), Reply::Nil);
}

/// Three nodes that were restored from a backup of level 1, `later_ms` after the first such restore.
fn restored(later_ms: u64) -> World {
    let mut world = World::new(3, |_| {});
    world.now.wall_ms += later_ms;
    let mut backup = Store::new();
    backup.apply_write(1, 1_600_000_000_000, &set("k", "saved").into());
    let state = seed_state(backup, 1);
    let header = SnapshotHeader {
        last: EntryId {
            term: Term(1),
            index: Index(state.applied()),
        },
        membership: world.membership.clone(),
        membership_index: Index(0),
    };
    for id in 1..=3 {
        let fs = SimFs::new();
        let mut storage = Disk::open(id, &fs).0.storage;
        let committed = write_snapshot(&storage.snapshots(), &header, &state.view(), || true).unwrap();
        storage.adopt_snapshot(committed);
        drop(storage);
        world.start(id, &fs);
    }
    world
}

/// Runs until the first leader has stored this many entries, and returns it.
fn found_until(world: &mut World, entries: u64) -> u64 {
    let first = world.machine(1).cx.store.applied();
    for _ in 0..10_000 {
        let has_them = |(replica, _): &(Replica<_>, Effects)| {
            replica.is_leader() && replica.raft().status().log_durable.0 >= first + entries
        };
        if let Some((id, _)) = world.nodes.iter().find(|(_, node)| has_them(node)) {
            return *id;
        }
        if !world.round() {
            world.now.ticks = world.now.ticks.after(10);
            world.now.wall_ms += 10;
        }
    }
    panic!("no leader has stored {entries} entries");
}

fn assert_restored(world: &mut World) {
    world.pass(3000);
    for id in 1..=3 {
        assert_eq!(world.reply(id, get("k")), value("saved"));
        assert_eq!(
            call(world, id, command(&["LPUSH", "q", "job"])),
            Reply::Integer(id as i64)
        );
    }
    world.pass(200);
    let states = BTreeSet::from([1, 2, 3].map(|id| (world.machine(id).applied(), level_of(world, id))));
    assert_eq!(
        Vec::from_iter(states.iter().map(|(_, level)| *level)),
        [FeatureLevel::LATEST]
    );
}

#[test]
fn a_restored_cluster_rises_whichever_entry_its_first_leader_fails_after() {
    for entries in 1..=4 {
        let mut world = restored(0);
        let leader = found_until(&mut world, entries);
        world.cut = vec![leader];
        world.restart(leader);
        world.pass(3000);
        world.cut.clear();
        assert_restored(&mut world);
    }
}

/// The transport rejects a node that has got further, because its log has another cluster's id.
#[test]
fn a_node_that_has_stored_only_the_raise_of_one_restore_joins_the_next() {
    let mut first = restored(0);
    first.loses = |envelope| matches!(envelope.message, Message::AppendEntries(_));
    let leader = found_until(&mut first, 2);
    let fs = first.nodes.remove(&leader).unwrap().1.disk.fs.clone();
    fs.kill_process();

    let mut second = restored(60_000);
    second.start(leader, &fs);
    second.cut = vec![leader];
    second.pass(3000);
    second.cut.clear();
    assert_restored(&mut second);
}
