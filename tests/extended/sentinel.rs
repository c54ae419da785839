//! What Sentinel clients get: `redis.mode = "sentinel"`.

use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::{Builder, Cluster};
use support::sidecar::Sidecar;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use crate::directory::redirection::Resp;
use crate::hangups::send;
use crate::pubsub::{log_in, subscribe};
use crate::users::await_blocked;

const ANNOUNCEMENTS: &str = "SUBSCRIBE +switch-master +slave +sdown -sdown";
/// What [`Resp`] receives from a closed connection.
const CLOSED: &str = "";

/// Node 1 leads.
fn start(builder: Builder, mode: &str) -> Cluster {
    let cluster = builder.in_mode(mode).start();
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster.make_leader(1);
    cluster.whole();
    cluster
}

fn library(cluster: &Cluster, id: u64) -> Resp {
    Resp::of_library(cluster, id, "any")
}

/// What `raftline cli` prints for a command on this node.
fn tool(cluster: &Cluster, id: u64, command: &str) -> String {
    let mut cli = Command::new(raftline());
    cli.args(["cli", "--addr", &cluster.client_address(id).to_string()]);
    let output = cli.args(command.split(' ')).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn listen(client: Client) -> Client {
    let mut client = subscribe(client, ANNOUNCEMENTS);
    (0..3).for_each(|_| drop(client.receive().unwrap()));
    client
}

/// The channel and the payload of the next message.
fn next(client: &mut Client) -> String {
    match client.receive().unwrap() {
        Reply::Event(fields) => Reply::List(fields).into_texts()[1..].join(" "),
        other => panic!("expected a message, got {other:?}"),
    }
}

fn host_and_port(cluster: &Cluster, id: u64) -> String {
    cluster.client_address(id).to_string().replace(':', " ")
}

fn replica(cluster: &Cluster, id: u64, master: u64) -> String {
    let [own, master] = [id, master].map(|id| host_and_port(cluster, id));
    format!("slave {} {own} @ test {master}", cluster.client_address(id))
}

#[test]
fn a_follower_closes_at_a_write_and_changes_nothing() {
    let cluster = start(Cluster::builder(3).steady(), "sentinel");
    assert_eq!(library(&cluster, 1).call("RPUSH q job"), ":1");
    for (requests, replies) in [
        (&["EXISTS q", "SET k 1", "PING"][..], &[":1"][..]),
        (&["MULTI", "SET k 1", "EXEC"], &["+OK", "+QUEUED"]),
        (&["EVAL return(redis.call('SET','k',1)) 0"], &[]),
        (
            &["MULTI", "EVAL redis.call('SET','k',1) 0", "EXEC"],
            &["+OK", "+QUEUED"],
        ),
        (&["CLIENT REPLY OFF", "SET k 1"], &[]),
        (&["ONCE token SET k 1"], &[]),
        (&["BLPOP q 0"], &[]),
        (&["BLMOVE absent k LEFT LEFT 0"], &[]),
        (&["FLUSHALL"], &[]),
        (&["SET k 1", "EVAL return(redis.call('LLEN','q')) 0"], &[]),
        (&["SET k 1", "SCRIPT LOAD return(1)"], &[]),
        (&["SET k 1", "MULTI", "GET k", "EXEC"], &[]),
    ] {
        let mut client = library(&cluster, 2);
        client.send_all(requests);
        for reply in replies.iter().chain([&CLOSED]) {
            assert_eq!(client.receive(), *reply, "{requests:?}");
        }
    }
    assert_eq!(cluster.call(1, "KEYS *").into_texts(), ["q"]);
    assert_eq!(cluster.call(1, "LLEN q"), Reply::Integer(1));
    wait_for("an explanation", SOON, || {
        (cluster.log_lines(2, &["writes to a follower", "redis.mode"]) > 0).then_some(())
    });
}

#[test]
fn a_follower_serves_reads_lines_administration_tools_and_the_proxy() {
    let cluster = start(Cluster::builder(3).steady(), "sentinel");
    assert_eq!(cluster.call(2, "INCR n"), Reply::Integer(1));
    assert_eq!(tool(&cluster, 2, "INCR n"), "2\n");
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    let mut proxied = proxy.client();
    send(&mut proxied, &["INCR n"]);
    assert_eq!(proxied.receive().unwrap(), Reply::Integer(3));

    let mut client = library(&cluster, 2);
    for (request, reply) in [
        ("GET n", "3"),
        ("EVAL return(redis.call('GET','n')) 0", "3"),
        ("MULTI", "+OK"),
        ("SELECT 0", "+QUEUED"),
        ("GET n", "+QUEUED"),
        ("EXEC", "+OK 3"),
        ("XREAD BLOCK 10 STREAMS s $", "*-1"),
        ("CONFIG SET notify-keyspace-events Ex", "+OK"),
        ("ACL SETUSER app on >secret +get", "+OK"),
        ("SCRIPT FLUSH", "+OK"),
        ("PING", "+PONG"),
    ] {
        assert_eq!(client.call(request), reply, "{request}");
    }
    let mut bench = Command::new(raftline());
    bench.args([
        "bench",
        "--duration",
        "200ms",
        "--addr",
        &cluster.client_address(2).to_string(),
    ]);
    let output = bench.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(client.call("CLUSTER SLOTS").contains("cluster support disabled"));
}

#[test]
fn a_former_leader_answers_what_it_has_appended_and_then_closes() {
    let cluster = start(Cluster::builder(3).steady().proxied(), "sentinel");
    cluster.proxy().set_round_trip(Duration::from_millis(20));
    let [mut writer, mut worker, mut reader] = [(); 3].map(|()| library(&cluster, 1));
    worker.send("BLPOP q 0");
    await_blocked(&mut cluster.client(1), 1);
    let mut operator = cluster.client(1);
    let mut acknowledged = 0;
    writer.send_all(&["INCR n"; 8]);
    while writer.receive() != CLOSED {
        acknowledged += 1;
        if acknowledged == 20 {
            operator.send("RAFT TRANSFER 2").unwrap();
        }
        writer.send_unless_closed("INCR n");
    }
    assert_eq!(operator.receive().unwrap(), Reply::ok());
    assert_eq!(worker.receive(), CLOSED);
    assert_eq!(reader.call("GET n"), acknowledged.to_string());
}

/// The node must not wait for the request timeout, which here outlasts the test.
#[test]
fn an_isolated_node_holds_no_client_but_admits_operators() {
    let builder = Cluster::builder(3).proxied();
    let cluster = start(builder.set("limits", "request_timeout = \"10m\""), "sentinel");
    assert_eq!(cluster.call(1, "ACL SETUSER app on >secret +@all"), Reply::ok());
    let mut writer = library(&cluster, 1);
    cluster.proxy().set_cut(1, [2, 3], true);
    let reply = writer.call("INCR n");
    // The node can lose its quorum before the write arrives.
    assert!(reply.starts_with("-UNKNOWNRESULT") || reply == CLOSED, "{reply}");
    for request in [
        "HELLO 3",
        "PING",
        "AUTH app secret",
        "SUBSCRIBE +switch-master",
        "SET k 1",
    ] {
        let mut client = cluster.client(1);
        send(&mut client, &[request]);
        let error = client.receive().expect_err(request);
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{request}");
    }
    assert!(tool(&cluster, 1, "STATUS").contains("leader"));
    assert_eq!(tool(&cluster, 1, "PING").trim(), "PONG");
    assert_eq!(
        library(&cluster, 1).call("SENTINEL get-master-addr-by-name test"),
        "*-1"
    );
}

#[test]
fn subscribers_hear_of_failed_members_and_of_the_new_replica() {
    let mut cluster = start(Cluster::builder(3).steady(), "sentinel");
    let app = "ACL SETUSER app on >secret +@all resetchannels &news";
    assert_eq!(cluster.call(2, app), Reply::ok());
    let mut subscriber = listen(log_in(cluster.client(2), "app"));
    let down_times = |cluster: &Cluster| {
        let replicas = cluster.call(2, "SENTINEL REPLICAS test");
        format!("{replicas:?}").matches("s-down-time").count()
    };
    assert_eq!(down_times(&cluster), 0);

    cluster.kill_9(3);
    // The announcements of the first transfer may come late.
    let down = std::iter::repeat_with(|| next(&mut subscriber)).find(|event| event.starts_with("+sdown"));
    assert_eq!(down, Some(format!("+sdown {}", replica(&cluster, 3, 1))));
    assert_eq!(down_times(&cluster), 1);
    cluster.restart(3);
    assert_eq!(
        next(&mut subscriber),
        format!("-sdown {}", replica(&cluster, 3, 1))
    );
    assert_eq!(down_times(&cluster), 0);

    cluster.whole();
    cluster.make_leader(3);
    let [old, new] = [1, 3].map(|id| host_and_port(&cluster, id));
    assert_eq!(next(&mut subscriber), format!("+switch-master test {old} {new}"));
    for id in [1, 2] {
        assert_eq!(
            next(&mut subscriber),
            format!("+slave {}", replica(&cluster, id, 3))
        );
    }
}

#[test]
fn a_plain_primary_announces_no_member() {
    for mode in ["sentinel", "standalone"] {
        let mut cluster = start(Cluster::builder(3).steady(), mode);
        let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
        let client = match mode {
            "sentinel" => proxy.client(),
            _ => cluster.client(1),
        };
        let mut subscriber = subscribe(client, "PSUBSCRIBE *");
        cluster.make_leader(2);
        cluster.kill_9(3);
        wait_for("a silent member", SOON, || {
            cluster.page(1).contains("PROBLEM").then_some(())
        });
        assert_eq!(cluster.call(1, "PUBLISH news first"), Reply::Integer(1));
        assert_eq!(next(&mut subscriber), "* news first", "{mode}");
    }
}

#[test]
fn a_stopping_node_greets_no_new_client() {
    let builder = Cluster::builder(3).steady().set("node", "stop_delay = '10m'");
    let cluster = start(builder, "sentinel");
    let hello = |id| library(&cluster, id).call("HELLO 2");
    assert!(hello(1).starts_with("server "));
    cluster.begin_to_terminate(1);
    let leader = cluster.leader_among(&[2, 3]);
    wait_for("a closed connection", SOON, || (hello(1) == CLOSED).then_some(()));
    assert!(hello(leader).starts_with("server "));
    assert!(tool(&cluster, 1, "STATUS").contains("follower"));
}
