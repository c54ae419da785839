//! What `status` and the metrics say about the settings that protect the data. Release 0.1.6 shows none of it.

use std::time::{Duration, UNIX_EPOCH};

use raftline::kv::FeatureLevel;
use serde_json::{Value, json};
use support::client::Reply;
use support::cluster::Cluster;
use support::membership::change;
use support::wait::{SOON, wait_until};

use super::status::wait_for_status;
use super::{expect, run};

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

/// The time of the last backup in `status`, as this node reports it.
fn last_backup_ms(cluster: &Cluster, id: u64) -> Option<u64> {
    let report: Value = wait_until("the status", SOON, || {
        serde_json::from_str(&run(cluster, id, "raftline status --json").1)
    });
    report["last_backup"]["at_ms"].as_u64()
}

#[test]
fn only_a_complete_backup_is_recorded_and_its_time_outlasts_the_nodes() {
    let mut cluster = Cluster::start(3).flushed();
    cluster.await_level(FeatureLevel::LATEST.0);
    expect(
        &cluster,
        "raftline backup - >/dev/full",
        1,
        &["no backup was made"],
    );
    expect(
        &cluster,
        "raftline backup --stale rescued; raftline export keys.jsonl",
        0,
        &[],
    );
    assert_eq!(last_backup_ms(&cluster, 1), None);
    wait_for_metrics(&cluster, 1, &["last_backup_timestamp_seconds 0"]);

    let (code, text) = run(&cluster, cluster.follower(), "raftline backup first");
    assert!(code == 0 && text.lines().count() == 1, "{text}");
    let at_ms = last_backup_ms(&cluster, 1).unwrap();
    assert!(
        UNIX_EPOCH
            .elapsed()
            .unwrap()
            .abs_diff(Duration::from_millis(at_ms))
            < SOON
    );
    wait_for_status(&cluster, 0, &["\nlast backup: ", "s ago, at 20"]);

    let (metric, leader) = (
        format!("last_backup_timestamp_seconds {}", at_ms / 1000),
        cluster.leader(),
    );
    assert!(cluster.page(leader).contains("last backup: "));
    assert_eq!(cluster.call(leader, "RAFT SNAPSHOT"), Reply::ok());
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    cluster.restart(leader);
    assert_eq!(last_backup_ms(&cluster, leader), Some(at_ms), "without a quorum");
    cluster.kill_9(leader);
    let others = cluster.ids_without(leader);
    others.iter().for_each(|id| cluster.restart(*id));
    wait_for_metrics(&cluster, cluster.leader_among(&others), &[&metric]);
    assert_eq!(run(&cluster, others[0], "raftline backup --dir more").0, 0);
    assert!(last_backup_ms(&cluster, others[0]).unwrap() > at_ms);
}

#[test]
fn the_backup_user_records_a_backup_and_a_restored_cluster_has_had_none() {
    let mut cluster = Cluster::start(1).flushed();
    cluster.await_level(FeatureLevel::LATEST.0);
    for user in ["saver on >pw ~* +raft|backup", "partial on >pw ~a* +raft|backup"] {
        assert_eq!(cluster.call(1, &format!("ACL SETUSER {user}")), Reply::ok());
    }
    let mut partial = cluster.client(1);
    assert_eq!(partial.call("AUTH partial pw").unwrap(), Reply::ok());
    assert_eq!(partial.call("RAFT BACKUP DONE").unwrap().code(), Some("NOPERM"));
    for _ in 0..2 {
        expect(
            &cluster,
            "RAFTLINE_USER=saver RAFTLINE_PASSWORD=pw raftline backup copy",
            0,
            &[],
        );
        assert!(last_backup_ms(&cluster, 1).is_some());
    }
    cluster.kill_9(1);
    cluster.wipe(1);
    let restore = format!(
        "raftline restore copy --data-dir '{}'",
        cluster.data_folder(1).display()
    );
    expect(&cluster, &restore, 0, &[]);
    cluster.restart(1);
    wait_for_status(&cluster, 0, &["is healthy"]);
    assert_eq!(last_backup_ms(&cluster, 1), None);
}

#[test]
fn a_backup_below_level_9_succeeds_without_a_record() {
    let cluster = Cluster::builder(1)
        .set("cluster", "max_feature_level = 8")
        .start()
        .flushed();
    let (code, text) = run(&cluster, 1, "raftline backup copy");
    assert!(code == 0 && text.lines().count() == 1, "{text}");
    assert_eq!(last_backup_ms(&cluster, 1), None);
}
