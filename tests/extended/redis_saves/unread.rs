//! Files that the node has not read: no save destroys them, and they do not keep the node from starting again.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use support::datasets::Product;
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_for};

use super::turns::used_by;
use super::volume::{APPEND_ONLY, Server, Volume, assert_exits};

const CHANGED: &str = "another program has changed Redis's files";

/// The value of `k` in each directory of kept files, in order.
fn kept_values(volume: &Volume) -> Vec<String> {
    let names = fs::read_dir(volume.path(""))
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let names = names.map(|name| name.into_string().unwrap());
    let value = |name: String| {
        let copy = Volume::new(volume.flags);
        fs::rename(volume.path(&name), copy.path("")).unwrap();
        copy.start(&raftline()).value()
    };
    let mut values = Vec::from_iter(
        names
            .filter(|name| name.starts_with("before-raftline"))
            .map(value),
    );
    values.sort();
    values
}

pub fn export(node: &Server, volume: &Volume, flags: &[&str]) {
    let mut command = Command::new(raftline());
    command.args(["export", "--format", "rdb", "--addr", &node.address.to_string()]);
    let output = command.args(flags).arg(volume.path("dump.rdb")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_node_that_has_only_waited_to_be_added_loads_the_dump() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let mut volume = used_by(&redis, &[]);
    volume.join(1);
    let waiting = volume.spawn(&raftline());
    wait_for("the record", SOON, || {
        volume.path("raftline/redis-record").exists().then_some(())
    });
    let log = fs::read_to_string(&waiting.1).unwrap();
    drop(waiting);
    volume.variables.truncate(1);
    assert_eq!(volume.start(&raftline()).value(), "old");
    assert!(log.contains("does not load"), "{log}");
}

#[test]
fn a_seed_that_is_copied_at_each_start_is_ignored_and_kept_once() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    for flags in [&[], APPEND_ONLY] {
        let (seed, volume) = (used_by(&redis, flags), Volume::new(flags));
        volume.start(&raftline()).run("SET k own");
        // As release 0.1.4 left it, except for a directory that must not pass for a copy of the seed.
        fs::remove_file(volume.path("raftline/redis-record")).unwrap();
        fs::create_dir(volume.path("before-raftline")).unwrap();
        for _ in 0..3 {
            volume.restore(&seed);
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), "own");
            node.stop();
        }
        assert_eq!(kept_values(&volume), ["", "old"]);
    }
}

#[test]
fn an_older_dump_beside_unsaved_writes_stops_the_start() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let seed = used_by(&redis, &[]);
    for is_own in [false, true] {
        let volume = seed.backup();
        let mut node = volume.start(&raftline());
        node.run("SET k older");
        node.run("SAVE");
        let older = volume.backup();
        for line in ["SET k saved", "SAVE", "SET k unsaved"] {
            node.run(line);
        }
        drop(node);
        volume.restore(if is_own { &older } else { &seed });
        assert_exits(&volume, "raftline has writes that they lack");
    }
}

/// Waits until the running node has recorded a changed dump.
fn export_and_wait(node: &Server, volume: &Volume, flags: &[&str]) {
    let record = || fs::read(volume.path("raftline/redis-record")).unwrap();
    let before = record();
    export(node, volume, flags);
    wait_for("the record", SOON, || (record() != before).then_some(()));
}

#[test]
fn an_export_into_the_volume_never_replaces_the_data() {
    let volume = Volume::new(&[]);
    let mut node = volume.start(&raftline());
    node.run("SAVE");
    node.run("SET k saved");
    export(&node, &volume, &[]);
    node.run("SAVE");
    export_and_wait(&node, &volume, &["--prefix", "other"]);
    drop(node);
    let mut node = volume.start(&raftline());
    assert_eq!(node.value(), "saved");
    node.run("SET k exported");
    node.wait_for_status("an earlier copy of this node's data", true);
    export_and_wait(&node, &volume, &[]);
    node.run("SET k last");
    drop(node);
    let mut node = volume.start(&raftline());
    assert_eq!(node.value(), "last");
    node.wait_for_status("an earlier copy of this node's data", true);
    node.stop();
    // The user may have wanted to restore it.
    assert_eq!(kept_values(&volume), ["exported"]);
}

#[test]
fn an_export_restores_a_node_that_has_been_emptied() {
    let (volume, backup) = (Volume::new(&["--save", ""]), Volume::new(&[]));
    let mut node = volume.start(&raftline());
    node.run("SET k exported");
    export(&node, &backup, &[]);
    node.run("FLUSHALL");
    node.stop();
    volume.restore(&backup);
    assert_eq!(volume.start(&raftline()).value(), "exported");
}

#[test]
fn a_run_of_redis_without_writes_is_no_problem() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = used_by(&redis, APPEND_ONLY);
    volume.start(&raftline()).stop();
    volume.start(&redis).stop();
    let mut node = volume.start(&raftline());
    node.wait_for_info("rdb_changes_since_last_save:0");
    node.stop();
    assert!(!node.log().contains(CHANGED), "{}", node.log());
}

#[test]
fn files_that_redis_writes_under_a_running_node_are_reported_and_kept() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    for flags in [&[], APPEND_ONLY] {
        let volume = used_by(&redis, flags);
        let other = volume.alias();
        let (mut server, mut node) = (other.start(&redis), volume.start(&raftline()));
        node.run("SET k own");
        server.run("SET k late");
        server.stop();
        node.wait_for_log(CHANGED);
        node.wait_for_status(CHANGED, true);
        // After a kill, the files could be a backup that the operator wants to load.
        let killed = Volume::new(flags);
        killed.copy_from(&volume, ".");
        assert_exits(&killed, "raftline has writes that they lack");
        node.run("SAVE");
        node.wait_for_status(CHANGED, false);
        node.stop();
        assert_eq!(volume.start(&redis).value(), "own");
        assert_eq!(kept_values(&volume), ["late"]);
    }
}

#[test]
fn a_redis_that_starts_before_the_node_stops_keeps_its_writes() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = used_by(&redis, APPEND_ONLY);
    let (mut node, other) = (volume.start(&raftline()), volume.alias());
    node.run("SET k own");
    let mut server = other.start(&redis);
    let status = node.terminate();
    server.run("SET k later");
    drop(server);
    assert_eq!(other.start(&redis).value(), "later");
    assert!(
        !status.success() && node.log().contains("another server is appending"),
        "{}",
        node.log()
    );
    assert_exits(&volume, "raftline has writes that they lack");
}

#[test]
fn a_dump_that_is_newer_than_a_copy_of_the_data_directory_is_loaded() {
    let (volume, copy) = (Volume::new(&[]), Volume::new(&[]));
    let mut node = volume.start(&raftline());
    node.run("SET k earlier");
    drop(node);
    copy.copy_from(&volume, "raftline");
    let mut node = volume.start(&raftline());
    node.run("SET k later");
    node.stop();
    copy.restore(&volume);
    assert_eq!(copy.start(&raftline()).value(), "later");
}

#[test]
fn a_stop_beside_a_mounted_dump_only_warns() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = used_by(&redis, &[]);
    let dump = volume.path("dump.rdb");
    let mount = Command::new("mount")
        .args(["--bind", "-r"])
        .args([&dump, &dump])
        .output();
    if !mount.is_ok_and(|output| output.status.success()) {
        return skip("cannot mount a file");
    }
    let _mounted = Mounted(dump);
    for value in ["old", "new"] {
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), value);
        node.run("SET k new");
        node.stop();
        assert!(node.log().contains("the data directory has every write"));
    }
}

struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}
