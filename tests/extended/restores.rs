//! Cluster identity: which data directories may form a cluster after a restore, and when the id is durable.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::membership::wait_for_page;
use support::tools::skip;
use support::wait::{SOON, wait_for};
use support::workload::put_eventually;

use crate::backup::tool;

const OTHER_CLUSTER: &str = "two clusters";
/// Reported after two seconds without a leader, which is time for several elections.
const NOT_FOUNDING: &str = "does not found a new cluster";
const RECORDED: &str = "this empty node will not found a cluster";

fn run(arguments: &[&str], path: &Path) -> String {
    let (code, output) = tool(&[arguments, &[path.to_str().unwrap()]].concat());
    assert_eq!(code, Some(0), "{output}");
    output
}

/// Takes a backup in which `k` has this value.
fn backup(cluster: &Cluster, value: &str) -> PathBuf {
    let (leader, file) = (cluster.leader(), cluster.folder().join(value));
    put_eventually(&mut cluster.client(leader), &format!("SET k {value}"));
    run(
        &["backup", "--addr", &cluster.client_address(leader).to_string()],
        &file,
    );
    file
}

fn stop_all(cluster: &mut Cluster) {
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
}

fn restore_and_start(cluster: &mut Cluster, ids: &[u64], file: &Path) {
    for &id in ids {
        cluster.wipe(id);
        run(
            &["restore", file.to_str().unwrap(), "--data-dir"],
            &cluster.data_folder(id),
        );
        cluster.restart(id);
    }
}

/// Leaves the data directory as if the node had crashed before it recorded its cluster's id.
fn forget_cluster_id(directory: &Path) {
    let path = directory.join("raftline.identity");
    let mut text = String::new();
    for line in fs::read_to_string(&path).unwrap().lines() {
        text += &match line.split(' ').next() {
            Some("cluster_id") => "cluster_id = unknown\n".to_owned(),
            Some("checksum") => format!("checksum = {:08x}\n", crc32c::crc32c(text.as_bytes())),
            _ => format!("{line}\n"),
        };
    }
    fs::write(path, text).unwrap();
}

/// A stopped cluster that was restored from the returned backup and then set `k` to `first`.
fn after_first_attempt() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(3);
    let file = backup(&cluster, "saved");
    stop_all(&mut cluster);
    restore_and_start(&mut cluster, &[1, 2, 3], &file);
    // Each round lets the leader record another member's data directory.
    for _ in 0..5 {
        put_eventually(&mut cluster.client(cluster.leader()), "SET k first");
        cluster.whole();
    }
    stop_all(&mut cluster);
    (cluster, file)
}

fn second_attempt(cluster: &mut Cluster, file: &Path) {
    restore_and_start(cluster, &[1, 2], file);
    let mut client = cluster.client(cluster.leader_among(&[1, 2]));
    assert_eq!(client.call("GET k").unwrap(), Reply::text("saved"));
    (0..20).for_each(|_| put_eventually(&mut client, "SET k second"));
    put_eventually(&mut client, "RAFT TRANSFER");
}

#[test]
fn a_node_of_an_earlier_restore_is_rejected_until_it_is_restored_again() {
    let (mut cluster, file) = after_first_attempt();
    second_attempt(&mut cluster, &file);
    cluster.restart(3);
    wait_for_page(&cluster, 3, OTHER_CLUSTER);
    assert_eq!(cluster.call(3, "GET k").code(), Some("CLUSTERDOWN"));
    cluster.kill_9(3);
    restore_and_start(&mut cluster, &[3], &file);
    cluster.whole();
    assert_eq!(cluster.call(3, "GET k"), Reply::text("second"));
}

#[test]
fn a_node_of_an_earlier_restore_is_rejected_if_it_starts_first() {
    let (mut cluster, file) = after_first_attempt();
    cluster.restart(3);
    cluster.answering(3);
    second_attempt(&mut cluster, &file);
    wait_for_page(&cluster, 1, OTHER_CLUSTER);
    assert_eq!(cluster.call(1, "GET k"), Reply::text("second"));
}

#[test]
fn a_node_that_never_recorded_the_earlier_id_does_not_mix_the_histories() {
    let (mut cluster, file) = after_first_attempt();
    forget_cluster_id(&cluster.data_folder(3));
    second_attempt(&mut cluster, &file);
    cluster.restart(3);
    cluster.answering(3);
    // Each node finds its cluster's id in the snapshot that precedes all writes.
    wait_for_page(&cluster, 3, OTHER_CLUSTER);
    assert_eq!(cluster.call(3, "GET k").code(), Some("CLUSTERDOWN"));
    cluster.kill_9(2);
    forget_cluster_id(&cluster.data_folder(2));
    cluster.restart(2);
    wait_for("node 2 to rejoin", SOON, || {
        (cluster.call(2, "GET k") == Reply::text("second")).then_some(())
    });
}

#[test]
fn a_node_of_another_backup_is_rejected_and_an_empty_one_catches_up() {
    let mut cluster = Cluster::start(3);
    let [monday, tuesday] = ["monday", "tuesday"].map(|value| backup(&cluster, value));
    stop_all(&mut cluster);
    restore_and_start(&mut cluster, &[1], &monday);
    restore_and_start(&mut cluster, &[3], &tuesday);
    wait_for_page(&cluster, 1, "not restored from the same backup");
    cluster.wipe(2);
    cluster.kill_9(3);
    cluster.restart(2);
    cluster.leader_among(&[1, 2]);
    put_eventually(&mut cluster.client(2), "SET later 1");
    assert_eq!(cluster.call(2, "GET k"), Reply::text("monday"));
    cluster.restart(3);
    wait_for_page(&cluster, 3, "not restored from the same backup");
}

#[test]
fn empty_nodes_get_the_backup_that_one_member_was_restored_from() {
    let mut cluster = Cluster::start(3);
    let file = backup(&cluster, "saved");
    stop_all(&mut cluster);
    // Node 1 does not campaign in time, so the empty nodes would elect one of themselves.
    let slow = "[raft]\nelection_timeout = \"1m\"\n[node]";
    cluster.reconfigure(1, "[node]", slow);
    restore_and_start(&mut cluster, &[1], &file);
    cluster.answering(1);
    for id in [2, 3] {
        cluster.wipe(id);
        cluster.restart(id);
    }
    for id in [2, 3] {
        wait_for_page(&cluster, id, NOT_FOUNDING);
    }
    cluster.kill_9(1);
    cluster.reconfigure(1, slow, "[node]");
    cluster.restart(1);
    cluster.whole();
    assert_eq!(cluster.call(3, "GET k"), Reply::text("saved"));
}

#[test]
fn wiped_nodes_remember_across_a_restart_that_their_cluster_exists() {
    let mut cluster = Cluster::start(3);
    put_eventually(&mut cluster.client(cluster.leader()), "SET lock held");
    // The term's first entry, the id, the membership, a binding for each follower, and the write.
    wait_for("every member bound to its directory", SOON, || {
        cluster.status(1).filter(|status| status.commit >= 6)
    });
    cluster.whole();
    for id in [3, 2] {
        cluster.kill_9(id);
        cluster.wipe(id);
        cluster.restart(id);
        cluster.told(id, &[RECORDED]);
    }
    stop_all(&mut cluster);
    [2, 3].into_iter().for_each(|id| cluster.restart(id));
    for id in [2, 3] {
        wait_for_page(&cluster, id, NOT_FOUNDING);
        assert_eq!(cluster.answering(id).term, 0);
    }
    // Directories that have seen no data form a cluster without their third member.
    for id in [2, 3] {
        cluster.kill_9(id);
        cluster.wipe(id);
    }
    [2, 3].into_iter().for_each(|id| cluster.restart(id));
    cluster.leader_among(&[2, 3]);
}

#[test]
fn a_single_node_has_a_durable_id_by_its_first_acknowledged_write() {
    let mut cluster = Cluster::start(1);
    cluster.kill_9(1);
    for _ in 0..5 {
        cluster.wipe(1);
        cluster.restart(1);
        let mut client = cluster.client(1);
        wait_for("a write", SOON, || {
            (client.call("SET k v").unwrap() == Reply::ok()).then_some(())
        });
        cluster.kill_9(1);
        let found = run(&["inspect", "--json"], &cluster.data_folder(1));
        let found: serde_json::Value = serde_json::from_str(&found).unwrap();
        assert!(found["node"]["cluster_id"].is_string(), "{found}");
    }
}

/// The script takes the key's name, so that the job cannot return before the backup.
#[test]
fn a_backup_keeps_redeliver_keys_and_the_unconfirmed_pops() {
    let mut cluster = Cluster::start(1);
    wait_for("the setting", SOON, || {
        (cluster.call(1, "CONFIG SET redeliver-keys jobs delivery at-most-once") == Reply::ok()).then_some(())
    });
    assert_eq!(cluster.call(1, "RPUSH jobs lost"), Reply::Integer(1));
    let script = "EVAL \"redis.call('LPOP', 'jobs') redis.call('SET', 'jobs', 'x')\" 0";
    cluster.stop(1);
    cluster.client(1).send(script).unwrap();
    cluster.cont(1);
    wait_for("the pop", SOON, || {
        (cluster.call(1, "GET jobs") == Reply::text("x")).then_some(())
    });
    let file = backup(&cluster, "saved");
    stop_all(&mut cluster);
    restore_and_start(&mut cluster, &[1], &file);
    let mut client = cluster.client(cluster.leader());
    let setting = client.call("CONFIG GET delivery redeliver-keys").unwrap();
    assert_eq!(
        setting.into_texts(),
        ["delivery", "at-most-once", "redeliver-keys", "jobs"]
    );
    assert_eq!(client.call("DEL jobs").unwrap(), Reply::Integer(1));
    assert_eq!(
        client.call("BLPOP jobs 0").unwrap().into_texts(),
        ["jobs", "lost"]
    );
}

/// A new fencing token and a new lease ID.
fn issue_tokens(cluster: &Cluster, ids: &[u64]) -> [i64; 2] {
    let mut client = cluster.client(cluster.leader_among(ids));
    put_eventually(&mut client, "SET lock me");
    ["REV lock", "LEASE GRANT 60"].map(|command| match client.call(command).unwrap() {
        Reply::Integer(number) => number,
        other => panic!("{command}: {other:?}"),
    })
}

#[test]
fn tokens_rise_across_restores_in_any_order() {
    let mut cluster = Cluster::start(3);
    let mut files = vec![backup(&cluster, "sunday"), backup(&cluster, "monday")];
    let mut tokens = Vec::from(issue_tokens(&cluster, &[1, 2, 3]));
    // The third file is of a restored cluster.
    for (round, file) in [1, 0, 2, 0].into_iter().enumerate() {
        stop_all(&mut cluster);
        restore_and_start(&mut cluster, &[1, 2], &files[file]);
        tokens.extend(issue_tokens(&cluster, &[1, 2]));
        // This node is restored only after the others have issued tokens.
        restore_and_start(&mut cluster, &[3], &files[file]);
        cluster.whole();
        assert_eq!(cluster.call(3, "RAFT VERIFY"), Reply::ok());
        files.push(backup(&cluster, &format!("round-{round}")));
    }
    assert!(tokens.is_sorted_by(|a, b| a < b && *b < 1 << 53), "{tokens:?}");
}

/// A directory whose files can be read, but that takes no new ones until this is dropped.
struct Sealed(PathBuf);

impl Sealed {
    fn new(dir: PathBuf) -> Option<Sealed> {
        let sealed = Sealed(dir);
        // Permissions do not apply to root, and only root may set the attribute.
        sealed.run("chmod u-w $0; chattr +i $0");
        fs::write(sealed.0.join("probe"), "").is_err().then_some(sealed)
    }

    fn run(&self, script: &str) {
        Command::new("sh")
            .args(["-c", script])
            .arg(&self.0)
            .output()
            .unwrap();
    }
}

impl Drop for Sealed {
    fn drop(&mut self) {
        self.run("chattr -i $0; chmod u+w $0");
    }
}

#[test]
fn a_founding_survives_failed_snapshots_and_a_crash() {
    let mut cluster = Cluster::start(3);
    let file = backup(&cluster, "saved");
    stop_all(&mut cluster);
    let mut sealed = Vec::new();
    for id in [1, 2] {
        restore_and_start(&mut cluster, &[id], &file);
        cluster.answering(id);
        let Some(directory) = Sealed::new(cluster.data_folder(id).join("snapshots")) else {
            return skip("this process cannot make a directory reject new files");
        };
        sealed.push(directory);
        cluster.stop(id);
    }
    [1, 2].into_iter().for_each(|id| cluster.cont(id));
    for id in [1, 2] {
        wait_for_page(&cluster, id, "cannot write a snapshot");
    }
    // The next leader commits an entry of a later term after the cluster's id.
    let leader = cluster.leader_among(&[1, 2]);
    cluster.kill_9(leader);
    drop(sealed);
    cluster.restart(leader);
    let [token, _] = issue_tokens(&cluster, &[1, 2]);
    assert!(
        (5_000_000_000_000..100_000_000_000_000).contains(&token),
        "{token}"
    );
    restore_and_start(&mut cluster, &[3], &file);
    cluster.whole();
    assert_eq!(cluster.call(3, "RAFT VERIFY"), Reply::ok());
    assert_eq!(cluster.call(3, "GET k"), Reply::text("saved"));
}
