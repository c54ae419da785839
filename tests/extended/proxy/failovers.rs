//! What the clients of a proxy keep when their leader fails.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;
use std::time::Instant;

use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::process::raise_file_limit;
use support::proxy::Proxy;
use support::resp::{self, Connection};
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for};

use super::{await_waiter, expect, proxy_of};
use crate::tls::Authority;
use crate::users::ADMINISTRATOR;

#[test]
fn pipelines_jobs_and_messages_arrive_once_through_each_fault() {
    static ROUNDS: AtomicI64 = AtomicI64::new(0);
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let mut cluster = Cluster::start(3);
    // It learns the other members.
    let proxy = Sidecar::start(&[cluster.client_address(cluster.follower())], &[]).ready();
    let [mut producer, mut worker, mut subscriber] = [(); 3].map(|()| proxy.client());
    subscriber.call("SUBSCRIBE news").unwrap();
    expect(&mut producer, "SET n 0", Reply::ok());
    let clients = thread::spawn(move || {
        for n in (1..).take_while(|_| !IS_OVER.load(SeqCst)) {
            worker.send("BLPOP jobs 0").unwrap();
            producer
                .send(&format!("GET n\nINCR n\nRPUSH jobs {n}\nPUBLISH news {n}"))
                .unwrap();
            let [before, after, length, receivers] = [(); 4].map(|()| producer.receive().unwrap());
            assert_eq!(
                [before, after, length],
                [
                    Reply::text((n - 1).to_string()),
                    Reply::Integer(n),
                    Reply::Integer(1)
                ]
            );
            assert!(matches!(receivers, Reply::Integer(0 | 1)), "{receivers:?}");
            assert_eq!(worker.receive().unwrap().into_texts(), ["jobs", &n.to_string()]);
            let message = ["message", "news", &n.to_string()].map(Reply::text);
            assert_eq!(subscriber.receive().unwrap(), Reply::Event(message.into()));
            ROUNDS.store(n, SeqCst);
        }
    });
    let progress = || {
        let before = ROUNDS.load(SeqCst);
        wait_for("progress", SOON, || {
            (ROUNDS.load(SeqCst) > before + 10 || clients.is_finished()).then_some(())
        });
    };
    type Action = fn(&mut Cluster, u64);
    let faults: [(Action, Action); 3] = [
        (Cluster::kill_9, Cluster::restart),
        (Cluster::stop, Cluster::cont),
        (|cluster, id| _ = cluster.terminate(id), Cluster::restart),
    ];
    for (strike, repair) in faults {
        progress();
        let leader = cluster.leader();
        strike(&mut cluster, leader);
        progress();
        repair(&mut cluster, leader);
        cluster.caught_up(leader);
    }
    IS_OVER.store(true, SeqCst);
    clients.join().unwrap();
    assert!(proxy.log().contains("moving to the leader"));
}

#[test]
fn a_restarted_node_has_the_replies_and_messages_of_its_log() {
    let (mut cluster, relay) = (
        Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start(),
        Host::reserve().address(0),
    );
    let mut direct = cluster.client(1);
    expect(&mut direct, "AUTH root", Reply::ok());
    // Without ROLE and CLUSTER, the proxy knows only the way through the relay.
    expect(
        &mut direct,
        "ACL SETUSER app on >secret ~* &* +@all -role -cluster",
        Reply::ok(),
    );
    let network = Proxy::for_any_protocol(&[(1, relay, cluster.client_address(1))]);
    let proxy = Sidecar::start(&[relay], &[]).ready();
    let [mut worker, mut subscriber] = [(); 2].map(|()| proxy.client());
    for client in [&mut worker, &mut subscriber] {
        expect(client, "AUTH app secret", Reply::ok());
    }
    subscriber.call("SUBSCRIBE news").unwrap();
    worker.send("BLPOP jobs 0").unwrap();
    await_waiter(&mut direct);
    network.set_cut(0, [1], true);
    expect(&mut direct, "RPUSH jobs first second", Reply::Integer(2));
    expect(&mut direct, "PUBLISH news hello", Reply::Integer(1));
    cluster.kill_9(1);
    network.reset(0, 1);
    cluster.restart(1);
    network.mend_all();
    assert_eq!(worker.receive().unwrap().into_texts(), ["jobs", "first"]);
    expect(&mut worker, "LLEN jobs", Reply::Integer(1));
    assert_eq!(
        subscriber.receive().unwrap(),
        Reply::Event(["message", "news", "hello"].map(Reply::text).into())
    );
}

#[test]
fn a_subscriber_that_is_megabytes_behind_resumes_without_reading() {
    let cluster = Cluster::builder(2).steady().start();
    let proxy = proxy_of(&cluster);
    let (mut subscriber, mut publisher) = (proxy.client(), cluster.client(1));
    subscriber.call("SUBSCRIBE news").unwrap();
    let payload = |n: usize| format!("{n:050000}");
    for n in 0..120 {
        assert_eq!(
            publisher
                .call(&format!("PUBLISH news {}", payload(n)))
                .unwrap()
                .code(),
            None
        );
    }
    for round in 0..3 {
        cluster.make_leader(cluster.follower());
        proxy.await_page("/metrics", &format!("resumptions_total {}\n", round + 1));
        for n in 40 * round..40 * (round + 1) {
            let message = ["message", "news", &payload(n)].map(Reply::text);
            assert!(
                subscriber.receive().unwrap() == Reply::Event(message.into()),
                "{n}"
            );
        }
    }
}

#[test]
fn a_login_resumes_only_with_a_valid_password() {
    let mut cluster = Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start();
    let proxy = proxy_of(&cluster);
    let [mut admin, mut app, mut anonymous] = [(); 3].map(|()| proxy.client());
    expect(&mut admin, "AUTH root", Reply::ok());
    expect(&mut admin, "ACL SETUSER app on >old ~* +@all", Reply::ok());
    expect(&mut app, "AUTH app old", Reply::ok());
    expect(&mut admin, "ACL SETUSER app resetpass >new", Reply::ok());
    let id = admin.call("CLIENT ID").unwrap();
    cluster.kill_9(1);
    cluster.restart(1);
    expect(&mut admin, "CLIENT ID", id);
    assert_eq!(anonymous.call("GET n").unwrap().code(), Some("NOAUTH"));
    assert!(app.call("GET n").is_err());
    proxy.await_page("/metrics", "{reason=\"node\"} 1\n");
}

#[test]
fn a_failover_empties_a_clients_cache_and_closes_a_monitor() {
    let mut cluster = Cluster::start(1);
    let proxy = proxy_of(&cluster);
    let (mut cache, mut monitor) = (Connection::tcp(proxy.address).unwrap(), proxy.client());
    let mut call = |line: &str| {
        let arguments = Vec::from_iter(
            line.split_whitespace()
                .map(|word| format!("${}\r\n{word}\r\n", word.len())),
        );
        if !arguments.is_empty() {
            cache
                .send(format!("*{}\r\n{}", arguments.len(), arguments.concat()).as_bytes())
                .unwrap();
        }
        cache.receive().unwrap()
    };
    let bulk = |text: &str| resp::Reply::Bulk(b'$', text.into());
    let invalidation = |keys| resp::Reply::List(b'>', vec![bulk("invalidate"), keys]);
    for request in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        call(request);
    }
    expect(&mut monitor, "MONITOR", Reply::ok());
    cluster.kill_9(1);
    cluster.restart(1);
    assert_eq!(call(""), invalidation(resp::Reply::Null(b'_')));
    assert_eq!(call("GET k"), resp::Reply::Null(b'_'));
    assert_eq!(cluster.call(1, "SET k v"), Reply::ok());
    assert_eq!(call(""), invalidation(resp::Reply::List(b'*', vec![bulk("k")])));
    assert!(monitor.receive().is_err());
    proxy.await_page("/metrics", "{reason=\"cannot_resume\"} 1\n");
}

#[test]
#[ignore = "slow"]
fn a_thousand_tls_links_resume_at_once_without_an_election() {
    const WORKERS: usize = 1000;
    raise_file_limit();
    let authority = Authority::new();
    let tls = format!("client = {{ {} }}", authority.files());
    let mut cluster = Cluster::builder(3).alone().set("tls", &tls).start();
    let proxy = Sidecar::start(&cluster.addresses(), &["--ca", &authority.path("ca.pem")]).ready();
    let mut workers = Vec::from_iter((0..WORKERS).map(|_| proxy.client()));
    for worker in &mut workers {
        expect(worker, "PING\nBLPOP jobs 0", Reply::text("PONG"));
    }
    let (leader, term, start) = (cluster.leader(), cluster.whole().term, Instant::now());
    cluster.terminate(leader);
    proxy.await_page("/metrics", &format!("resumptions_total {WORKERS}\n"));
    println!("all links had resumed {:.2?} after SIGTERM", start.elapsed());
    let push = format!("RPUSH jobs{}", " job".repeat(WORKERS));
    expect(&mut proxy.client(), &push, Reply::Integer(WORKERS as i64));
    for worker in &mut workers {
        assert_eq!(worker.receive().unwrap().into_texts(), ["jobs", "job"]);
    }
    assert_eq!(cluster.answering(cluster.leader()).term, term + 1);
}
