//! The setting `delivery`, and how replicated settings are read.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use socket2::SockRef;
use support::client::Reply;
use support::cluster::Cluster;
use support::sidecar::Sidecar;
use support::wait::{SOON, let_pass, wait_for, wait_until};
use support::workload::{Roaming, meanwhile};

const AT_LEAST_ONCE: &str = "delivery = \"at-least-once\"";

fn setting(cluster: &Cluster, node: u64, name: &str) -> String {
    cluster
        .call(node, &format!("CONFIG GET {name}"))
        .into_texts()
        .remove(1)
}

#[test]
fn config_get_by_name_gives_the_acknowledged_value_or_without_a_quorum_the_applied_one() {
    let mut cluster = Cluster::builder(3)
        .set("limits", "request_timeout = \"1s\"")
        .start();
    cluster.await_level(FeatureLevel::LATEST.0);
    let settings = [
        ("cache-databases", "3"),
        ("databases", "20"),
        ("delivery", "at-most-once"),
        ("delivery-except", "sem:*"),
        ("maxmemory", "1073741824"),
        ("notify-keyspace-events", "xE"),
        ("redeliver-keys", "q*"),
        ("stream-node-max-entries", "7"),
    ];
    let leader = cluster.leader();
    let followers = cluster.ids_without(leader);
    let (mut writer, mut reader) = (cluster.client(leader), cluster.client(followers[0]));
    for (name, value) in settings {
        assert_eq!(
            writer.call(&format!("CONFIG SET {name} {value}")).unwrap(),
            Reply::ok()
        );
        assert_eq!(
            reader.call(&format!("CONFIG GET {name}")).unwrap().into_texts(),
            [name, value]
        );
    }
    let all = "CONFIG SET cache-databases \"\" maxmemory-policy allkeys-lru delivery-except lock timeout 9";
    assert_eq!(writer.call(all).unwrap(), Reply::ok());
    cluster.kill_9(followers[0]);
    cluster.restart(followers[0]);
    cluster.answering(followers[0]);
    let texts = wait_for("the policy", SOON, || {
        let reply = cluster.call(followers[0], "CONFIG GET maxmemory-policy delivery-except port");
        reply.code().is_none().then(|| reply.into_texts())
    });
    assert_eq!(
        texts[..4],
        ["delivery-except", "lock", "maxmemory-policy", "allkeys-lru"]
    );

    [leader, followers[1]]
        .into_iter()
        .for_each(|node| cluster.kill_9(node));
    // The first requests wait for a quorum, and the later ones know that there is none.
    for (name, value) in [
        ("maxmemory", "1073741824"),
        ("maxmemory-policy", "allkeys-lru"),
        ("stream-node-max-entries", "7"),
        ("databases", "20"),
        ("notify-keyspace-events timeout", "xE"),
    ] {
        assert_eq!(setting(&cluster, followers[0], name), value);
    }
    assert_eq!(setting(&cluster, followers[0], "maxmem*"), "1073741824");
    let texts = cluster.call(followers[0], "CONFIG GET *").into_texts();
    assert!(texts.chunks(2).any(|pair| pair == ["delivery", "at-most-once"]));

    // A node without a state must not report the default.
    cluster.kill_9(followers[0]);
    cluster.restart(followers[0]);
    cluster.answering(followers[0]);
    let reply = cluster.call(followers[0], "CONFIG GET maxmemory-policy");
    assert_eq!(reply.code(), Some("CLUSTERDOWN"));
}

#[test]
fn the_configuration_applies_when_it_changes() {
    let keys = format!("{AT_LEAST_ONCE}\ndelivery_except = [\"sem:*\", \"{{a}}\"]");
    let mut cluster = Cluster::builder(1).set("cluster", &keys).start();
    let values = |cluster: &Cluster| ["delivery", "delivery-except"].map(|name| setting(cluster, 1, name));
    assert_eq!(values(&cluster), ["at-least-once", "sem:* {a}"]);
    assert_eq!(cluster.call(1, "CONFIG SET delivery-except lock"), Reply::ok());
    for (from, to, expected) in [("sem", "sem", "lock"), ("sem:*", "token", "token {a}")] {
        cluster.kill_9(1);
        cluster.reconfigure(1, from, to);
        cluster.restart(1);
        cluster.leader();
        assert_eq!(values(&cluster), ["at-least-once", expected]);
    }
}

#[test]
fn clients_that_give_up_on_a_frozen_node_take_no_job() {
    let mut cluster = Cluster::builder(3).steady().start();
    cluster.await_level(FeatureLevel::LATEST.0);
    let node = cluster.follower();
    assert_eq!(cluster.call(node, "RPUSH q a b c d e"), Reply::Integer(5));
    cluster.caught_up(node);
    let workers = [0; 5].map(|_| cluster.client(node));
    cluster.stop(node);
    for mut worker in workers {
        worker.send("BLPOP q 0").unwrap();
        worker.close();
    }
    cluster.cont(node);
    wait_until("the jobs to return", SOON, || {
        let stats = cluster.call(node, "INFO stats").into_texts();
        let has = |line: &str| stats.iter().any(|own| own == line);
        let is_settled = has("unconfirmed_pops:0") && !has("redelivered_elements:0");
        let length = cluster.call(node, "LLEN q");
        (is_settled && length == Reply::Integer(5))
            .then_some(())
            .ok_or(length)
    });
}

/// Linux delays the acknowledgement of a reply, so that of a closing client is often overtaken by its reset.
#[test]
fn a_client_that_reads_its_job_and_resets_the_connection_keeps_it() {
    let cluster = Cluster::start(1);
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    let direct = cluster.addresses()[0];
    for (address, wait_ms) in [
        (direct, 0),
        (direct, 400),
        (proxy.address, 0),
        (proxy.address, 400),
    ] {
        for _ in 0..3 {
            let mut socket = TcpStream::connect(address).unwrap();
            socket.set_read_timeout(Some(SOON)).unwrap();
            for _ in 0..20 {
                socket.write_all(b"PING\n").unwrap();
                socket.read_exact(&mut [0; b"+PONG\r\n".len()]).unwrap();
            }
            socket.write_all(b"BRPOP q 0\n").unwrap();
            let_pass(Duration::from_millis(wait_ms));
            assert_eq!(cluster.call(1, "RPUSH q job"), Reply::Integer(1));
            socket
                .read_exact(&mut [0; b"*2\r\n+q\r\n+job\r\n".len()])
                .unwrap();
            SockRef::from(&socket).set_linger(Some(Duration::ZERO)).unwrap();
        }
    }
    let stats = || cluster.call(1, "INFO stats").into_texts();
    wait_for("the confirmations", SOON, || {
        stats().contains(&"unconfirmed_pops:0".into()).then_some(())
    });
    assert!(stats().contains(&"redelivered_elements:0".into()));
}

#[test]
#[ignore = "slow"]
fn workers_get_every_job_although_the_leader_is_killed() {
    const JOBS: usize = 5000;
    let mut cluster = Cluster::start(3);
    let fill = format!("EVAL \"for i = 1, {JOBS} do redis.call('LPUSH', 'q', i) end\" 0");
    assert_eq!(cluster.call(1, &fill), Reply::Nothing);
    let (addresses, done) = (cluster.addresses(), Mutex::new(BTreeSet::new()));
    let workers = Vec::from_iter((0..10).map(|worker| Mutex::new(Roaming::new(&addresses, worker))));
    let work = |worker: usize| {
        if let Some(reply @ Reply::List(_)) = workers[worker].lock().unwrap().call("BRPOP q 1") {
            done.lock().unwrap().extend(reply.into_texts().pop());
        }
    };
    let count = || done.lock().unwrap().len();
    meanwhile(10, work, || {
        for _ in 0..3 {
            let before = count();
            wait_for("progress", SOON, || {
                (count() >= JOBS.min(before + 200)).then_some(())
            });
            let leader = cluster.leader();
            cluster.kill_9(leader);
            let_pass(Duration::from_millis(100));
            cluster.restart(leader);
        }
        wait_until("all jobs", 3 * SOON, || {
            (count() == JOBS).then_some(()).ok_or_else(count)
        });
    });
}
