//! The round trips between nodes that a pipeline takes, in every read mode, on the leader and through a follower.
//!
//! No test measures time. Each cuts a node's links once it has had the round trips that it may take, and expects it
//! to continue. The links are slow, so that the node cannot take further ones before the cut.

use std::time::Duration;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

const MODES: [&str; 3] = ["quorum", "lease", "stale"];

/// Returns the cluster, its leader and a follower.
fn start() -> (Cluster, [u64; 2]) {
    let cluster = Cluster::builder(3).proxied().steady().start();
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster.whole();
    cluster.proxy().set_round_trip(Duration::from_millis(40));
    let nodes = [cluster.leader(), cluster.follower()];
    (cluster, nodes)
}

fn connect(cluster: &Cluster, id: u64, mode: &str) -> Client {
    let mut client = cluster.client(id);
    assert_eq!(client.call(&format!("READ {mode}")).unwrap(), Reply::ok());
    client
}

/// Sends the requests at once, and returns their replies, none of which is an error.
fn pipeline(client: &mut Client, requests: &str) -> Vec<Reply> {
    pipeline_with(client, requests, |_| {})
}

/// Also calls `on_reply` with the number of replies so far.
fn pipeline_with(client: &mut Client, requests: &str, on_reply: impl Fn(usize)) -> Vec<Reply> {
    client.send(&requests.replace("; ", "\n")).unwrap();
    let receive = |(count, request)| {
        let reply = client.receive().unwrap();
        assert_eq!(reply.code(), None, "request {count}, {request}: {reply:?}");
        on_reply(count);
        reply
    };
    (1..).zip(requests.split("; ")).map(receive).collect()
}

/// Runs a pipeline whose node can send nothing to the others after this number of replies.
fn cut_after(count: usize, cluster: &Cluster, id: u64, client: &mut Client, requests: &str) -> Vec<Reply> {
    let set_cut = |cut| {
        for other in cluster.ids_without(id) {
            cluster.proxy().change(id, other, |link| link.cut = cut);
        }
    };
    let replies = pipeline_with(client, requests, |received| set_cut(received >= count));
    set_cut(false);
    replies
}

/// `#` numbers the repetitions.
fn repeat(requests: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|n| requests.replace('#', &n.to_string()))).join("; ")
}

#[test]
fn buffered_requests_take_one_round_trip() {
    let (cluster, nodes) = start();
    let pipelines = [
        repeat("SUBSCRIBE user:#", 40),
        repeat(
            "PSUBSCRIBE #; SSUBSCRIBE #; UNSUBSCRIBE #; PUNSUBSCRIBE #; SUNSUBSCRIBE #",
            4,
        ),
        repeat("SUBSCRIBE #; GET k", 10),
        format!(
            "SUBSCRIBE first; MULTI; {}; EXEC; SUBSCRIBE last",
            repeat("SUBSCRIBE #", 10)
        ),
        repeat("WATCH k#", 40),
        repeat("WATCH k#; GET k#; UNWATCH", 10),
        repeat("ACL USERS; GET k; ROLE; CONFIG GET databases", 5),
        repeat("CLIENT TRACKING ON; GET k; CLIENT TRACKING OFF", 5),
    ];
    pipeline(&mut cluster.client(1), "ACL SETUSER app on >secret +@all ~*");
    for id in nodes {
        for (mode, requests) in MODES
            .iter()
            .flat_map(|mode| pipelines.iter().map(move |all| (mode, all)))
        {
            cut_after(1, &cluster, id, &mut connect(&cluster, id, mode), requests);
        }
        let logins = repeat("AUTH app secret; GET k", 5);
        cut_after(1, &cluster, id, &mut cluster.client(id), &logins);
    }
}

/// StackExchange.Redis sends the next condition with each transaction, on a connection that all threads share.
#[test]
fn a_watch_shares_the_round_trips_of_the_transaction_before_it() {
    let (cluster, nodes) = start();
    for (id, mode) in nodes.into_iter().flat_map(|id| MODES.map(|mode| (id, mode))) {
        let mut client = connect(&cluster, id, mode);
        pipeline(&mut client, "DEL n; WATCH n");
        for count in 1..=2 {
            let replies = cut_after(
                3,
                &cluster,
                id,
                &mut client,
                "MULTI; INCR n; EXEC; WATCH n; GET n",
            );
            assert_eq!(replies[2], Reply::List(vec![Reply::Integer(count)]));
            assert_eq!(replies[4], Reply::text(count.to_string()));
        }
    }
}

/// The node sends the transaction to its peers without hearing from any.
#[test]
fn exec_takes_no_round_trip_for_an_absent_key() {
    const VALUE_BYTES: usize = 50_000;
    let (cluster, nodes) = start();
    for (id, mode) in nodes.into_iter().flat_map(|id| MODES.map(|mode| (id, mode))) {
        let (mut client, proxy) = (connect(&cluster, id, mode), cluster.proxy());
        let others = cluster.ids_without(id);
        let sent_bytes = || others.iter().map(|to| proxy.sent_bytes(id, *to)).sum::<u64>();
        let set_cut = |cut| {
            others
                .iter()
                .for_each(|from| proxy.change(*from, id, |link| link.cut = cut))
        };
        pipeline(
            &mut client,
            &format!("WATCH absent; MULTI; SET k {}", "v".repeat(VALUE_BYTES)),
        );
        set_cut(true);
        let goal = sent_bytes() + VALUE_BYTES as u64;
        client.send("EXEC").unwrap();
        wait_for("the transaction", SOON, || (sent_bytes() >= goal).then_some(()));
        set_cut(false);
        assert_eq!(client.receive().unwrap(), Reply::List(vec![Reply::ok()]));
    }
}

/// The follower has not received the changes when it sends EXEC.
#[test]
fn exec_fails_if_an_absent_key_has_existed() {
    let (cluster, [leader, follower]) = start();
    for mode in MODES {
        for (changes, is_executed) in [("SET a 1; DEL a", false), ("SET b 1; DEL b", true)] {
            let mut client = connect(&cluster, follower, mode);
            pipeline(&mut client, "WATCH a; MULTI; INCR n");
            cluster.proxy().change(leader, follower, |link| link.cut = true);
            pipeline(&mut cluster.client(leader), changes);
            client.send("EXEC").unwrap();
            await_command(&cluster, follower, "exec");
            cluster.proxy().change(leader, follower, |link| link.cut = false);
            assert_eq!(
                client.receive().unwrap() != Reply::Nothing,
                is_executed,
                "{changes}"
            );
        }
    }
    let own = pipeline(
        &mut cluster.client(follower),
        "WATCH a; SET a 1; DEL a; MULTI; INCR n; EXEC",
    );
    assert_eq!(own[5], Reply::Nothing);
}

/// After Redis's test "BRPOPLPUSH does not affect WATCH while still blocked".
#[test]
fn exec_precedes_a_later_push_that_moves_an_element_to_its_absent_key() {
    let (cluster, nodes) = start();
    for id in nodes {
        let [mut blocked, mut watching, mut pushing] = [(); 3].map(|()| cluster.client(id));
        pipeline(&mut pushing, "DEL source destination; SET k v");
        blocked.send("BRPOPLPUSH source destination 0").unwrap();
        await_command(&cluster, id, "brpoplpush");
        pipeline(&mut watching, "WATCH destination; MULTI; GET k");
        // Both requests are in flight together.
        cluster.proxy().set_cut(id, cluster.ids(), true);
        watching.send("EXEC").unwrap();
        await_command(&cluster, id, "exec");
        pushing.send("LPUSH source element").unwrap();
        await_command(&cluster, id, "lpush");
        cluster.proxy().set_cut(id, cluster.ids(), false);
        assert_eq!(watching.receive().unwrap(), Reply::List(vec![Reply::text("v")]));
        assert_eq!(blocked.receive().unwrap(), Reply::text("element"));
    }
}

#[test]
fn exec_that_changes_nothing_leaves_a_polling_waiter_out_of_the_log() {
    let (cluster, [leader, _]) = start();
    // A logged waiter takes an entry to begin and one to end. The leader adds entries of its own meanwhile.
    wait_for("a waiter without entries", SOON, || {
        let [mut polling, mut watching] = [(); 2].map(|()| cluster.client(leader));
        pipeline(&mut polling, "BLPOP q 0.1");
        let before = cluster.answering(leader).applied;
        polling.send("BLPOP q 0.5").unwrap();
        pipeline(&mut watching, "WATCH absent; MULTI; LPOP empty; EXEC");
        assert_eq!(polling.receive().unwrap(), Reply::Nothing);
        (cluster.answering(leader).applied < before + 2).then_some(())
    });
}

/// Waits until the node has read this command from a client.
fn await_command(cluster: &Cluster, id: u64, name: &str) {
    wait_for(name, SOON, || {
        let clients = format!("{:?}", cluster.call(id, "CLIENT LIST"));
        clients.contains(&format!("cmd={name} ")).then_some(())
    });
}
