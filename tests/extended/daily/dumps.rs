//! `--rdb` in Redis's own `redis-cli`. Release 0.1.6 rejects it.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::{Product, Server, assert_same, call, connect, fill, show};
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for};
use support::workload::{meanwhile, put};

use super::expect;
use crate::users::ADMINISTRATOR;

/// Writes `dump.rdb` in the directory. `Err` has the tool's messages.
pub fn dump(product: Product, address: SocketAddr, directory: &Path, options: &[&str]) -> Result<(), String> {
    let server = product.program().unwrap();
    let name = server
        .file_name()
        .unwrap()
        .to_str()
        .unwrap()
        .replace("server", "cli");
    let mut command = Command::new(server.with_file_name(name));
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    command
        .args(["--rdb", "dump.rdb"])
        .args(options)
        .current_dir(directory);
    let output = command.output().unwrap();
    (output.status.success().then_some(())).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into())
}

pub fn load(product: Product, directory: &Path) -> Server {
    let server = Server::start(product, &["--dir", directory.to_str().unwrap()]).unwrap();
    wait_for("the load", SOON, || {
        let info = show(&call(&mut connect(server.address()), &[b"INFO", b"persistence"]));
        info.contains("\\nloading:0").then_some(())
    });
    server
}

fn start(nodes: u64) -> Cluster {
    let cluster = Cluster::builder(nodes).steady().start();
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster
}

#[test]
fn each_node_and_the_proxy_give_a_dump_with_every_type() {
    let Some(source) = Server::start(Product::Redis7, &[]) else {
        return;
    };
    fill(source.address());
    let cluster = start(3);
    expect(&cluster, &format!("raftline import {:?}", source.save()), 0, &[]);
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    for (product, address) in [
        (Product::Redis62, cluster.client_address(1)),
        (Product::Redis8, cluster.client_address(2)),
        (Product::Valkey, cluster.client_address(3)),
        (Product::Redis7, proxy.address),
    ] {
        dump(product, address, cluster.folder(), &[]).unwrap();
        assert_same(
            source.address(),
            load(Product::Redis7, cluster.folder()).address(),
        );
    }
    expect(&cluster, "raftline status", 0, &["is healthy"]);
}

#[test]
fn a_dump_has_the_acknowledged_writes_and_no_part_of_a_transaction() {
    if Product::Redis7.program().is_none() {
        return;
    }
    let cluster = start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let filler = "EVAL \"for n = 1, 20000 do redis.call('SET', 'm' .. n, n) end\" 0";
    assert_eq!(cluster.call(leader, filler).code(), None);
    let increment = || {
        cluster.call(
            leader,
            "EVAL \"redis.call('INCR', 'a') return redis.call('INCR', 'z')\" 0",
        )
    };
    let check = || {
        let Reply::Integer(acknowledged) = increment() else {
            panic!("no number");
        };
        dump(
            Product::Redis7,
            cluster.client_address(follower),
            cluster.folder(),
            &[],
        )
        .unwrap();
        let redis = load(Product::Redis7, cluster.folder());
        let [first, last] =
            [b"a", b"z"].map(|key| show(&call(&mut connect(redis.address()), &[b"INCRBY", key, b"0"])));
        assert_eq!(first, last);
        assert!(first.parse::<i64>().unwrap() >= acknowledged);
    };
    meanwhile(2, |_| drop(increment()), || (0..3).for_each(|_| check()));
}

#[test]
fn a_dump_needs_the_rights_of_a_backup() {
    if Product::Redis7.program().is_none() {
        return;
    }
    let cluster = Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start();
    cluster.await_level(FeatureLevel::LATEST.0);
    let mut admin = cluster.client(1);
    put(&mut admin, "AUTH root");
    let attempt = |options| {
        dump(
            Product::Redis7,
            cluster.client_address(1),
            cluster.folder(),
            options,
        )
    };
    assert!(attempt(&[]).unwrap_err().contains("NOAUTH"));
    for (rules, is_allowed) in [
        ("~* +@all -@admin", false),
        ("~* +@all -raft", false),
        ("~app:* +@all", false),
        ("~* +@all -sync", false),
        ("~* -sync +@all -psync", true),
        ("~* +raft|backup", true),
        ("~* +sync +replconf", true),
        ("~app:* +sync +replconf", false),
    ] {
        put(&mut admin, &format!("ACL SETUSER tool reset on >pw {rules}"));
        match attempt(&["--user", "tool", "--pass", "pw"]) {
            Ok(()) => assert!(is_allowed, "{rules}"),
            Err(text) => assert!(!is_allowed && text.contains("NOPERM"), "{rules}: {text}"),
        }
    }
    assert!(
        fs::read(cluster.folder().join("dump.rdb"))
            .unwrap()
            .starts_with(b"REDIS")
    );
    cluster.told(1, &["administrative command", "SYNC"]);
}

#[test]
fn no_request_runs_after_a_dump() {
    let cluster = start(1);
    let mut stream = TcpStream::connect(cluster.client_address(1)).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
        .write_all(b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\nPING\r\nSET k v\r\n")
        .unwrap();
    let mut output = Vec::new();
    stream.read_to_end(&mut output).unwrap();
    let text = String::from_utf8_lossy(&output);
    let mark = &text.split_once("$EOF:").unwrap().1[..40];
    assert!(text.ends_with(mark), "{text}");
    assert_eq!(cluster.call(1, "EXISTS k"), Reply::Integer(0));
}

#[test]
fn a_client_that_wants_more_than_a_whole_dump_is_rejected() {
    let cluster = start(1);
    for lines in [
        &["SYNC"][..],
        &["REPLCONF capa eof", "SYNC"],
        &["REPLCONF rdb-only 1", "SYNC"],
        &["REPLCONF capa eof rdb-only 1", "PSYNC ? -1"],
        &["REPLCONF capa eof rdb-only 1", "MULTI", "SYNC"],
        &["REPLCONF capa eof capa psync2"],
        &["REPLCONF rdb-filter-only functions"],
        &["REPLCONF rdb-only"],
        &["REPLCONF"],
    ] {
        let (mut client, (last, before)) = (cluster.client(1), lines.split_last().unwrap());
        before.iter().for_each(|line| put(&mut client, line));
        assert_eq!(client.call(last).unwrap().code(), Some("ERR"), "{lines:?}");
    }
}

#[test]
fn the_redis_cli_of_the_image_takes_the_same_dump() {
    if Product::Redis7.program().is_none() {
        return;
    }
    let cluster = start(1);
    for request in ["CONFIG SET cache-databases 1 delivery-except sem:*", "SET job 1"] {
        put(&mut cluster.client(1), request);
    }
    let address = cluster.client_address(1);
    dump(Product::Redis7, address, cluster.folder(), &[]).unwrap();
    let cli = format!("./redis-cli -h {} -p {}", address.ip(), address.port());
    let script =
        format!("ln -s $(command -v raftline) redis-cli; {cli} --rdb own; {cli} --rdb - | cat >piped");
    expect(
        &cluster,
        &format!("{script}; cmp own dump.rdb; cmp piped dump.rdb"),
        0,
        &[],
    );
    expect(
        &cluster,
        &format!("{cli} -t 0.5 -r 3 -i 0.01 INCR job"),
        0,
        &["2\n3\n4"],
    );
}
