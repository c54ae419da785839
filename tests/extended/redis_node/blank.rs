//! With persistence turned off, a new single node stores no data.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Signal, kill_process};
use support::client::{Client, Reply};
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually};

use super::{NO_PERSISTENCE, Server, syncs};
use crate::tmpfs::Tmpfs;

/// No part of it repeats, so it survives compression.
const SECRET: &str = "Zq8xK3vN7pLw2RtY";

/// The files below `path` that contain the secret.
fn leaks(path: &Path) -> Vec<PathBuf> {
    let has_secret = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(SECRET);
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| leaks(&entry.path())).collect(),
        Err(_) => Vec::from_iter(fs::read(path).is_ok_and(has_secret).then(|| path.into())),
    }
}

fn get(client: &mut Client, key: &str) -> Reply {
    client.call(&format!("GET {key}")).unwrap()
}

#[test]
fn no_value_reaches_the_volume_and_a_restart_is_empty() {
    let mut server = Server::new(&format!("{NO_PERSISTENCE} --maxmemory 9mb"));
    for signal in [Signal::KILL, Signal::TERM, Signal::KILL] {
        let mut client = server.start();
        assert_eq!(client.call("DBSIZE").unwrap(), Reply::Integer(0));
        assert_eq!(
            client.call("CONFIG GET maxmemory").unwrap().into_texts()[1],
            "9437184"
        );
        for key in ["k", "other"] {
            put(&mut client, &format!("SET {key} {SECRET}"));
            put(&mut client, "RAFT SNAPSHOT");
        }
        assert!(!format!("{:?}", client.call("STATUS")).contains("PROBLEM"));
        assert_eq!(leaks(&server.path("")), [] as [PathBuf; 0]);
        let process = &mut server.process.as_mut().unwrap().0;
        kill_process(Pid::from_child(process), signal).unwrap();
        let status = wait_for("the exit", SOON, || process.try_wait().unwrap());
        assert_eq!(status.success(), signal == Signal::TERM);
        assert_eq!(leaks(&server.path("")), [] as [PathBuf; 0]);
    }
}

#[test]
fn each_start_loads_the_last_save_and_makes_no_other_copy() {
    let mut server = Server::new(NO_PERSISTENCE);
    let mut client = server.start();
    put(&mut client, &format!("SET k {SECRET}"));
    for _ in 0..3 {
        put(&mut client, "SAVE");
        put(&mut client, "SET k unsaved");
        client = server.start();
        assert_eq!(get(&mut client, "k"), Reply::text(SECRET));
        assert_eq!(leaks(&server.path("")), [server.path("dump.rdb")]);
    }
    server.flags = "--appendonly yes".into();
    put(&mut server.start(), "SET other stored");
    let mut client = server.start();
    assert_eq!(get(&mut client, "k"), Reply::text(SECRET));
    assert_eq!(get(&mut client, "other"), Reply::text("stored"));
}

#[test]
fn turning_persistence_on_stores_the_earlier_and_the_concurrent_writes() {
    for (setting, has_dump) in [
        ("appendonly yes", false),
        ("appendfsync always", true),
        ("save \"900 1\"", false),
    ] {
        let mut server = Server::new(NO_PERSISTENCE);
        if has_dump {
            put(&mut server.start(), "SAVE");
        }
        let (mut client, mut operator) = (server.start(), server.client());
        put(&mut client, "SET k early");
        put(&mut client, "RAFT SNAPSHOT");
        let count = std::thread::scope(|scope| {
            let change = scope.spawn(|| operator.call(&format!("CONFIG SET {setting}")).unwrap());
            while !change.is_finished() {
                assert_eq!(client.call("INCR n").unwrap().code(), None);
            }
            assert_eq!(change.join().unwrap(), Reply::ok());
            client.call("INCR n").unwrap()
        });
        assert!(!format!("{:?}", client.call("STATUS")).contains("PROBLEM"));
        let mut client = server.start();
        assert!(syncs(&mut client));
        assert_eq!(get(&mut client, "k"), Reply::text("early"));
        assert_eq!(client.call("INCRBY n 0").unwrap(), count);
    }
}

#[test]
fn a_full_volume_rejects_only_the_request_to_store_the_data() {
    if !Tmpfs::is_available() {
        return;
    }
    let mut server = Server::new(NO_PERSISTENCE);
    let tmpfs = Tmpfs::mount(&server.path(""), 64).unwrap();
    let mut client = server.start();
    tmpfs.fill();
    for n in 0..100 {
        let page = String::from_iter((0..20_000).map(|_| fastrand::alphanumeric()));
        put(&mut client, &format!("SET {n} {page}"));
    }
    assert_eq!(
        client.call("CONFIG SET appendfsync always").unwrap().code(),
        Some("ERR")
    );
    assert!(!syncs(&mut client));
    put(&mut client, "SET k v");
    tmpfs.free();
    put(&mut client, "CONFIG SET appendfsync always");
    assert_eq!(server.start().call("DBSIZE").unwrap(), Reply::Integer(101));
}

#[test]
fn the_data_is_stored_although_the_data_directory_was_deleted() {
    let mut server = Server::new(NO_PERSISTENCE);
    let mut client = server.start();
    wait_for("the removal", SOON, || {
        fs::remove_dir_all(server.path("raftline")).ok()
    });
    put(&mut client, "SET k v");
    put(&mut client, "CONFIG SET appendfsync always");
    assert_eq!(get(&mut server.start(), "k"), Reply::text("v"));
}

#[test]
fn a_node_that_gets_a_peer_port_founds_its_cluster_again() {
    for saves in [false, true] {
        let mut server = Server::new(&format!("{NO_PERSISTENCE} --requirepass secret"));
        let mut client = server.start();
        put(&mut client, "SET k v");
        put(&mut client, if saves { "SAVE" } else { "RAFT SNAPSHOT" });
        server.allow_peers(1);
        put_eventually(&mut server.start(), "SET other w");
        let mut client = server.start();
        assert!(syncs(&mut client));
        assert_eq!(
            client.call("DBSIZE").unwrap(),
            Reply::Integer(1 + i64::from(saves))
        );
    }
}
