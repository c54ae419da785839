//! In Cluster mode, a node that does not lead sends its clients to the leader.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

use super::run;
use crate::hangups::encode;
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

    pub fn send(&mut self, request: &str) {
        self.send_all(&[request]);
    }

    pub fn send_unless_closed(&mut self, request: &str) {
        let _ = self.0.get_mut().write_all(encode(request).as_bytes());
    }

    /// Sends a pipeline in one write.
    pub fn send_all(&mut self, requests: &[&str]) {
        let encoded: String = requests.iter().map(|request| encode(request)).collect();
        self.0.get_mut().write_all(encoded.as_bytes()).unwrap();
    }

    /// The scalars of the next reply, joined by spaces. It is empty if the connection has closed.
    pub fn receive(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        match line.trim_end().split_at_checked(1) {
            Some(("*", count)) if count != "-1" => {
                Vec::from_iter((0..count.parse().unwrap()).map(|_| self.receive())).join(" ")
            }
            Some(("$", length)) if length != "-1" => self.receive(),
            _ => line.trim_end().into(),
        }
    }
}

/// A shard and an unsharded cluster in Cluster mode.
fn with_and_without_shards(stop_delay: &str, test: impl Fn(&mut Cluster)) {
    let builder = || {
        Cluster::builder(3)
            .steady()
            .set("node", &format!("stop_delay = '{stop_delay}'"))
    };
    test(&mut builder().start_shards(1)[0]);
    test(&mut builder().in_mode("cluster").start());
}

#[test]
fn a_former_leader_redirects_all_but_readers_and_watchers() {
    with_and_without_shards("auto", |cluster| {
        cluster.whole();
        let (old, new) = (cluster.leader(), cluster.follower());
        let connect = |()| Resp::of_library(cluster, old, "any");
        let [
            mut writer,
            mut worker,
            mut consumer,
            mut reader,
            mut queuing,
            mut watching,
        ] = [(); 6].map(connect);
        let mut person = cluster.client(old);
        assert_eq!([reader.call("READONLY"), watching.call("WATCH {b}w")], ["+OK"; 2]);
        assert_eq!(
            [queuing.call("MULTI"), queuing.call("SET b 1")],
            ["+OK", "+QUEUED"]
        );
        worker.send_all(&["BLPOP {b}q 0", "GET b"]);
        consumer.send("XREAD BLOCK 0 STREAMS {b}s $");
        await_blocked(&mut person, 2);

        cluster.make_leader(new);
        let moved = format!("-MOVED 3300 {}", cluster.client_address(new));
        assert_eq!(
            [worker.receive(), worker.receive(), consumer.receive()],
            [&*moved; 3]
        );
        assert_eq!(
            ["SET b 1", "GET b", "WATCH b"].map(|request| writer.call(request)),
            [&*moved; 3]
        );
        assert_eq!(
            [queuing.call("SET b 2"), queuing.call("EXEC")],
            ["+QUEUED", &moved]
        );
        assert_eq!([queuing.call("MULTI"), queuing.call("SET b 3")], ["+OK", &moved]);
        assert_eq!([reader.call("EXISTS b"), reader.call("SET b 4")], [":0", &moved]);
        let replies = ["MULTI", "INCR b", "EXEC", "GET b"].map(|request| watching.call(request));
        assert_eq!(replies, ["+OK", "+QUEUED", ":1", &moved]);
        run(&mut person, "SET b 5");
        assert_eq!(reader.call("GET b"), "5");
    });
}

#[test]
fn a_node_redirects_its_clients_before_it_exits() {
    with_and_without_shards("auto", |cluster| {
        cluster.whole();
        let id = cluster.leader();
        let [mut worker, mut subscriber] = ["any"; 2].map(|library| Resp::of_library(cluster, id, library));
        assert_eq!(subscriber.call("SSUBSCRIBE b"), "ssubscribe b :1");
        worker.send("BLPOP {b}q 0");
        await_blocked(&mut cluster.client(id), 1);
        assert!(cluster.terminate(id).0.success());
        let leader = cluster.client_address(cluster.leader());
        assert_eq!(worker.receive(), format!("-MOVED 3300 {leader}"));
        assert_eq!(subscriber.receive(), "sunsubscribe b :0");
        assert_eq!(cluster.log_lines(id, &["waiting for clients to move"]), 1);
    });
}

#[test]
fn a_stopping_node_redirects_to_each_new_leader() {
    with_and_without_shards("10m", |cluster| {
        let id = cluster.follower();
        let mut client = Resp::of_library(cluster, id, "any");
        cluster.begin_to_terminate(id);
        for leader in cluster.ids_without(id) {
            cluster.make_leader(leader);
            let moved = format!("-MOVED 3300 {}", cluster.client_address(leader));
            wait_for("a redirection", SOON, || {
                (client.call("INCR b") == moved).then_some(())
            });
        }
    });
}

#[test]
fn by_default_a_node_redirects_no_client_and_does_not_wait_for_any() {
    let mut cluster = Cluster::builder(3).steady().start();
    let old = cluster.leader();
    let mut client = Resp::of_library(&cluster, old, "go-redis");
    cluster.make_leader(cluster.follower());
    assert_eq!(client.call("SET b 1"), "+OK");
    client.send("BLPOP q 0");
    await_blocked(&mut cluster.client(old), 1);
    assert!(cluster.terminate(old).0.success());
    assert_eq!(client.receive(), "");
    assert_eq!(cluster.log_lines(old, &["waiting for clients to move"]), 0);
}

/// Lettuce reloads the slots from a random node, and then not again for five seconds.
#[test]
fn all_shards_name_the_new_leader_before_the_first_redirection() {
    let mut shards = Cluster::builder(3).steady().start_shards(2);
    for is_stop in [false, false, true] {
        shards[0].whole();
        let (old, follower) = (shards[0].leader(), shards[0].follower());
        let mut worker = Resp::of_library(&shards[0], old, "Lettuce");
        let mut others = [1, 2, 3].map(|id| Resp::of_library(&shards[1], id, "Lettuce"));
        worker.send("BLPOP {b}q 0");
        let mut operator = shards[0].client(old);
        await_blocked(&mut operator, 1);
        match is_stop {
            true => shards[0].begin_to_terminate(old),
            false => operator.send(&format!("RAFT TRANSFER {follower}")).unwrap(),
        }
        let moved = worker.receive();
        let leader = moved.strip_prefix("-MOVED 3300 ").unwrap().replace(':', " :");
        for other in &mut others {
            let slots = other.call("CLUSTER SLOTS");
            assert!(
                slots.starts_with(&format!(":0 :8191 {leader} ")),
                "{moved}: {slots}"
            );
        }
        if is_stop {
            assert!(shards[0].ended(old).success());
        }
    }
}
