//! `raftline proxy` on real sockets. The simulation has the races between links and leaders.

mod discovery;
mod failovers;
mod large_values;
mod process;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use support::client::{Client, Reply};
use support::cluster::{Cluster, Host};
use support::sidecar::Sidecar;
use support::transcript;
use support::wait::{SOON, wait_for};

use crate::backup::tool;
use crate::tls::Authority;

fn proxy_of(cluster: &Cluster) -> Sidecar {
    Sidecar::start(&cluster.addresses(), &[]).ready()
}

#[track_caller]
fn expect(client: &mut Client, request: &str, reply: Reply) {
    assert_eq!(client.call(request).unwrap(), reply, "{request}");
}

/// Sends all input before it reads, as netcat and most pipelines do.
fn exchange(address: SocketAddr, input: &[u8]) -> Vec<u8> {
    let (mut stream, mut output) = (TcpStream::connect(address).unwrap(), Vec::new());
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream.set_write_timeout(Some(SOON)).unwrap();
    stream.write_all(input).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut output).unwrap();
    output
}

fn await_waiter(client: &mut Client) {
    wait_for("a waiter", SOON, || {
        format!("{:?}", client.call("INFO clients"))
            .contains("blocked_clients:1")
            .then_some(())
    });
}

/// Removes the requests that a standalone server does not have, and their replies.
fn without_discovery(transcript: &str) -> String {
    let mut is_kept = true;
    let keep = |line: &str| {
        if !line.starts_with('<') {
            is_kept = !line.contains("SENTINEL");
        }
        format!("{}\n", if is_kept { line } else { "" })
    };
    transcript.lines().map(keep).collect()
}

#[test]
fn the_transcripts_pass_through_a_proxy() {
    let cluster = Cluster::builder(2).like_the_manual().start().flushed();
    let proxy = proxy_of(&cluster);
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/transcripts")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            let (name, text) = (
                path.file_name().unwrap().to_str().unwrap(),
                fs::read_to_string(&path).unwrap(),
            );
            assert_eq!(cluster.call(1, "FLUSHALL"), Reply::ok());
            transcript::play(name, &without_discovery(&text), || {
                TcpStream::connect(proxy.address).unwrap()
            });
        }
    }
    assert_eq!(
        proxy.client().call("SENTINEL MASTERS").unwrap().code(),
        Some("ERR")
    );
}

#[test]
fn a_pipeline_may_be_sent_whole_before_any_reply_is_read() {
    let cluster = Cluster::start(1);
    let (proxy, value) = (proxy_of(&cluster), "v".repeat(20_000));
    let input = format!("SET k {value}\nGET k\nINCR n\n").repeat(1000);
    let expected = String::from_iter((1..=1000).map(|n| format!("+OK\r\n+{value}\r\n:{n}\r\n")));
    assert!(exchange(proxy.address, input.as_bytes()) == expected.as_bytes());
    proxy.await_page("/metrics", "raftline_proxy_buffered_bytes 0\n");
}

#[test]
fn requests_wait_for_a_cluster_that_starts_later_and_uses_tls() {
    let (mut cluster, authority) = (Cluster::start(1), Authority::new());
    let files = authority.files_for(cluster.client_address(1).ip().to_string());
    cluster.terminate(1);
    cluster.reconfigure(
        1,
        "[cluster]",
        &format!("[tls]\nclient = {{ {files} }}\n[cluster]"),
    );
    let proxy = Sidecar::start(&cluster.addresses(), &["--ca", &authority.path("ca.pem")]);
    proxy.await_page("/readyz", "reaches no node");
    let mut client = proxy.client();
    client.send("INCR n").unwrap();
    cluster.restart(1);
    assert_eq!(client.receive().unwrap(), Reply::Integer(1));

    let plain = Sidecar::start(&cluster.addresses(), &[]);
    wait_for("the reason", SOON, || {
        plain.log().contains("requires TLS").then_some(())
    });
}

#[test]
fn a_proxy_says_that_it_cannot_use_a_shard() {
    let shard = Cluster::builder(1).set("shard", "slots = \"0-99\"").start();
    Sidecar::start(&shard.addresses(), &[]).await_page("/readyz", "has shards");
}

#[test]
fn listening_beyond_loopback_needs_a_flag() {
    let node = Host::reserve().address(0).to_string();
    let (code, output) = tool(&["proxy", "--listen", "0.0.0.0:0", "--addr", &node]);
    assert!(
        code == Some(2) && output.contains("--allow-remote-clients"),
        "{output}"
    );
}

#[test]
fn a_proxy_limits_its_clients_and_cancels_their_waits_when_it_stops() {
    let cluster = Cluster::start(1);
    let mut proxy = Sidecar::start(&cluster.addresses(), &["--max-clients", "1"]).ready();
    let (mut worker, mut direct) = (proxy.client(), cluster.client(1));
    worker.send("BLPOP jobs 0").unwrap();
    await_waiter(&mut direct);
    assert_eq!(proxy.client().receive().unwrap().code(), Some("ERR"));
    proxy.stop_now();
    assert!(proxy.ended().success());
    expect(&mut direct, "RPUSH jobs first", Reply::Integer(1));
    expect(&mut direct, "LLEN jobs", Reply::Integer(1));
}

#[test]
fn a_proxy_that_stops_delivers_the_reply_to_each_write_that_has_run() {
    let cluster = Cluster::start(1);
    let proxy = proxy_of(&cluster);
    let stream = TcpStream::connect(proxy.address).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let mut replies = 0;
    (&stream).write_all("INCR n\n".repeat(200).as_bytes()).unwrap();
    // The client sends until the end, so that the proxy has unread input when it closes.
    for line in BufReader::new(&stream).lines() {
        replies += 1;
        assert_eq!(line.unwrap(), format!(":{replies}"));
        let _ = (&stream).write_all(b"INCR n\n");
        if replies == 300 {
            proxy.stop_now();
        }
    }
    assert!(replies >= 300);
    assert_eq!(cluster.call(1, "GET n"), Reply::text(replies.to_string()));
}

#[test]
fn a_node_closes_a_link_with_a_bad_frame() {
    let cluster = Cluster::start(1);
    for frame in [
        &b"\xff\xff\xff\xff"[..],
        b"\0\0\0\0",
        b"\0\0\0\x02\xff\xff",
        b"\0\0\0\x02\x12\0",
        b"\0\0",
    ] {
        assert_eq!(
            exchange(cluster.client_address(1), &[b"\0link 1\n", frame].concat()),
            b""
        );
    }
    assert_eq!(cluster.call(1, "PING"), Reply::text("PONG"));
}
