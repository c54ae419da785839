//! What is forwarded and logged while members differ in release or applied level.

use super::*;
use crate::kv::{DeletePrefix, Grants, Mutation, User, Write};
use crate::node::cluster::raise_level;
use crate::node::{Task, Tasks};

fn submit(world: &mut World, id: u64, task: Task) -> mpsc::UnboundedReceiver<Answer> {
    let (answers, inbox) = mpsc::unbounded_channel();
    let (machine, effects) = world.nodes.get_mut(&id).unwrap();
    machine.submit_tasks(
        Tasks {
            in_flight: Default::default(),
            tracked: None,
            requests: vec![(7, task)],
            answers,
            at: Stamp::default(),
        },
        effects,
    );
    inbox
}

fn reply(world: &mut World, id: u64, task: Task) -> Reply {
    let mut inbox = submit(world, id, task);
    world.pass(50);
    match inbox.try_recv().unwrap().outcome {
        Outcome::Reply(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn by(user: &str, command: Command) -> Task {
    Task::from(Write::from(command).by(&User::new(user, false)))
}

const GRANT: Command = Command::GrantLease { ttl_ms: 60_000 };

#[test]
fn an_old_member_receives_only_what_it_can_read_under_any_leader() {
    let mut world = World::new(3, |_| {});
    world.legacy = vec![3];
    world.wait_for_leader();
    for leader in [1, 3] {
        world.pass(1100);
        world.transfer_to(leader);
        let delete = Mutation::from(DeletePrefix {
            prefix: "p".into(),
            limit: None,
        });
        for task in [Task::from(Write::new(delete, None)), Task::SyncTime] {
            assert_rejected(&reply(&mut world, 2, task), "upgrade node 3");
        }
        let revoked = reply(&mut world, 2, by("app", Command::RevokeLease { id: 1 }));
        assert_eq!(code(Some(revoked)), Some(Code::NoPerm));

        submit(&mut world, 2, by("app", GRANT));
        let (.., order) = &world.nodes[&2].1.calls[0];
        assert_eq!(kv::decode_command(order.slice(1..)).is_ok(), leader == 3);
        world.pass(50);
        let log = world.machine(3).cx.raft.log();
        let Payload::Command(entry) = &log.entry(log.last().index).unwrap().payload else {
            panic!("not a command")
        };
        assert_eq!(kv::decode_entry(entry.clone()).unwrap().1, GRANT);
    }
}

#[test]
fn a_follower_that_lags_behind_the_raise_does_not_bypass_ownership() {
    let mut world = World::new(3, |_| {});
    world.pinned = vec![1];
    world.restart(1);
    world.wait_for_leader();
    world.pass(1100);
    world.transfer_to(1);
    world.cut = vec![3];
    world.machine(1).cx.settings.max_feature_level = None;
    raise_level(&mut world.machine(1).cx);
    // Proposed before the leader has applied the raise.
    let Reply::Integer(id) = reply(&mut world, 1, by("pay", GRANT)) else {
        panic!("no lease")
    };

    assert_eq!(world.machine(3).cx.store.level(), FeatureLevel::BASE);
    world.cut.clear();
    let renew = Command::RenewLease { id: id as u64 };
    assert_rejected(
        &reply(&mut world, 3, by("app", renew.clone())),
        "belongs to another user",
    );
    assert_eq!(reply(&mut world, 3, by("pay", renew)), Reply::Integer(60_000));
}

#[test]
fn a_write_that_an_old_member_could_not_receive_is_neither_forwarded_nor_logged() {
    let mut world = World::new(3, |_| {});
    world.legacy = vec![3];
    world.wait_for_leader();
    let pairs = vec![("k".into(), Bytes::from(vec![7; 1 << 20])); 65];
    for (leader, origin) in [(1, 1), (3, 2)] {
        world.pass(1100);
        world.transfer_to(leader);
        let write = Write::from(Command::MultiSet { pairs: pairs.clone() });
        let error = reply(&mut world, origin, write.into());
        assert_rejected(&error, "a write over 64 MiB needs feature level 3");
        assert_eq!(world.reply(origin, Operation::Write(set("k", "v"))), Reply::Ok);
    }
}

#[test]
fn a_large_write_and_those_behind_it_get_time_for_its_size() {
    let (mut world, leader) = World::with_leader(3, |_| {});
    world.pass(1100);
    world.cut = (1..=3).filter(|id| *id != leader).collect();
    let timeout_ms = world.machine(leader).cx.options.request_timeout_ms;
    let pairs = vec![("k".into(), Bytes::from(vec![7; 12 << 20]))];
    let mut inboxes = [Command::MultiSet { pairs }, set("k", "v")]
        .map(|command| submit(&mut world, leader, Write::from(command).into()));
    world.pass(timeout_ms + 900);
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_recv().is_err()));
    world.pass(200);
    assert!(inboxes.iter_mut().all(|inbox| inbox.try_recv().is_ok()));
}

#[test]
fn a_script_that_an_old_leader_would_not_restrict_waits_for_the_leaders_release() {
    // A write is forwarded alone at level 1, and in a stream at level 3.
    for level in [FeatureLevel::BASE, FeatureLevel::V3] {
        let mut world = World::new(3, |_| {});
        world.pinned = vec![3];
        world.restart(3);
        world.machine(3).cx.settings.max_feature_level = Some(level.0);
        world.wait_for_leader();
        world.pass(1100);
        world.transfer_to(1);
        world.pass(100);
        let cx = &mut world.machine(2).cx;
        assert_eq!(cx.store.level(), level);
        cx.peers.prune(cx.now.ticks, |id| id != NodeId(1));

        let mut script = Mutation::parse("EVAL redis.call('SELECT',1) 0");
        let grants = Grants::new("app", "EVAL".into(), vec!["*".into()], vec![], None);
        script.first_script_mut().unwrap().grants = Some(grants.into());
        let mut inbox = submit(&mut world, 2, Write::new(script, None).into());
        assert!(world.nodes[&2].1.calls.is_empty(), "forwarded at level {level}");
        world.pass(100);
        assert_eq!(answer(&mut inbox), None);

        let release = Release::new("0.1.2", FeatureLevel::V3.0);
        world.machine(2).on_release(NodeId(1), Some(release));
        world.pass(100);
        let error = answer(&mut inbox).unwrap();
        assert_rejected(&error, "may not run SELECT needs feature level 4");
        assert_rejected(&error, "upgrade node 1 (it runs 0.1.2)");
    }
}
