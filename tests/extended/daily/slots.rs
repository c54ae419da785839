//! The tools with several shards. Of two shards, the first has the key `b` and the second the key `a`.

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};

use super::{exit_code, expect, run, spawn, wait_for_output};

/// Pipes commands that are separated by `;` to the CLI, and returns the first word of each reply.
fn script(cluster: &Cluster, commands: &str) -> String {
    let pipeline = format!("echo '{commands}' | tr ';' '\\n' | raftline cli --json 2>/dev/null");
    let output = run(cluster, 1, &pipeline)
        .1
        .replace('"', "")
        .replace("{error:", "")
        .replace(",message", " ");
    output
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn the_cli_says_when_a_result_covers_one_shard() {
    let shards = Cluster::builder(1).start_shards(2);
    let notice = "only the shard with slots 0-8191; --all-shards";
    for command in ["FLUSHALL", "ONCE t FLUSHDB", "DELPREFIX k"] {
        let remedy = "not sent: this command would change only one shard";
        expect(&shards[0], &format!("raftline cli {command}"), 1, &[remedy]);
    }
    for command in [
        "--one-shard FLUSHALL",
        "--one-shard ONCE t FLUSHDB",
        "DBSIZE",
        "KEYS '*'",
        "SCAN 0",
        "--one-shard DELPREFIX k",
        "--one-shard FUNCTION FLUSH",
    ] {
        expect(
            &shards[0],
            &format!("raftline cli {command} >/dev/null"),
            0,
            &[notice],
        );
    }
    for (command, output) in [
        ("PING", "PONG"),
        ("SET a 1", "OK"),
        ("--all-shards DBSIZE", "0\n1"),
        ("CLUSTER COUNTKEYSINSLOT 15495", "1"),
    ] {
        assert_eq!(
            run(&shards[0], 1, &format!("raftline cli {command}")),
            (0, output.into())
        );
    }
    let _feed = spawn(&shards[0], 1, "raftline cli FEED PREFIX k");
    wait_for_output(&shards[0], "this feed covers only slots 0-8191", 1);
}

#[test]
fn the_cli_changes_users_functions_and_settings_in_every_shard() {
    let mut shards = Cluster::builder(1).start_shards(2);
    let load =
        r#"FUNCTION LOAD "$(printf '#!lua name=l\nredis.register_function("f", function() return 7 end)')""#;
    for (command, output, query, effect) in [
        ("ACL SETUSER app on '>secret'", "OK", "ACL GETUSER app", "flags"),
        ("ACL DELUSER app", "1", "ACL GETUSER app", "Nothing"),
        (load, "l", "FCALL f 0", "Integer(7)"),
        ("ONCE t FUNCTION DELETE l", "OK", "FCALL f 0", "not found"),
        ("CONFIG SET databases 77", "OK", "CONFIG GET databases", "77"),
    ] {
        assert_eq!(
            run(&shards[0], 1, &format!("raftline cli {command}")),
            (0, output.into())
        );
        for shard in shards.iter() {
            let reply = format!("{:?}", shard.call(1, query));
            assert!(reply.contains(effect), "{command}: {reply}");
        }
    }
    // The setting of one node, and changes that stay in one shard.
    expect(
        &shards[1],
        "raftline cli CONFIG SET timeout 777; raftline cli --one-shard ACL SETUSER one",
        0,
        &[],
    );
    assert_eq!(
        shards[0].call(1, "CONFIG GET timeout").into_texts(),
        ["timeout", "0"]
    );
    assert_eq!(shards[0].call(1, "ACL GETUSER one"), Reply::Nothing);
    assert_eq!(
        script(
            &shards[0],
            "ACL DELUSER one;ACL DELUSER one;MULTI;FUNCTION FLUSH;EXEC"
        ),
        "1 0 OK ERR EXECABORT"
    );
    shards[1].kill_9(1);
    expect(
        &shards[0],
        "raftline cli ACL SETUSER late",
        1,
        &["1 of 2 shards, with slots 8192-16383"],
    );
    assert_ne!(shards[0].call(1, "ACL GETUSER late"), Reply::Nothing);
}

#[test]
fn the_cli_follows_keys_and_keeps_other_commands_in_the_first_shard() {
    let shards = Cluster::builder(1).start_shards(2);
    let home = &shards[0];
    for (commands, replies) in [
        ("INCR a;DBSIZE;INCR b;GET a;MGET a b", "1 0 1 1 CROSSSLOT"),
        ("GET a;SELECT 1;GET b;GET a;SELECT 0;GET b", "1 OK null null OK 1"),
        (
            "MULTI;PING;INCR a;INCR {a}2;EXEC",
            "OK QUEUED QUEUED QUEUED [PONG,2,1]",
        ),
        ("GET a;MULTI;DBSIZE;EXEC;GET a", "2 OK QUEUED [1] 2"),
        ("MULTI;INCR a;INCR b;EXEC;GET a", "OK QUEUED MOVED EXECABORT 2"),
        (
            "MULTI;INCR a;EXPIRE b x;EXEC;GET a",
            "OK QUEUED MOVED EXECABORT 2",
        ),
        (
            "MULTI;INCR a;LMOVE a b UP UP;EXEC",
            "OK QUEUED CROSSSLOT EXECABORT",
        ),
        (
            "MULTI;EXPIRE a x;INCR {a}3;EXEC;GETDEL {a}3",
            "OK QUEUED QUEUED [ERR 1",
        ),
        (
            "MULTI;NOSUCH;INCR a;INCR b;EXEC;GET b",
            "OK ERR ERR ERR EXECABORT 1",
        ),
        (
            "WATCH a;FLUSHALL;MULTI;INCR a;EXEC;DBSIZE",
            "OK ERR OK QUEUED [3] 1",
        ),
        ("WATCH a;INCR a;MULTI;INCR a;EXEC", "OK 4 OK QUEUED null"),
        (
            "WATCH b;WATCH a;MULTI;INCR b;EXEC;GET b",
            "OK MOVED OK QUEUED EXECABORT 1",
        ),
        (
            "MULTI;INCR a;SEQ 1 1 EXEC;SEQ 1 1 INCR a;GET a",
            "OK QUEUED ERR MOVED 4",
        ),
    ] {
        assert_eq!(script(home, commands), replies, "{commands}");
    }
    expect(
        home,
        "raftline cli LEASE KEEPALIVE $(raftline cli LEASE GRANT 90000 KEY a)",
        0,
        &["90000"],
    );
    expect(home, "raftline cli --all-shards DBSIZE", 0, &["1\n2"]);
    expect(
        home,
        "raftline cli --all-shards --json DBSIZE",
        0,
        &[r#""slots":"8192-16383""#],
    );
    expect(home, "raftline cli --all-shards MONITOR", 2, &["cannot run"]);

    let mut popping = spawn(home, 1, "raftline cli BLPOP {a}list 0");
    let _subscriber = spawn(home, 1, "raftline cli SSUBSCRIBE a");
    wait_for_output(home, "ssubscribe", 1);
    assert_eq!(script(home, "SPUBLISH a news;RPUSH {a}list job"), "1 1");
    assert_eq!(exit_code(&mut popping), Some(0));
    wait_for_output(home, "news", 1);
}

#[test]
fn the_redis_cli_of_the_image_follows_moved_on_request() {
    let shards = Cluster::builder(1).start_shards(2);
    let address = shards[0].client_address(1);
    let cli = format!("./redis-cli -h {} -p {}", address.ip(), address.port());
    let script = format!("ln -s $(command -v raftline) redis-cli; {cli} INCR a; {cli} -c -r 2 INCR a");
    expect(&shards[0], &script, 0, &["MOVED", "\n1\n2"]);
}

#[test]
fn lock_bench_and_status_reach_every_shard() {
    let mut shards = Cluster::builder(1).start_shards(2);
    expect(
        &shards[0],
        "raftline lock a -- raftline cli GET a",
        0,
        &[" lease "],
    );
    assert_eq!(shards[1].call(1, "GET a"), Reply::Nothing);
    for options in [
        "-c 1 --reads 50",
        "-c 3 --command incr --to all --stages",
        "-c 2 --keys 1",
    ] {
        let bench = format!("raftline bench --json --warmup 0 -d 1s {options}");
        expect(&shards[0], &bench, 0, &[r#""failed":0,"#, r#""lost":0,"#]);
    }
    assert!(
        shards
            .iter()
            .all(|shard| shard.call(1, "DBSIZE") == Reply::Integer(0))
    );
    expect(
        &shards[0],
        "raftline bench --overwrite-keys k --warmup 0 -d 1s",
        0,
        &[],
    );
    assert!(shards.iter().all(|shard| shard.answering(1).keys > 0));
    expect(
        &shards[1],
        "raftline status",
        0,
        &["SHARD 0-8191: healthy", "SHARD 8192-16383: healthy"],
    );

    shards[1].kill_9(1);
    expect(
        &shards[0],
        "raftline status",
        1,
        &["SHARD 8192-16383: unavailable", "is degraded"],
    );
    expect(
        &shards[0],
        "raftline status --json",
        1,
        &[r#""shards":[{"slots":"0-8191""#],
    );
    expect(
        &shards[0],
        "raftline cli --all-shards PING",
        1,
        &["PONG", "1 of 2 shards"],
    );
    assert_eq!(
        script(&shards[0], "MULTI;INCR a;INCR b;EXEC;INCR b"),
        "OK ERR ERR EXECABORT 1"
    );
}

#[test]
fn failover_stays_in_the_shard_of_the_first_address() {
    let mut shards = Cluster::builder(3).start_shards(2);
    let [first, other, second] = [(1, 1), (0, 1), (1, 2)].map(|(shard, id)| shards[shard].client_address(id));
    let cli = format!("raftline cli --addr {first},{other}");
    let backup = format!("raftline backup saved --addr {first},{other}");
    shards[1].make_leader(1);
    let hold = "raftline lock --ttl 1m a -- sh -c 'echo held; until [ -e done ]; do sleep 0.1; done'";
    let mut holder = spawn(&shards[0], 1, hold);
    wait_for_output(&shards[0], "held", 1);

    shards[1].kill_9(1);
    expect(
        &shards[0],
        &format!("{cli} --timeout 1m INCR {{a}}n; {cli} DBSIZE"),
        0,
        &["1\n2"],
    );
    expect(&shards[0], &backup, 1, &["--slots: 0-8191, 8192-16383"]);
    expect(
        &shards[0],
        &format!("{backup} --stale"),
        1,
        &["first address in --addr"],
    );
    expect(
        &shards[0],
        &format!("{backup},{second} --slots 8192-16383; touch done"),
        0,
        &["2 keys"],
    );
    assert_eq!(exit_code(&mut holder), Some(0));
    wait_until("the release", SOON, || match shards[1].call(2, "GET a") {
        Reply::Nothing => Ok(()),
        other => Err(other),
    });

    shards[1].kill_9(2);
    shards[1].kill_9(3);
    expect(&shards[0], &format!("{cli} SET b kept"), 0, &["OK"]);
    expect(
        &shards[0],
        &format!("{cli} --timeout 1s --one-shard FLUSHALL"),
        1,
        &["not executed"],
    );
    assert_eq!(shards[0].call(1, "GET b"), Reply::text("kept"));
}
