//! What may hold a real process up.

use std::fs;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use support::client::Reply;
use support::cluster::Cluster;
use support::disk::PausedDisk;
use support::membership::wait_for_page;
use support::wait::{SOON, let_pass, wait_for};
use support::workload::{Writers, meanwhile};

use crate::hangups::{encode, send};

pub(crate) fn pause_all(cluster: &Cluster) -> Option<Vec<PausedDisk>> {
    cluster
        .ids()
        .iter()
        .map(|id| PausedDisk::of(cluster.pid(*id)))
        .collect()
}

/// Fills the list `q`, and returns it once it is on the node's disk.
fn fill_queue(cluster: &Cluster) -> Reply {
    wait_for("lists", SOON, || {
        (cluster.call(1, "RPUSH q a b c") == Reply::Integer(3)).then_some(())
    });
    cluster.call(1, "LRANGE q 0 -1")
}

#[test]
fn writes_wait_for_paused_disks_and_reads_continue() {
    let cluster = Cluster::builder(3).steady().start();
    let (queue, leader) = (fill_queue(&cluster), cluster.leader());
    let Some(paused) = pause_all(&cluster) else { return };
    let mut writers = Vec::new();
    for id in [1, 2, 3, 1, 2, 3] {
        let mut writer = cluster.client(id);
        writer.send("SET k v").unwrap();
        writers.push(writer);
        let_pass(Duration::from_secs(1));
        assert_eq!(cluster.call(id, "LRANGE q 0 -1"), queue);
    }
    assert_eq!(cluster.leader(), leader);
    drop(paused);
    for mut writer in writers {
        assert_eq!(writer.receive().unwrap(), Reply::ok());
    }
}

/// Like redis-py, the client waits for a while, closes its connection, and sends the write again on another.
fn resend_during_a_stall(nodes: u64) {
    let cluster = Cluster::builder(nodes)
        .set("raft", "disk_stall_timeout = \"1m\"")
        .start();
    fill_queue(&cluster);
    let node = if nodes == 1 { 1 } else { cluster.follower() };
    let Some(paused) = pause_all(&cluster) else { return };
    for _ in 0..3 {
        let mut impatient = cluster.client(node);
        send(&mut impatient, &["INCR resent"]);
        let_pass(Duration::from_millis(1500));
        // A resend that the node reads before the close may add a copy.
        drop(impatient);
        let_pass(Duration::from_millis(200));
    }
    let mut netcat = TcpStream::connect(cluster.client_address(node)).unwrap();
    netcat.write_all(encode("INCR netcat").as_bytes()).unwrap();
    netcat.shutdown(Shutdown::Write).unwrap();
    let mut last = cluster.client(node);
    send(&mut last, &["INCR resent"]);
    let_pass(Duration::from_millis(300));
    drop(paused);
    assert_eq!(last.receive().unwrap(), Reply::Integer(2));
    assert_eq!(io::read_to_string(netcat).unwrap(), ":1\r\n");
}

#[test]
fn a_resent_write_counts_twice_on_a_stalled_node_and_that_of_netcat_once() {
    resend_during_a_stall(1);
}

#[test]
fn a_resent_write_counts_twice_on_a_follower_of_a_stalled_cluster() {
    resend_during_a_stall(3);
}

/// Each comment has the results of Redis with `appendfsync always`, 0.1.5 and 0.1.6. Redis repeats less for a
/// library that waits for a handshake on each new connection.
#[test]
fn a_stall_holds_back_only_resends() {
    const PIPELINE: usize = 3000;
    let cluster = Cluster::start(1);
    fill_queue(&cluster);
    let open = |requests: &str| {
        let mut stream = TcpStream::connect(cluster.client_address(1)).unwrap();
        stream.write_all(requests.as_bytes()).unwrap();
        stream
    };
    let half_close = |stream: &TcpStream| stream.shutdown(Shutdown::Write).unwrap();
    let resent = [encode("INCR single"), encode("INCR pipelined").repeat(PIPELINE)];
    let renew = |ms: u64| format!("EVAL redis.call(ARGV[1],KEYS[1],ARGV[2]) 1 lock PEXPIRE {ms}");
    assert_eq!(cluster.call(1, "SET lock mine"), Reply::ok());
    assert_eq!(cluster.call(1, &renew(6000)), Reply::Nothing);
    let Some(paused) = pause_all(&cluster) else { return };
    let mut streams = Vec::new();
    for round in 0..4 {
        if round == 1 {
            let_pass(Duration::from_millis(200));
            streams.push(open(&[renew(600_000).as_str(), "QUIT"].map(encode).concat()));
        }
        let pushes: String = (0..3)
            .map(|n| encode(&format!("RPUSH pushed {round}.{n}")))
            .collect();
        let attempts = [&resent[0], &resent[1], &pushes].map(|requests| open(requests));
        let_pass(Duration::from_millis(1700));
        attempts.iter().for_each(half_close);
        streams.extend(attempts);
        let_pass(Duration::from_millis(100));
    }
    let last = resent.map(|requests| open(&(requests + &encode("QUIT"))));
    drop(paused);
    for stream in streams.into_iter().chain(last) {
        io::read_to_string(stream).unwrap();
    }
    let results = [
        ("GET lock", Reply::text("mine")),                          // nil, mine, nil
        ("LLEN pushed", Reply::Integer(12)),                        // 12, 12, 3
        ("GET single", Reply::text("2")),                           // 5, 5, 2
        ("GET pipelined", Reply::text((2 * PIPELINE).to_string())), // 15000, 15000, 15000
    ];
    assert_eq!(
        results.clone().map(|(read, _)| (read, cluster.call(1, read))),
        results
    );
}

#[test]
fn an_explicit_timeout_applies_to_a_paused_disk_and_the_pop_returns() {
    let cluster = Cluster::builder(1)
        .set("limits", "request_timeout = \"4s\"")
        .start();
    let queue = fill_queue(&cluster);
    let Some(paused) = pause_all(&cluster) else { return };
    assert_eq!(cluster.call(1, "RPOP q 2").code(), Some("UNKNOWNRESULT"));
    drop(paused);
    await_return(&cluster, &queue);
}

fn await_return(cluster: &Cluster, queue: &Reply) {
    // This follows the pops in the log.
    assert_eq!(cluster.call(1, "SET k v"), Reply::ok());
    wait_for("the elements to return", SOON, || {
        (cluster.call(1, "LRANGE q 0 -1") == *queue).then_some(())
    });
}

#[test]
fn a_pop_returns_if_its_client_leaves_before_the_reply() {
    let cluster = Cluster::start(1);
    let queue = fill_queue(&cluster);
    for pops in ["LPOP q\nLPOP q", "BRPOP q 0"] {
        for is_killed in [false, true] {
            let Some(paused) = pause_all(&cluster) else { return };
            let mut client = cluster.client(1);
            let Reply::Integer(id) = client.call(&format!("CLIENT ID\n{pops}")).unwrap() else {
                panic!("no ID")
            };
            let_pass(Duration::from_millis(500));
            match is_killed {
                true => assert_eq!(
                    cluster.call(1, &format!("CLIENT KILL ID {id}")),
                    Reply::Integer(1)
                ),
                false => client.close(),
            }
            assert_eq!(cluster.call(1, "LLEN q"), Reply::Integer(3));
            drop(paused);
            await_return(&cluster, &queue);
        }
    }
}

#[test]
fn an_unsent_pop_that_commits_during_a_stop_returns() {
    let mut cluster = Cluster::builder(3).steady().start();
    let (queue, node) = (fill_queue(&cluster), cluster.follower());
    let Some(paused) = pause_all(&cluster) else { return };
    let mut client = cluster.client(node);
    client.call("PING\nLPOP q").unwrap();
    let_pass(Duration::from_millis(500));
    client.close();
    let_pass(Duration::from_millis(100));
    cluster.begin_to_terminate(node);
    wait_for("the port to close", SOON, || {
        TcpStream::connect(cluster.client_address(node)).err()
    });
    drop(paused);
    assert!(cluster.ended(node).success());
    cluster.restart(node);
    cluster.whole();
    await_return(&cluster, &queue);
}

#[test]
fn a_stop_succeeds_although_a_client_and_then_the_node_wait_for_the_disk() {
    let mut cluster = Cluster::start(1);
    fill_queue(&cluster);
    let Some(paused) = pause_all(&cluster) else { return };
    let mut client = cluster.client(1);
    client.call("PING\nSET k v").unwrap();
    cluster.begin_to_terminate(1);
    // Longer than a stop may take.
    let_pass(Duration::from_secs(5));
    drop(paused);
    assert!(cluster.ended(1).success());
}

#[test]
fn a_pop_stays_if_its_client_closes_only_its_sending_half_or_wants_no_reply() {
    let cluster = Cluster::start(1);
    fill_queue(&cluster);
    let Some(paused) = pause_all(&cluster) else { return };
    let mut reader = TcpStream::connect(cluster.client_address(1)).unwrap();
    reader.write_all(b"LPOP q\n").unwrap();
    reader.shutdown(Shutdown::Write).unwrap();
    cluster.client(1).call("PING\nCLIENT REPLY OFF\nRPOP q").unwrap();
    let_pass(Duration::from_millis(500));
    drop(paused);
    assert_eq!(io::read_to_string(reader).unwrap(), "+a\r\n");
    let_pass(Duration::from_secs(1));
    assert_eq!(cluster.call(1, "SET k v"), Reply::ok());
    assert_eq!(cluster.call(1, "LRANGE q 0 -1").into_texts(), ["b"]);
}

#[test]
fn a_pause_of_the_process_does_not_count_as_idle_time() {
    let mut cluster = Cluster::builder(1).set("limits", "idle_timeout = \"3s\"").start();
    let mut client = cluster.client(1);
    assert_eq!(client.call("SET k v").unwrap(), Reply::ok());
    cluster.stop(1);
    let_pass(Duration::from_millis(3200));
    cluster.cont(1);
    // The timers have run once another client is served.
    assert_eq!(cluster.call(1, "PING"), Reply::text("PONG"));
    assert_eq!(client.call("GET k").unwrap(), Reply::text("v"));
}

#[test]
fn no_write_waits_for_the_sync_of_the_end_mark() {
    let cluster = Cluster::start(1);
    fill_queue(&cluster);
    let mark = cluster.data_folder(1).join("log/end-mark.tmp");
    let Some(_paused) = PausedDisk::for_file(cluster.pid(1), &mark) else {
        return;
    };
    // The mark is synced every two seconds.
    let end = Instant::now() + Duration::from_secs(3);
    while Instant::now() < end {
        assert_eq!(cluster.call(1, "SET k v"), Reply::ok());
        let_pass(Duration::from_millis(100));
    }
}

/// The others do not wait for it, and it says what is wrong; when the disk goes on it follows.
#[test]
fn trap_3_28_a_leader_whose_disk_hangs_is_replaced() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let others = cluster.ids_without(leader);
    let Some(hung) = PausedDisk::of(cluster.pid(leader)) else {
        return;
    };
    let addresses: Vec<_> = others.iter().map(|id| cluster.client_address(*id)).collect();
    let writers = Writers::new(&addresses, 2);
    meanwhile(
        2,
        |n| writers.write(n),
        || {
            wait_for("another leader", SOON, || {
                let status = cluster.status(others[0])?;
                status.leader.filter(|now| *now != leader)
            });
            writers.wait_for_more(50);
            wait_for_page(&cluster, leader, "a disk write has been pending");
            drop(hung);
            writers.wait_for_more(50);
        },
    );
    cluster.caught_up(leader);
    writers.assert_all_there(&cluster, leader);
    wait_for("the stall and the recovery in the flight recorder", SOON, || {
        let events = cluster.call(leader, "RAFT EVENTS 512").into_texts().concat();
        events.split_once("[disk_stalled]")?.1.find("[disk_recovered]")
    });
}

/// Each time that the kernel's table of descriptors had to grow, the whole node stood still for 10 to 30 ms.
#[test]
fn the_descriptor_table_is_preallocated_for_all_clients() {
    let cluster = Cluster::builder(1).set("limits", "max_connections = 400").start();
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(cluster.leader()))).unwrap();
    let room = status.lines().find_map(|line| line.strip_prefix("FDSize:"));
    let room: u64 = room.unwrap().trim().parse().unwrap();
    assert!(room > 400, "{room}");
}

#[test]
fn a_pause_of_the_process_fails_no_write() {
    let mut cluster = Cluster::start(1);
    let (clients, count) = ([0; 6].map(|_| Mutex::new(cluster.client(1))), AtomicU64::new(0));
    let write = |client: usize| {
        let mut client = clients[client].lock().unwrap();
        client.send(&["INCR n"; 8].join("\n")).unwrap();
        (0..8).for_each(|_| assert_eq!(client.receive().unwrap().code(), None));
        count.fetch_add(1, Ordering::Relaxed);
    };
    let await_writes = || {
        let wanted = count.load(Ordering::Relaxed) + 30;
        wait_for("writes", SOON, || {
            (count.load(Ordering::Relaxed) >= wanted).then_some(())
        });
    };
    meanwhile(6, write, || {
        await_writes();
        cluster.stop(1);
        let_pass(Duration::from_millis(4200));
        cluster.cont(1);
        await_writes();
    });
}
