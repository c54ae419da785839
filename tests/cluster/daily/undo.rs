//! `raftline undo`.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::assert_same;
use support::workload::{Writers, meanwhile, put, put_eventually};

use super::{expect, run};
use crate::history::wait_for_history;
use crate::membership::wait_for_page;
use crate::snapshots::{churn, small_log};

/// Sends requests over one connection.
fn send(cluster: &Cluster, requests: &[&str]) {
    let mut client = cluster.client(cluster.leader());
    for request in requests {
        let reply = client.call(request).unwrap();
        assert_eq!(reply.code(), None, "{request}: {reply:?}");
    }
}

#[track_caller]
fn assert_keys(cluster: &Cluster, db: u32, expected: &str) {
    let script = format!("raftline cli --db {db} --json KEYS '*'");
    assert_eq!(run(cluster, 1, &script), (0, expected.into()));
}

#[test]
fn a_flush_is_undone_after_restarts_and_beside_writers() {
    let mut cluster = small_log(3).start();
    cluster.whole();
    expect(&cluster, "raftline undo", 0, &["no bulk deletion"]);
    send(
        &cluster,
        &[
            "MSET kept 1 changed old lock 1",
            "SET timed 1 EX 5000",
            "DEL lock",
            "FLUSHDB",
        ],
    );
    send(&cluster, &["SET changed new"]);
    churn(&cluster, cluster.leader(), 200, 1000);
    cluster.whole();
    for id in cluster.ids() {
        put_eventually(&mut cluster.client(id), "RAFT SNAPSHOT");
        wait_for_history(&cluster, id);
    }
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    fs::remove_dir_all(cluster.data_folder(1).join("history")).unwrap();
    fs::write(cluster.data_folder(2).join("deletions.json"), "[{").unwrap();
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.whole();
    wait_for_page(&cluster, 3, "bulk deletion: FLUSHDB of 3 keys by default at 2");
    wait_for_page(&cluster, 3, "all is well");

    expect(&cluster, "raftline undo", 0, &["default  FLUSHDB  3"]);
    expect(
        &cluster,
        "raftline undo last --dry-run",
        0,
        &["would restore 2 keys"],
    );
    expect(
        &cluster,
        "raftline undo last",
        2,
        &["3 keys of database 0", "pass --yes"],
    );
    assert_eq!(cluster.call(1, "EXISTS kept"), Reply::Integer(0));
    let writers = Writers::new(&cluster.addresses(), 2);
    let undo = || expect(&cluster, "raftline undo last --yes", 0, &["restored 2 keys"]);
    meanwhile(2, |n| writers.write(n), undo);
    writers.assert_all_there(&cluster, cluster.leader());
    expect(
        &cluster,
        "raftline cli --json MGET kept changed lock",
        0,
        &[r#"["1","new",null]"#],
    );
    assert!(matches!(
        cluster.call(1, "TTL timed"),
        Reply::Integer(4000..=5010)
    ));
    expect(&cluster, "raftline undo last --yes", 0, &["would restore 0 keys"]);
    expect(
        &cluster,
        "raftline undo last --yes --overwrite --prefix ch",
        0,
        &["restored 1 key"],
    );
    assert_eq!(cluster.call(1, "GET changed"), Reply::text("old"));
}

#[test]
fn only_the_keys_of_the_bulk_deletion_come_back() {
    let mut cluster = Cluster::start(1);
    let undo = |cluster: &Cluster, restored| expect(cluster, "raftline undo last --yes", 0, &[restored]);
    send(
        &cluster,
        &["MSET a/1 x a/2 x a/3 x lock x", "SELECT 1", "MSET a/1 y b y"],
    );
    send(
        &cluster,
        &["MULTI", "DEL lock", "DELPREFIX a/ LIMIT 2", "EXEC", "DEL a/3"],
    );
    // The list also has the deletions that no snapshot covers.
    cluster.terminate(1);
    cluster.restart(1);
    cluster.leader();
    undo(&cluster, "restored 2 keys");
    assert_keys(&cluster, 0, r#"["a/1","a/2"]"#);

    let script = r#"EVAL "redis.call('DEL', 'a/2') redis.call('SELECT', 1) redis.call('FLUSHDB')" 0"#;
    send(&cluster, &[script]);
    undo(&cluster, "restored 2 keys");
    assert_keys(&cluster, 0, r#"["a/1"]"#);
    assert_keys(&cluster, 1, r#"["a/1","b"]"#);

    send(&cluster, &["MULTI", "SWAPDB 1 2", "SELECT 2", "FLUSHDB", "EXEC"]);
    undo(&cluster, "2 keys of database 2");
    assert_keys(&cluster, 2, r#"["a/1","b"]"#);

    let absent: String = (0..999).map(|n| format!(" absent:{n}")).collect();
    send(&cluster, &["SELECT 2", &format!("UNLINK b{absent}"), "DEL a/1"]);
    undo(&cluster, "restored 1 key");
    assert_keys(&cluster, 2, r#"["b"]"#);

    send(&cluster, &[r#"SET "\x1b[2J\n" x"#, "FLUSHALL"]);
    expect(
        &cluster,
        "raftline undo last --yes --into-db 9",
        1,
        &["--from-db"],
    );
    expect(
        &cluster,
        "raftline undo last --yes --into-db 9 --from-db 2",
        0,
        &["restored 1 key"],
    );
    assert_keys(&cluster, 9, r#"["b"]"#);
    undo(&cluster, r"2 keys of database 0: '\x1b[2J\n'");
    expect(&cluster, "raftline undo 2 --yes", 1, &["is not a bulk deletion"]);
    expect(&cluster, "raftline undo 0-9:2 --yes", 1, &["no shard has"]);
}

#[test]
fn every_type_comes_back_unchanged() {
    let clusters = [Cluster::start(1), Cluster::start(1)];
    let [flushed, reference] = clusters
        .each_ref()
        .map(|cluster| cluster.client_address(cluster.leader()));
    let elements: String = (0..3000).map(|n| format!(" {n}")).collect();
    let long = format!("RPUSH list{elements}");
    let others = [
        "SADD set a b",
        "ZADD sorted 1.5 a inf b",
        "HSET hash a 1 b 2",
        "XADD stream 1-1 a 1",
    ];
    send(&clusters[0], &[&long, "SELECT 3", r#"SET "\xff" "\x00\xfe""#]);
    send(&clusters[0], &others);
    let copy = format!("raftline backup all.raftline; raftline import --addr {reference} all.raftline");
    expect(&clusters[0], &copy, 0, &[]);
    expect(
        &clusters[0],
        "raftline cli FLUSHALL; raftline undo last --yes",
        0,
        &["restored"],
    );
    assert_same(flushed, reference);
}

#[test]
fn a_flush_is_undone_on_every_shard() {
    let shards = Cluster::builder(1).start_shards(2);
    let [first, second] = [&shards[0], &shards[1]];
    send(first, &["SET b 1", "FLUSHALL"]);
    send(second, &["SET a 2", "FLUSHALL"]);
    expect(first, "raftline undo", 0, &["0-8191:", "8192-16383:"]);
    expect(first, "raftline undo 5", 1, &["names no shard"]);
    expect(second, "raftline undo last --yes", 0, &["restored 2 keys"]);
    assert_eq!(first.call(1, "GET b"), Reply::text("1"));
    assert_eq!(second.call(1, "GET a"), Reply::text("2"));
}

#[test]
fn a_node_sends_only_its_history_and_only_to_those_who_may_back_up() {
    let cluster = Cluster::start(1);
    send(&cluster, &["SET a 1", "ACL SETUSER app on >secret ~app:* +@all"]);
    for request in [
        "READ lock 0 9",
        "READ ../data/raftline.identity 0 9",
        "FILES ..",
        "FILES .",
    ] {
        assert_eq!(cluster.call(1, &format!("RAFT BACKUP {request}")), Reply::Nothing);
    }
    let most = u64::MAX;
    let read = |range: String| format!("raftline cli --json RAFT BACKUP READ 0000000001.log {range}");
    expect(&cluster, &read(format!("{most} {most}")), 0, &[r#",""]"#]);
    expect(&cluster, &read("-1 1".into()), 1, &["non-negative"]);
    let mut client = cluster.client(1);
    put(&mut client, "AUTH app secret");
    for request in ["DELETIONS", "FILES log", "READ 0000000001.log 0 9"] {
        let reply = client.call(&format!("RAFT BACKUP {request}")).unwrap();
        assert_eq!(reply.code(), Some("NOPERM"));
    }
}
