//! Processes that end: by kill -9, by SIGTERM, one, several, all.

use std::time::{Duration, Instant};

use raftline::unstable::base::rng::Rng;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::history::assert_linearizable;
use support::tools::raftline;
use support::wait::{ANSWERED, SOON, wait_for};
use support::with_three_and_five_nodes;
use support::workload::{Recorders, Writers, meanwhile, put_eventually};

with_three_and_five_nodes!(
    a_killed_leader_is_replaced_within_two_seconds,
    all_are_killed_and_nothing_acknowledged_is_lost,
    a_rolling_restart_loses_nothing,
    a_minority_is_not_missed_and_a_majority_is,
    kills_leave_a_linearizable_history,
);

fn a_killed_leader_is_replaced_within_two_seconds(nodes: u64) {
    /// The quickest counts: a machine that is busy with other things is not slow each time.
    const TRIES: usize = 5;
    let mut cluster = Cluster::start(nodes);
    let writers = Writers::new(&cluster.addresses(), 2);
    let mut gaps = Vec::new();
    meanwhile(
        2,
        |n| writers.write(n),
        || {
            while gaps.last().is_none_or(|gap| *gap >= Duration::from_secs(2)) {
                assert!(gaps.len() < TRIES, "until there were 20 more writes: {gaps:?}");
                writers.wait_for_more(50);
                let leader = cluster.leader();
                cluster.kill_9(leader);
                gaps.push(writers.wait_for_more(20));
                cluster.restart(leader);
                // What it missed is more than what it has: it has to be sent, while new writes arrive.
                writers.wait_for_more(50);
                cluster.caught_up(leader);
            }
        },
    );
    cluster.whole();
    for id in cluster.ids() {
        writers.assert_all_there(&cluster, id);
    }
}

fn all_are_killed_and_nothing_acknowledged_is_lost(nodes: u64) {
    let mut cluster = Cluster::start(nodes);
    let writers = Writers::new(&cluster.addresses(), 4);
    for _ in 0..2 {
        meanwhile(
            4,
            |n| writers.write(n),
            || {
                writers.wait_for_more(200);
                for id in cluster.ids() {
                    cluster.kill_9(id);
                }
            },
        );
        for id in cluster.ids() {
            cluster.restart(id);
        }
        cluster.leader();
        cluster.whole();
        for id in cluster.ids() {
            writers.assert_all_there(&cluster, id);
        }
    }
}

fn a_rolling_restart_loses_nothing(nodes: u64) {
    let mut cluster = Cluster::start(nodes);
    let writers = Writers::new(&cluster.addresses(), 4);
    meanwhile(
        4,
        |n| writers.write(n),
        || {
            for id in cluster.ids() {
                writers.wait_for_more(20);
                let (status, _) = cluster.terminate(id);
                assert!(status.code().is_some(), "node {id}: {status}");
                writers.wait_for_more(20);
                cluster.restart(id);
                cluster.caught_up(id);
            }
        },
    );
    cluster.whole();
    writers.assert_all_there(&cluster, 1);
}

/// It hands over first. The quickest of several stops counts, for a busy machine is not slow each time.
#[test]
fn a_terminated_leader_exits_promptly() {
    const TRIES: usize = 5;
    let mut cluster = Cluster::start(3);
    let mut ended = vec![];
    while !matches!(ended.last(), Some((Some(0), took)) if *took < Duration::from_secs(4)) {
        assert!(ended.len() < TRIES, "exit codes and times: {ended:?}");
        let leader = cluster.leader();
        let (status, took) = cluster.terminate(leader);
        ended.push((status.code(), took));
        cluster.restart(leader);
        cluster.caught_up(leader);
    }
}

/// A client whose request is under way when its node is told to end still gets an answer.
#[test]
fn a_terminated_node_replies_to_requests_in_flight() {
    let mut cluster = Cluster::start(3);
    for id in [cluster.follower(), cluster.leader()] {
        let mut client = cluster.client(id);
        let requests: Vec<String> = (0..100).map(|n| format!("INCR inflight:{id}:{n}")).collect();
        client.send(&requests.join("\n")).unwrap();
        assert_eq!(client.receive().unwrap(), Reply::Integer(1), "the node is at it");
        let (status, _) = cluster.terminate(id);
        assert_eq!(status.code(), Some(0));
        for n in 1..100 {
            let reply = client
                .receive()
                .unwrap_or_else(|e| panic!("no answer to request {n} of {id}: {e}"));
            assert!(reply == Reply::Integer(1) || reply.code().is_some(), "{reply:?}");
        }
        cluster.restart(id);
        cluster.whole();
    }
}

fn a_minority_is_not_missed_and_a_majority_is(nodes: u64) {
    let mut cluster = Cluster::start(nodes);
    let leader = cluster.leader();
    let victims = cluster.ids_without(leader);
    let minority = nodes as usize - cluster.majority();
    for id in &victims[..minority] {
        cluster.kill_9(*id);
    }
    assert_eq!(cluster.call(leader, "SET key kept"), Reply::ok());
    cluster.kill_9(victims[minority]);
    for request in ["SET key lost", "GET key"] {
        let start = Instant::now();
        let reply = cluster.call(leader, request);
        assert!(
            reply.code().is_some(),
            "{request} was answered {reply:?} without a majority"
        );
        assert!(start.elapsed() < ANSWERED, "{request}: {:?}", start.elapsed());
    }
    for id in &victims[..=minority] {
        cluster.restart(*id);
    }
    // Those that have started again may still be reading their data folders.
    cluster.whole();
    let value = cluster.call(victims[0], "GET key");
    // The second write was never refused for certain: UNKNOWNRESULT lets it happen.
    assert!(
        value == Reply::text("kept") || value == Reply::text("lost"),
        "{value:?}"
    );
}

/// Here clients have threads of their own, other than in the history of a bad network.
fn kills_leave_a_linearizable_history(nodes: u64) {
    let mut cluster = Cluster::builder(nodes)
        .set("limits", "client_threads = 2")
        .start();
    let recorders = Recorders::new(&cluster.addresses());
    let mut rng = Rng::new(nodes);
    meanwhile(
        Recorders::COUNT,
        |n| recorders.work(n),
        || {
            for _ in 0..6 {
                let victim = if rng.one_in(2) {
                    cluster.leader()
                } else {
                    rng.below(nodes) + 1
                };
                cluster.kill_9(victim);
                cluster.leader();
                cluster.restart(victim);
                cluster.caught_up(victim);
            }
        },
    );
    cluster.whole();
    assert_linearizable(recorders.finish(&cluster, 1));
}

/// A node that is told twice to end, or is killed while it starts, leaves a folder that it starts from.
#[test]
fn a_node_may_be_killed_at_any_moment_of_its_start() {
    let mut cluster = Cluster::start(3);
    let id = cluster.follower();
    let writers = Writers::new(&[cluster.client_address(cluster.leader())], 2);
    meanwhile(
        2,
        |n| writers.write(n),
        || {
            for round in 0..10 {
                cluster.kill_9(id);
                cluster.restart(id);
                // From "not yet there" to "well under way", in equal steps of work done by others.
                if round > 0 {
                    writers.wait_for_more(round * 5);
                }
            }
        },
    );
    cluster.whole();
    writers.assert_all_there(&cluster, id);
}

/// A second process on a data folder in use ends with a message, and the first one does not notice.
#[test]
fn a_data_directory_belongs_to_one_process() {
    let cluster = Cluster::start(3);
    let config = cluster.folder().join("node1.toml");
    let mut second = std::process::Command::new(raftline());
    second.arg("serve").arg("--config").arg(config);
    let mut process = second.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let status = wait_for("the second process to give up", SOON, || {
        process.try_wait().unwrap()
    });
    assert_eq!(status.code(), Some(1));
    let mut message = String::new();
    std::io::Read::read_to_string(&mut process.stderr.take().unwrap(), &mut message).unwrap();
    assert!(!message.is_empty());
    cluster.assert_all_run();
    let mut client = Client::connect(cluster.client_address(1), SOON).unwrap();
    assert_eq!(client.call("SET still here").unwrap(), Reply::ok());
}

#[test]
fn a_restart_does_not_load_the_log_that_the_node_had_dropped_from_memory() {
    const WRITES: u64 = 40;
    // The log in memory gets an eighth of this.
    let mut cluster = Cluster::builder(1)
        .set("limits", "max_resident_memory = \"128MiB\"")
        .start();
    let (mut client, value) = (cluster.client(1), "v".repeat(500_000));
    (0..WRITES).for_each(|n| put_eventually(&mut client, &format!("SET key:{} {n}{value}", n % 4)));
    cluster.kill_9(1);
    cluster.restart(1);
    cluster.told(1, &["log replayed"]);
    assert_eq!(cluster.whole().keys, 4);
    for n in WRITES - 4..WRITES {
        let start = cluster.call(1, &format!("GETRANGE key:{} 0 2", n % 4));
        assert_eq!(start, Reply::text(format!("{n}v")));
    }
    assert_eq!(cluster.call(1, "RAFT SNAPSHOT"), Reply::ok());
}
