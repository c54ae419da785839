//! What `status` and the metrics say about the settings that protect the data. Release 0.1.6 shows none of it.

use raftline::kv::FeatureLevel;
use serde_json::{Value, json};
use support::client::Reply;
use support::cluster::Cluster;
use support::membership::change;
use support::wait::{SOON, wait_until};

use super::run;
use super::status::wait_for_status;

pub fn wait_for_metrics(cluster: &Cluster, id: u64, lines: &[&str]) {
    wait_until("the metrics", SOON, || {
        let page = cluster.http(id, "/metrics");
        let is_there = |line: &&&str| page.contains(&format!("\nraftline_{line}\n"));
        lines.iter().find(|line| !is_there(line)).map_or(Ok(()), Err)
    });
}

#[test]
fn status_shows_the_delivery_and_what_can_be_evicted() {
    let cluster = Cluster::start(1);
    cluster.await_level(FeatureLevel::LATEST.0);
    for (settings, text, metric) in [
        (
            "timeout 0",
            "at-least-once; evicts nothing",
            r#"evicting{database="none"} 1"#,
        ),
        (
            "maxmemory-policy allkeys-lru",
            "evicts from every database (allkeys-lru)",
            r#"evicting{database="all"} 1"#,
        ),
        (
            "cache-databases \"1 2\" delivery at-most-once",
            "at-most-once; evicts from databases 1, 2 (allkeys-lru); quorum reads",
            r#"evicting{database="2"} 1"#,
        ),
    ] {
        assert_eq!(cluster.call(1, &format!("CONFIG SET {settings}")), Reply::ok());
        wait_for_status(&cluster, 0, &[text, "is healthy"]);
        assert!(cluster.page(1).contains(text));
        wait_for_metrics(&cluster, 1, &[metric]);
    }
    let modes = [
        r#"delivery{mode="at-most-once"} 1"#,
        r#"read_mode{mode="quorum"} 1"#,
    ];
    wait_for_metrics(&cluster, 1, &modes);
    let report: Value = serde_json::from_str(&run(&cluster, 1, "raftline status --json").1).unwrap();
    let expected = json!({
        "failures_tolerated": 0, "delivery": "at-most-once", "eviction_policy": "allkeys-lru",
        "cache_databases": [1, 2], "read_mode": "quorum",
    });
    assert_eq!(report["protection"], expected);
}

#[test]
fn a_lost_or_removed_voter_leaves_no_failure_to_tolerate() {
    let mut cluster = Cluster::start(3).flushed();
    wait_for_status(&cluster, 0, &["tolerates 1 failure;"]);
    wait_for_metrics(&cluster, 2, &["failures_tolerated 1"]);
    cluster.kill_9(3);
    wait_for_status(&cluster, 1, &["tolerates no failure"]);
    wait_for_metrics(&cluster, 2, &["failures_tolerated 0"]);
    change(&cluster, 1, "RAFT REMOVE 3");
    wait_for_status(&cluster, 0, &["tolerates no failure", "is healthy"]);
}

#[test]
fn a_member_with_other_settings_is_a_warning_and_stays_ready() {
    let mut cluster = Cluster::builder(3)
        .set("raft", "read_mode = \"lease\"")
        .set("redis", "mode = \"standalone\"")
        .set("storage", "history = \"1h\"")
        .set("limits", "max_resident_memory = \"1GiB\"")
        .start();
    wait_for_metrics(&cluster, 1, &["failures_tolerated 1", "differing_settings 0"]);
    cluster.kill_9(3);
    for (from, to) in [
        ("\"lease", "\"quorum"),
        ("standalone", "cluster"),
        ("\"1h", "\"2h"),
        ("1GiB", "512MiB"),
    ] {
        cluster.reconfigure(3, from, to);
    }
    cluster.restart(3);
    let warnings = [
        "WARNING: raft.read_mode differs between the members (quorum on node 3; lease on nodes 1, 2)",
        "WARNING: redis.mode differs",
        "WARNING: storage.history differs",
        "WARNING: limits.max_resident_memory differs",
        "is healthy",
    ];
    wait_for_status(&cluster, 0, &warnings);
    wait_for_metrics(&cluster, 3, &["differing_settings 4", "ready 1"]);
}

#[test]
fn the_configured_cache_databases_apply_when_they_change_and_stay_when_they_are_absent() {
    let mut cluster = Cluster::builder(1)
        .set("cluster", "cache_databases = [1]")
        .start();
    wait_for_status(&cluster, 0, &["evicts from database 1 (allkeys-lru)"]);
    assert_eq!(cluster.call(1, "CONFIG SET cache-databases 2"), Reply::ok());
    assert_eq!(cluster.call(1, "RAFT SNAPSHOT"), Reply::ok());
    for (from, to, expected) in [
        ("[1]", "\"1\"", "2"),
        ("= \"1\"", "= [3, 20]", "3 20"),
        ("cache_databases = [3, 20]", "", "3 20"),
    ] {
        cluster.kill_9(1);
        cluster.reconfigure(1, from, to);
        cluster.restart(1);
        cluster.leader();
        assert_eq!(
            cluster.call(1, "CONFIG GET cache-databases").into_texts()[1],
            expected
        );
    }
    assert_eq!(cluster.call(1, "SELECT 20"), Reply::ok());
}
