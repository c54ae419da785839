//! How soon followers apply a write, for stale reads and for `WAIT`.

use super::scripts::cluster;
use super::*;
use crate::node::{Replication, Task, Tasks};

/// Writes on node 1 without letting time pass, so that no heartbeat is due. Returns the index.
fn write_now(world: &mut World) -> Index {
    let mut inbox = world.write(1, set("k", "v"));
    world.settle();
    assert_eq!(answer(&mut inbox), Some(Reply::Ok));
    world.machine(1).applied().0
}

fn have_applied(world: &mut World, index: Index) -> [bool; 2] {
    [2, 3].map(|id| world.machine(id).applied().0 >= index)
}

/// Returns the numbers of complete followers and of those that are catching up.
fn count(world: &mut World, id: u64, task: Task) -> (i64, i64) {
    let (answers, mut inbox) = mpsc::unbounded_channel();
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(Tasks::new(vec![(7, task)], answers, Stamp::default()), effects);
    world.settle();
    let replication = Replication::from_reply(&answer(&mut inbox).unwrap()).unwrap();
    (replication.complete, replication.catching_up)
}

#[test]
fn only_a_follower_with_stale_readers_is_told_of_a_commit_at_once() {
    let mut world = cluster(|_| {});
    let reader = world.machine(2).reads.feeds().stale_readers().register();
    for _ in 0..3 {
        let index = write_now(&mut world);
        assert_eq!(have_applied(&mut world, index), [true, false]);
    }
    drop(reader);
    world.pass(2000);
    let index = write_now(&mut world);
    assert_eq!(have_applied(&mut world, index), [false, false]);
}

#[test]
fn wait_counts_the_followers_that_have_applied_a_write() {
    for id in [1, 2] {
        let mut world = cluster(|_| {});
        let index = write_now(&mut world);
        for _ in 0..2 {
            assert_eq!(count(&mut world, id, Task::Applied(index)), (0, 2));
        }
        world.machine(3).cx.raft.hold_committed(true);
        assert_eq!(count(&mut world, id, Task::Replication(Index(0))), (2, 0));
        assert_eq!(count(&mut world, id, Task::Applied(index)), (1, 1));
        world.machine(3).cx.raft.hold_committed(false);
        world.settle();
        assert_eq!(count(&mut world, id, Task::Applied(index)), (2, 0));
        world.restart(3);
        assert_eq!(count(&mut world, id, Task::Applied(index)).0, 1);
    }
}
