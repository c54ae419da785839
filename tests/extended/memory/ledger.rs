//! Every table counts against the limit, and memory that is free or about to be freed rejects nothing.

use std::thread;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use super::{assert_all_fit, info_number, pipeline, start_in, start_with_defaults};
use raftline::unstable::base::rng::Rng;

const CONTAINER_BYTES: u64 = 128 << 20;

/// About 70% of the values of 1 kB that fit.
const KEYS: usize = 43_000;

fn with_keys(cluster: Cluster, keys: usize) -> Cluster {
    let value = "v".repeat(1000);
    pipeline(
        &mut cluster.client(1),
        (0..keys).map(|n| format!("SET key:{n} {value}")),
    );
    cluster
}

/// Sends batches of this line, in which a number replaces `#`, until one fails. Returns that error.
pub(super) fn first_error(client: &mut Client, line: &str, batch: usize) -> String {
    let error_in = |first: usize| {
        let lines = (first..first + batch).map(|n| line.replace('#', &n.to_string()));
        client.send(&Vec::from_iter(lines).join("\n")).unwrap();
        let replies = Vec::from_iter((0..batch).map(|_| client.receive().unwrap()));
        replies.into_iter().find(|reply| reply.code().is_some())
    };
    format!(
        "{:?}",
        (0..3_000_000)
            .step_by(batch)
            .find_map(error_in)
            .expect("an error")
    )
}

#[test]
fn cached_replies_leave_memory_for_keys() {
    for (line, batch) in [("ONCE token:# INCR n", 1000), ("ONCE token:# SET k x NX GET", 20)] {
        let cluster = start_in(1, CONTAINER_BYTES);
        let mut client = cluster.client(1);
        put(&mut client, &format!("SET k {}", "v".repeat(60_000)));
        let error = first_error(&mut client, line, batch);
        assert!(
            error.contains("ONCE and SEQ") && error.contains("max_resident_memory"),
            "{error}"
        );
        assert_eq!(client.call("ONCE last DEL k").unwrap(), Reply::Integer(1));
        put(&mut client, "SET new v");
        assert_all_fit(&cluster);
    }
}

#[test]
fn subscriptions_count_against_the_limit_and_idle_accounts_return_to_zero() {
    let cluster = start_in(1, CONTAINER_BYTES);
    let mut subscribers = [(); 4].map(|()| cluster.client(1));
    let errors = subscribers
        .each_mut()
        .map(|client| first_error(client, "SUBSCRIBE channel:#", 1000));
    assert!(errors[3].contains("max_resident_memory"), "{errors:?}");
    let mut client = cluster.client(1);
    put(&mut client, &format!("SET k {}", "v".repeat(2 << 20)));
    assert_eq!(
        client.call("EVAL \"for _ = 1, 1e7 do end\" 0").unwrap(),
        Reply::Nothing
    );
    assert_eq!(client.call("GETDEL k").unwrap().code(), None);
    drop(subscribers);
    wait_until("empty accounts", SOON, || {
        let accounts = ["requests", "replies", "subscriptions", "entries", "scripts"];
        let held = accounts.map(|name| info_number(&mut client, &format!("mem_{name}")));
        (held == [0; 5]).then_some(()).ok_or(held)
    });
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn what_was_deleted_can_be_used_for_values_of_another_size() {
    let cluster = start_in(1, CONTAINER_BYTES);
    let mut client = cluster.client(1);
    let error = first_error(&mut client, &format!("SET key:# {}", "v".repeat(200)), 500);
    assert!(error.contains("OOM"), "{error}");
    let doctor = format!("{:?}", client.call("MEMORY DOCTOR").unwrap());
    assert!(
        doctor.contains("limits.max_resident_memory") && doctor.contains("are: state"),
        "{doctor}"
    );
    let (keys, bytes) = (
        info_number(&mut client, "db0:keys"),
        info_number(&mut client, "used_memory_dataset"),
    );
    pipeline(
        &mut client,
        (0..keys).filter(|n| n % 4 > 0).map(|n| format!("DEL key:{n}")),
    );
    let job = "j".repeat(2000);
    pipeline(
        &mut client,
        (0..bytes / 4 * 3 / 2000).map(|n| format!("SET job:{n} {job}")),
    );
    assert_all_fit(&cluster);
}

#[test]
fn small_collections_count_with_the_memory_of_their_packed_form() {
    let cluster = start_in(1, CONTAINER_BYTES);
    let mut client = cluster.client(1);
    let members: String = (0..100).map(|n| format!(" {n} {}", 1_000_000 + n)).collect();
    pipeline(&mut client, (0..2000).map(|n| format!("ZADD key:{n}{members}")));
    let [data, state] = ["used_memory_dataset", "mem_state"].map(|field| info_number(&mut client, field));
    assert!(state < data / 2, "{state} of {data}");
}

#[test]
fn a_node_that_is_mostly_full_serves_large_pipelines_transactions_and_jobs() {
    let (cluster, value) = (with_keys(start_in(3, CONTAINER_BYTES), KEYS), "w".repeat(1000));
    let mut client = cluster.client(cluster.follower());
    let lines = (0..20_000).map(|n| format!("SET key:{n} {value}\nGET key:{n}"));
    client.send(&Vec::from_iter(lines).join("\n")).unwrap();
    (0..40_000).for_each(|_| assert_eq!(client.receive().unwrap().code(), None));

    super::queue(&mut client, &format!("SET key:# {value}"), 0..5000);
    assert_eq!(client.call("EXEC").unwrap().code(), None);

    let push = format!("LPUSH queue {}", "j".repeat(50_000));
    thread::scope(|scope| {
        for mut client in [(); 16].map(|()| cluster.client(cluster.follower())) {
            let lines = [push.as_str(), "RPOP queue"].repeat(40);
            scope.spawn(move || {
                lines
                    .iter()
                    .for_each(|line| assert_eq!(client.call(line).unwrap().code(), None))
            });
        }
    });
    assert_all_fit(&cluster);
}

/// Valkey serves each of these beside the keys.
fn any_request(rng: &mut Rng, token: &str) -> Vec<String> {
    let (key, value) = (rng.below(KEYS as u64), "m".repeat(1000));
    match rng.below(7) {
        0 => vec![
            format!("SET large {}", "l".repeat(rng.below(3 << 20) as usize + 1)),
            "GET large".into(),
        ],
        1 => vec![format!(
            "EVAL \"for n = 1, 1000 do redis.call('SET', 'key:' .. n, ARGV[1]) end\" 0 {value}"
        )],
        2 => (0..500)
            .map(|n| format!("SET key:{} {value}", (key + n * 97) % KEYS as u64))
            .collect(),
        3 => (0..200)
            .map(|n| format!("ONCE {token}:{n} SET key:{key} {value} GET"))
            .collect(),
        4 => vec![format!("PUBLISH channel {}", "p".repeat(200_000)); 10],
        5 => vec!["EVAL \"return string.rep('r', 2e5)\" 0".into(); 10],
        _ => vec!["RAFT SNAPSHOT".into()],
    }
}

#[test]
fn a_mix_of_requests_with_slow_readers_and_a_restart_gets_no_error_and_stays_in_the_container() {
    let mut cluster = with_keys(start_with_defaults(2 * CONTAINER_BYTES), 110_000);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut slow_readers = [leader, follower].map(|id| cluster.client(id));
    slow_readers[0].send("SUBSCRIBE channel").unwrap();
    slow_readers[1].send("PREFIX key:").unwrap();
    let clients = [leader, follower, follower].map(|id| cluster.client(id));
    let restarted = cluster
        .ids()
        .into_iter()
        .find(|id| ![leader, follower].contains(id))
        .unwrap();
    thread::scope(|scope| {
        for (seed, mut client) in (0..).zip(clients) {
            scope.spawn(move || {
                let mut rng = Rng::new(seed);
                (0..25).for_each(|n| pipeline(&mut client, any_request(&mut rng, &format!("{seed}:{n}"))));
            });
        }
        cluster.kill_9(restarted);
        cluster.restart(restarted);
    });
    drop(slow_readers);
    put_eventually(&mut cluster.client(restarted), "SET k v");
    assert_all_fit(&cluster);
}
