//! `raftline bench` on real nodes: what it counts is what was done, and where its time went.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use serde_json::Value;
use support::client::Reply;
use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_until};

/// So long that something is carried out also while other tests write their first segments to the same disk.
const DURATION: &str = "1s";

fn bench(address: &str, arguments: &[&str]) -> Output {
    let command = [
        "bench",
        "--addr",
        address,
        "--warmup",
        "0s",
        "--duration",
        DURATION,
        "--json",
    ];
    Command::new(raftline())
        .args(command)
        .args(arguments)
        .output()
        .unwrap()
}

fn json(output: &Output) -> Value {
    let (said, told) = (&output.stdout, String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{told}");
    serde_json::from_slice(said).unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(said)))
}

#[test]
fn bench_executes_the_requests_that_it_counts() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let address = cluster.client_address(cluster.follower()).to_string();

    let incremented = json(&bench(
        &address,
        &[
            "--command",
            "incr",
            "--overwrite-keys",
            "key:",
            "--keys",
            "1",
            "-c",
            "4",
            "-p",
            "3",
            "--to",
            "all",
        ],
    ));
    assert_eq!(
        (&incremented["failed"], &incremented["lost"]),
        (&0.into(), &0.into()),
        "{incremented}"
    );
    let done = incremented["done"].as_u64().unwrap();
    // What was under way at the end was not measured: 3 on each of 4 connections, and its answers may still come.
    let Reply::Text(counted) = cluster.call(leader, "GET count:key:000000000000") else {
        panic!("nothing was counted");
    };
    let counted: u64 = counted.parse().unwrap();
    assert!(
        (done..=done + 12).contains(&counted),
        "{done} measured, {counted} counted"
    );
    assert_eq!(
        incremented["servers"].as_array().map(Vec::len),
        Some(3),
        "{incremented}"
    );

    let plot = cluster.folder().join("plot.svg");
    let mixed = json(&bench(
        &address,
        &[
            "--rate",
            "500",
            "--reads",
            "50",
            "--read-mode",
            "stale",
            "--to",
            "leader",
            "--plot",
            plot.to_str().unwrap(),
        ],
    ));
    // What was due before the first second of measuring is answered in it too, where answers are late.
    let late_s = mixed["latency"]["max"].as_f64().unwrap() / 1e6;
    let due = 25 + (500.0 * (mixed["seconds_measured"].as_f64().unwrap() + late_s)) as u64;
    assert!(
        mixed["done"].as_u64() <= Some(due),
        "not more than was due: {mixed}"
    );
    assert!(mixed["read_latency"]["count"].as_u64() > Some(0), "{mixed}");
    assert!(mixed["write_latency"]["count"].as_u64() > Some(0), "{mixed}");
    assert_eq!(mixed["servers"][0], cluster.client_address(leader).to_string());
    let picture = std::fs::read_to_string(plot).unwrap();
    assert!(
        picture.starts_with("<svg") && picture.matches("<polyline").count() >= 4,
        "{picture}"
    );
}

#[test]
fn bench_changes_no_existing_key_and_deletes_its_own() {
    let cluster = Cluster::start(1);
    let (address, keys) = (
        cluster.client_address(1).to_string(),
        ["count:key:000000000000", "key:000000000000"],
    );
    keys.iter()
        .for_each(|key| _ = cluster.call(1, &format!("SET {key} 7")));
    let assert_unchanged = || {
        assert_eq!(cluster.call(1, "KEYS *").into_texts(), keys);
        assert_eq!(
            cluster.call(1, &format!("MGET {}", keys.join(" "))).into_texts(),
            ["7", "7"]
        );
    };
    for options in [
        "--keys 3 -p 8",
        "--keys 3 --command incr",
        "--keys 1000000000000",
        "--keys 300 --reads 100",
    ] {
        json(&bench(&address, &Vec::from_iter(options.split(' '))));
        assert_unchanged();
    }
    assert!(
        cluster
            .call(1, "INFO stats")
            .into_texts()
            .concat()
            .contains("keyspace_misses:0")
    );

    let mut load = Command::new(raftline());
    let mut load = KillOnDrop(
        load.args(["bench", "--addr", &address, "-d", "1h"])
            .spawn()
            .unwrap(),
    );
    wait_until("the load", SOON, || match cluster.call(1, "DBSIZE") {
        Reply::Integer(3..) => Ok(()),
        other => Err(other),
    });
    assert!(
        Command::new("kill")
            .arg(load.0.id().to_string())
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(load.0.wait().unwrap().code(), Some(130));
    assert_unchanged();
}

#[test]
fn bench_without_a_server_reports_an_error() {
    let cluster = Cluster::start(1);
    let address = cluster.client_address(1).to_string();
    drop(cluster);
    let output = bench(&address, &[]);
    assert_eq!(output.status.code(), Some(1));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        told.contains(&address) && told.contains("cannot connect"),
        "{told}"
    );
    assert_eq!(bench(&address, &["--reads", "101"]).status.code(), Some(2));
}

/// How many writes went through each stage at a node, as its metrics say.
fn stages(cluster: &Cluster, id: u64) -> BTreeMap<String, u64> {
    let page = cluster.http(id, "/metrics");
    let counts = page.lines().filter_map(|line| {
        let line = line.strip_prefix("raftline_write_stage_seconds_count{stage=\"")?;
        let (stage, count) = line.split_once("\"} ")?;
        Some((stage.to_owned(), count.parse().unwrap()))
    });
    counts.collect()
}

#[test]
fn a_write_is_counted_in_each_of_its_stages() {
    const AROUND: [&str; 3] = ["decode", "queue", "reply"];
    const AT_LEADER: [&str; 5] = ["commit", "append", "fsync", "replicate", "apply"];
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes);
        let leader = cluster.leader();
        // One write, sent to `asked`: the stages that it goes through at each of some nodes, and none else.
        let grow = |asked: u64, more: &[(u64, &[&str])]| {
            let before: Vec<_> = more.iter().map(|(id, _)| stages(&cluster, *id)).collect();
            assert_eq!(cluster.call(asked, "SET k v"), Reply::ok());
            // A read is no write.
            assert_eq!(cluster.call(asked, "GET k"), Reply::text("v"));
            wait_until("the write in each of its stages", SOON, || {
                let grown = more.iter().zip(&before).map(|((id, through), before)| {
                    let now = stages(&cluster, *id);
                    let expected = before.iter().map(|(stage, count)| {
                        let is_through = through.contains(&stage.as_str());
                        (stage.clone(), count + u64::from(is_through))
                    });
                    (now == expected.collect()).then_some(()).ok_or(now)
                });
                grown.collect::<Result<Vec<()>, _>>()
            });
        };
        grow(leader, &[(leader, &[AROUND.as_slice(), &AT_LEADER].concat())]);
        assert_eq!(stages(&cluster, leader).len(), 10);
        if nodes > 1 {
            let follower = cluster.follower();
            let passed_on = [AROUND.as_slice(), &["forward"]].concat();
            grow(follower, &[(leader, &AT_LEADER), (follower, &passed_on)]);
        }
    }
}

#[test]
fn bench_shows_the_time_of_each_write_stage() {
    let cluster = Cluster::start(3);
    let address = cluster.client_address(cluster.follower()).to_string();
    let told = json(&bench(&address, &["--to", "leader", "-c", "4", "--stages"]));
    let done = told["done"].as_u64().unwrap();
    for stage in [
        "decode",
        "queue",
        "commit",
        "append",
        "fsync",
        "replicate",
        "apply",
        "reply",
    ] {
        let times = &told["stages"][stage];
        // The servers are asked a little later than this program begins, and ends, to count.
        let count = times["count"].as_u64().unwrap();
        assert!(count > 0 && count <= done + done / 2 + 100, "{stage}: {told}");
        assert!(times["p50"].as_f64() <= times["p99"].as_f64(), "{stage}: {told}");
    }
    let mean = |stage: &str| told["stages"][stage]["mean"].as_f64().unwrap();
    assert!(
        mean("append") + mean("fsync") > 0.0 && mean("commit") > 0.0,
        "{told}"
    );
    assert_eq!(told["stages"]["forward"]["count"], 0, "{told}");

    let command = [
        "bench",
        "--addr",
        &address,
        "--stages",
        "--warmup",
        "0s",
        "--duration",
        DURATION,
    ];
    let output = Command::new(raftline()).args(command).output().unwrap();
    let table = String::from_utf8_lossy(&output.stdout).into_owned();
    for row in [
        "decode", "forward", "commit", "  fsync", "reply", "together", "outside",
    ] {
        let is_there = table.lines().any(|line| line.starts_with(row));
        assert!(is_there, "no row {row:?} in:\n{table}");
    }
    assert!(table.contains("at 3 servers"), "{table}");
    let usual = json(&bench(&address, &[]));
    assert_eq!(usual["stages"], Value::Null);
}
