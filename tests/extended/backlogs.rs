//! Scripts and transactions beyond the fixed limits of feature level 3, as a backlog causes them.

use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::workload::{put, put_eventually};

/// With a client of a follower.
fn start(memory: &str) -> (Cluster, Client) {
    let limit = format!("max_resident_memory = \"{memory}\"");
    let builder = Cluster::builder(3).steady().set("limits", &limit);
    // These tests are about sizes. Beside other tests, a script can take more than the default time.
    let builder = builder.set("limits", "max_execution_time = \"90s\"");
    let cluster = builder.set("limits", "request_timeout = \"30s\"").start();
    let mut client = Client::connect(
        cluster.client_address(cluster.follower()),
        Duration::from_secs(120),
    )
    .unwrap();
    // This waits for feature level 4.
    put_eventually(&mut client, "CONFIG SET cache-databases 9");
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
    (cluster, client)
}

fn eval(client: &mut Client, source: &str) -> Reply {
    client.call(&format!("EVAL \"{source}\" 0")).unwrap()
}

/// Sends all commands before it reads a reply, as redis-py does.
fn exec(client: &mut Client, step: &str, count: usize) -> Reply {
    put(client, "MULTI");
    client
        .send(&(format!("{step}\n").repeat(count) + "EXEC"))
        .unwrap();
    (0..count).for_each(|_| assert_eq!(client.receive().unwrap(), Reply::text("QUEUED")));
    client.receive().unwrap()
}

#[track_caller]
fn len(reply: Reply) -> usize {
    match reply {
        Reply::List(all) => all.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn a_script_moves_and_returns_more_than_76_mib_and_its_entry_survives_a_restart() {
    let (mut cluster, mut client) = start("4GiB");
    let fill = "for n = 1, 4200 do redis.call('ZADD', 'due', n, n .. string.rep('j', 1e4)) end";
    assert_eq!(eval(&mut client, fill), Reply::Nothing);
    let migrate = "local jobs = redis.call('ZRANGE', 'due', 0, -1) redis.call('ZREMRANGEBYRANK', 'due', 0, -1) \
                   for n = 1, #jobs, 100 do redis.call('RPUSH', 'q', unpack(jobs, n, n + 99)) end return jobs";
    assert_eq!(len(eval(&mut client, migrate)), 4200);
    // The follower takes this reply from the log.
    assert_eq!(len(exec(&mut client, "LRANGE q 0 -1", 2)), 2);
    let leader = cluster.leader();
    cluster.kill_9(leader);
    cluster.restart(leader);
    cluster.whole();
    assert_eq!(cluster.call(leader, "LLEN q"), Reply::Integer(4200));
}

#[test]
#[ignore = "slow"]
fn a_script_takes_220_000_similar_jobs_as_huey_does() {
    let (cluster, mut client) = start("4GiB");
    let term = cluster.answering(1).term;
    let fill = "local padding = string.rep('x', 294) \
                for n = 100001, 320000 do redis.call('ZADD', 'due', 1, n .. padding) end";
    assert_eq!(eval(&mut client, fill), Reply::Nothing);
    let take = "local jobs = redis.call('ZRANGEBYSCORE', 'due', 0, 1) redis.call('ZREMRANGEBYSCORE', 'due', 0, 1) \
                return jobs";
    assert_eq!(len(eval(&mut client, take)), 220_000);
    assert_eq!(cluster.answering(1).term, term);
}

#[test]
#[ignore = "slow"]
fn commands_and_their_work_have_no_fixed_limit() {
    let (cluster, mut client) = start("4GiB");
    let term = cluster.answering(1).term;
    assert_eq!(len(exec(&mut client, "INCR n", 140_000)), 140_000);
    let script = "for n = 1, 140000 do redis.call('MSET', 'a', 1, 'c', 1) end return redis.call('INCR', 'n')";
    assert_eq!(eval(&mut client, script), Reply::Integer(140_001));
    assert_eq!(client.call("SETBIT b 99999999 1").unwrap(), Reply::Integer(0));
    assert_eq!(
        exec(&mut client, "BITCOUNT b", 30),
        Reply::List(vec![Reply::Integer(1); 30])
    );
    assert_eq!(
        len(exec(&mut client, &format!("SET k {}", "v".repeat(1 << 19)), 160)),
        160
    );
    assert_eq!(cluster.answering(1).term, term);
}

#[test]
fn beyond_the_budget_the_error_names_the_setting_and_nothing_changes() {
    let (_cluster, mut client) = start("200MiB");
    let start = "local s, t = string.rep('x', 1e6), {} redis.call('SET', 'k', 1) for n = 1, 100 do";
    for body in ["redis.call('SET', 'k', s)", "t[n] = s .. n", "t[n] = s"] {
        let reply = format!("{:?}", eval(&mut client, &format!("{start} {body} end return t")));
        assert!(
            reply.contains("limits.max_resident_memory"),
            "{body}: {reply:.200}"
        );
    }
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
}
