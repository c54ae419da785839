//! `raftline status`.

use serde_json::Value;
use support::cluster::{Cluster, Host};
use support::membership::change;
use support::wait::{SOON, wait_until};

use super::{expect, run};

pub fn wait_for_status(cluster: &Cluster, code: i32, parts: &[&str]) {
    wait_until("the status", SOON, || {
        let (actual, text) = run(cluster, 1, "raftline status");
        (actual == code && parts.iter().all(|part| text.contains(part)))
            .then_some(())
            .ok_or(text)
    });
}

#[test]
fn a_node_that_is_not_a_member_does_not_judge_the_cluster() {
    let mut cluster = Cluster::start(1);
    let joining = cluster.join();
    cluster.answering(joining);
    let (code, text) = run(&cluster, joining, "raftline status");
    assert!(
        code == 1 && text.contains("not a member") && !text.contains("unavailable"),
        "{text}"
    );
}

#[test]
fn status_names_the_members_that_hold_the_feature_level() {
    let cluster = Cluster::builder(2)
        .set("cluster", "max_feature_level = 8")
        .start();
    let line = "feature level: 8, held by cluster.max_feature_level on nodes 1, 2\n";
    wait_for_status(&cluster, 0, &[line]);
}

#[test]
fn status_follows_the_loss_of_nodes() {
    let mut cluster = Cluster::builder(3).in_mode("sentinel").start();
    wait_for_status(
        &cluster,
        0,
        &[
            "leader",
            "follower",
            "is healthy",
            "feature level: 9\n",
            &cluster.client_address(3).to_string(),
        ],
    );
    cluster.kill_9(3);
    let problem = "PROBLEM: node 3 is unreachable; node 1 reports: no connection to node 3 for ";
    wait_until("one line for the lost node", SOON, || {
        let (code, text) = run(&cluster, 1, "raftline status");
        let is_expected = text.contains("is degraded") && text.contains(problem);
        (code == 1 && is_expected && text.matches("PROBLEM").count() == 1)
            .then_some(())
            .ok_or(text)
    });

    let script = format!(
        "raftline status --json --addr $RAFTLINE_ADDR,{}",
        cluster.client_address(1)
    );
    let (code, json) = run(&cluster, 3, &script);
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!((code, &json["members"][2]["role"]), (1, &"unreachable".into()));
    assert_eq!(json["members"][0]["keys"], 0);

    cluster.kill_9(2);
    wait_for_status(&cluster, 1, &["is unavailable", "no quorum"]);
    wait_until("the duration of the outage", SOON, || {
        let lines = cluster.call(1, "INFO replication").into_texts();
        let seconds = lines
            .iter()
            .find_map(|line| line.strip_prefix("master_link_down_since_seconds:"));
        seconds
            .is_some_and(|seconds| seconds != "0")
            .then_some(())
            .ok_or(lines)
    });
    cluster.kill_9(1);
    expect(&cluster, "raftline status", 1, &["no node reported"]);
}

#[test]
fn status_and_metrics_show_each_member_against_its_limits() {
    let limited = Cluster::builder(2).set("limits", "max_memory = '64MiB'\nmax_connections = 50");
    let cluster = limited.start().flushed();
    let mut client = cluster.client(2);
    client.call("SET secret-key secret-value").unwrap();
    for _ in 0..20 {
        client.call("GET secret-key").unwrap();
    }
    wait_for_status(
        &cluster,
        0,
        &["node 2  ", " of 64.00 MiB (0%)", " of 50 (", "get "],
    );
    let json = wait_until("a status without warnings", SOON, || {
        let (code, text) = run(&cluster, 1, "raftline status --json");
        (code == 0 && text.contains(r#""warnings":[]"#))
            .then_some(text.clone())
            .ok_or(text)
    });
    let json: Value = serde_json::from_str(&json).unwrap();
    let used = &json["members"][1]["resources"];
    for (value, limit) in [
        ("memory_bytes", "memory_limit_bytes"),
        ("data_bytes", "data_limit_bytes"),
        ("disk_free_bytes", "disk_total_bytes"),
        ("clients", "clients_limit"),
        ("open_files", "open_files_limit"),
    ] {
        let (value, limit) = (used[value].as_u64().unwrap(), used[limit].as_u64().unwrap());
        assert!(0 < value && value <= limit, "{used}");
    }
    assert!(
        used["read_p99_us"].is_u64() && used["cpu_seconds"].is_f64(),
        "{used}"
    );

    let page = cluster.http(2, "/metrics");
    for line in [
        "raftline_data_limit_bytes 67108864".into(),
        "raftline_client_connections_limit 50".into(),
        format!("raftline_disk_total_bytes {}", used["disk_total_bytes"]),
        format!("process_max_fds {}", used["open_files_limit"]),
    ] {
        assert!(page.lines().any(|actual| actual == line), "{line}: {page}");
    }
    for path in ["/metrics", "/cluster", "/member"] {
        assert!(!cluster.http(2, path).contains("secret-"), "{path}");
    }
}

#[test]
fn a_wrong_advertised_address_is_a_warning() {
    let (cluster, other, unused) = (Cluster::start(2).flushed(), Cluster::start(1), Host::reserve());
    other.answering(1);
    for (address, reason) in [
        (unused.address(0), "Connection refused;"),
        (other.client_address(1), "the server there is node 1 of cluster"),
    ] {
        change(
            &cluster,
            1,
            &format!("RAFT ADD 2 {} {address}", cluster.peer_address(2)),
        );
        let warning =
            format!("WARNING: node 2 cannot be reached from here at its advertised client address {address}");
        wait_for_status(&cluster, 0, &[&warning, reason, "is healthy"]);
    }
}
