//! The proxy configuration in `config/sharding`, with only its addresses replaced.

use std::fs;
use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::{Cluster, Host};
use support::process::KillOnDrop;
use support::tools::require_tool;
use support::wait::{SOON, let_pass, wait_for, wait_until};

use super::{run, spawn};
use crate::stalls::pause_all;

fn start_proxies(shards: &[Cluster; 2], host: &Host) -> [KillOnDrop; 2] {
    for name in ["haproxy.cfg", "nutcracker.yml"] {
        let mut text = fs::read_to_string(format!("config/sharding/{name}")).unwrap();
        for n in 0..3 {
            text = text.replace(&format!("127.0.0.1:730{n}"), &host.address(n).to_string());
        }
        for (shard, n) in shards.iter().zip(1..) {
            for id in shard.ids() {
                let actual = format!(
                    "{} port {}",
                    shard.client_address(id),
                    shard.admin_address(id).port()
                );
                text = text.replace(&format!("10.0.{n}.{id}:7238 port 7240"), &actual);
            }
        }
        assert!(
            !text.contains(" 10.0.") && !text.contains("127.0.0.1:73"),
            "an example address remains: {text}"
        );
        fs::write(shards[0].folder().join(name), text).unwrap();
    }
    let stats = host.address(3);
    let nutcracker = format!(
        "nutcracker -c nutcracker.yml -a {} -s {}",
        stats.ip(),
        stats.port()
    );
    ["haproxy -f haproxy.cfg", &nutcracker].map(|command| spawn(&shards[0], 1, command))
}

/// The node that carries the proxy's connection.
fn node_in_use(shard: &Cluster) -> u64 {
    let is_used = |id: &u64| run(shard, *id, "raftline cli CLIENT LIST").1.contains("cmd=mset");
    wait_for("the proxy's connection", SOON, || {
        shard.ids().into_iter().find(is_used)
    })
}

#[test]
#[ignore = "slow"]
fn a_write_outlasts_a_pause_of_all_disks() {
    if !["haproxy", "nutcracker"].into_iter().all(require_tool) {
        return;
    }
    let (shards, host) = (
        [(); 2].map(|()| Cluster::builder(3).steady().start()),
        Host::reserve(),
    );
    let _proxies = start_proxies(&shards, &host);
    let mut client = wait_for("the first shard", SOON, || {
        let mut client = Client::connect(host.address(1), SOON).ok()?;
        (client.call("RPUSH q job").ok()? == Reply::Integer(1)).then_some(client)
    });
    // HAProxy gives up a node that it has just started to check after fewer failures.
    let_pass(Duration::from_secs(3));
    let Some(paused) = pause_all(&shards[0]) else {
        return;
    };
    client.send("LPOP q").unwrap();
    let_pass(Duration::from_secs(5));
    drop(paused);
    assert_eq!(client.receive().unwrap(), Reply::text("job"));
}

#[test]
fn both_shards_survive_the_loss_of_the_node_in_use() {
    if !["haproxy", "nutcracker", "redis-cli"]
        .into_iter()
        .all(require_tool)
    {
        return;
    }
    let (mut shards, host) = ([(); 2].map(|()| Cluster::start(3).flushed()), Host::reserve());
    let _proxies = start_proxies(&shards, &host);
    let retry = |shard: &Cluster, command: &str, expected: &str| {
        wait_until(command, SOON, || {
            let (_, text) = run(
                shard,
                1,
                &format!("redis-cli -u redis://{} {command}", host.address(0)),
            );
            (text == expected).then_some(()).ok_or(text)
        });
    };
    retry(&shards[0], "MSET $(seq 100 | sed 's/.*/& & {tag}& &/')", "OK");
    let mut tagged = shards
        .each_ref()
        .map(|shard| shard.call(1, "KEYS {tag}*").into_texts().len());
    tagged.sort_unstable();
    assert_eq!(tagged, [0, 100]);
    for shard in &shards {
        assert!(matches!(shard.call(1, "DBSIZE"), Reply::Integer(20..=180)));
    }

    let [dead, frozen] = shards.each_ref().map(node_in_use);
    shards[0].kill_9(dead);
    shards[1].stop(frozen);
    retry(&shards[0], "MSET $(seq 101 200 | sed p)", "OK");
    let all: Vec<String> = (1..=200).map(|n| n.to_string()).collect();
    retry(&shards[0], "MGET $(seq 200)", &all.join("\n"));
}
