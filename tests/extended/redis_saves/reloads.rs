//! What a node keeps when it loads Redis's files again, and what it says about files that it does not load.

use std::fs;

use support::client::Reply;
use support::process::memory_bytes;
use support::tools::raftline;

use super::volume::{APPEND_ONLY, Volume, assert_exits};

/// A volume on which a node has set `k` and stopped.
pub fn stopped_with(value: &str, flags: &'static [&'static str]) -> Volume {
    let volume = Volume::new(flags);
    let mut node = volume.start(&raftline());
    node.run(&format!("SET k {value}"));
    node.stop();
    volume
}

/// A volume with a write that only the append-only files have, as after a kill of Redis.
fn appended() -> Volume {
    let volume = stopped_with("old", APPEND_ONLY);
    let command = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nnew\r\n";
    fs::write(volume.path("appendonlydir/appendonly.aof.1.incr.aof"), command).unwrap();
    volume
}

#[test]
fn a_restore_keeps_the_users_and_the_settings_that_have_no_directive() {
    let volume = Volume::new(&[]);
    let mut node = volume.start(&raftline());
    node.run("ACL SETUSER app on >secret ~k +get");
    for setting in [
        "databases 32",
        "cache-databases 20",
        "redeliver-keys jobs:*",
        "delivery at-most-once",
        "notify-keyspace-events Ex",
        "stream-node-max-entries 7",
    ] {
        node.run(&format!("CONFIG SET {setting}"));
    }
    let questions = [
        "ACL LIST",
        "CONFIG GET databases cache-databases redeliver-keys delivery notify-keyspace-events stream-node-max-entries",
    ];
    let before = questions.map(|line| node.run(line));
    node.stop();
    volume.restore(&stopped_with("backup", &[]));
    // The second start reads the snapshot.
    for _ in 0..2 {
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), "backup");
        assert_eq!(questions.map(|line| node.run(line)), before);
        assert_eq!(node.run("AUTH app secret"), Reply::ok());
    }
}

#[test]
fn a_dump_that_was_restored_without_appendonly_stays_when_that_is_set_again() {
    let backup = stopped_with("backup", &[]);
    for (line, value) in [("GET k", "backup"), ("DEL k", "")] {
        let mut volume = stopped_with("old", APPEND_ONLY);
        volume.copy_from(&backup, "dump.rdb");
        volume.flags = &[];
        volume.start(&raftline()).run(line);
        volume.flags = APPEND_ONLY;
        assert_eq!(volume.start(&raftline()).value(), value);
    }
}

#[test]
fn append_only_files_that_were_never_read_do_not_bring_deleted_keys_back() {
    let mut volume = appended().backup();
    volume.flags = &[];
    volume.start(&raftline()).run("DEL k");
    volume.flags = APPEND_ONLY;
    assert_exits(&volume, "raftline has writes that they lack");
}

#[test]
fn writes_that_are_ignored_without_appendonly_are_reported() {
    let mut volume = appended();
    volume.flags = &[];
    volume
        .start(&raftline())
        .wait_for_log("may have writes that raftline lacks");
    volume.flags = APPEND_ONLY;
    assert_eq!(volume.start(&raftline()).value(), "new");
}

#[test]
fn writes_that_no_manifest_lists_stop_the_start() {
    let volume = appended();
    fs::remove_file(volume.path("appendonlydir/appendonly.aof.manifest")).unwrap();
    assert_exits(&volume, "no manifest lists");
    // This is what a kill during the first save leaves.
    fs::write(volume.path("appendonlydir/appendonly.aof.1.incr.aof"), "").unwrap();
    assert_eq!(volume.start(&raftline()).value(), "old");
}

#[test]
fn a_node_without_a_record_says_where_the_writes_of_redis_are() {
    let volume = appended();
    fs::remove_file(volume.path("raftline/redis-record")).unwrap();
    let mut node = volume.start(&raftline());
    node.wait_for_log("its writes are missing");
    node.stop();
    let kept = Volume::new(APPEND_ONLY);
    fs::rename(
        volume.path("before-raftline/appendonlydir"),
        kept.path("appendonlydir"),
    )
    .unwrap();
    assert_eq!(kept.start(&raftline()).value(), "new");
}

#[test]
fn files_from_before_the_record_never_replace_the_data() {
    for flags in [&[], APPEND_ONLY] {
        let [volume, seed, backup] = ["own", "seed", "backup"].map(|value| stopped_with(value, flags));
        fs::remove_file(volume.path("raftline/redis-record")).unwrap();
        for (files, value) in [
            (&seed, "own"),
            (&seed, "own"),
            (&backup, "backup"),
            (&seed, "backup"),
        ] {
            volume.restore(files);
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), value);
            node.stop();
        }
    }
}

#[test]
fn append_only_files_from_before_the_record_do_not_stop_a_later_start() {
    let mut volume = appended();
    fs::remove_file(volume.path("raftline/redis-record")).unwrap();
    volume.flags = &[];
    volume.start(&raftline()).run("SET k own");
    volume.flags = APPEND_ONLY;
    assert_eq!(volume.start(&raftline()).value(), "own");
}

#[test]
fn nodes_with_the_same_dir_keep_their_own_data_and_saves() {
    let mut volume = stopped_with("first", &[]).backup();
    for is_restart in [false, true] {
        for (name, saves) in [("a", "a"), ("b", "b"), ("raftline", "")] {
            let data_dir = volume.path(name).display().to_string();
            volume.variables.push(("RAFTLINE_NODE__DATA_DIR", data_dir));
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), if is_restart { name } else { "first" });
            node.run(&format!("SET k {name}"));
            let saves = volume.path(saves).canonicalize().unwrap();
            assert_eq!(
                node.run("CONFIG GET dir").into_texts()[1],
                saves.to_str().unwrap()
            );
            node.stop();
            let copy = Volume::new(&[]);
            fs::copy(saves.join("dump.rdb"), copy.path("dump.rdb")).unwrap();
            assert_eq!(copy.start(&raftline()).value(), name);
        }
    }
}

/// A volume whose data directory was elsewhere while a node loaded the dump and ran these commands.
fn moved_after(lines: &[&str]) -> Volume {
    let mut volume = stopped_with("first", &[]).backup();
    let data_dir = volume.path("other");
    volume
        .variables
        .push(("RAFTLINE_NODE__DATA_DIR", data_dir.display().to_string()));
    let mut node = volume.start(&raftline());
    for line in lines {
        node.run(line);
    }
    drop(node);
    volume.variables.pop();
    fs::rename(data_dir, volume.path("raftline")).unwrap();
    volume
}

#[test]
fn a_data_directory_that_moves_into_dir_is_not_replaced_by_the_old_dump() {
    assert_eq!(moved_after(&["DEL k"]).start(&raftline()).value(), "");
    let volume = moved_after(&["SET k own", "SAVE"]);
    fs::remove_file(volume.path("raftline/dump.rdb")).unwrap();
    let mut node = volume.start(&raftline());
    assert_eq!(node.value(), "own");
    node.stop();
    volume.restore(&stopped_with("backup", &[]));
    assert_eq!(volume.start(&raftline()).value(), "backup");
}

#[test]
#[ignore = "slow"]
fn a_second_load_takes_no_more_memory_than_the_first() {
    let mut volume = Volume::new(&[]);
    volume.variables.clear();
    let [first, second] = ["a", "b"].map(|letter| {
        let record = |key| format!("\0\x10key:{key:012}\x40\x64{}", letter.repeat(100));
        let records = String::from_iter((0..200_000).map(record));
        let dump = [b"REDIS0009", records.as_bytes(), b"\xff", &[0; 8]].concat();
        fs::write(volume.path("dump.rdb"), dump).unwrap();
        memory_bytes(volume.start(&raftline()).process.0.id(), "RssAnon")
    });
    assert!(second < first + first / 10, "{first}, then {second}");
}

#[test]
fn lists_on_both_sides_of_the_packed_limits_are_loaded_in_order() {
    let volume = Volume::new(&[]);
    let mut node = volume.start(&raftline());
    let shapes = [(1, 300), (128, 0), (129, 0), (150, 2), (3000, 0)];
    let before = shapes.map(|(len, step): (usize, usize)| {
        let elements = String::from_iter((1..=len).map(|n| format!(" {n}{}", "x".repeat(n * step))));
        node.run(&format!("RPUSH {len}{elements}"));
        node.run(&format!("LRANGE {len} 0 -1"))
    });
    node.stop();
    let copy = volume.backup();
    // The second start checks the digests in the snapshot.
    for _ in 0..2 {
        let mut node = copy.start(&raftline());
        assert_eq!(
            shapes.map(|(len, _)| node.run(&format!("LRANGE {len} 0 -1"))),
            before
        );
    }
}
