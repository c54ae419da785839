//! A node that cannot serve closes the connections of Redis libraries, so that they find another one.

use std::io::{self, ErrorKind, Write};
use std::net::{Shutdown, TcpStream};

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::membership::change;
use support::wait::{SOON, wait_for};

use crate::users::await_blocked;

pub(crate) fn encode(request: &str) -> String {
    let bulks = request
        .split(' ')
        .map(|text| format!("${}\r\n{text}\r\n", text.len()));
    let bulks: Vec<String> = bulks.collect();
    format!("*{}\r\n{}", bulks.len(), bulks.concat())
}

/// Sends a request in RESP. The reply must be a single line.
fn call(client: &mut Client, request: &str) -> io::Result<Reply> {
    client.call(encode(request).trim_end_matches('\n'))
}

/// Sends a pipeline in RESP.
pub(crate) fn send(client: &mut Client, requests: &[&str]) {
    let encoded: String = requests.iter().map(|request| encode(request)).collect();
    client.send(encoded.trim_end_matches('\n')).unwrap();
}

fn library(cluster: &Cluster, node: u64) -> Client {
    let mut client = cluster.client(node);
    for request in ["CLIENT SETINFO LIB-NAME redis-py", "SET k 1"] {
        assert_eq!(call(&mut client, request).unwrap(), Reply::ok());
    }
    client
}

fn await_close(client: &mut Client, request: &str) {
    let error = wait_for("a closed connection", SOON, || call(client, request).err());
    assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{request}");
}

#[test]
fn an_isolated_leader_closes_the_connections_that_it_rejects() {
    let cluster = Cluster::builder(3).proxied().start();
    let old = cluster.leader();
    let [mut writer, mut reader, mut stale] = [(); 3].map(|()| library(&cluster, old));
    cluster.proxy().set_cut(old, cluster.ids_without(old), true);
    await_close(&mut writer, "SET k 2");
    await_close(&mut reader, "EXISTS k");
    assert_eq!(call(&mut stale, "READ stale").unwrap(), Reply::ok());
    assert_eq!(call(&mut stale, "EXISTS k").unwrap(), Reply::Integer(1));
}

/// The node must not wait for the request timeout, which here outlasts the test.
#[test]
fn an_isolated_leader_closes_the_workers_that_wait_for_it() {
    let cluster = Cluster::builder(3)
        .proxied()
        .set("limits", "request_timeout = \"10m\"")
        .start();
    let old = cluster.leader();
    let [mut blocked, mut pipelined, mut writer] = [(); 3].map(|()| library(&cluster, old));
    let mut unnamed = cluster.client(old);
    assert_eq!(cluster.call(old, "RPUSH jobs a b c"), Reply::Integer(3));
    send(&mut blocked, &["BRPOP q 0"]);
    await_blocked(&mut cluster.client(old), 1);

    cluster.proxy().set_cut(old, cluster.ids_without(old), true);
    send(&mut pipelined, &["LPOP jobs", "RPOP jobs", "PING"]);
    send(&mut unnamed, &["LPOP jobs"]);
    send(&mut writer, &["INCR n"]);
    for mut client in [blocked, pipelined, unnamed] {
        assert_eq!(client.receive().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
    cluster.proxy().set_cut(old, cluster.ids_without(old), false);
    assert_eq!(writer.receive().unwrap(), Reply::Integer(1));
    let length = || cluster.call(old, "LLEN jobs");
    wait_for("the jobs", SOON, || (length() == Reply::Integer(3)).then_some(()));
}

#[test]
fn a_removed_node_closes_the_connections_that_it_rejects() {
    let cluster = Cluster::builder(3).steady().start();
    let old = cluster.leader();
    let [mut writer, mut idle] = [(); 2].map(|()| library(&cluster, old));
    change(&cluster, old, &format!("RAFT REMOVE {old}"));
    await_close(&mut writer, "SET k 2");
    assert_eq!(call(&mut idle, "PING").unwrap(), Reply::text("PONG"));
}

#[test]
fn a_blocked_client_that_closes_its_sending_half_gets_no_reply() {
    let cluster = Cluster::start(1);
    wait_for("streams", SOON, || {
        (cluster.call(1, "XGROUP CREATE s g $ MKSTREAM") == Reply::ok()).then_some(())
    });
    for request in [
        "BRPOP q 0",
        "BZPOPMIN q 0",
        "BLMOVE q p LEFT LEFT 0",
        "XREAD BLOCK 0 STREAMS s $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    ] {
        let mut stream = TcpStream::connect(cluster.client_address(1)).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream
            .write_all(["PING", request, "SET later 1"].map(encode).concat().as_bytes())
            .unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(io::read_to_string(stream).unwrap(), "+PONG\r\n", "{request}");
    }
    assert_eq!(cluster.call(1, "GET later"), Reply::Nothing);
}

#[test]
fn a_blocked_client_whose_user_is_deleted_gets_no_reply() {
    let cluster = Cluster::start(1);
    wait_for("stored users", SOON, || {
        (cluster.call(1, "ACL SETUSER app on >pw ~* +@all") == Reply::ok()).then_some(())
    });
    let mut stream = TcpStream::connect(cluster.client_address(1)).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
        .write_all(["AUTH app pw", "BRPOP q 0"].map(encode).concat().as_bytes())
        .unwrap();
    await_blocked(&mut cluster.client(1), 1);
    assert_eq!(cluster.call(1, "ACL DELUSER app"), Reply::Integer(1));
    assert_eq!(io::read_to_string(stream).unwrap(), "+OK\r\n");
}
