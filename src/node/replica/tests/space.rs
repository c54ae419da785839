//! Members that are low on disk space: which one leads, and which writes are admitted.

use super::*;

fn put(world: &mut World, id: u64) -> Reply {
    world.reply(id, Operation::Write(set("k", "v")))
}

/// Node 1 leads, and the `low` nodes have used more than half of their reserves.
fn with_low(n: u64, low: &[u64]) -> World {
    let (mut world, _) = World::with_leader(n, |_| {});
    world.transfer_to(1);
    assert_eq!(put(&mut world, 1), Reply::Ok);
    for id in low {
        world.free_space(*id, 900);
        world.free_space(*id, 400);
    }
    world.pass(100);
    world
}

#[test]
fn a_member_without_space_is_not_chosen_as_successor() {
    let (mut world, _) = World::with_leader(5, |_| {});
    world.free_space(4, 10);
    world.free_space(5, 10);
    world.pass(100);
    for _ in 0..6 {
        let term = world.machine(1).raft().term();
        assert_eq!(world.reply(1, Operation::Transfer(None)), Reply::Ok);
        assert!(world.wait_for_leader() <= 3);
        assert_eq!(world.machine(1).raft().term(), term.next());
    }
    assert_rejected(
        &world.reply(1, Operation::Transfer(Some(NodeId(4)))),
        "node 4 is low on disk space",
    );
}

#[test]
fn a_member_without_space_transfers_leadership_each_time_it_is_elected() {
    let mut world = with_low(3, &[]);
    world.free_space(3, 10);
    for _ in 0..3 {
        let leader = world.wait_for_leader();
        let term = world.machine(leader).raft().term();
        world.machine(leader).cx.raft.transfer(Some(NodeId(3))).unwrap();
        assert_eq!(put(&mut world, 3), Reply::Ok);
        assert_eq!(world.machine(3).raft().term(), term.next().next());
    }
}

#[test]
fn one_follower_without_space_falls_behind_until_it_is_needed() {
    let mut world = with_low(3, &[3]);
    let before = world.machine(3).status().last_index;
    assert_eq!(put(&mut world, 3), Reply::Ok);
    world.pass(2000);
    assert_eq!(world.machine(3).status().last_index, before);
    assert!(world.has_problem(1, "node 3 is low on disk space"));
    world.cut = vec![1];
    world.pass(4000);
    assert_eq!(world.reply(3, get("k")), value("v"));
    assert_eq!(code(Some(put(&mut world, 3))), Some(Code::ReadOnly));
}

#[test]
fn without_space_on_a_quorum_only_reads_and_deletes_continue() {
    for (n, low) in [(1, &[1][..]), (3, &[2, 3]), (3, &[1, 2, 3]), (5, &[1, 2, 3])] {
        let mut world = with_low(n, low);
        let term = world.machine(1).raft().term();
        world.pass(5000);
        assert_eq!(world.machine(1).raft().term(), term, "leadership stays");
        for id in 1..=n {
            assert_eq!(code(Some(put(&mut world, id))), Some(Code::ReadOnly));
            assert_eq!(world.reply(id, get("k")), value("v"));
            assert!(world.has_problem(id, "the cluster is read-only"));
        }
        let delete = Command::Delete {
            keys: vec!["k".into()],
        };
        assert_eq!(world.reply(n, Operation::Write(delete)), Reply::Integer(1));
        low.iter().for_each(|id| world.free_space(*id, 10_000));
        world.pass(100);
        assert_eq!(put(&mut world, n), Reply::Ok);
    }
}

#[test]
fn a_snapshot_follows_deletes_while_space_is_low() {
    let mut world = with_low(1, &[]);
    let pairs = vec![("large".into(), vec![7; 100_000].into())];
    assert_eq!(
        world.reply(1, Operation::Write(Command::MultiSet { pairs })),
        Reply::Ok
    );
    assert_eq!(world.reply(1, Operation::Snapshot), Reply::Ok);
    world.free_space(1, 900);
    assert_eq!(world.reply(1, Operation::Write(Command::FlushAll)), Reply::Ok);
    let status = world.machine(1).status();
    assert_eq!(status.snapshot_index, status.last_index);
}

#[test]
fn a_follower_that_stopped_appending_gets_a_small_snapshot_after_a_large_delete() {
    let mut world = with_low(3, &[3]);
    let pairs = vec![("large".into(), vec![7; 400_000].into())];
    assert_eq!(
        world.reply(1, Operation::Write(Command::MultiSet { pairs })),
        Reply::Ok
    );
    assert_eq!(world.reply(1, Operation::Write(Command::FlushAll)), Reply::Ok);
    world.pass(3000);
    assert_eq!(world.reply(3, get("k")), Reply::Nil);
}

#[test]
fn a_backlog_does_not_take_the_last_quarter_of_the_reserve() {
    let mut world = with_low(3, &[3]);
    world.free_space(3, 100);
    let before = world.machine(3).status().last_index;
    let pairs = vec![("large".into(), vec![7; 100_000].into())];
    assert_eq!(
        world.reply(1, Operation::Write(Command::MultiSet { pairs })),
        Reply::Ok
    );
    world.cut = vec![2];
    world.pass(3000);
    assert_eq!(code(Some(put(&mut world, 1))), Some(Code::ReadOnly));
    assert_eq!(world.machine(3).status().last_index, before);
}

#[test]
fn the_second_half_of_the_reserve_is_kept_for_deletes_that_find_keys() {
    for (n, low) in [(1, &[1][..]), (3, &[2, 3])] {
        let mut world = with_low(n, low);
        for useless in [
            Command::RenewLease { id: 1 },
            Command::Delete {
                keys: vec!["absent".into()],
            },
        ] {
            assert_eq!(
                code(Some(world.reply(n, Operation::Write(useless)))),
                Some(Code::ReadOnly)
            );
        }
        assert_eq!(world.reply(n, Operation::Write(Command::FlushAll)), Reply::Ok);
    }
}
