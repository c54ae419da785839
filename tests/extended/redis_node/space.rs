//! Small volumes, and volumes in memory.

use std::fs;
use std::path::Path;

use support::client::{Client, Reply};
use support::cluster::Cgroup;
use support::process::memory_bytes;
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::{NO_PERSISTENCE, Server};
use crate::backup::tool;
use crate::tmpfs::Tmpfs;

/// Writes pages of 20 kB that do not compress, none of which may be rejected. Returns the maximum of `measure`.
fn write_pages(client: &mut Client, count: usize, keys: usize, measure: impl Fn() -> u64) -> u64 {
    let pages =
        Vec::from_iter((0..20).map(|_| String::from_iter((0..20_000).map(|_| fastrand::alphanumeric()))));
    let write = |n| {
        put(client, &format!("SET {:06} {}", n % keys, pages[n % pages.len()]));
        measure()
    };
    (0..count).map(write).max().unwrap()
}

fn on_tmpfs(flags: &str, size_mib: u64, test: impl FnOnce(&mut Server, &Tmpfs)) {
    if Tmpfs::is_available() {
        let mut server = Server::new(flags);
        let tmpfs = Tmpfs::mount(&server.path(""), size_mib).unwrap();
        test(&mut server, &tmpfs);
    }
}

#[test]
fn without_persistence_a_node_restarts_on_a_full_volume() {
    let flags = format!("{NO_PERSISTENCE} --maxmemory 1mb");
    on_tmpfs(&flags, 64, |server, tmpfs| {
        let mut client = server.start();
        put(&mut client, "SET k v");
        put(&mut client, "SAVE");
        for _ in 0..2 {
            server.kill();
            tmpfs.fill();
            let mut client = server.start();
            assert_eq!(client.call("GET k").unwrap(), Reply::text("v"));
            let setting = client.call("CONFIG GET maxmemory").unwrap();
            assert_eq!(setting.into_texts()[1], "1048576");
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_volume_of_64_mib_takes_more_than_that_in_writes() {
    for flags in [NO_PERSISTENCE, ""] {
        on_tmpfs(flags, 64, |server, _| {
            write_pages(&mut server.start(), 5000, 500, || 0);
            put(&mut server.start(), "SET k v");
        });
    }
}

#[test]
#[ignore = "slow"]
fn without_persistence_a_large_volume_holds_no_history() {
    on_tmpfs(NO_PERSISTENCE, 8192, |server, tmpfs| {
        let peak_mib = write_pages(&mut server.start(), 6000, 20, || tmpfs.used_mib());
        assert!(peak_mib < 90, "{peak_mib}");
        let names = Vec::from_iter(fs::read_dir(server.path("raftline")).unwrap());
        assert!(!format!("{names:?}").contains("history"), "{names:?}");
    });
}

#[test]
#[ignore = "slow"]
fn the_process_and_its_files_on_a_tmpfs_fit_into_the_container() {
    for flags in [NO_PERSISTENCE, ""] {
        let flags = format!("{flags} --maxmemory 32mb --maxmemory-policy allkeys-lru");
        on_tmpfs(&flags, 8192, |server, tmpfs| {
            let Some(container) = Cgroup::create_or_skip(256 << 20) else {
                return;
            };
            server.cgroup = Some(container);
            let pid = server.spawn().0.id();
            let used_mib = || tmpfs.used_mib() + (memory_bytes(pid, "RssAnon") >> 20);
            let peak_mib = write_pages(&mut server.client(), 25_000, usize::MAX, used_mib);
            println!("{flags}: {peak_mib} MiB");
            assert!(peak_mib < 256);
        });
    }
}

#[test]
fn a_tmpfs_leaves_an_explicit_memory_limit_as_it_is() {
    on_tmpfs("", 512, |server, _| {
        server
            .variables
            .push(("RAFTLINE_LIMITS__MAX_RESIDENT_MEMORY", "100MiB".into()));
        let info = format!("{:?}", server.start().call("INFO memory").unwrap());
        assert!(info.contains("max_resident_memory:104857600"), "{info}");
    });
}

fn size_mib(dir: &Path) -> u64 {
    fn size_bytes(path: &Path) -> u64 {
        match fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| size_bytes(&entry.path())).sum(),
            Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.len()),
        }
    }
    size_bytes(dir) >> 20
}

/// Its history has a bound of 96 MiB.
const CACHE: &str = "--maxmemory 16mb --maxmemory-policy allkeys-lru";

/// Writes 300 MB to 20 keys.
fn rewrite_pages(client: &mut Client) {
    write_pages(client, 15_000, 20, || 0);
}

#[test]
#[ignore = "slow"]
fn the_files_of_a_cache_follow_maxmemory_but_keep_a_flush() {
    let mut server = Server::new(CACHE);
    let mut client = server.start();
    rewrite_pages(&mut client);
    wait_until("a small volume", SOON, || {
        let size = size_mib(&server.path(""));
        (size < 200).then_some(()).ok_or(size)
    });
    put(&mut client, "SET flushed 1");
    put(&mut client, "FLUSHALL");
    rewrite_pages(&mut client);
    let address = server.host.address(0).to_string();
    let (_, output) = tool(&["undo", "last", "--yes", "--addr", &address]);
    assert_eq!(client.call("GET flushed").unwrap(), Reply::text("1"), "{output}");
}

#[test]
#[ignore = "slow"]
fn the_history_stays_whole_without_eviction_or_with_an_explicit_setting() {
    for (variable, setting) in [(Some("1h"), "allkeys-lru"), (None, "noeviction")] {
        let mut server = Server::new(CACHE);
        server
            .variables
            .extend(variable.map(|time| ("RAFTLINE_STORAGE__HISTORY", time.into())));
        let mut client = server.start();
        put(&mut client, &format!("CONFIG SET maxmemory-policy {setting}"));
        rewrite_pages(&mut client);
        assert!(size_mib(&server.path("raftline/history")) > 200, "{setting}");
    }
}
