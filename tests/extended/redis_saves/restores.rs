//! `redis-server --restore`, which neither Redis nor an earlier release has, and the messages that lead to it.

use std::fs;
use std::process::Command;

use support::client::Reply;
use support::datasets::Product;
use support::tools::raftline;

use super::reloads::stopped_with;
use super::turns::used_by;
use super::volume::{APPEND_ONLY, Volume, assert_exits};

const ADVICE: &str = "redis-server --restore";

/// A volume whose node has saved `k` as `saved`, and was killed after a further write.
fn unsaved(volume: Volume) -> Volume {
    let mut node = volume.start(&raftline());
    for line in [
        "ACL SETUSER app on >secret",
        "SET k saved",
        "SAVE",
        "SET k unsaved",
    ] {
        node.run(line);
    }
    volume
}

#[test]
fn a_restore_replaces_whatever_the_volume_holds() {
    let backup = stopped_with("good", &[]);
    let with_junk = |name| {
        let volume = stopped_with("bad", APPEND_ONLY);
        let _ = fs::remove_dir_all(volume.path(name));
        fs::write(volume.path(name), "junk").unwrap();
        volume
    };
    let mut elsewhere = Volume::new(APPEND_ONLY);
    let data_dir = elsewhere.path("other").display().to_string();
    elsewhere.variables.push(("RAFTLINE_NODE__DATA_DIR", data_dir));
    for (name, volume) in [
        ("nothing", Volume::new(APPEND_ONLY)),
        ("another name", unsaved(Volume::new(&["--dbfilename", "a.rdb"]))),
        ("another data directory", unsaved(elsewhere)),
        ("a lost log", with_junk("raftline/log")),
        ("a corrupt record", with_junk("raftline/redis-record")),
        ("a mixture", with_junk("raftline/redis-generation-0")),
        (
            "a corrupt manifest",
            with_junk("appendonlydir/appendonly.aof.manifest"),
        ),
    ] {
        volume.request_restore(&backup.path("dump.rdb")).unwrap();
        for expected in ["good", "later"] {
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), expected, "{name}");
            node.run("SET k later");
        }
    }
}

#[test]
fn a_restore_without_persistence_replaces_the_dump() {
    let volume = unsaved(Volume::new(&["--save", ""]));
    volume
        .request_restore(&stopped_with("good", &[]).path("dump.rdb"))
        .unwrap();
    for _ in 0..2 {
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), "good");
        node.run("SET k later");
    }
}

#[test]
fn a_restore_of_the_latest_save_keeps_the_users_and_all_that_it_replaces() {
    let volume = unsaved(Volume::new(APPEND_ONLY));
    volume.start(&raftline()).wait_for_log(ADVICE);
    volume.request_restore(&volume.path("dump.rdb")).unwrap();
    let mut node = volume.start(&raftline());
    assert_eq!(node.value(), "saved");
    assert_eq!(node.run("AUTH app secret"), Reply::ok());
    for (from, to, value) in [
        ("raftline.replaced-1", "raftline", "unsaved"),
        (
            "raftline.replaced-files-1/appendonlydir",
            "appendonlydir",
            "saved",
        ),
    ] {
        let kept = Volume::new(APPEND_ONLY);
        fs::rename(volume.path(from), kept.path(to)).unwrap();
        assert_eq!(kept.start(&raftline()).value(), value);
    }
}

#[test]
fn a_restore_that_is_killed_between_its_renames_keeps_the_users() {
    let staged = "raftline.loading-done";
    for (old, new) in [
        ("raftline", staged),
        ("raftline.replaced-1", staged),
        ("raftline.replaced-1", "raftline"),
    ] {
        let volume = unsaved(Volume::new(&[]));
        volume.request_restore(&volume.path("dump.rdb")).unwrap();
        fs::rename(volume.path("raftline"), volume.path(old)).unwrap();
        // Like a load, this writes a directory with only a snapshot.
        let mut seed = Command::new(raftline());
        seed.arg("restore").arg(volume.path(old));
        seed.arg("--data-dir").arg(volume.path(new));
        assert!(seed.output().unwrap().status.success());
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), "saved");
        assert_eq!(node.run("AUTH app secret"), Reply::ok());
        assert!(!volume.path(staged).exists());
    }
}

#[test]
fn a_dump_beside_the_file_of_redis_6_is_reported_and_can_be_restored() {
    let Some(redis) = Product::Redis62.program() else {
        return;
    };
    let volume = used_by(&redis, APPEND_ONLY);
    volume.copy_from(&stopped_with("good", &[]), "dump.rdb");
    volume.start(&raftline()).wait_for_log(ADVICE);
    volume.request_restore(&volume.path("dump.rdb")).unwrap();
    volume.start(&raftline()).stop();
    assert_eq!(volume.start(&redis).value(), "good");
}

#[test]
fn a_rejected_or_cancelled_restore_changes_nothing() {
    let (mut volume, backup) = (stopped_with("own", &[]), stopped_with("backup", &[]));
    let (path, bad) = (backup.path("dump.rdb"), backup.path("bad"));
    let dump = fs::read(&path).unwrap();
    let cut = &dump[..dump.len() - 8];
    for (content, reason) in [
        (&b""[..], "it is empty"),
        (b"\x1f\x8b", "zcat"),
        (b"some other file", "not an RDB file"),
        (cut, "truncated"),
        (&[cut, b"checksum"].concat(), "checksum"),
    ] {
        fs::write(&bad, content).unwrap();
        let error = volume.request_restore(&bad).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(!volume.path("raftline.restore.tmp").exists());
    }
    let node = volume.start(&raftline());
    assert!(
        volume
            .request_restore(&path)
            .unwrap_err()
            .contains("stop the node")
    );
    drop(node);
    volume.request_restore(&path).unwrap();
    volume.join(1);
    assert_exits(&volume, "only a single node");
    fs::remove_file(volume.path("raftline.restore")).unwrap();
    assert_eq!(volume.start(&raftline()).value(), "own");
}
