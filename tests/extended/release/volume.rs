//! The volumes that releases have left when they ran as `redis-server`.
//!
//! Each has the `dump.rdb` of Redis 7.4 that the release loaded, the later writes, and the eviction flags. From 0.1.5,
//! it also has a save of the release and its record. The server was killed with unsaved writes. Like the other
//! [`stored`](super::stored) data, a volume is recorded if it is absent.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use support::client::{Client, Reply};
use support::cluster::Host;
use support::datasets::Product;
use support::files::copy;
use support::process::KillOnDrop;
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_for};
use support::workload::put;

use super::stored::directory_of;
use super::{Release, assert_reads_as, inspect, v0_1_4, v0_1_5, v0_1_6, v0_1_7};
use crate::redis_node::{peers, volatile};

fn serve(program: &Path, volume: &Path) -> (KillOnDrop, Client) {
    let address = Host::reserve().address(0);
    let mut command = Command::new(program);
    command.arg0("redis-server").arg("--dir").arg(volume);
    command.args([
        "--bind",
        &address.ip().to_string(),
        "--port",
        &address.port().to_string(),
    ]);
    command.args("--maxmemory 32mb --maxmemory-policy volatile-lru --loglevel warning".split(' '));
    // Keeps the stored files small.
    command.env("RAFTLINE_STORAGE__SEGMENT_SIZE", "64KiB");
    let server = KillOnDrop(command.spawn().unwrap());
    let client = wait_for("the server", SOON, || {
        let mut client = Client::connect(address, SOON).ok()?;
        client.call("DBSIZE").ok()?.code().is_none().then_some(client)
    });
    (server, client)
}

fn record(release: &Release, into: &Path) {
    let redis = Product::Redis7.program().expect("recording needs Redis");
    let old = release.binary().expect("recording needs the released binary");
    let volume = into.join("data");
    fs::create_dir_all(&volume).unwrap();
    for (program, lines) in [
        (
            &redis,
            [
                "MSET kept redis changed redis deleted redis",
                "RPUSH jobs 1",
                "SAVE",
            ]
            .as_slice(),
        ),
        (
            &old,
            &[
                "SET changed raftline",
                "RAFT SNAPSHOT",
                "SAVE",
                "DEL deleted",
                "RPUSH jobs 2",
            ],
        ),
    ] {
        let (_server, mut client) = serve(program, &volume);
        for line in lines {
            assert_eq!(client.call(line).unwrap().code(), None, "{line}");
        }
    }
    let expected = inspect(&old, &volume.join("raftline"));
    fs::write(into.join("expected.json"), format!("{expected:#}\n")).unwrap();
}

#[test]
fn the_volume_has_the_writes_after_its_dump_and_its_eviction_settings() {
    [v0_1_4::RELEASE, v0_1_5::RELEASE, v0_1_6::RELEASE, v0_1_7::RELEASE]
        .iter()
        .for_each(assert_opens_whole);
}

fn assert_opens_whole(release: &Release) {
    let stored = directory_of(release).join("volume");
    if !stored.exists() {
        record(release, &stored);
        panic!(
            "recorded {}: commit it, and run this test again",
            stored.display()
        );
    }
    let directory = tempfile::tempdir().unwrap();
    let volume = directory.path().join("data");
    copy(&stored.join("data"), &volume);
    let expected = serde_json::from_slice(&fs::read(stored.join("expected.json")).unwrap()).unwrap();
    assert_reads_as(&volume.join("raftline"), &expected);
    for added in [Reply::Nothing, Reply::text("later")] {
        let (_server, mut client) = serve(&raftline(), &volume);
        let mut call = |line| client.call(line).unwrap();
        let values = vec![
            Reply::text("redis"),
            Reply::text("raftline"),
            Reply::Nothing,
            added,
        ];
        assert_eq!(call("MGET kept changed deleted added"), Reply::List(values));
        assert_eq!(call("LRANGE jobs 0 -1").into_texts(), ["1", "2"]);
        assert_eq!(call("CONFIG GET maxmemory").into_texts()[1], "33554432");
        assert_eq!(
            call("CONFIG GET maxmemory-policy").into_texts()[1],
            "volatile-lru"
        );
        put(&mut client, "SET added later");
    }
}

/// `.ci/run quick` builds no released binary, and skips this module by its name.
mod with_binary {
    use super::*;

    #[test]
    fn a_volume_that_0_1_7_has_used_without_persistence_keeps_its_data() {
        match v0_1_7::RELEASE.binary() {
            Some(old) => volatile::check_unsynced_volumes_of(&old),
            None => skip("needs the released binaries; run .ci/release-checks upgrade"),
        }
    }

    #[test]
    fn a_cluster_that_grew_with_a_stored_secret_upgrades_one_node_at_a_time() {
        match v0_1_7::RELEASE.binary() {
            Some(old) => peers::upgrade_from(&old),
            None => skip("needs the released binaries; run .ci/release-checks upgrade"),
        }
    }
}
