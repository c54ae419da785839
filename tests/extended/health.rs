//! Operators' mistakes with members and addresses show in STATUS, and can be corrected.

use std::fs;

use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::files::copy;
use support::process::memory_bytes;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::put_eventually;

pub fn wait_for_status(cluster: &Cluster, id: u64, expected: &str) {
    cluster.answering(id);
    wait_until(expected, SOON, || match cluster.page(id) {
        page if page.contains(expected) => Ok(()),
        page => Err(page),
    });
}

#[test]
fn a_cloned_member_is_a_problem() {
    let mut cluster = Cluster::builder(2).steady().start();
    let (leader, original) = (cluster.leader(), cluster.follower());
    cluster.whole();
    let clone = cluster.join();
    cluster.answering(clone);
    cluster.kill_9(clone);
    cluster.kill_9(original);
    fs::remove_dir_all(cluster.data_folder(clone)).unwrap();
    copy(&cluster.data_folder(original), &cluster.data_folder(clone));
    cluster.reconfigure(clone, &format!("id = {clone}"), &format!("id = {original}"));
    cluster.restart(original);
    cluster.restart(clone);
    let problem = format!("node {original} keeps connecting");
    // The console comes first: it must not depend on an earlier STATUS.
    wait_for("the problem in the console", SOON, || {
        cluster.http(leader, "/member").contains(&problem).then_some(())
    });
    wait_for_status(&cluster, leader, &problem);
    assert!(!cluster.http(leader, "/metrics").contains("raftline_problems 0"));
}

#[test]
fn a_wrong_address_is_reported_and_can_be_corrected() {
    let cluster = Cluster::builder(3).steady().start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.whole();
    let unused = Host::reserve().address(0);
    let mistype = |id| {
        cluster.call(
            leader,
            &format!("RAFT ADD {id} {unused} {}", cluster.client_address(id)),
        )
    };
    assert_eq!(
        mistype(follower).code(),
        Some("ERR"),
        "a working follower keeps its address"
    );
    assert_eq!(mistype(leader), Reply::ok());
    wait_for_status(
        &cluster,
        leader,
        &format!("node {follower} has no connection back"),
    );
    wait_for_status(&cluster, follower, &cluster.add_command(leader));

    assert_eq!(cluster.call(leader, &cluster.add_command(leader)), Reply::ok());
    wait_for_status(&cluster, leader, "all is well");
    assert_eq!(cluster.voters(leader), [1, 2, 3]);
    assert_eq!(cluster.call(follower, "SET a 1"), Reply::ok());
}

#[test]
fn nodes_stay_below_their_memory_cap_and_accept_writes_again_after_deletes() {
    // The limit is the default for this cap.
    const CAP_BYTES: u64 = 120 << 20;
    let cluster = Cluster::builder(3)
        .steady()
        .set("limits", "max_resident_memory = \"96MiB\"")
        .start();
    let (leader, value) = (cluster.leader(), "v".repeat(10_000));
    let mut client = cluster.client(leader);
    let (mut keys, mut rejected) = (0, 0);
    // An isolated OOM can end when the allocator releases memory.
    while rejected < 500 {
        let sets: Vec<String> = (keys..keys + 50)
            .map(|n| format!("SET key:{n} {value}"))
            .collect();
        client.send(&sets.join("\n")).unwrap();
        rejected += sets
            .iter()
            .filter(|_| client.receive().unwrap().code() == Some("OOM"))
            .count();
        keys += 50;
        assert!(keys < 20_000, "accepted more than fits below the cap");
    }
    wait_for_status(&cluster, leader, "limits.max_resident_memory allows 96MiB");
    // Every other key, so that hardly a page becomes free.
    let names: Vec<String> = (0..keys).step_by(2).map(|n| format!("key:{n}")).collect();
    assert!(matches!(
        client.call(&format!("DEL {}", names.join(" "))).unwrap(),
        Reply::Integer(1000..)
    ));
    (0..500).for_each(|n| put_eventually(&mut client, &format!("SET again:{n} {value}")));
    cluster.whole();
    for id in cluster.ids() {
        let peak = memory_bytes(cluster.pid(id), "VmHWM:");
        assert!(peak < CAP_BYTES, "node {id} reached {peak} bytes");
    }
}
