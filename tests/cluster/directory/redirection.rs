//! A node sends its Cluster clients, and no others, to the leader once it has stopped leading or is about to exit.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;

use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

use super::run;
use crate::users::await_blocked;

/// A RESP2 connection.
pub struct Resp(BufReader<TcpStream>);

impl Resp {
    pub fn of_library(cluster: &Cluster, id: u64, library: &str) -> Resp {
        let stream = TcpStream::connect(cluster.client_address(id)).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        let mut client = Resp(BufReader::new(stream));
        assert_eq!(client.call(&format!("CLIENT SETINFO LIB-NAME {library}")), "+OK");
        client
    }

    pub fn call(&mut self, request: &str) -> String {
        self.send(request);
        self.receive()
    }

    fn send(&mut self, request: &str) {
        let bulks = Vec::from_iter(
            request
                .split(' ')
                .map(|text| format!("${}\r\n{text}\r\n", text.len())),
        );
        let encoded = format!("*{}\r\n{}", bulks.len(), bulks.concat());
        self.0.get_mut().write_all(encoded.as_bytes()).unwrap();
    }

    /// The scalars of the next reply, joined by spaces. It is empty if the connection has closed.
    fn receive(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        match line.trim_end().split_at_checked(1) {
            Some(("*", count)) => {
                Vec::from_iter((0..count.parse().unwrap()).map(|_| self.receive())).join(" ")
            }
            Some(("$", length)) if length != "-1" => self.receive(),
            _ => line.trim_end().into(),
        }
    }
}

#[test]
fn a_former_leader_redirects_only_cluster_clients() {
    let shards = Cluster::builder(3).steady().start_shards(2);
    let (shard, old, new) = (&shards[0], shards[0].leader(), shards[0].follower());
    let connect = |library| Resp::of_library(shard, old, library);
    // These programs load the slots from another shard, on a connection that they close.
    for library in ["go-redis", "redis-py", "ioredis", "redis-rs", ""] {
        Resp::of_library(&shards[1], 1, library).call("CLUSTER SLOTS");
    }
    let [mut writer, mut worker, mut reader, mut queuing, mut watching] = ["go-redis"; 5].map(connect);
    let [mut direct, mut plain_worker] = ["ioredis"; 2].map(connect);
    let mut python = connect("redis-py");
    let mut plain = ["node-redis", "ioredis", ""].map(connect);
    let mut on_follower = Resp::of_library(shard, 6 - old - new, "go-redis");
    let mut fragile = connect("redis-rs");
    let mut person = shard.client(old);
    run(&mut person, "CLUSTER SLOTS");
    direct.call("CLUSTER SHARDS");
    assert_eq!([reader.call("READONLY"), watching.call("WATCH {b}w")], ["+OK"; 2]);
    assert_eq!(
        [queuing.call("MULTI"), queuing.call("SET b 1")],
        ["+OK", "+QUEUED"]
    );
    worker.send("BLPOP {b}q 0");
    plain_worker.send("BLPOP {b}q 0");
    await_blocked(&mut person, 2);

    shard.make_leader(new);
    let moved = format!("-MOVED 3300 {}", shard.client_address(new));
    assert_eq!(worker.receive(), moved);
    for client in [&mut writer, &mut direct, &mut python] {
        assert_eq!(
            ["SET b 1", "GET b", "WATCH b"].map(|request| client.call(request)),
            [&*moved; 3]
        );
    }
    assert_eq!([reader.call("EXISTS {b}x"), reader.call("DEL b")], [":0", &moved]);
    assert_eq!(
        [queuing.call("SET b 2"), queuing.call("EXEC")],
        ["+QUEUED", "+OK +OK"]
    );
    assert_eq!([queuing.call("MULTI"), queuing.call("SET b 3")], ["+OK", &moved]);
    assert_eq!(
        [
            watching.call("GET b"),
            watching.call("UNWATCH"),
            watching.call("GET b")
        ],
        ["2", "+OK", &moved]
    );
    let replies = ["GET b", "MULTI", "GET b", "EXEC"].map(|request| fragile.call(request));
    assert_eq!(replies, [&moved, "+OK", "+QUEUED", "2"]);
    for client in plain
        .iter_mut()
        .chain([&mut on_follower, &mut connect("go-redis")])
    {
        assert_eq!(client.call("SET b 1"), "+OK");
    }
    run(&mut person, "RPUSH {b}q job");
    assert_eq!(plain_worker.receive(), "{b}q job");

    // A client that stays is served again, but not as if its WATCH had succeeded.
    wait_for("service", SOON, || {
        (writer.call("SET b 1") == "+OK").then_some(())
    });
    let replies = ["MULTI", "SET b 1", "EXEC"].map(|request| writer.call(request));
    assert!(replies[2].starts_with("-EXECABORT"), "{replies:?}");
}

#[test]
fn a_node_redirects_cluster_clients_before_it_exits() {
    let mut shards = Cluster::builder(3).steady().start_shards(1);
    let shard = &mut shards[0];
    // Only the node that stops first has seen these programs load the slots.
    let first = shard.follower();
    for library in ["node-redis", "redis-py", "ioredis", ""] {
        Resp::of_library(shard, first, library).call("CLUSTER SLOTS");
    }
    for id in [first, shard.leader()] {
        let connect = |library| Resp::of_library(shard, id, library);
        let [mut worker, mut subscriber] = ["node-redis"; 2].map(connect);
        let [mut plain_worker, mut plain_subscriber] = ["other"; 2].map(connect);
        let [mut unnamed, mut python, mut plain] = ["", "redis-py", "ioredis"].map(connect);
        for subscriber in [&mut subscriber, &mut plain_subscriber] {
            assert_eq!(subscriber.call("SSUBSCRIBE b"), "ssubscribe b :1");
        }
        worker.send("BLPOP {b}q 0");
        plain_worker.send("BLPOP {b}q 0");
        await_blocked(&mut shard.client(id), 2);
        let clients = thread::spawn(move || {
            let moved = worker.receive();
            assert_eq!([unnamed.call("SET b 1"), python.call("DEL b")], [&*moved; 2]);
            // On a slow machine, the node may have closed the connection by now.
            assert!(matches!(&*plain.call("SET b 1"), "+OK" | ""));
            moved
        });
        assert!(shard.terminate(id).0.success());
        let moved = format!("-MOVED 3300 {}", shard.client_address(shard.leader()));
        assert_eq!(clients.join().unwrap(), moved);
        assert_eq!(subscriber.receive(), "sunsubscribe b :0");
        assert_eq!([plain_worker.receive(), plain_subscriber.receive()], [""; 2]);
        shard.restart(id);
        shard.whole();
    }
    assert_eq!(shard.log_lines(first, &["redirecting Cluster clients"]), 1);
}

#[test]
fn an_unsharded_cluster_redirects_no_client_and_does_not_wait_for_any() {
    let mut cluster = Cluster::builder(3).steady().start();
    let old = cluster.leader();
    let mut client = Resp::of_library(&cluster, old, "go-redis");
    client.call("CLUSTER SLOTS");
    cluster.make_leader(cluster.follower());
    assert_eq!(client.call("SET b 1"), "+OK");
    client.send("BLPOP q 0");
    await_blocked(&mut cluster.client(old), 1);
    assert!(cluster.terminate(old).0.success());
    assert_eq!(client.receive(), "");
    assert_eq!(cluster.log_lines(old, &["redirecting Cluster clients"]), 0);
}
