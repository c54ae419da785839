//! No port beyond loopback works without a credential, and a member must prove the cluster's secret.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use support::client::Reply;
use support::cluster::Cluster;
use support::membership::change;
use support::tools::raftline;
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually};

use crate::backup::tool;

const SECRET: &str = "secret_file = \"secret\"";
const UNPROVEN: &str = "has not proved that it has the password";
const AUTH: &str = "[auth]\npassword_file = \"password\"\n[cluster]";

/// Three members that all have `cluster.secret_file`.
pub fn with_secret(program: &Path) -> Cluster {
    let cluster = Cluster::builder(3).auto_join().program(program).start().flushed();
    for id in cluster.ids() {
        cluster.reconfigure(id, "auto_join = true\n", "");
    }
    cluster
}

fn restart_with(cluster: &mut Cluster, id: u64, from: &str, to: &str) {
    cluster.terminate(id);
    cluster.reconfigure(id, from, to);
    cluster.restart_as(id, &raftline());
}

/// Restarts node 3 without the secret. It must get no data.
pub fn assert_excluded_without_secret(cluster: &mut Cluster) {
    restart_with(cluster, 3, SECRET, "");
    cluster.told(3, &["rejected by the peer", UNPROVEN]);
    cluster.told(1, &["failed to connect", UNPROVEN]);
    put_eventually(&mut cluster.client(1), "SET private yes");
    assert_eq!(cluster.call(3, "GET private").code(), Some("CLUSTERDOWN"));
}

#[test]
fn the_shortest_configuration_of_a_cluster_does_not_start() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("c.toml"), directory.path().join("data"));
    let text = format!("node = {{ id = 1, data_dir = {data:?} }}\ncluster.members = ['a.invalid']\n");
    fs::write(&file, text).unwrap();
    for command in [&["check-config"][..], &["serve", "--config"]] {
        let (code, said) = tool(&[command, &[file.to_str().unwrap()]].concat());
        assert_eq!(code, Some(2), "{said}");
        for remedy in [
            "auth.password_file",
            "cluster.secret_file",
            "allow_plaintext_peers",
        ] {
            assert!(said.contains(remedy), "{said}");
        }
    }
    assert!(!data.exists());
}

#[test]
fn a_reload_does_not_open_a_port() {
    let mut cluster = Cluster::start(1);
    fs::write(cluster.folder().join("password"), "hunter2").unwrap();
    let local = cluster.client_address(1);
    let [local, any] = [local, (Ipv4Addr::UNSPECIFIED, local.port()).into()]
        .map(|address| format!("[listen]\nclient = \"{address}\""));
    cluster.reconfigure(1, "[cluster]", AUTH);
    cluster.reload(1);
    cluster.reconfigure(1, AUTH, "[cluster]");
    cluster.reconfigure(1, &local, &any);
    cluster.reload(1);
    cluster.told(1, &["configuration not reloaded", "there is no login"]);
    assert_eq!(cluster.call(1, "GET k").code(), Some("NOAUTH"));

    cluster.terminate(1);
    cluster.restart(1);
    assert_eq!(cluster.ended(1).code(), Some(2));
}

#[test]
fn a_member_without_the_secret_gets_no_data() {
    assert_excluded_without_secret(&mut with_secret(&raftline()));
}

/// The absent founder keeps the cluster at a level that earlier releases support.
#[test]
fn a_restart_does_not_open_a_new_cluster_to_earlier_releases() {
    let mut cluster = with_secret(&raftline());
    for id in cluster.ids() {
        cluster.kill_9(id);
        cluster.wipe(id);
    }
    for _ in 0..2 {
        [1, 2].into_iter().for_each(|id| cluster.restart(id));
        cluster.leader_among(&[1, 2]);
        put_eventually(&mut cluster.client(1), "SET k v");
        [1, 2].into_iter().for_each(|id| cluster.kill_9(id));
    }
    assert_eq!(cluster.logged(1, &["admits earlier releases"]), [""; 0]);
}

#[test]
fn the_secret_changes_one_node_at_a_time() {
    let mut cluster = with_secret(&raftline());
    wait_for("the stored secret on all members", SOON, || {
        let is_stored = |id: &u64| cluster.data_folder(*id).join("peer-secret").exists();
        cluster.ids().iter().all(is_stored).then_some(())
    });
    fs::write(cluster.folder().join("new"), "the new secret of this cluster").unwrap();
    for id in cluster.ids() {
        restart_with(&mut cluster, id, SECRET, "secret_file = \"new\"");
        put_eventually(&mut cluster.client(id), &format!("SET through {id}"));
        cluster.whole();
    }
    let former = fs::read(cluster.data_folder(3).join("peer-secret")).unwrap();
    change(&cluster, 1, "RAFT ROTATE");
    cluster.terminate(3);
    fs::write(cluster.data_folder(3).join("peer-secret"), former).unwrap();
    cluster.reconfigure(3, "secret_file = \"new\"", SECRET);
    cluster.restart(3);
    cluster.told(3, &["rejected by the peer", UNPROVEN]);
}

#[test]
fn an_open_cluster_gets_a_secret_one_node_at_a_time() {
    const OPEN: &str = "allow_plaintext_peers = true";
    let mut cluster = Cluster::builder(3).set("listen", OPEN).start().flushed();
    fs::write(
        cluster.folder().join("secret"),
        "the first secret of this cluster",
    )
    .unwrap();
    for (from, to) in [("[cluster]", &*format!("[cluster]\n{SECRET}")), (OPEN, "")] {
        for id in cluster.ids() {
            restart_with(&mut cluster, id, from, to);
            put_eventually(&mut cluster.client(id), &format!("SET through {id}"));
            cluster.whole();
        }
    }
    assert_excluded_without_secret(&mut cluster);
}

#[test]
fn only_a_key_makes_an_empty_majority_wait_for_the_other_founders() {
    for (line, founds) in [
        ("# Generated by `raftline init`", true),
        ("found_unanimously = true", false),
    ] {
        let mut cluster = Cluster::builder(3).set("cluster", line).start();
        for id in cluster.ids() {
            cluster.kill_9(id);
            cluster.wipe(id);
        }
        [1, 2].into_iter().for_each(|id| cluster.restart(id));
        if !founds {
            cluster.answering(1);
            assert_eq!(cluster.call(1, "SET k v").code(), Some("CLUSTERDOWN"));
            cluster.restart(3);
        }
        cluster.leader_among(&[1, 2]);
        put(&mut cluster.client(1), "SET k v");
        assert_eq!(cluster.call(2, "GET k"), Reply::text("v"));
    }
}
