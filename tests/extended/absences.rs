//! A node that returns undoes no newer write.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use support::client::Reply;
use support::cluster::{Builder, Cluster};
use support::wait::{SOON, let_pass, wait_for};
use support::workload::put_eventually;

use crate::hangups::encode;

const ABSENCE: Duration = Duration::from_millis(2500);

#[derive(Clone, Copy, PartialEq)]
enum Caller {
    Closes,
    HalfCloses,
    Waits,
    /// It connects during the absence, and closes.
    Arrives,
    /// It uses the line protocol, and closes.
    Types,
    /// It sends its requests 20,000 times, which leaves its close in its own kernel.
    Floods,
}

/// What a client sends to a frozen node, and whether that takes effect after the others have gone on. `@` is its key.
///
/// The comments tell whether it does on Valkey with Sentinel, which discards all writes of a demoted primary, on 0.1.5
/// and on 0.1.6.
const CALLS: [(Caller, &str, bool); 13] = [
    (Caller::Closes, "SET @ old", false),            // no, yes, yes
    (Caller::HalfCloses, "SET @ old", false),        // no, yes, yes
    (Caller::Arrives, "SET @ old", false),           // no, yes, yes
    (Caller::Floods, "SET @ old", false),            // no, yes, yes
    (Caller::Closes, "DEL @", false),                // no, yes, yes
    (Caller::Closes, "SET @ old;QUIT", false),       // no, yes, yes
    (Caller::HalfCloses, "PING;SET @ old", false),   // no, yes, yes
    (Caller::Closes, "MULTI;SET @ old;EXEC", false), // no, yes, yes
    (Caller::Closes, "EVAL redis.call('DEL',KEYS[1]) 1 @", false), // no, yes, yes
    (Caller::Waits, "SET @ old", true),              // no, yes, yes
    (Caller::Waits, "MULTI;SET @ old;EXEC", true),   // no, yes, yes
    (Caller::Types, "SET @ old", true),              // no, yes, yes
    (Caller::Closes, "CLIENT REPLY OFF;SET @ old", true), // no, yes, yes
];

fn start(builder: Builder) -> Cluster {
    let cluster = builder.start();
    cluster.whole();
    cluster
}

fn read_line(stream: &TcpStream) -> String {
    stream.set_read_timeout(Some(SOON)).unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

/// A connection that the node has accepted.
fn connect(cluster: &Cluster, id: u64) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.client_address(id)).unwrap();
    stream.write_all(encode("PING").as_bytes()).unwrap();
    assert_eq!(read_line(&stream), "+PONG");
    stream
}

fn send_and_half_close(mut stream: &TcpStream, request: &str) {
    stream.write_all(encode(request).as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
}

fn metric(cluster: &Cluster, id: u64, name: &str) -> usize {
    let (page, name) = (cluster.http(id, "/metrics"), format!("raftline_{name} "));
    page.lines()
        .find_map(|line| line.strip_prefix(&name)?.parse().ok())
        .unwrap()
}

fn freeze_one(choose: fn(&Cluster) -> u64) {
    let mut cluster = start(Cluster::builder(3));
    let (frozen, mut open) = (choose(&cluster), Vec::new());
    let streams = CALLS.map(|(caller, ..)| (caller != Caller::Arrives).then(|| connect(&cluster, frozen)));
    cluster.stop(frozen);
    for (row, (stream, (caller, requests, _))) in streams.into_iter().zip(CALLS).enumerate() {
        let mut stream =
            stream.unwrap_or_else(|| TcpStream::connect(cluster.client_address(frozen)).unwrap());
        let requests = requests.replace('@', &format!("k{row}"));
        let bytes = match caller {
            Caller::Types => requests + "\n",
            Caller::Floods => encode(&requests).repeat(20_000),
            _ => requests.split(';').map(encode).collect(),
        };
        // A flood ends where the kernel's buffers do.
        stream.set_nonblocking(true).unwrap();
        assert!(stream.write_all(bytes.as_bytes()).is_ok() || caller == Caller::Floods);
        stream.set_nonblocking(false).unwrap();
        if caller == Caller::HalfCloses {
            stream.shutdown(Shutdown::Write).unwrap();
        }
        open.extend(matches!(caller, Caller::HalfCloses | Caller::Waits).then_some(stream));
    }
    let mut other = cluster.client(cluster.leader_among(&cluster.ids_without(frozen)));
    (0..CALLS.len()).for_each(|row| put_eventually(&mut other, &format!("SET k{row} new")));
    let_pass(ABSENCE);
    cluster.cont(frozen);
    let mut applied = || {
        Vec::from_iter(
            (0..CALLS.len()).map(|row| other.call(&format!("GET k{row}")).unwrap() != Reply::text("new")),
        )
    };
    let expected = CALLS.map(|(.., is_applied)| is_applied);
    wait_for("the writes that stay valid", SOON, || {
        applied()
            .into_iter()
            .zip(expected)
            .all(|(is, must)| is || !must)
            .then_some(())
    });
    let reply = read_line(&open[0]);
    drop(open);
    wait_for("the connections to end", SOON, || {
        (metric(&cluster, frozen, "client_connections") == 0).then_some(())
    });
    let netcat = TcpStream::connect(cluster.client_address(frozen)).unwrap();
    send_and_half_close(&netcat, "SET netcat 1");
    assert_eq!(read_line(&netcat), "+OK");
    assert_eq!(applied(), expected);
    assert!(
        reply.starts_with("-TRYAGAIN this write may have waited"),
        "{reply}"
    );
    let rejected = expected.iter().filter(|is_applied| !**is_applied).count();
    assert!(metric(&cluster, frozen, "client_abandoned_writes_total") >= rejected);
}

#[test]
fn a_frozen_leader_rejects_the_writes_of_clients_that_have_closed() {
    freeze_one(Cluster::leader);
}

#[test]
#[ignore = "slow"]
fn a_frozen_follower_rejects_them_too() {
    freeze_one(Cluster::follower);
}

/// 0.1.5 and 0.1.6 do the same, and so does a single Valkey.
fn assert_write_outlasts_freeze(builder: Builder, frozen: &[u64]) {
    let mut cluster = start(builder);
    let stream = connect(&cluster, 1);
    frozen.iter().for_each(|id| cluster.stop(*id));
    send_and_half_close(&stream, "INCR n");
    let_pass(ABSENCE);
    frozen.iter().for_each(|id| cluster.cont(*id));
    assert_eq!(read_line(&stream), ":1");
}

#[test]
#[ignore = "slow"]
fn a_freeze_of_all_nodes_loses_no_write() {
    assert_write_outlasts_freeze(Cluster::builder(1), &[1]);
    assert_write_outlasts_freeze(Cluster::builder(3), &[1, 2, 3]);
}

#[test]
fn a_setting_keeps_abandoned_writes() {
    assert_write_outlasts_freeze(
        Cluster::builder(3).set("limits", "run_abandoned_writes = true"),
        &[1],
    );
}

#[test]
#[ignore = "slow"]
fn a_forwarded_write_expires_in_a_partition() {
    let cluster = start(Cluster::builder(3).proxied().steady());
    let (leader, follower) = (cluster.leader(), cluster.follower());
    put_eventually(&mut cluster.client(follower), "SET k 0");
    cluster
        .proxy()
        .set_cut(follower, cluster.ids_without(follower), true);
    assert_eq!(cluster.call(follower, "SET k 1").code(), Some("UNKNOWNRESULT"));
    assert_eq!(cluster.call(leader, "SET k 3"), Reply::ok());
    let_pass(Duration::from_millis(500));
    cluster.proxy().mend_all();
    put_eventually(&mut cluster.client(follower), "SET later 1");
    assert_eq!(cluster.call(leader, "GET k"), Reply::text("3"));
}
