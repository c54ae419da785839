//! The version, layout and size of the files that a save writes.

use std::fs;
use std::path::Path;

use support::client::Reply;
use support::datasets::Product;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::turns::used_by;
use super::volume::{APPEND_ONLY, PRODUCTS, Volume};
use crate::tmpfs::Tmpfs;

fn header(volume: &Volume) -> String {
    String::from_utf8_lossy(&fs::read(volume.path("dump.rdb")).unwrap()[..9]).into()
}

fn stop_after(volume: &Volume, program: &Path, lines: &[&str]) -> String {
    let mut server = volume.start(program);
    lines.iter().for_each(|line| drop(server.run(line)));
    server.stop();
    server.log()
}

#[test]
fn a_node_whose_files_were_deleted_keeps_its_format_and_its_settings() {
    let Some(redis) = PRODUCTS[0].program() else {
        return;
    };
    let volume = used_by(&redis, &["--appendonly", "yes", "--maxmemory", "30mb"]);
    stop_after(&volume, &raftline(), &["CONFIG SET maxmemory 50000000"]);
    let mut node = volume.start(&raftline());
    node.run("SET k new");
    for name in [
        "dump.rdb",
        "appendonly.aof",
        "raftline/redis-eviction",
        "raftline/redis-record",
    ] {
        fs::remove_file(volume.path(name)).unwrap();
    }
    wait_for("the record", SOON, || {
        volume.path("raftline/redis-record").exists().then_some(())
    });
    node.stop();
    assert_eq!(volume.backup().start(&redis).value(), "new");
    let setting = volume.start(&raftline()).run("CONFIG GET maxmemory");
    assert_eq!(setting.into_texts()[1], "50000000");
}

#[test]
fn the_volume_of_a_newer_server_loads_and_gets_a_version_that_it_reads() {
    for (newer, saved) in [("REDIS0017", "REDIS0011"), ("VALKEY082", "REDIS0011")] {
        let volume = Volume::new(&[]);
        let dump = [newer.as_bytes(), b"\0\x01k\x01v\xff", &[0; 8]].concat();
        fs::write(volume.path("dump.rdb"), dump).unwrap();
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), "v");
        node.stop();
        assert_eq!(header(&volume), saved);
    }
}

#[test]
fn every_server_starts_again_with_the_current_data() {
    let (long, entry) = ("text ".repeat(100), "XADD s * field".to_owned());
    let writes = [
        "SET k new",
        "SETRANGE rope 300000 x",
        &format!("RPUSH l a \"{long}\""),
        &format!("HSET h f \"{long}\""),
        "SADD set a",
        "ZADD z 0.1 a",
        &format!("{entry} \"{long}\""),
        &format!("{entry} second"),
        "XTRIM s MAXLEN 2",
        "XGROUP CREATE s g 0",
        "XGROUP CREATECONSUMER s g idle",
        "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
    ];
    let reads = [
        "MGET k rope",
        "LRANGE l 0 -1",
        "HGET h f",
        "SCARD set",
        "ZCOUNT z 0.1 0.1",
        "XRANGE s - +",
        "XACK s g 0-1",
    ];
    for (product, version) in PRODUCTS.into_iter().zip([9, 10, 11, 11, 11]) {
        let Some(redis) = product.program() else { return };
        for flags in [&["--save", "900", "1"], APPEND_ONLY] {
            let volume = used_by(&redis, flags);
            let mut node = volume.start(&raftline());
            writes.iter().for_each(|line| drop(node.run(line)));
            let read = |address| {
                let connection = &mut support::datasets::connect(address);
                reads.map(|line| {
                    support::datasets::call(connection, &Vec::from_iter(line.split(' ').map(str::as_bytes)))
                })
            };
            let expected = read(node.address);
            node.stop();
            let mut server = volume.start(&redis);
            assert!(read(server.address) == expected, "{product:?}, {flags:?}");
            let pending = "EVAL \"return redis.call('XPENDING', 's', 'g')[1]\" 0";
            assert_eq!(server.run(pending), Reply::Integer(1));
            assert_eq!(header(&volume), format!("REDIS{version:04}"));
            assert!(!node.log().contains("cannot load the new files"));
        }
    }
}

#[test]
fn data_that_the_old_server_cannot_hold_gets_a_later_version_and_a_warning() {
    let [Some(old), Some(newer), Some(newest)] = [0, 1, 2].map(|at| PRODUCTS[at].program()) else {
        return;
    };
    let volume = used_by(&old, APPEND_ONLY);
    let function = r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##;
    for (lines, expected, server) in [
        (&[function][..], "REDIS0010", &newer),
        (&["HSET h f v", "HEXPIRE h 999 FIELDS 1 f"], "REDIS0012", &newest),
        (&["FUNCTION FLUSH", "DEL h"], "REDIS0009", &old),
    ] {
        let log = stop_after(&volume, &raftline(), lines);
        assert_eq!(header(&volume), expected);
        assert_eq!(log.contains("cannot load the new files"), *server != old);
        assert_eq!(volume.backup().start(server).value(), "old");
    }
}

#[test]
fn a_save_keeps_its_target_when_redis_appends_to_it_or_the_record_is_gone() {
    let (Some(old), Some(valkey)) = (Product::Redis62.program(), Product::Valkey.program()) else {
        return;
    };
    let volume = used_by(&valkey, &["--appendonly", "yes", "--save", ""]);
    stop_after(&volume, &raftline(), &["HSET h f v"]);
    stop_after(&volume, &valkey, &["HEXPIRE h 999 FIELDS 1 f"]);
    stop_after(&volume, &raftline(), &["SET k new"]);
    assert_eq!(volume.start(&valkey).value(), "new");

    let volume = used_by(&old, &[]);
    let group = [
        "XADD s * a b",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
    ];
    stop_after(&volume, &raftline(), &group);
    fs::remove_dir_all(volume.path("raftline")).unwrap();
    stop_after(&volume, &raftline(), &["SET k new"]);
    assert_eq!(volume.start(&old).value(), "new");
}

#[test]
fn a_volume_of_redis_6_that_release_0_1_5_has_saved_gets_its_format_back() {
    let (Some(old), Some(newer)) = (Product::Redis62.program(), Product::Redis7.program()) else {
        return;
    };
    // That release kept the originals, wrote a manifest, and recorded no format.
    let volume = used_by(&newer, APPEND_ONLY);
    stop_after(&volume, &raftline(), &[]);
    fs::remove_dir_all(volume.path("before-raftline")).unwrap();
    let originals = used_by(&old, APPEND_ONLY);
    fs::rename(originals.path(""), volume.path("before-raftline")).unwrap();
    let path = volume.path("raftline/redis-record");
    let mut record: serde_json::Map<_, _> = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    record.retain(|name, _| !["format", "loaded", "unread", "revision"].contains(&name.as_str()));
    fs::write(path, serde_json::to_vec(&record).unwrap()).unwrap();

    stop_after(&volume, &raftline(), &["SET k new"]);
    for server in [&old, &newer] {
        assert_eq!(volume.start(server).value(), "new");
    }
}

#[test]
fn a_rule_saves_compressed_data_where_the_plain_data_would_not_fit() {
    let mut volume = Volume::new(&["--save", "1", "1"]);
    let Some(_tmpfs) = Tmpfs::is_available().then(|| Tmpfs::mount(&volume.path(""), 24).unwrap()) else {
        return;
    };
    volume
        .variables
        .push(("RAFTLINE_STORAGE__MIN_FREE_SPACE", "12MiB".into()));
    let mut node = volume.start(&raftline());
    for key in 0..12 {
        node.run(&format!("SETRANGE {key} 1000000 x"));
    }
    node.wait_for_info("rdb_changes_since_last_save:0");
    assert!(volume.path("dump.rdb").metadata().unwrap().len() < 1_000_000);
}

#[test]
fn rdbcompression_turns_compression_off() {
    let volume = Volume::new(&["--rdbcompression", "no"]);
    let log = stop_after(&volume, &raftline(), &["SETRANGE k 100000 x"]);
    assert!(volume.path("dump.rdb").metadata().unwrap().len() > 100_000 && !log.contains("no effect"));
}
