//! Snapshots of real processes: the log stays small, a restart reads snapshot and log, and who was away for long gets
//! the snapshot, whatever the network does meanwhile.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use raftline::unstable::base::rng::Rng;
use support::client::Reply;
use support::cluster::Cluster;
use support::snapshots::{churn, small_log};
use support::wait::{SOON, wait_for, wait_until};
use support::with_three_and_five_nodes;
use support::workload::{Writers, meanwhile, put_eventually, write_all};

with_three_and_five_nodes!(
    the_log_stays_small_and_a_restart_reads_snapshot_and_log,
    who_was_down_for_long_catches_up_by_snapshot_while_writes_go_on,
    a_transfer_goes_on_after_its_connection_broke,
);

/// Waits until every node has a snapshot of so much.
fn all_have_snapshots(cluster: &Cluster, index: u64) {
    wait_until("snapshots on all nodes", SOON, || {
        let statuses: Vec<_> = cluster
            .ids()
            .into_iter()
            .filter_map(|id| cluster.status(id))
            .collect();
        let done =
            statuses.len() == cluster.ids().len() && statuses.iter().all(|s| s.snapshot_index >= index);
        if done { Ok(()) } else { Err(statuses) }
    });
}

fn the_log_stays_small_and_a_restart_reads_snapshot_and_log(nodes: u64) {
    let mut cluster = small_log(nodes).start();
    let writers = Writers::new(&cluster.addresses(), 4);
    for round in 1..=2 {
        churn(&cluster, 1, 2000, 100);
        all_have_snapshots(&cluster, round * 1500);
        meanwhile(
            4,
            |n| writers.write(n),
            || {
                writers.wait_for_more(100);
                for id in cluster.ids() {
                    cluster.kill_9(id);
                }
            },
        );
        for id in cluster.ids() {
            cluster.restart(id);
        }
        cluster.leader();
        let status = cluster.whole();
        assert!(status.snapshot_index >= round * 1500);
        assert!(status.first_index > status.last_index - 1500, "{status:?}");
        for id in cluster.ids() {
            writers.assert_all_there(&cluster, id);
        }
    }
    for id in cluster.ids() {
        let log = cluster.data_folder(id).join("log");
        let bytes: u64 = fs::read_dir(log)
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len())
            .sum();
        assert!(bytes < 20 * 64 * 1024, "{bytes} bytes of log on node {id}");
        let snapshots = fs::read_dir(cluster.data_folder(id).join("snapshots"))
            .unwrap()
            .count();
        assert!((1..=3).contains(&snapshots), "{snapshots} snapshots on node {id}");
    }
}

fn who_was_down_for_long_catches_up_by_snapshot_while_writes_go_on(nodes: u64) {
    let mut cluster = small_log(nodes).start();
    let down = cluster.follower();
    let before = cluster.status(down).expect("it runs").last_index;
    let up = cluster.ids_without(down);
    cluster.kill_9(down);
    let leader = cluster.leader_among(&up);
    churn(&cluster, leader, 3000, 1000);
    wait_for("a log that begins later", SOON, || {
        up.iter()
            .all(|id| cluster.status(*id).is_some_and(|s| s.first_index > before + 100))
            .then_some(())
    });
    let others: Vec<_> = up.iter().map(|id| cluster.client_address(*id)).collect();
    let writers = Writers::new(&others, 2);
    meanwhile(
        2,
        |n| writers.write(n),
        || {
            writers.wait_for_more(50);
            cluster.restart(down);
            wait_for("a node with the snapshot", SOON, || {
                cluster.status(down).filter(|s| s.applied > before + 3000)
            });
            writers.wait_for_more(50);
        },
    );
    cluster.whole();
    writers.assert_all_there(&cluster, down);
    // What was installed is durable.
    cluster.kill_9(down);
    cluster.restart(down);
    cluster.whole();
}

fn a_transfer_goes_on_after_its_connection_broke(nodes: u64) {
    let cluster = small_log(nodes).proxied().start();
    let leader = cluster.leader();
    let behind = cluster.ids_without(leader)[0];
    let proxy = cluster.proxy();
    cluster.whole();
    proxy.set_cut(behind, cluster.ids(), true);
    let before = cluster.status(behind).expect("it runs").last_index;
    // About eighty chunks of state, which nothing makes smaller.
    let mut client = cluster.client(leader);
    let mut rng = Rng::new(5);
    let letters: String = (0..100_000)
        .map(|_| char::from(b'!' + rng.below(90) as u8))
        .collect();
    let value = letters.replace(['"', '\'', '\\'], "-");
    for n in 0..100 {
        let (end, start) = value.split_at(n * 997);
        put_eventually(&mut client, &format!("SET large:{n} {start}{end}"));
    }
    churn(&cluster, leader, 2000, 100);
    // On a busy machine, any of them can be the leader by now.
    for id in cluster.ids_without(behind) {
        wait_for("a log that begins later", SOON, || {
            cluster.status(id).filter(|s| s.first_index > before + 1)
        });
    }
    // The leader may have begun with a snapshot of the first values already; another one follows, of some MiB too.
    // Slow enough that it can be broken on the way, and no slower than heartbeats can bear.
    for id in cluster.ids_without(behind) {
        proxy.change(id, behind, |link| link.bytes_per_second = Some(2 << 20));
        // The entries that are on the way since before the cut would take it past the first snapshot.
        proxy.reset(id, behind);
    }
    proxy.set_cut(behind, cluster.ids(), false);
    for part in 1..=3 {
        wait_for("a part of the snapshot", SOON, || {
            (received_bytes(&cluster, behind) > part << 19).then_some(())
        });
        cluster
            .ids_without(behind)
            .into_iter()
            .for_each(|id| proxy.reset(id, behind));
    }
    let applied = cluster.status(behind).expect("it runs").applied;
    assert!(applied < before + 1000, "it is not there yet");
    wait_for("a node with the snapshot", SOON, || {
        cluster.status(behind).filter(|s| s.applied > before + 2000)
    });
    // Not the newest one: that may already be its own.
    let installed = cluster.told(behind, &["replacing the local state with the leader's snapshot"]);
    assert!(matches!(installed.len(), 1 | 2), "{installed:#?}");
    for installed in installed {
        let mut fields = installed.split(' ');
        let which = fields.find(|field| field.starts_with("last=")).unwrap();
        let began = cluster.told(behind, &["receiving a snapshot from the leader", which]);
        assert_eq!(began.len(), 1, "it never began anew");
    }
    proxy.mend_all();
    cluster.whole();
    assert_eq!(cluster.call(behind, "GET large:0"), Reply::text(value));
}

/// The size of what node `id` has stored of a snapshot that it is being sent.
fn received_bytes(cluster: &Cluster, id: u64) -> u64 {
    let folder = cluster.data_folder(id).join("snapshots");
    let files = fs::read_dir(folder).unwrap().flatten();
    let unfinished = files.filter(|file| file.path().extension().is_some_and(|e| e == "tmp"));
    unfinished
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// As with netcat: a line is written, the sending half is closed, and the answers are read.
#[test]
fn raft_snapshot_replies_when_it_is_done() {
    let mut cluster = Cluster::start(3);
    churn(&cluster, 1, 100, 100);
    for id in cluster.ids() {
        cluster.caught_up(id);
        let applied = cluster.status(id).expect("it runs").applied;
        let mut stream = TcpStream::connect(cluster.client_address(id)).unwrap();
        stream
            .write_all(b"RAFT SNAPSHOT\nraft snapshot\nRAFT SNAPSHOT now\n")
            .unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answers = String::new();
        stream.read_to_string(&mut answers).unwrap();
        let lines: Vec<&str> = answers.lines().collect();
        assert_eq!(lines[..2], ["+OK", "+OK"]);
        assert!(lines[2].starts_with("-ERR "), "{lines:?}");
        let status = cluster.status(id).expect("it runs");
        assert!(status.snapshot_index >= applied, "{status:?}");
    }
    for id in cluster.ids() {
        cluster.kill_9(id);
        cluster.restart(id);
    }
    let status = cluster.whole();
    assert!(status.keys == 50 && status.snapshot_index > 50, "{status:?}");
}

/// Writes `count` short values to one key.
fn rewrite_one_key(cluster: &Cluster, count: usize) {
    write_all(&mut cluster.client(1), (0..count).map(|n| format!("SET n {n}")));
}

#[test]
fn a_node_without_followers_keeps_almost_no_applied_entries_in_memory() {
    let cluster = Cluster::start(1);
    churn(&cluster, 1, 400, 20_000);
    wait_until("a short log", SOON, || {
        let bytes = log_bytes(&cluster, 1);
        (bytes < 1 << 20).then_some(()).ok_or(bytes)
    });
}

#[test]
#[ignore = "slow"]
fn a_small_state_keeps_a_long_log_only_for_a_follower_that_lacks_it() {
    let mut cluster = Cluster::start(3);
    let (leader, absent) = (cluster.leader(), cluster.follower());
    churn(&cluster, leader, 50, 20_000);
    cluster.whole();
    cluster.kill_9(absent);
    churn(&cluster, leader, 1500, 20_000);
    let other = cluster
        .ids_without(leader)
        .into_iter()
        .find(|id| *id != absent)
        .unwrap();
    let is_short = |cluster: &Cluster, id| (log_bytes(cluster, id) < 12 << 20).then_some(());
    wait_for("a short log on the follower", SOON, || is_short(&cluster, other));
    cluster.restart(absent);
    cluster.whole();
    assert_eq!(cluster.log_lines(absent, &["snapshot installed"]), 0);
    wait_for("a short log on the leader", SOON, || is_short(&cluster, leader));
}

#[test]
#[ignore = "slow"]
fn a_restart_applies_few_entries_to_a_small_state_unless_the_size_of_the_log_is_set() {
    let mut cluster = Cluster::start(1);
    rewrite_one_key(&cluster, 500_000);
    let last = cluster.whole().applied;
    cluster.terminate(1);
    cluster.restart(1);
    cluster.leader();
    assert!(last - cluster.answering(1).snapshot_index < 240_000);
    assert_eq!(cluster.call(1, "GET n"), Reply::text("499999"));
    drop(cluster);

    let cluster = Cluster::builder(1)
        .set("storage", "snapshot_log_bytes = \"256MiB\"")
        .start();
    rewrite_one_key(&cluster, 300_000);
    assert_eq!(cluster.answering(1).snapshot_index, 0);
}

/// The memory that the log takes.
fn log_bytes(cluster: &Cluster, id: u64) -> u64 {
    let page = cluster.http(id, "/metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix("raftline_memory_part_bytes{part=\"log\"} "));
    value.unwrap().parse().unwrap()
}
