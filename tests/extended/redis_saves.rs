//! Under the name `redis-server`, saves and clean stops leave files on which real servers start.

mod formats;
mod instances;
mod reloads;
mod restores;
mod settings;
mod shutdown;
mod turns;
mod unread;
mod volume;

use std::fs;

use support::client::Reply;
use support::datasets::{self, Product, assert_same, fill};
use support::disk::PausedDisk;
use support::process::memory_bytes;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use volume::{APPEND_ONLY, BEHIND, Volume};

#[test]
fn redis_and_valkey_start_with_every_type_after_a_clean_stop() {
    for (product, flags) in [
        (Product::Redis7, &[][..]),
        (Product::Redis8, APPEND_ONLY),
        (Product::Valkey, APPEND_ONLY),
    ] {
        let Some(source) = datasets::Server::start(product, &[]) else {
            return;
        };
        fill(source.address());
        let volume = Volume::new(flags);
        let original = fs::read(source.save()).unwrap();
        fs::write(volume.path("dump.rdb"), &original).unwrap();
        let mut node = volume.start(&raftline());
        node.run("SAVE");
        node.run("SETRANGE rope 300000 x");
        datasets::call(
            &mut datasets::connect(source.address()),
            &[b"SETRANGE", b"rope", b"300000", b"x"],
        );
        node.stop();
        assert_same(
            source.address(),
            volume.start(&product.program().unwrap()).address,
        );
        assert!(fs::read(volume.path("before-raftline/dump.rdb")).unwrap() == original);
    }
}

#[test]
fn each_kind_of_save_has_the_writes_before_it() {
    let (Some(redis), Some(valkey)) = (Product::Redis7.program(), Product::Valkey.program()) else {
        return;
    };
    for flags in [&["--save", ""], APPEND_ONLY] {
        let volume = Volume::new(flags);
        let mut node = volume.start(&raftline());
        for command in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
            node.run(&format!("SET k {command}\r\n{command}"));
            assert_eq!(node.client.receive().unwrap().code(), None);
            node.wait_for_info("rdb_bgsave_in_progress:0");
            node.wait_for_log(&format!("command=\"{command}\""));
            node.run("DEL absent");
            node.wait_for_info("rdb_changes_since_last_save:0");
            for program in [&redis, &valkey] {
                assert_eq!(volume.backup().start(program).value(), command);
            }
        }
        assert_eq!(fs::read_dir(volume.path("appendonlydir")).unwrap().count(), 3);
        assert!(!volume.path("before-raftline").exists());
    }
}

#[test]
fn the_backup_procedure_of_redis_copies_current_append_only_files() {
    let volume = Volume::new(APPEND_ONLY);
    let mut node = volume.start(&raftline());
    for value in ["first", "second"] {
        node.run(&format!("SET k {value}"));
        node.run("CONFIG SET auto-aof-rewrite-percentage 0");
        node.wait_for_info("aof_rewrite_in_progress:0");
        let backup = Volume::new(APPEND_ONLY);
        backup.copy_from(&volume, "appendonlydir");
        assert_eq!(backup.start(&raftline()).value(), value);
    }
    node.run("CONFIG SET auto-aof-rewrite-percentage 80");
    assert_eq!(
        node.run("CONFIG GET auto-aof-rewrite-percentage").into_texts()[1],
        "80"
    );
}

#[test]
fn the_last_save_is_logged_at_the_level_warning() {
    let volume = Volume::new(&["--loglevel", "warning"]);
    let mut node = volume.start(&raftline());
    node.stop();
    assert!(node.log().contains("saved Redis's files"));
}

#[test]
fn a_save_names_the_append_only_files_that_it_leaves_stale() {
    let mut volume = Volume::new(APPEND_ONLY);
    for (flags, line, is_stale) in [
        (APPEND_ONLY, "SET k old", false),
        (&[], "GET k", false),
        (&[], "SET k new", true),
    ] {
        volume.flags = flags;
        let mut node = volume.start(&raftline());
        node.run(line);
        node.stop();
        for text in ["saved Redis's files, but", "appendonly.aof.1.base.rdb"] {
            assert_eq!(node.log().contains(text), is_stale, "{}", node.log());
        }
    }
}

#[test]
fn a_redis_replica_is_reported() {
    const REPLICA: &str = "a Redis replica";
    let volume = Volume::new(&[]);
    let node = volume.start(&raftline());
    node.wait_for_status(REPLICA, false);
    let (host, port) = (node.address.ip().to_string(), node.address.port().to_string());
    if let Some(_replica) = datasets::Server::start(Product::Redis7, &["--replicaof", &host, &port]) {
        node.wait_for_status(REPLICA, true);
        node.wait_for_log(REPLICA);
    }
}

#[test]
fn a_rule_saves_once_enough_keys_have_changed() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = Volume::new(&["--save", "1", "3"]);
    let mut node = volume.start(&raftline());
    node.run("SAVE");
    let saved_at = node.run("LASTSAVE");
    node.run("MSET a 1 b 2");
    node.wait_for_info("rdb_changes_since_last_save:2");
    node.run("SET k new");
    wait_for("a save", SOON, || {
        (node.run("LASTSAVE") != saved_at).then_some(())
    });
    assert_eq!(volume.backup().start(&redis).value(), "new");
}

#[test]
fn a_failed_save_is_an_error_and_loses_nothing() {
    let volume = Volume::new(&[]);
    let mut node = volume.start(&raftline());
    node.run("SAVE");
    let (saved_at, dump) = (node.run("LASTSAVE"), volume.redis_content());
    node.run("SET k new");
    fs::create_dir(volume.path("temp-dump.rdb")).unwrap();
    assert_eq!(node.client.call("SAVE").unwrap().code(), Some("ERR"));
    node.run("BGSAVE");
    node.wait_for_info("rdb_last_bgsave_status:err");
    node.wait_for_info("rdb_changes_since_last_save:1");
    assert_eq!(node.run("LASTSAVE"), saved_at);
    assert_eq!(node.terminate().code(), Some(1));
    assert_eq!(volume.redis_content(), dump);
    let node = volume.start(&raftline());
    assert_eq!(node.value(), "new");
    node.wait_for_log(BEHIND);
}

#[test]
fn without_persistence_a_stop_writes_no_dump() {
    let volume = Volume::new(&["--save", ""]);
    let mut node = volume.start(&raftline());
    node.run("SET k secret");
    node.stop();
    assert!(!volume.path("dump.rdb").exists());
}

#[test]
fn a_member_saves_what_the_others_wrote_even_if_it_stops_without_a_quorum() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let mut volumes = [Volume::new(APPEND_ONLY), Volume::new(APPEND_ONLY)];
    volumes[0].start(&raftline()).run("SET k alone");
    let [first, second] = [1, 2].map(|id| volumes[id - 1].join(id));
    let mut leader = volumes[0].start(&raftline());
    let follower = volumes[1].spawn(&raftline());
    leader.run(&first);
    let is_added = || (leader.client.call(&format!("{second} VOTER")).unwrap() == Reply::ok()).then_some(());
    wait_for("the second voter", SOON, is_added);
    let mut follower = volumes[1].connect(follower).unwrap();
    leader.run("SET k saved");
    follower.run("SAVE");
    assert_eq!(volumes[1].backup().start(&redis).value(), "saved");
    leader.run("SET k last");
    drop(leader);
    follower.wait_for_status("no leader for", true);
    follower.wait_for_status("cluster.members", false);
    follower.stop();
    follower.wait_for_log("may be behind, because this member has not caught up");
    assert_eq!(volumes[1].start(&redis).value(), "last");
}

#[test]
#[ignore = "slow"]
fn overwrites_during_a_stalled_save_are_slowed_before_they_fill_the_memory() {
    const LIMIT_BYTES: u64 = 160 << 20;
    // A compressed dump would be complete, and the state released, before its first sync.
    let mut volume = Volume::new(&["--rdbcompression", "no"]);
    volume.variables = vec![(
        "RAFTLINE_LIMITS__MAX_RESIDENT_MEMORY",
        format!("{}MiB", LIMIT_BYTES >> 20),
    )];
    let mut node = volume.start(&raftline());
    let (pid, set) = (node.process.0.id(), |n| format!("SET {n} {}", "v".repeat(30_000)));
    (0..3000).for_each(|n| drop(node.run(&set(n))));
    let Some(paused) = PausedDisk::for_file(pid, &volume.path("temp-dump.rdb")) else {
        return;
    };
    node.run("BGSAVE");
    wait_for("the save", SOON, || {
        volume.path("temp-dump.rdb").exists().then_some(())
    });
    let (mut lines, operator) = ((0..3000).map(set), &mut datasets::connect(node.address));
    while !datasets::show(&datasets::call(operator, &[b"STATUS"])).contains("writes are delayed") {
        node.run(&lines.next().expect("no write was delayed"));
    }
    assert!(memory_bytes(pid, "RssAnon") < LIMIT_BYTES / 4 * 5);
    node.wait_for_info("rdb_bgsave_in_progress:1");
    drop(paused);
    lines.for_each(|line| drop(node.run(&line)));
    node.wait_for_info("rdb_bgsave_in_progress:0");
    node.wait_for_info("rdb_last_bgsave_status:ok");
}
