//! Backups: taken while clients write, looked at, and the beginning of a new cluster.

use std::path::Path;
use std::process::{Command, Output};

use support::client::Reply;
use support::cluster::Cluster;
use support::tools::raftline;
use support::wait::{SOON, wait_for};
use support::workload::{Writers, meanwhile, put, put_eventually};

use crate::corruption::corrupt_log;

/// What `raftline` says to these arguments, and its exit code.
pub fn tool(arguments: &[&str]) -> (Option<i32>, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = Command::new(raftline()).args(arguments).output().unwrap();
    (
        status.code(),
        String::from_utf8([stdout, stderr].concat()).unwrap(),
    )
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_backup_seeds_a_new_cluster() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client(cluster.leader());
    for n in 0..2000 {
        put(&mut client, &format!("SET key:{n} \"value \\x00 {n}\""));
    }
    put(&mut client, "SET brief x EX 3600");
    let revision = client.call("REV key:7").unwrap();
    wait_for("the feature level for users", SOON, || {
        (client.call("ACL SETUSER app on >pw ~key:* +get").unwrap() == Reply::ok()).then_some(())
    });

    let file = cluster.folder().join("monday.raftline");
    let address = cluster.client_address(cluster.follower()).to_string();
    let writers = Writers::new(&cluster.addresses(), 4);
    let backup = || tool(&["backup", "--addr", &address, text(&file)]);
    let (code, said) = meanwhile(4, |client| writers.write(client), backup);
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains(" keys as of entry "), "{said}");
    put_eventually(&mut client, "SET late 1");
    let (code, said) = tool(&["inspect", text(&file)]);
    assert!(code == Some(0) && said.contains("a backup"), "{said}");

    for id in cluster.ids() {
        cluster.terminate(id);
        let folder = cluster.data_folder(id);
        let (code, said) = tool(&["restore", text(&file), "--data-dir", text(&folder)]);
        assert!(
            code == Some(1) && said.contains("already contains a node's data"),
            "{said}"
        );
        cluster.wipe(id);
        let (code, said) = tool(&["restore", text(&file), "--data-dir", text(&folder)]);
        assert_eq!(code, Some(0), "{said}");
    }
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    let mut client = cluster.client(cluster.leader());
    assert_eq!(client.call("REV key:7").unwrap(), revision);
    assert_eq!(client.call("GET key:1999").unwrap(), Reply::text("value \0 1999"));
    assert_eq!(
        client.call("GET late").unwrap(),
        Reply::Nothing,
        "it came after the backup"
    );
    assert!(matches!(client.call("TTL brief").unwrap(), Reply::Integer(1..)));
    put_eventually(&mut client, "SET late 2");
    let Reply::Integer(later) = client.call("REV late").unwrap() else {
        panic!("a revision")
    };
    assert!(later > 1_000_000_000, "the old cluster may have come to {later}");
    cluster.whole();
    assert_eq!(client.call("RAFT VERIFY").unwrap(), Reply::ok());
    assert_eq!(client.call("AUTH app wrong").unwrap().code(), Some("WRONGPASS"));
    assert_eq!(client.call("AUTH app pw").unwrap(), Reply::ok());
    assert_eq!(client.call("GET key:1").unwrap(), Reply::text("value \0 1"));
    assert_eq!(client.call("GET late").unwrap().code(), Some("NOPERM"));
}

#[test]
fn inspecting_a_data_directory_does_not_modify_it() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    (0..100).for_each(|n| put(&mut client, &format!("SET key:{n} {n}")));
    put(&mut client, "RAFT SNAPSHOT");
    (0..100).for_each(|n| put(&mut client, &format!("SET more:{n} {n}")));
    let status = cluster.status(1).unwrap();
    let folder = cluster.data_folder(1);
    let (code, said) = tool(&["inspect", text(&folder)]);
    assert!(
        code == Some(1) && said.contains("in use by another process"),
        "{said}"
    );

    cluster.kill_9(1);
    let (code, said) = tool(&["inspect", "--json", text(&folder)]);
    assert_eq!(code, Some(0), "{said}");
    let found: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!(found["keys"], 200);
    assert_eq!(found["node"]["id"], 1);
    assert_eq!(found["last_index"], status.last_index);
    assert_eq!(found["state_hash"], status.state_hash);
    let (code, said) = tool(&["inspect", text(&folder)]);
    assert!(code == Some(0) && said.ends_with("damage    none\n"), "{said}");

    corrupt_log(&cluster, 1);
    let (code, said) = tool(&["inspect", text(&folder)]);
    assert!(code == Some(1) && said.contains(".log, byte "), "{said}");
    let (code, said) = tool(&["inspect", "/no/such/folder"]);
    assert!(code == Some(1) && said.contains("/no/such/folder"), "{said}");
}

/// Two of three machines are lost for good, and the third was started again: it does not know what is committed.
#[test]
fn the_survivor_of_a_lost_majority_seeds_a_new_cluster() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client(cluster.leader());
    for n in 0..100 {
        put(&mut client, &format!("SET key:{n} {n}"));
    }
    let survivor = cluster.follower();
    cluster.caught_up(survivor);
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    cluster.restart(survivor);
    cluster.answering(survivor);
    assert_eq!(
        cluster.call(survivor, "RAFT SNAPSHOT").code(),
        Some("CLUSTERDOWN")
    );
    cluster.terminate(survivor);
    let left = cluster.data_folder(survivor);
    let folder = cluster.folder().to_path_buf();
    let new = |id| folder.join(format!("new{id}"));
    for id in cluster.ids() {
        let (code, said) = tool(&["restore", text(&left), "--data-dir", text(&new(id))]);
        assert!(code == Some(0) && said.contains("100 keys"), "{said}");
    }
    for id in cluster.ids() {
        cluster.wipe(id);
        std::fs::rename(new(id), cluster.data_folder(id)).unwrap();
    }
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.whole();
    assert_eq!(cluster.call(1, "GET key:99"), Reply::text("99"));
}

/// Runs a subcommand that must succeed against these nodes.
fn run_on(cluster: &Cluster, ids: &[u64], arguments: &[&str]) -> String {
    let addresses: Vec<_> = ids
        .iter()
        .map(|id| cluster.client_address(*id).to_string())
        .collect();
    let (code, output) = tool(&[arguments, &["--addr", &addresses.join(",")]].concat());
    assert_eq!(code, Some(0), "{output}");
    output
}

/// The records in the order of their keys, each with all its parts.
fn exported(cluster: &Cluster, id: u64, flags: &[&str]) -> Vec<serde_json::Value> {
    let output = run_on(cluster, &[id], &[&["export"], flags].concat());
    let (mut records, mut parts) = (Vec::new(), Vec::new());
    for line in output.lines().filter(|line| line.starts_with('{')) {
        let mut record: serde_json::Value = serde_json::from_str(line).unwrap();
        let is_last = record["more"].is_null();
        if let Some(value) = record["value"].as_array_mut() {
            parts.append(value);
            if is_last {
                *value = std::mem::take(&mut parts);
            }
        }
        records.extend(is_last.then_some(record));
    }
    records.sort_by_key(|record| record["key"].to_string());
    records
}

fn state_hash(backup: &Path) -> String {
    let (_, output) = tool(&["inspect", "--json", text(backup)]);
    let found: serde_json::Value = serde_json::from_str(&output).unwrap();
    found["state_hash"].as_str().unwrap().into()
}

#[test]
fn a_restarted_survivor_saves_everything_in_its_log() {
    let mut cluster = Cluster::start(3).flushed();
    let mut client = cluster.client(cluster.leader());
    for command in [
        "ACL SETUSER app on >pw ~* +get",
        "SET plain 1 PXAT 4102444800001",
        r##"FUNCTION LOAD "#!lua name=lib\nredis.register_function('f', function() return 1 end)""##,
        "SELECT 3",
        "HSET hash field 1",
        "HPEXPIREAT hash 4102444800002 FIELDS 1 field",
        "XADD stream 1-1 a b",
        "XGROUP CREATE stream group 0",
    ] {
        wait_for(command, SOON, || {
            client.call(command).unwrap().code().is_none().then_some(())
        });
    }
    let [whole, stale, stopped] = ["whole", "stale", "stopped"].map(|name| cluster.folder().join(name));
    let selections = [&[][..], &["--db", "3", "--prefix", "h"]];
    let exports = selections.map(|flags| exported(&cluster, 3, flags));
    assert_eq!(exports.each_ref().map(Vec::len), [4, 1], "{exports:?}");
    let hash_before = cluster.answering(3).state_hash;
    run_on(&cluster, &[3], &["backup", text(&whole)]);
    assert_eq!(state_hash(&whole), hash_before);
    // The state now also has the time of that backup.
    cluster.caught_up(3);
    let hash = cluster.answering(3).state_hash;
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    run_on(
        &cluster,
        &[3],
        &[
            "backup",
            "--stale",
            "--data-dir",
            text(&cluster.data_folder(3)),
            text(&stopped),
        ],
    );
    assert_eq!(state_hash(&stopped), hash);

    cluster.restart(3);
    let before = cluster.answering(3);
    let output = run_on(&cluster, &[1, 2, 3], &["backup", "--stale", text(&stale)]);
    assert!(output.contains("does not know to be committed"), "{output}");
    assert_eq!(state_hash(&stale), hash);
    assert_eq!(
        selections.map(|flags| exported(&cluster, 3, &[flags, &["--stale"]].concat())),
        exports
    );
    assert_eq!(cluster.answering(3).state_hash, before.state_hash);
}

#[test]
fn a_stale_backup_takes_the_longest_log_of_one_cluster() {
    let (mut cluster, other) = (Cluster::start(5), Cluster::start(1).flushed());
    cluster.whole();
    cluster.kill_9(1);
    cluster.leader_among(&[2, 3, 4, 5]);
    put_eventually(&mut cluster.client(2), "SET late 1");
    assert_eq!(cluster.call(2, "GET late"), Reply::text("1"));
    cluster.caught_up(2);
    (2..=5).for_each(|id| cluster.kill_9(id));
    cluster.wipe(3);
    for id in [1, 2] {
        cluster.restart(id);
        cluster.answering(id);
    }
    let file = cluster.folder().join("rescued");
    for (ids, keys) in [(&[1][..], "0 keys"), (&[1, 2], "1 key"), (&[2, 1], "1 key")] {
        let output = run_on(&cluster, ids, &["backup", "--stale", text(&file)]);
        assert!(output.contains(keys), "{output}");
    }

    cluster.kill_9(1);
    cluster.restart(3);
    cluster.answering(3);
    let saved = state_hash(&file);
    let mixed = format!("{},{}", other.client_address(1), cluster.client_address(2));
    for (addresses, error) in [
        (mixed, "another cluster"),
        (cluster.client_address(3).to_string(), "no data"),
    ] {
        let (code, output) = tool(&["backup", "--stale", "--addr", &addresses, text(&file)]);
        assert!(code == Some(1) && output.contains(error), "{output}");
    }
    assert_eq!(state_hash(&file), saved);
}
