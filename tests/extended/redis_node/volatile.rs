//! With persistence turned off, in a data directory that stores its data without syncs.

use std::fs;
use std::path::{Path, PathBuf};

use support::client::Reply;
use support::disk::fail_syncs;
use support::wait::{SOON, wait_for};
use support::workload::put;

use super::{NO_PERSISTENCE, Server, syncs};

/// A history makes the node store its data, as releases 0.1.5 to 0.1.7 did without one.
fn unsynced(flags: &str) -> Server {
    let mut server = Server::new(&format!("{NO_PERSISTENCE} {flags}"));
    server.variables.push(("RAFTLINE_STORAGE__HISTORY", "1h".into()));
    server
}

/// The segments, snapshots and marks.
fn files(server: &Server) -> Vec<PathBuf> {
    let directories =
        ["raftline/log", "raftline/snapshots"].map(|name| fs::read_dir(server.path(name)).unwrap());
    let mut paths = Vec::from_iter(
        directories
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path()),
    );
    paths.retain(|path| !path.ends_with("volatile.tmp"));
    paths.sort();
    paths
}

fn assert_corruption_is_fatal(server: &mut Server) {
    server.kill();
    let segment = server.path("raftline/log/0000000001.log");
    fs::write(&segment, "corrupt").unwrap();
    let process = server.spawn();
    assert!(!wait_for("the exit", SOON, || process.0.try_wait().unwrap()).success());
    server.wait_for_log("the data directory is corrupt");
    assert_eq!(fs::read(segment).unwrap(), b"corrupt");
}

#[test]
fn a_single_node_does_not_sync_keeps_its_data_and_takes_no_members() {
    let mut server = unsynced("");
    for starts in 1..=3 {
        let mut client = server.start();
        server.variables.clear();
        server.wait_for_log("persistence is off");
        assert!(!syncs(&mut client));
        assert_eq!(client.call("INCR starts").unwrap(), Reply::Integer(starts));
        let reply = format!("{:?}", client.call(&Server::new("").addition(2)));
        assert!(reply.contains("members must sync"), "{reply}");
        assert!(!format!("{:?}", client.call("STATUS")).contains("PROBLEM"));
    }
}

#[test]
fn it_starts_with_its_settings_whatever_became_of_the_unsynced_files() {
    let mut server = unsynced("--maxmemory 1mb");
    server
        .variables
        .push(("RAFTLINE_STORAGE__SEGMENT_SIZE", "16KiB".into()));
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..30 {
        let mut client = server.start();
        assert!(!syncs(&mut client));
        assert_eq!(
            client.call("CONFIG GET maxmemory").unwrap().into_texts()[1],
            "1048576"
        );
        assert_eq!(client.call("GET a").unwrap(), client.call("GET b").unwrap());
        if round < 10 {
            // A new log that ends before each of its first entries.
            server.kill();
            fs::remove_dir_all(server.path("raftline")).unwrap();
            put(&mut server.start(), "SET k v");
            server.kill();
            let segment = server.path("raftline/log/0000000001.log");
            let mut bytes = fs::read(&segment).unwrap();
            bytes[round * 512..].fill(0);
            fs::write(segment, bytes).unwrap();
            continue;
        }
        for n in 0..60 {
            put(&mut client, &format!("MSET a {n} b {n}"));
            if random.u8(..40) == 0 {
                put(&mut client, "RAFT SNAPSHOT");
            }
        }
        server.kill();
        for path in files(&server) {
            let mut bytes = fs::read(&path).unwrap();
            let at = random.usize(..=bytes.len()) / 512 * 512;
            match random.u8(..16) {
                0 => bytes.truncate(at),
                1 => bytes[at..].fill(0),
                2 => bytes.iter_mut().skip(at).take(512).for_each(|byte| *byte = 0),
                3 => random.fill(&mut bytes[at..]),
                4 => {
                    fs::remove_file(path).unwrap();
                    continue;
                }
                _ => {}
            }
            fs::write(path, bytes).unwrap();
        }
    }
}

/// Starts a volatile volume once after `change`, and then as before.
fn assert_durable_after(change: impl Fn(&mut Server)) {
    for is_corrupted_at_once in [false, true] {
        let mut server = unsynced("");
        let program = server.program.clone();
        put(&mut server.start(), "SET k v");
        assert!(!syncs(&mut server.start()));
        change(&mut server);
        assert!(syncs(&mut server.start()));
        (server.program, server.flags, server.variables) = (program, NO_PERSISTENCE.into(), Vec::new());
        if !is_corrupted_at_once {
            let mut client = server.start();
            assert!(syncs(&mut client));
            assert_eq!(client.call("GET k").unwrap(), Reply::text("v"));
            server.wait_for_log("persistence stays on");
        }
        assert_corruption_is_fatal(&mut server);
    }
}

#[test]
fn a_volume_that_has_synced_once_continues_to_and_is_never_discarded() {
    assert_durable_after(|server| server.flags.clear());
    assert_durable_after(|server| server.allow_peers(1));
    assert_durable_after(|server| server.variables.push(("RAFTLINE_STORAGE__FSYNC", "true".into())));
}

#[test]
fn a_data_directory_that_holds_the_saves_is_synced() {
    let mut server = Server::new(NO_PERSISTENCE);
    server.variables.push(("RAFTLINE_NODE__DATA_DIR", "other".into()));
    assert!(syncs(&mut server.start()));
}

#[test]
fn config_set_turns_the_syncs_on_for_good() {
    for lines in [
        "CONFIG SET appendonly yes",
        "CONFIG SET appendfsync ALWAYS maxmemory 9mb",
        "MULTI;CONFIG SET storage.fsync true;EXEC",
    ] {
        let mut server = unsynced("");
        let mut client = server.start();
        put(&mut client, "SET k v");
        let rejected = client.call("CONFIG SET appendfsync always timeout x").unwrap();
        assert_eq!((rejected.code(), syncs(&mut client)), (Some("ERR"), false));
        for line in lines.split(';').chain(lines.split(';')) {
            assert_eq!(client.call(line).unwrap().code(), None, "{line}");
        }
        put(&mut client, "CONFIG SET appendfsync no");
        assert!(syncs(&mut client), "{lines}");
        let advice = format!("{:?}", client.call("CONFIG SET storage.fsync false"));
        assert!(advice.contains("set RAFTLINE_STORAGE__FSYNC"), "{advice}");

        let mut client = server.start();
        assert!(syncs(&mut client));
        assert_eq!(client.call("GET k").unwrap(), Reply::text("v"));
        assert_corruption_is_fatal(&mut server);
    }
}

#[test]
fn config_set_succeeds_only_once_the_log_is_synced() {
    let mut server = unsynced("");
    let (pid, mut client) = (server.spawn().0.id(), server.client());
    let Some(_fault) = fail_syncs(pid, &server.path("raftline/log/0000000001.log")) else {
        return;
    };
    assert_ne!(
        client.call("CONFIG SET appendfsync always").ok(),
        Some(Reply::ok())
    );
    server.wait_for_log("Input/output error");
    assert!(server.path("raftline/log/volatile.tmp").exists());
}

/// `old` is a release that stores its data without syncs.
pub fn check_unsynced_volumes_of(old: &Path) {
    for is_saved in [false, true] {
        let mut server = Server::new(NO_PERSISTENCE);
        let mut client = server.start();
        put(&mut client, "SET k v");
        put(&mut client, if is_saved { "SAVE" } else { "RAFT SNAPSHOT" });
        server.start();
        // The old release starts on a blank directory, and then stores data in it.
        let current = std::mem::replace(&mut server.program, old.into());
        assert_eq!(server.start().call("INCR n").unwrap(), Reply::Integer(1));
        server.program = current;
        for count in 2..=3 {
            let mut client = server.start();
            assert!(!syncs(&mut client));
            assert_eq!(client.call("INCR n").unwrap(), Reply::Integer(count));
            assert_eq!(client.call("EXISTS k").unwrap(), Reply::Integer(is_saved.into()));
        }
    }
}
