//! Which shards belong to a deployment.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use support::client::Reply;
use support::cluster::{Cluster, Shards};
use support::wait::{SOON, wait_until};

use super::{await_redirection, await_reply, next_message, run, single_nodes, subscriber};

/// Lets `from` lead to the node at `to`, and counts the connections.
fn pass_address(from: SocketAddr, to: SocketAddr) -> Arc<AtomicUsize> {
    let (listener, count) = (TcpListener::bind(from).unwrap(), Arc::new(AtomicUsize::new(0)));
    let pipe = |mut source: TcpStream, mut sink: TcpStream| {
        thread::spawn(move || {
            let _ = io::copy(&mut source, &mut sink);
            sink.shutdown(Shutdown::Both)
        })
    };
    let counted = Arc::clone(&count);
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            if let Ok(node) = TcpStream::connect(to) {
                counted.fetch_add(1, Ordering::Relaxed);
                pipe(caller.try_clone().unwrap(), node.try_clone().unwrap());
                pipe(node, caller);
            }
        }
    });
    count
}

fn lists(shard: &Cluster, other: &Cluster) -> bool {
    format!("{:?}", shard.call(1, "CLUSTER NODES")).contains(&format!("{}@", other.client_address(1)))
}

pub(super) fn await_roster(shard: &Cluster) {
    for id in shard.ids() {
        shard.told(id, &["the log lists the other shards"]);
    }
}

fn assert_relays(one: &Cluster, other: &Cluster) {
    for (from, to) in [(one, other), (other, one)] {
        let mut subscriber = subscriber(to, 1);
        run(&mut from.client(1), "PUBLISH news hello");
        assert_eq!(next_message(&mut subscriber), Reply::text("hello"));
    }
}

/// Each deployment lacks the very slots that the other has at one of its addresses, which for one is also its seed.
#[test]
fn deployments_stay_apart_when_addresses_change_hands() {
    let (mut one, mut other) = (single_nodes(2), single_nodes(2));
    one[0].kill_9(1);
    other[1].kill_9(1);
    let counts = [
        pass_address(one[0].peer_address(1), other[0].peer_address(1)),
        pass_address(other[1].peer_address(1), one[1].peer_address(1)),
    ];
    let assert_apart = |one: &Cluster, other: &Cluster| {
        counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
        let mut subscribers = [one, other].map(|shard| subscriber(shard, 1));
        wait_until("polls of the addresses", SOON, || {
            assert!(!lists(one, other) && !lists(other, one), "they have merged");
            let counts = counts.each_ref().map(|count| count.load(Ordering::Relaxed));
            counts.iter().all(|count| *count >= 8).then_some(()).ok_or(counts)
        });
        for ((shard, foreign_key), subscriber) in [(one, "b"), (other, "a")].into_iter().zip(&mut subscribers)
        {
            assert!(!await_reply(shard, 1, "STATUS", "has passed to another shard").contains("overlap"));
            assert_eq!(
                shard.call(1, &format!("GET {foreign_key}")).code(),
                Some("CLUSTERDOWN")
            );
            run(&mut shard.client(1), &format!("PUBLISH news {foreign_key}"));
            assert_eq!(next_message(subscriber), Reply::text(foreign_key));
        }
    };
    assert_apart(&one[1], &other[0]);
    for shard in [&mut one[1], &mut other[0]] {
        await_roster(shard);
        shard.kill_9(1);
        shard.restart(1);
        await_reply(shard, 1, "CLUSTER NODES", "master,fail");
    }
    assert_apart(&one[1], &other[0]);
}

#[test]
fn an_overlapping_shard_gets_no_clients_or_messages_even_during_an_outage() {
    let mut shards = single_nodes(2);
    shards.add("8192-16383");
    for shard in shards.iter() {
        await_reply(shard, 1, "STATUS", "overlap");
    }
    assert!(!lists(&shards[0], &shards[2]) && !lists(&shards[2], &shards[0]));
    let (mut inside, mut outside) = (subscriber(&shards[1], 1), subscriber(&shards[2], 1));
    run(&mut shards[0].client(1), "PUBLISH news inside");
    assert_eq!(next_message(&mut inside), Reply::text("inside"));
    run(&mut shards[2].client(1), "PUBLISH news outside");
    assert_eq!(next_message(&mut outside), Reply::text("outside"));

    // The first shard must poll the owner after it has heard of the other. A change shows that it has.
    run(&mut shards[1].client(1), "CONFIG SET stream-node-max-entries 7");
    await_reply(&shards[0], 1, "STATUS", "settings differ");
    shards[1].kill_9(1);
    await_reply(&shards[0], 1, "STATUS", "does not take over");
    assert_eq!(shards[0].call(1, "GET a").code(), Some("CLUSTERDOWN"));
    shards[1].restart(1);
    await_redirection(&shards[0], 1, "a", &shards[1]);
}

#[test]
fn each_shard_can_be_replaced_at_its_address() {
    let mut shards = single_nodes(2);
    // The first has no seed but itself.
    for at in [0, 1] {
        shards.iter().for_each(await_roster);
        shards[at].kill_9(1);
        shards[at].wipe(1);
        shards[at].restart(1);
        shards.settled();
        assert_connected(&shards);
    }
}

pub(super) fn assert_connected(shards: &Shards) {
    for id in shards[0].ids() {
        await_redirection(&shards[0], id, "a", &shards[1]);
        await_redirection(&shards[1], id, "b", &shards[0]);
    }
    assert_relays(&shards[0], &shards[1]);
}
