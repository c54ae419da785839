//! When the leader raises the feature level.

use super::*;
use crate::kv;
use crate::node::cluster::{level_error, lower};

fn assert_held_back(world: &mut World, remedy: &str) {
    world.wait_for_leader();
    world.pass(2000);
    world.transfer_to(1);
    assert_eq!(world.machine(1).versions().level, FeatureLevel::BASE);
    assert_eq!(world.nodes[&1].1.required_level, 1);
    assert_rejected(
        &level_error(&world.machine(1).cx, FeatureLevel::V2, "NEW"),
        remedy,
    );
}

#[test]
fn the_level_rises_when_no_member_is_old_absent_or_pinned() {
    let mut world = World::new(3, |_| {});
    world.legacy = vec![3];
    assert_held_back(&mut world, "upgrade node 3 (it runs 0.1.0)");
    (world.legacy, world.pinned, world.cut) = (vec![], vec![3], vec![3]);
    world.restart(3);
    assert_held_back(&mut world, "start or remove node 3");
    world.cut.clear();
    assert_held_back(&mut world, "remove cluster.max_feature_level on node 3");
    world.pinned.clear();
    world.restart(3);
    world.pass(1100);
    for id in 1..=3 {
        assert_eq!(world.machine(id).versions().level, FeatureLevel::LATEST);
        assert_eq!(world.nodes[&id].1.required_level, FeatureLevel::LATEST.0);
    }
}

#[test]
fn a_pin_below_the_level_lowers_nothing_and_is_a_problem() {
    let (mut world, _) = World::with_leader(1, |_| {});
    assert_eq!(world.reply(1, Operation::Snapshot), Reply::Ok);
    world.pinned = vec![1];
    world.restart(1);
    world.wait_for_leader();
    assert_eq!(world.machine(1).versions().level, FeatureLevel::LATEST);
    assert!(world.has_problem(1, "cannot be rolled back"));
}

#[test]
fn select_fails_temporarily_while_only_an_absent_member_holds_the_level_back() {
    let select = |world: &mut World| {
        let db = kv::DbIndex::new(1).unwrap();
        let write = kv::Write::new(kv::Select { db }.into(), None);
        code(lower(&world.machine(1).cx, &write, FeatureLevel::BASE).err())
    };
    let mut world = World::new(3, |_| {});
    world.legacy = vec![3];
    assert_held_back(&mut world, "upgrade node 3");
    assert_eq!(select(&mut world), Some(Code::Err));
    (world.legacy, world.pinned, world.cut) = (vec![], vec![3], vec![3]);
    world.restart(3);
    assert_held_back(&mut world, "start or remove node 3");
    assert_eq!(select(&mut world), Some(Code::TryAgain));
    world.cut.clear();
    assert_held_back(&mut world, "remove cluster.max_feature_level on node 3");
    assert_eq!(select(&mut world), Some(Code::Err));
}
