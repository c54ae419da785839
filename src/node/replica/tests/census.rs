//! Which members a census calls, and when it ends.

use super::*;
use crate::node::{Task, Tasks};

/// Starts a census on node 1. Returns its calls, by member, without delivering them.
fn start(world: &mut World, only: Option<u64>) -> (BTreeMap<u64, u64>, mpsc::UnboundedReceiver<Answer>) {
    let (answers, inbox) = mpsc::unbounded_channel();
    let requests = vec![(0, Task::Census("request".into(), only.map(NodeId)))];
    let (replica, effects) = world.nodes.get_mut(&1).unwrap();
    replica.submit_tasks(Tasks::new(requests, answers, Stamp::default()), effects);
    let calls = effects.calls.drain(..).map(|(to, sequence, ..)| (to.0, sequence));
    (calls.collect(), inbox)
}

fn called(world: &mut World, only: Option<u64>) -> Vec<u64> {
    start(world, only).0.into_keys().collect()
}

#[test]
fn a_census_skips_members_that_are_silent() {
    let (mut world, _) = World::with_leader(3, |_| {});
    assert_eq!(called(&mut world, None), [2, 3]);
    assert_eq!(called(&mut world, Some(3)), [3]);
    world.cut = vec![3];
    world.pass(3000);
    assert_eq!(called(&mut world, None), [2]);
    world.machine(1).on_report(NodeId(3), Report::default());
    assert_eq!(called(&mut world, None), [2, 3]);
}

#[test]
fn a_census_ends_with_the_responses_that_have_arrived_when_the_node_stops() {
    let (mut world, _) = World::with_leader(3, |_| {});
    let (calls, mut inbox) = start(&mut world, None);
    world.machine(1).on_answer(calls[&3], Ok("response".into()));
    assert_eq!(answer(&mut inbox), None);
    let (replica, effects) = world.nodes.get_mut(&1).unwrap();
    replica.stop(effects);
    let pairs = [(2, Reply::Nil), (3, Reply::Value("response".into()))];
    let pairs = pairs.map(|(id, response)| Reply::List(vec![Reply::Integer(id), response]));
    assert_eq!(answer(&mut inbox), Some(Reply::List(pairs.into())));
}
