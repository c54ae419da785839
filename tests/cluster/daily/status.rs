//! `raftline status`.

use serde_json::Value;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};

use super::{expect, run};

fn wait_for_status(cluster: &Cluster, code: i32, parts: &[&str]) {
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
fn status_follows_the_loss_of_nodes() {
    let mut cluster = Cluster::start(3);
    wait_for_status(
        &cluster,
        0,
        &[
            "leader",
            "follower",
            "is healthy",
            &cluster.client_address(3).to_string(),
        ],
    );
    cluster.kill_9(3);
    wait_for_status(&cluster, 1, &["is degraded", "PROBLEM: node 3 is unreachable"]);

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
    cluster.kill_9(1);
    expect(&cluster, "raftline status", 1, &["no node reported"]);
}
