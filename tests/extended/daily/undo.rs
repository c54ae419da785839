//! `raftline undo`.

use std::fs;

use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::assert_same;
use support::membership::wait_for_page;
use support::snapshots::{churn, small_log};
use support::workload::{Writers, meanwhile, put, put_eventually};

use super::{expect, run};
use crate::history::wait_for_history;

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
fn a_removal_counts_under_a_leader_that_missed_the_flush() {
    let mut cluster = small_log(3).start();
    cluster.whole();
    cluster.make_leader(1);
    wait_for_page(&cluster, 1, "all is well");
    send(&cluster, &["MSET kept 1 first 1 second 1"]);
    cluster.kill_9(3);
    send(&cluster, &["FLUSHDB"]);
    churn(&cluster, 1, 600, 1000);
    for id in [1, 2] {
        put_eventually(&mut cluster.client(id), "RAFT SNAPSHOT");
        wait_for_history(&cluster, id);
    }
    // Node 3 first installs a snapshot, and then starts from it.
    for removal in ["DEL first", "DEL second"] {
        cluster.restart(3);
        cluster.whole();
        cluster.make_leader(3);
        send(&cluster, &["GET kept", removal]);
        cluster.make_leader(1);
        cluster.kill_9(3);
    }
    expect(
        &cluster,
        "raftline undo last --yes",
        0,
        &["2 keys removed since", "restored 1 key"],
    );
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
    expect(&cluster, "raftline undo 2 --yes", 1, &["deleted no key"]);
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

/// Runs an undo that must be incomplete, and then the command that it prints.
#[track_caller]
fn undo_and_complete(cluster: &Cluster, options: &str, plan: &str) {
    let (code, said) = run(cluster, 1, &format!("raftline undo last --yes {options}"));
    assert!(code == 1 && said.contains(plan), "{said}");
    expect(cluster, said.lines().last().unwrap(), 0, &[]);
}

#[track_caller]
fn assert_reply(cluster: &Cluster, request: &str, json: &str) {
    assert_eq!(
        run(cluster, 1, &format!("raftline cli --json {request}")),
        (0, json.into())
    );
}

#[test]
fn keys_that_were_removed_or_drained_since_stay_gone() {
    let cluster = Cluster::start(1);
    send(
        &cluster,
        &[
            "MSET coupon old session ada ended 1 touched 1 x\u{202e}y 1",
            "RPUSH jobs a",
            "FLUSHDB",
        ],
    );
    send(
        &cluster,
        &["SET coupon new", "DEL coupon", "DEL session", "EXPIRE ended 0"],
    );
    send(
        &cluster,
        &[
            "RPOP jobs",
            "EXPIRE touched 5000",
            "SET touched 2 XX",
            "DELPREFIX t",
            "FLUSHALL",
        ],
    );
    let plan = [
        "3 keys removed since, held back: 'coupon', 'ended', 'session'",
        "restored 3 keys",
    ];
    expect(&cluster, "raftline undo last --yes", 0, &plan);
    assert_reply(
        &cluster,
        "MGET coupon session ended touched",
        r#"[null,null,null,"1"]"#,
    );
    assert_eq!(cluster.call(1, "RPOP jobs"), Reply::text("a"));
    let plan = [
        r"restored before, held back: 'jobs', 'touched', 'x\xe2\x80\xaey'",
        "restore 0 keys",
    ];
    expect(&cluster, "raftline undo last --yes --merge", 0, &plan);
}

#[test]
fn a_merge_adds_each_deleted_element_once() {
    let cluster = Cluster::start(1);
    let numbers = |count| (0..count).map(|n: u32| n.to_string()).collect::<Vec<_>>();
    let long = format!("RPUSH long {}", numbers(5000).join(" "));
    send(
        &cluster,
        &[
            &long,
            "LPUSH jobs a b a c",
            "SADD admins ann bob",
            "EXPIRE admins 5000",
            "SET count 10",
        ],
    );
    send(
        &cluster,
        &[
            "HSET hash a old b old c old n 10",
            "ZADD scores 1 a 2 b 3 c",
            "FLUSHDB",
        ],
    );
    send(
        &cluster,
        &[
            "RPUSH long 5000",
            "LPUSH jobs d",
            "LREM jobs 1 b",
            "SREM admins bob",
            "INCR count",
        ],
    );
    send(
        &cluster,
        &[
            "HSET hash a new",
            "HDEL hash b",
            "HINCRBY hash n 1",
            "ZINCRBY scores 5 a",
            "ZADD scores 9 b",
        ],
    );
    undo_and_complete(&cluster, "--prefix j", "1 key in use again, 3 elements left out");
    assert_reply(&cluster, "RPOP jobs 9", r#"["a","a","c","d"]"#);
    undo_and_complete(&cluster, "", "5 keys in use again, 5,006 elements left out");
    expect(
        &cluster,
        "raftline undo last --yes --merge",
        0,
        &["restore 0 keys"],
    );
    assert_reply(
        &cluster,
        "LRANGE long 0 -1",
        &serde_json::to_string(&numbers(5001)).unwrap(),
    );
    assert_reply(&cluster, "SMEMBERS admins", r#"["ann"]"#);
    assert!(matches!(cluster.call(1, "TTL admins"), Reply::Integer(4000..)));
    assert_reply(&cluster, "HMGET hash a b c n", r#"["new",null,"old","11"]"#);
    assert_reply(&cluster, "ZRANGEBYSCORE scores 6 6", r#"["a"]"#);
    assert_reply(&cluster, "ZRANGE scores 0 -1", r#"["c","a","b"]"#);
    assert_eq!(cluster.call(1, "GET count"), Reply::text("11"));
}

#[test]
fn a_merge_that_has_stopped_continues() {
    let cluster = Cluster::start(1);
    let numbers: Vec<_> = (0..=5000).map(|n: u32| n.to_string()).collect();
    send(
        &cluster,
        &[
            &format!("RPUSH list {}", numbers[..5000].join(" ")),
            "SADD set a",
            "FLUSHDB",
        ],
    );
    send(
        &cluster,
        &[
            "RPUSH list 5000",
            "SADD set b",
            "ACL SETUSER op on >secret ~* &* +@all -sadd",
        ],
    );
    expect(
        &cluster,
        "RAFTLINE_PASSWORD=secret raftline undo last --yes --merge --user op",
        1,
        &["run it again"],
    );
    assert!(matches!(cluster.call(1, "LLEN list"), Reply::Integer(2..=5001)));
    undo_and_complete(&cluster, "", "left out without --merge");
    assert_reply(
        &cluster,
        "LRANGE list 0 -1",
        &serde_json::to_string(&numbers).unwrap(),
    );
    assert_reply(&cluster, "SCARD set", "2");
}

#[test]
fn a_stream_that_is_in_use_again_returns_in_another_database() {
    let cluster = Cluster::start(1);
    send(
        &cluster,
        &[
            "XADD log * a 1",
            "XADD log * a 2",
            "FLUSHDB",
            "XADD log * a 3",
            "SELECT 1",
            "SET a 1",
        ],
    );
    undo_and_complete(&cluster, "--merge", "2 elements left out even with --merge");
    assert_reply(&cluster, "--db 2 XLEN log", "2");
    assert_reply(&cluster, "XLEN log", "1");
}

#[test]
fn an_undo_evicts_nothing() {
    let cluster = Cluster::start(1);
    let fill = |prefix: &str, count: u32, ttl: &str| {
        let script =
            format!("for n = 1, 100 do redis.call('SET', ARGV[1] .. n, string.rep('x', 1000){ttl}) end");
        (0..count / 100).for_each(|n| send(&cluster, &[&format!(r#"EVAL "{script}" 0 {prefix}:{n}:"#)]));
    };
    send(
        &cluster,
        &["CONFIG SET maxmemory 4mb maxmemory-policy volatile-lru"],
    );
    fill("old", 3000, "");
    send(&cluster, &["FLUSHDB"]);
    fill("session", 2000, ", 'EX', 5000");
    expect(
        &cluster,
        "raftline undo last --yes",
        1,
        &["nothing was restored: the keys would evict"],
    );
    assert_reply(&cluster, "DBSIZE", "2000");
    send(&cluster, &["CONFIG SET maxmemory 8mb"]);
    expect(&cluster, "raftline undo last --yes", 0, &[]);
    assert_reply(&cluster, "DBSIZE", "5000");
}

#[test]
fn any_revision_that_deleted_keys_can_be_undone() {
    let cluster = Cluster::start(1);
    send(
        &cluster,
        &["RPUSH jobs a b", "MULTI", "DEL jobs", "SET witness 1", "EXEC"],
    );
    let plan = ["not a listed bulk deletion", "restored 1 key"];
    expect(
        &cluster,
        "raftline undo $(raftline cli REV witness) --yes",
        0,
        &plan,
    );
    assert_reply(&cluster, "LLEN jobs", "2");
}

#[test]
#[ignore = "slow"]
fn a_prefix_is_undone_on_the_working_shards_that_deleted_it() {
    let mut shards = Cluster::builder(1).start_shards(2);
    send(&shards[0], &["SET user/{b} 1"]);
    send(&shards[1], &["MSET user/{a} 2 temp/{a} 3"]);
    let delete = "raftline cli --all-shards DELPREFIX user/";
    expect(
        &shards[0],
        &format!("{delete}; raftline undo last --yes"),
        0,
        &["restored 2 keys"],
    );
    expect(
        &shards[0],
        "raftline cli DEL 'user/{a}'; raftline cli --all-shards DELPREFIX temp/",
        0,
        &[],
    );
    expect(
        &shards[0],
        &format!("{delete}; raftline undo last --dry-run"),
        1,
        &["last could mean several deletions"],
    );
    let dry_run = "raftline undo last --dry-run --prefix user/";
    expect(&shards[0], dry_run, 0, &["would restore 1 key"]);
    let (_, id) = run(
        &shards[0],
        1,
        "raftline undo | grep -o '^0-8191:[0-9]*' | tail -1",
    );
    shards[1].kill_9(1);
    expect(
        &shards[0],
        "raftline undo last --yes",
        1,
        &["nothing was restored", &format!("replace last with {id}")],
    );
    expect(
        &shards[0],
        &format!("raftline undo {id} --yes"),
        0,
        &["restored 1 key"],
    );
}

#[test]
fn a_flush_is_shown_to_those_who_may_undo_it_and_the_rights_are_named() {
    let cluster = Cluster::start(1);
    send(
        &cluster,
        &[
            "SET a 1",
            "SELECT 1",
            "RPUSH b 1",
            "FLUSHALL",
            "ACL SETUSER op on >secret ~shop/* +get +status",
        ],
    );
    let as_user = |command: &str| {
        run(
            &cluster,
            1,
            &format!("RAFTLINE_USER=op RAFTLINE_PASSWORD=secret raftline {command}"),
        )
    };
    let (line, (code, page)) = ("bulk deletion: FLUSHALL of 2 keys", as_user("cli STATUS"));
    assert!(code == 0 && !page.contains(line), "{page}");
    assert!(cluster.http(1, "/cluster").contains(&format!("{line} at")));
    expect(&cluster, "raftline status", 0, &[line]);
    send(&cluster, &["ACL SETUSER op ~* &* +raft|backup +@write"]);
    assert!(as_user("cli STATUS").1.contains(line));
    let (code, said) = as_user("undo last --yes");
    let (_, rights) = said.split_once("needs these rights: ").expect(&said);
    assert_eq!(code, 1);
    send(&cluster, &[&format!("ACL SETUSER op reset on >secret {rights}")]);
    let (code, said) = as_user("undo last --yes");
    assert!(code == 0 && said.ends_with("restored 2 keys"), "{said}");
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
