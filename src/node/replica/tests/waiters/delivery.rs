//! What `delivery at-least-once` changes when a node fails. Nothing here confirms a receipt.

use super::*;
use crate::kv::{DeliveryKeys, DeliveryMode, SetDelivery};

const MODES: [DeliveryMode; 2] = [DeliveryMode::AtMostOnce, DeliveryMode::AtLeastOnce];

impl World {
    pub(in crate::node::replica::tests) fn set_delivery(&mut self, mode: DeliveryMode) {
        let change = SetDelivery {
            mode: Some(mode),
            ..SetDelivery::default()
        };
        let tasks = vec![(0, Write::new(change.into(), None).into())];
        let (replica, effects) = self.nodes.get_mut(&1).unwrap();
        replica.submit_tasks(
            Tasks::new(tasks, mpsc::unbounded_channel().0, Stamp::default()),
            effects,
        );
        self.pass(100);
    }

    fn configure_delivery(&mut self, mode: DeliveryMode) {
        for (replica, _) in self.nodes.values_mut() {
            replica.cx.options.delivery = Some(DeliveryKeys { mode, except: None });
        }
    }
}

#[test]
fn pops_whose_replies_a_snapshot_hides_return() {
    for (mode, left) in MODES.into_iter().zip(["", "a b c d e"]) {
        let mut world = cluster(|options| options.snapshot_log_bytes = 1000);
        world.set_delivery(mode);
        world.text(1, "RPUSH q a b c d e");
        world.pass(100);
        let mut workers = [0; 5].map(|_| Client(submit(&mut world, 2, parse("LPOP q"))));
        world.carry(2);
        world.cut = vec![2];
        for _ in 0..10 {
            world.text(1, &format!("APPEND k {}", "x".repeat(1000)));
        }
        // The next leader keeps no log for the follower.
        world.transfer_to(3);
        world.cut.clear();
        world.pass(8000);
        for worker in &mut workers {
            assert!(worker.text().contains("a snapshot replaced the log"));
        }
        assert_eq!(world.text(1, "LRANGE q 0 -1"), left);
    }
}

#[test]
fn a_job_that_is_settled_for_a_node_with_a_hung_disk_returns_meanwhile() {
    for (mode, left) in MODES.into_iter().zip(["", "job"]) {
        let mut world = start();
        world.set_delivery(mode);
        let mut worker = world.block(3, "BRPOP q 0");
        world.pass(100);
        // The offer is the last entry that the node takes before its disk holds up replication.
        world.loses = |envelope| match &envelope.message {
            raft::Message::AppendEntries(append) => {
                envelope.to == NodeId(3) && append.entries.iter().any(settles)
            }
            _ => false,
        };
        world.text(1, "RPUSH q job");
        world.paused_disks = vec![3];
        world.pass(6000);
        assert_eq!([worker.text(), world.text(1, "LRANGE q 0 -1")], ["waits", left]);
    }
}

fn settles(entry: &raft::Entry) -> bool {
    let Payload::Command(bytes) = &entry.payload else {
        return false;
    };
    let (_, entry) = kv::LogEntry::decode(bytes.clone()).unwrap();
    entry
        .write()
        .is_some_and(|write| write.mutation().as_op::<kv::SettleOffer>().is_some())
}

#[test]
fn the_configuration_takes_effect_once() {
    let mut world = start();
    world.configure_delivery(DeliveryMode::AtLeastOnce);
    world.pass(200);
    assert!(world.machine(2).cx.store.delivers_at_least_once() && !world.has_problem(2, "cluster.delivery"));
    world.set_delivery(DeliveryMode::AtMostOnce);
    world.transfer_to(2);
    world.pass(200);
    let last = world.machine(2).raft().log().last();
    world.pass(1000);
    assert_eq!(world.machine(2).raft().log().last(), last);
    assert!(!world.machine(2).cx.store.delivers_at_least_once());
    assert!((1..=3).all(|id| !world.has_problem(id, "cluster.delivery")));
}

#[test]
fn a_node_whose_configuration_differs_or_is_gone_reports_it() {
    let mut world = start();
    world.configure_delivery(DeliveryMode::AtMostOnce);
    world.nodes.get_mut(&2).unwrap().0.cx.options.delivery = Some(DeliveryKeys {
        mode: DeliveryMode::AtLeastOnce,
        except: None,
    });
    world.nodes.get_mut(&3).unwrap().0.cx.options.delivery = None;
    world.pass(1000);
    assert!(!world.has_problem(1, "cluster.delivery"));
    assert!(world.has_problem(2, "cluster.delivery (at-least-once)"));
    assert!(world.has_problem(3, "has no cluster.delivery"));
    assert!(!world.machine(3).cx.store.delivers_at_least_once());
    world.set_delivery(DeliveryMode::AtMostOnce);
    assert_eq!(
        [1, 2, 3].map(|id| world.has_problem(id, "cluster.delivery")),
        [false, true, false]
    );
    world.cut = vec![2];
    world.pass(3000);
    assert!(!world.has_problem(2, "cluster.delivery"));
}

#[test]
fn a_node_is_cut_off_but_keeps_its_requests_once_an_election_should_have_ended() {
    for (mode, node) in MODES.into_iter().flat_map(|mode| [(mode, 1), (mode, 2)]) {
        let mut world = cluster(|_| {});
        world.set_delivery(mode);
        let waiter = world.block(node, "BLPOP q 0");
        world.pass(100);
        world.cut = vec![node];
        let [write, read] = ["INCR n", "GET n"].map(|line| Client(submit(&mut world, node, parse(line))));
        let mut clients = [write, read, waiter];
        world.pass(1500);
        assert!(clients.iter_mut().all(|client| client.text() == "waits"));
        assert!(!world.machine(node).outlook().is_cut_off);
        world.pass(if node == 1 { 300 } else { 800 });
        assert!(world.machine(node).outlook().is_cut_off);
        let later = ["INCR n", "GET n", "BLPOP q 0"].map(|line| world.block(node, line));
        for mut client in clients.into_iter().chain(later) {
            assert_eq!(client.text(), "waits", "node {node}");
        }
        world.cut.clear();
        world.pass(1000);
        assert_eq!(world.text(node, "INCR other"), "1");
    }
}
