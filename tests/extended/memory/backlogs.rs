//! One script clears the backlog of a job queue in a small container. Each runs the commands of the named library.

use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use super::{assert_all_fit, fill_with, info_number, pipeline, start_with_defaults};

/// An ID of 36 bytes for the job `n`.
const ID: &str = "local id = string.sub(redis.sha1hex(n), 1, 36)";

/// The fields of a job.
const JOB: &str = "'data', v(200), 'status', 'queued', 'origin', 'default', 'created', v(27), 'timeout', 180";

fn start(mebibytes: u64) -> (Cluster, Client) {
    // An unoptimized build on a busy machine takes minutes.
    let builder = Cluster::builder(3).steady().memory_cap(mebibytes << 20);
    let cluster = (builder.set("limits", "request_timeout = \"60s\""))
        .set("limits", "max_execution_time = \"600s\"")
        .start();
    let address = cluster.client_address(cluster.follower());
    let mut client = Client::connect(address, Duration::from_secs(900)).unwrap();
    // This needs feature level 5.
    put_eventually(&mut client, "CONFIG SET maxmemory-policy noeviction");
    (cluster, client)
}

/// Runs a script that returns this many jobs, or their number. It must succeed at its first attempt.
#[track_caller]
fn assert_clears(cluster: &Cluster, client: &mut Client, source: &str, jobs: usize) {
    match client.call(&format!("EVAL \"{source}\" 0")).unwrap() {
        Reply::List(all) => assert_eq!(all.len(), jobs),
        reply => assert_eq!(reply, Reply::Integer(jobs as i64)),
    }
    assert_all_fit(cluster);
}

#[test]
fn saq_queues_40_000_due_jobs_in_128_mib() {
    let cluster = start_with_defaults(128 << 20);
    let mut client = cluster.client(cluster.follower());
    let add = format!("{ID} redis.call('ZADD', 'saq:default:incomplete', 5, 'saq:job:default:' .. id)");
    fill_with(&mut client, 40_000, &add);
    let schedule = "local set = 'saq:default:incomplete' local ids = redis.call('ZRANGEBYSCORE', set, 1, 9) \
        for i = 1, #ids do redis.call('ZADD', set, 0, ids[i]) redis.call('RPUSH', 'saq:default:queued', ids[i]) end \
        return ids";
    assert_clears(&cluster, &mut client, schedule, 40_000);
    assert_eq!(
        client.call("LLEN saq:default:queued").unwrap(),
        Reply::Integer(40_000)
    );
}

fn huey_takes_due_tasks(mebibytes: u64, other_keys: usize, tasks: usize) {
    let ((cluster, mut client), value) = (start(mebibytes), "v".repeat(1000));
    pipeline(
        &mut client,
        (0..other_keys).map(|n| format!("SET key:{n} {value}")),
    );
    fill_with(
        &mut client,
        tasks,
        &format!("{ID} redis.call('ZADD', 'schedule', n, id .. v(264))"),
    );
    let take = "local tasks = redis.call('ZRANGEBYSCORE', 'schedule', 0, 1e9) \
        redis.call('ZREMRANGEBYSCORE', 'schedule', 0, 1e9) return tasks";
    assert_clears(&cluster, &mut client, take, tasks);
    assert_eq!(client.call("EXISTS schedule").unwrap(), Reply::Integer(0));
}

#[test]
#[ignore = "slow"]
fn huey_takes_40_000_tasks_in_256_mib_that_are_half_full() {
    huey_takes_due_tasks(256, 65_000, 40_000);
}

#[test]
#[ignore = "slow"]
fn huey_takes_220_000_tasks_in_512_mib() {
    huey_takes_due_tasks(512, 0, 220_000);
}

const RQ_EMPTY: &str = "local count = 0 \
    for id in function() return redis.call('LPOP', 'rq:queue:default') or nil end do \
    redis.call('DEL', 'rq:job:' .. id, 'rq:results:' .. id) redis.call('DEL', 'rq:job:' .. id .. ':dependents') \
    count = count + 1 end return count";

fn start_rq(jobs: usize) -> (Cluster, Client) {
    let (cluster, mut client) = start(128);
    let add = format!(
        "{ID} redis.call('RPUSH', 'rq:queue:default', id) redis.call('HSET', 'rq:job:' .. id, {JOB})"
    );
    fill_with(&mut client, jobs, &add);
    (cluster, client)
}

#[test]
#[ignore = "slow"]
fn rq_empties_a_queue_of_50_000_jobs_in_128_mib() {
    let (cluster, mut client) = start_rq(50_000);
    assert_clears(&cluster, &mut client, RQ_EMPTY, 50_000);
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
}

#[test]
fn rq_empties_a_queue_of_25_000_jobs_in_a_full_store() {
    let (cluster, mut client) = start_rq(25_000);
    let error = super::ledger::first_error(&mut client, &format!("SET key:# {}", "v".repeat(1000)), 50);
    assert!(error.contains("delete keys first"), "{error}");
    assert_clears(&cluster, &mut client, RQ_EMPTY, 25_000);
    put_eventually(&mut client, "SET new 1");
}

#[test]
#[ignore = "slow"]
fn bull_cleans_140_000_completed_jobs_in_512_mib() {
    let (cluster, mut client) = start(512);
    let add =
        format!("redis.call('ZADD', 'bull:q:completed', n, n) redis.call('HSET', 'bull:q:' .. n, {JOB})");
    fill_with(&mut client, 140_000, &add);
    let clean = "local ids = redis.call('ZRANGE', 'bull:q:completed', 0, -1) for i = 1, #ids do \
        local key = 'bull:q:' .. ids[i] if redis.call('HMGET', key, 'created', 'timeout')[1] then \
        redis.call('ZREM', 'bull:q:completed', ids[i]) redis.call('DEL', key) redis.call('DEL', key .. ':logs') \
        end end return ids";
    assert_clears(&cluster, &mut client, clean, 140_000);
    assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
    put(&mut client, "SET new 1");
}

/// Each snapshot keeps the values that are overwritten meanwhile, which leaves gaps all over the heap.
#[test]
#[ignore = "slow"]
fn a_node_without_a_limit_returns_the_memory_of_overwrites_once_they_end() {
    const KEYS: u64 = 100_000;
    let builder = Cluster::builder(1).set("storage", "snapshot_log_bytes = \"16MiB\"");
    let cluster = builder.start();
    let (mut client, value) = (cluster.client(cluster.leader()), "v".repeat(1000));
    let empty_bytes = info_number(&mut client, "used_memory_rss");
    pipeline(
        &mut client,
        (0..4 * KEYS).map(|n| format!("SET {} {value}", n * 7919 % KEYS)),
    );
    wait_until("the gaps to close", SOON, || {
        let [resident, state, log, history] = ["used_memory_rss", "mem_state", "mem_log", "mem_history"]
            .map(|field| info_number(&mut client, field));
        let most = empty_bytes + log + history + state / 4 * 5;
        (resident <= most).then_some(()).ok_or((resident, most))
    });
}
