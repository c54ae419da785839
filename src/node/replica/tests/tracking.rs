//! Client-side caching on a follower, whose state lags behind the leader's.

use super::streams::{Inbox, replies};
use super::*;
use crate::node::{Registration, Stamp, Tasks, TrackedReads};

impl World {
    /// A cluster, its leader, a follower, and a tracking client of that follower.
    fn with_tracking(change: impl Fn(&mut Options) + 'static) -> (World, u64, u64, Registration) {
        let (mut world, leader) = World::with_leader(3, change);
        let follower = 1 + leader % 3;
        world.reply(follower, Task::command(set("k", "0")));
        let tracker = world.machine(follower).reads.feeds().tracker();
        tracker.set_max_bytes(1 << 20);
        let client = tracker.register();
        (world, leader, follower, client)
    }

    /// Submits a pipeline whose reads are of the key `k`.
    fn track(&mut self, id: u64, client: &Registration, operations: Vec<Task>) -> Inbox {
        let (answers, inbox) = mpsc::unbounded_channel();
        let requests = (0..).zip(operations).collect();
        let mut tasks = Tasks::new(requests, answers, Stamp::default());
        let reads = tasks.requests.iter().filter(|(_, task)| !task.is_write());
        let keys = reads.map(|(ticket, _)| (*ticket, vec!["k".into()])).collect();
        tasks.tracked = Some(Box::new(TrackedReads {
            client: client.id(),
            keys,
        }));
        let (machine, effects) = self.nodes.get_mut(&id).unwrap();
        machine.submit_tasks(tasks, effects);
        inbox
    }
}

#[test]
fn a_read_is_invalidated_only_by_the_writes_that_it_did_not_see() {
    let (mut world, leader, follower, client) = World::with_tracking(|_| {});
    world.cut = vec![follower];
    world.reply(leader, Task::command(set("k", "1")));
    world.cut.clear();
    let mut inbox = world.track(follower, &client, vec![get("k")]);
    world.pass(500);
    assert_eq!((replies(&mut inbox), client.due(1)), (vec![value("1")], vec![]));
    world.reply(leader, Task::command(set("k", "2")));
    world.pass(500);
    assert_eq!(client.due(1), ["k"]);
}

#[test]
fn an_own_write_invalidates_with_its_reply_unless_noloop_is_set() {
    for noloop in [false, true] {
        let (mut world, _, follower, client) = World::with_tracking(|_| {});
        client.ignore_own_writes(noloop);
        let pipeline = vec![get("k"), Task::command(set("k", "1")), get("k")];
        let (mut inbox, mut all) = (world.track(follower, &client, pipeline), Vec::new());
        let has_reply = (0..100).any(|_| {
            world.round();
            all.extend(replies(&mut inbox));
            all.contains(&Reply::Ok)
        });
        assert!(has_reply);
        assert!(client.due(1).is_empty());
        assert_eq!(client.due(2), if noloop { vec![] } else { vec!["k"] });
        world.pass(100);
        all.extend(replies(&mut inbox));
        assert_eq!(all, [value("0"), Reply::Ok, value("1")]);
        let stats = world.machine(follower).reads.feeds().tracker().stats();
        assert_eq!((stats.keys, client.due(3)), (1, vec![]));
    }
}

#[test]
fn an_installed_snapshot_invalidates_everything() {
    let (mut world, leader, follower, client) = World::with_tracking(|options| {
        (options.snapshot_log_bytes, options.request_timeout_ms) = (2000, 100_000);
    });
    world.track(follower, &client, vec![get("k")]);
    world.pass(100);
    world.cut = vec![follower];
    for _ in 0..150 {
        world.reply(leader, Task::command(set("other", "a value that fills the log")));
        world.pass(100);
    }
    world.cut.clear();
    world.pass(2000);
    assert_eq!(client.due(1), ["*"]);
}

#[test]
fn tracking_ends_within_the_stated_time_on_an_isolated_node() {
    let (mut world, _, follower, client) = World::with_tracking(|options| options.request_timeout_ms = 4000);
    world.pass(10_000);
    assert!(client.due(0).is_empty());
    world.cut = vec![follower];
    world.pass(4500);
    assert!(client.queue().take(0).is_none());
}
