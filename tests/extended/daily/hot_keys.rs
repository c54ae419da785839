//! `redis-cli --hotkeys`, with Redis's program and with raftline under that name.

use std::os::unix::fs::symlink;

use support::cluster::Cluster;
use support::sidecar::Sidecar;
use support::tools::{raftline, require_tool};
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::{expect, run};

#[test]
fn hot_keys_are_found_in_every_database_under_an_lfu_policy() {
    let cluster = Cluster::start(3).flushed();
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    symlink(raftline(), cluster.folder().join("redis-cli")).unwrap();
    let programs = ["./redis-cli"]
        .into_iter()
        .chain(require_tool("redis-cli").then_some("redis-cli"));
    let addresses = [cluster.client_address(cluster.follower()), proxy.address];
    let commands = Vec::from_iter(programs.flat_map(|program| {
        addresses.map(|address| format!("{program} -h {} -p {} --hotkeys", address.ip(), address.port()))
    }));
    let mut client = cluster.client(cluster.follower());
    put(&mut client, "SET cold:0 v");
    for command in &commands {
        expect(&cluster, command, 1, &["An LFU maxmemory policy is not selected"]);
    }

    put(
        &mut client,
        "CONFIG SET cache-databases 1 maxmemory-policy allkeys-lfu",
    );
    for db in [0, 1] {
        put(&mut client, &format!("SELECT {db}"));
        let cold = String::from_iter((0..40).map(|n| format!(" cold:{n} v")));
        put(&mut client, &format!("MSET \"hot key\" v{cold}"));
        client
            .call(&format!("MGET{}", " \"hot key\"".repeat(1000)))
            .unwrap();
        for command in &commands {
            wait_until(command, SOON, || {
                let (code, text) = run(&cluster, 1, &format!("{command} -n {db}"));
                let found = Vec::from_iter(
                    text.lines()
                        .filter(|line| line.starts_with("hot key found with counter: ")),
                );
                let is_right = found.len() == 16 && found[0].ends_with("\tkeyname: \"hot key\"");
                (code == 0 && is_right && text.contains("Sampled 41 keys"))
                    .then_some(())
                    .ok_or(text)
            });
        }
    }
}
