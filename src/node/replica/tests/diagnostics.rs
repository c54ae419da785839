//! The flight recorder and the cluster view.

use serde_json::{Value, json};

use super::*;
use crate::node::{ClusterView, Cursors, Inspection, Task, Tasks};

fn start(world: &mut World, id: u64, inspection: Inspection) -> mpsc::UnboundedReceiver<Answer> {
    let (answers, inbox) = mpsc::unbounded_channel();
    let tasks = Tasks {
        in_flight: Default::default(),
        tracked: None,
        requests: vec![(0, Task::Inspect(inspection))],
        answers,
        at: Stamp::default(),
    };
    let (replica, effects) = world.nodes.get_mut(&id).unwrap();
    replica.submit_tasks(tasks, effects);
    inbox
}

fn cluster(world: &mut World, id: u64, cursors: Option<&mut Cursors>) -> Value {
    let mut inbox = start(world, id, Inspection::Cluster(cursors.as_deref().cloned()));
    world.settle();
    let Some(Reply::Value(json)) = answer(&mut inbox) else {
        panic!("no view")
    };
    if let Some(cursors) = cursors {
        serde_json::from_slice::<ClusterView>(&json)
            .unwrap()
            .advance(cursors);
    }
    serde_json::from_slice(&json).unwrap()
}

fn events(world: &mut World, id: u64) -> String {
    format!(
        "{:?}",
        answer(&mut start(world, id, Inspection::Events(usize::MAX)))
    )
}

#[track_caller]
pub(super) fn assert_recorded(world: &mut World, id: u64, text: &str) {
    let events = events(world, id);
    assert!(events.contains(text), "{events}");
}

fn led_by_node_1() -> World {
    let mut world = World::new(3, |_| {});
    world.wait_for_leader();
    world.pass(1100);
    world.transfer_to(1);
    world
}

#[test]
fn an_election_is_explained_by_its_cause() {
    let mut world = led_by_node_1();
    world.transfer_to(3);
    assert_recorded(
        &mut world,
        3,
        "ms after leader 1 requested a transfer; votes from",
    );
    assert_recorded(&mut world, 1, "stepped down: a peer has a higher term");
    world.cut = vec![3];
    for id in [1, 2] {
        world.machine(id).on_disconnected(NodeId(3), true);
    }
    world.pass(3000);
    let leader = world.wait_for_leader();
    assert_recorded(
        &mut world,
        leader,
        "after the connection to leader 3 was reset; votes from 1 and 2",
    );
    assert_recorded(
        &mut world,
        3 - leader,
        &format!("granted a vote to node {leader}"),
    );
}

#[test]
fn a_denied_vote_has_a_reason() {
    let mut world = led_by_node_1();
    world.machine(2).on_disconnected(NodeId(1), true);
    world.machine(2).cx.raft.tick(Ticks(1 << 20));
    world.settle();
    assert_recorded(
        &mut world,
        3,
        "denied a pre-vote to node 2: the current leader has not timed out",
    );
}

#[test]
fn a_partition_is_seen_from_both_sides_and_does_not_flood_the_recorder() {
    let mut world = led_by_node_1();
    assert_eq!(cluster(&mut world, 2, None)["health"], "healthy");
    world.cut = vec![1];
    assert_eq!(cluster(&mut world, 2, None)["health"], "degraded");
    world.write(1, set("k", "lost"));
    world.pass(10_000);
    let before = events(&mut world, 1);
    world.pass(10_000);
    assert_eq!(events(&mut world, 1), before);
    assert_recorded(&mut world, 1, "stepped down: no quorum responded");
    assert_eq!(cluster(&mut world, 1, None)["health"], "no_quorum");
    let view = cluster(&mut world, 2, None);
    assert_eq!(view["health"], "degraded");
    assert_eq!(view["members"][0]["reachable"], false);
    let states = |view: &Value| json!([0, 1, 2].map(|at: usize| view["members"][at]["state"].clone()));
    assert_eq!(states(&view), json!(["down", "up", "up"]));
    assert_eq!(
        states(&cluster(&mut world, 1, None)),
        json!(["isolated", "down", "down"])
    );
    assert_recorded(
        &mut world,
        view["leader"].as_u64().unwrap(),
        "after the last message from leader 1; votes",
    );
    let live = cluster(&mut world, 2, Some(&mut Cursors::new()));
    let leader = &live["members"][live["leader"].as_u64().unwrap() as usize - 1]["view"];
    let sample = leader["history"]["samples"].as_array().unwrap().last().unwrap();
    assert_ne!(sample["lag"], 0, "node 1 lacks the new leader's entries");
    world.cut.clear();
    world.pass(3000);
    assert_recorded(&mut world, 1, "replaced uncommitted entr");
    assert_eq!(cluster(&mut world, 1, None)["health"], "healthy");
}

#[test]
fn snapshots_and_membership_changes_are_recorded() {
    let mut world = led_by_node_1();
    assert_eq!(world.reply(1, Task::Snapshot), Reply::Ok);
    assert_recorded(&mut world, 1, "wrote a snapshot up to index");
    assert_eq!(
        world.reply(1, Task::Change(MembershipChange::Remove(NodeId(3)))),
        Reply::Ok
    );
    assert_recorded(
        &mut world,
        2,
        "changed to voters 1 and 2; outgoing voters 1, 2 and 3",
    );
}

#[test]
fn each_member_reports_its_own_resources() {
    let mut world = led_by_node_1();
    world.free_space(3, 123_456);
    let view = cluster(&mut world, 2, None);
    let resources = &view["members"][2]["view"]["resources"];
    assert_eq!(resources["disk_free_bytes"], 123_456);
    assert_eq!(resources["data_limit_bytes"], Value::Null);
}

#[test]
fn messages_are_traced_only_for_a_viewer_and_without_their_contents() {
    let (mut world, mut cursors) = (led_by_node_1(), Cursors::new());
    cluster(&mut world, 2, Some(&mut cursors));
    assert_eq!(cursors[&1].messages, 0);
    world.write(1, set("secret", "secret"));
    world.pass(4000);
    let view = cluster(&mut world, 2, Some(&mut cursors)).to_string();
    assert!(
        view.contains("AppendEntriesResponse") && !view.contains("secret"),
        "{view}"
    );
    assert!(
        !view.contains("elected"),
        "the viewer has seen the election: {view}"
    );
    let mut traced_later = || {
        world.pass(4000);
        cluster(&mut world, 1, None)["members"][0]["view"]["history"]["cursor"]["messages"]
            .as_u64()
            .unwrap()
    };
    assert_eq!(traced_later(), traced_later());
}
