//! A node sends its Cluster clients, and no others, to the leader once it has stopped leading or is about to exit.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use support::cluster::{Cluster, Shards};
use support::wait::{SOON, let_pass, wait_for};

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

    /// A connection of the user that [`with_cluster_user`] declares.
    fn of_cluster_user(cluster: &Cluster, id: u64, library: &str) -> Resp {
        let mut client = Resp::of_library(cluster, id, library);
        assert_eq!(client.call("AUTH routed secret"), "+OK");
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

/// One shard, whose `shard.cluster_users` names one of two users.
fn with_cluster_user(stop_delay: &str) -> Shards {
    let shards = Cluster::builder(3)
        .steady()
        .set("shard", "cluster_users = ['routed']")
        .set("node", &format!("stop_delay = '{stop_delay}'"))
        .start_shards(1);
    run(
        &mut shards[0].client(1),
        "ACL SETUSER routed on >secret ~* &* +@all",
    );
    shards[0].whole();
    shards
}

#[test]
fn with_the_setting_a_connection_is_not_redirected_because_another_has_loaded_the_slots() {
    let mut shards = Cluster::builder(3)
        .steady()
        .set("shard", "cluster_users = []")
        .start_shards(1);
    let shard = &mut shards[0];
    let (old, new) = (shard.leader(), shard.follower());
    let [mut routed, mut plain] = ["redis-py"; 2].map(|library| Resp::of_library(shard, old, library));
    routed.call("CLUSTER SLOTS");
    routed.send("BLPOP {b}q 0");
    await_blocked(&mut shard.client(old), 1);
    shard.make_leader(new);
    assert!(routed.receive().starts_with("-MOVED"));
    assert_eq!(plain.call("SET b 1"), "+OK");
    plain.send("BLPOP {b}q 0");
    await_blocked(&mut shard.client(old), 1);
    assert!(shard.terminate(old).0.success());
    assert_eq!(plain.receive(), "");
}

#[test]
fn without_the_setting_a_node_redirects_the_programs_that_have_loaded_the_slots() {
    for count in [1, 2] {
        let shards = Cluster::builder(3)
            .steady()
            .set("node", "stop_delay = '10m'")
            .start_shards(count);
        let (shard, old, new) = (&shards[0], shards[0].leader(), shards[0].follower());
        let [mut busy, mut pausing, mut python] = ["go-redis", "node-redis", "redis-py"].map(|library| {
            // It loads them from another node, on a connection that it closes.
            Resp::of_library(shards.last().unwrap(), new, library).call("CLUSTER SLOTS");
            Resp::of_library(shard, old, library)
        });
        let mut plain = Resp::of_library(shard, old, "redis-rb");
        let moved = format!("-MOVED 3300 {}", shard.client_address(new));
        let await_reply = |client: &mut Resp, reply: &str| {
            wait_for(reply, SOON, || (client.call("SET b 1") == reply).then_some(()));
        };
        shard.make_leader(new);
        await_reply(&mut busy, &moved);
        assert_eq!([python.call("SET b 1"), plain.call("SET b 1")], ["+OK"; 2]);
        assert_eq!(busy.call("SET b 1"), "+OK");
        assert_eq!(pausing.call("SET b 1"), moved);

        shard.begin_to_terminate(old);
        await_reply(&mut python, &moved);
        // The first has ignored a redirection.
        assert_eq!([busy.call("SET b 1"), plain.call("SET b 1")], ["+OK"; 2]);
        assert_eq!(python.call("SET b 1"), "+OK");
    }
}

#[test]
fn a_guess_spares_sentinel_clients_and_keeps_the_order_of_a_pipeline() {
    let shards = Cluster::builder(3)
        .steady()
        .set("node", "stop_delay = '10m'")
        .start_shards(1);
    let (shard, old, other) = (&shards[0], shards[0].leader(), shards[0].follower());
    let [mut sentinel, mut probe] = ["redis-py", "go-redis"].map(|library| {
        let mut client = Resp::of_library(shard, old, library);
        Resp::of_library(shard, old, library).call("CLUSTER SLOTS");
        assert_eq!(client.call("SET b 0"), "+OK");
        client
    });
    // With another user, the same library is another program.
    run(
        &mut shard.client(old),
        "ACL SETUSER routed on >secret ~* &* +@all",
    );
    shard.whole();
    let [mut routed, mut loader] = ["redis-py"; 2].map(|library| Resp::of_cluster_user(shard, old, library));
    loader.call("CLUSTER SLOTS");
    // Only another node knows that this program uses Sentinel too.
    Resp::of_library(shard, other, "redis-py").call("SENTINEL MASTERS");
    shard.begin_to_terminate(old);
    wait_for("the stop", SOON, || {
        assert_eq!(sentinel.call("SET b 1"), "+OK");
        let is_stopping = shard.log_lines(old, &["waiting for clients to move"]) > 0;
        (is_stopping && Resp::of_library(shard, old, "go-redis").call("SET b 1") != "+OK").then_some(())
    });
    assert_eq!(sentinel.call("SET b 1"), "+OK");
    assert!(routed.call("SET b 1").starts_with("-MOVED"));

    // The last command of a pipeline may arrive by itself.
    probe.send_all(&["SET b 2", "SET b 3"]);
    let replies = [probe.receive(), probe.receive(), probe.call("SET b 4")];
    assert!(
        replies.iter().all(|reply| reply.starts_with("-MOVED")),
        "{replies:?}"
    );
    assert_eq!(probe.call("SET b 5"), "+OK");
}

#[test]
fn a_former_leader_redirects_only_cluster_clients() {
    let shards = with_cluster_user("auto");
    let (shard, old, new) = (&shards[0], shards[0].leader(), shards[0].follower());
    let connect = |library| Resp::of_cluster_user(shard, old, library);
    let [mut writer, mut worker, mut reader, mut queuing, mut watching] = ["go-redis"; 5].map(connect);
    let [mut direct, mut plain_worker] = ["ioredis"; 2].map(connect);
    let mut python = connect("redis-py");
    let mut plain = ["go-redis", "redis-py", ""].map(|library| Resp::of_library(shard, old, library));
    let mut on_follower = Resp::of_cluster_user(shard, 6 - old - new, "go-redis");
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
    let mut shards = with_cluster_user("auto");
    let shard = &mut shards[0];
    let first = shard.follower();
    for id in [first, shard.leader()] {
        let connect = |library| Resp::of_cluster_user(shard, id, library);
        let [mut worker, mut subscriber] = ["node-redis"; 2].map(connect);
        let [mut plain_worker, mut plain_subscriber] =
            ["node-redis"; 2].map(|library| Resp::of_library(shard, id, library));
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
    assert_eq!(shard.log_lines(first, &["waiting for clients to move"]), 1);
}

#[test]
fn a_stopping_node_redirects_to_each_new_leader_for_the_whole_stop_delay() {
    let shards = with_cluster_user("10m");
    let (shard, id) = (&shards[0], shards[0].follower());
    let mut client = Resp::of_cluster_user(shard, id, "go-redis");
    shard.begin_to_terminate(id);
    for leader in shard.ids_without(id) {
        shard.make_leader(leader);
        let moved = format!("-MOVED 3300 {}", shard.client_address(leader));
        wait_for("a redirection", SOON, || {
            (client.call("INCR b") == moved).then_some(())
        });
    }
    // A former leader would serve the connection again by then.
    let_pass(Duration::from_millis(3200));
    assert!(client.call("INCR b").starts_with("-MOVED"));
    assert_eq!(Resp::of_library(shard, id, "go-redis").call("SET b 1"), "+OK");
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
    assert_eq!(cluster.log_lines(old, &["waiting for clients to move"]), 0);
}

/// Lettuce reloads the slots from a random node, and then not again for five seconds.
#[test]
fn all_shards_name_the_new_leader_before_the_first_redirection() {
    let builder = Cluster::builder(3).steady().set("shard", "cluster_users = ['*']");
    let mut shards = builder.start_shards(2);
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
