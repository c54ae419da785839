//! Discovery as seen from node 1.

use bytes::{Bytes, BytesMut};

use super::*;
use crate::client::commands::{Action, Local, Page, parse};
use crate::client::protocol::reply::Encoding;
use crate::node::{Member, Status, Versions};
use crate::raft::{NodeId, Term};

const THREE: &[&str] = &["a:1", "[::2]:2", "c:3"];

fn status(addresses: &[&str], leader: u64) -> Status {
    let members = (1..).zip(addresses).map(|(id, address)| Member {
        id: NodeId(id),
        voter: true,
        client: (*address).into(),
        ..Member::default()
    });
    Status {
        cluster: "prod".into(),
        node: NodeId(1),
        term: Term(7),
        leader: Some(NodeId(leader)),
        members: members.collect(),
        ..Status::default()
    }
}

fn topology(status: &Status, silent: &[u64]) -> Topology<'static> {
    let versions = Versions {
        silent: silent.iter().copied().map(NodeId).collect(),
        down_ms: silent.iter().map(|id| (NodeId(*id), 1500)).collect(),
        ..Versions::default()
    };
    let status = Box::leak(Box::new(Status {
        versions,
        ..status.clone()
    }));
    Topology::new(status, "[::ffff:192.0.2.1]:9")
}

/// The reply in the line protocol, on one line and with `#` for the padding of node names.
fn ask(topology: &Topology<'_>, request: &str) -> String {
    let padding = "0".repeat(39);
    let words = request
        .split(' ')
        .map(|word| Bytes::from(word.replace('#', &padding)));
    let response = match parse(&words.collect()).unwrap() {
        Action::Local(Local::Page(Page::Discovery(query))) => render(&query, topology, None),
        Action::Respond(response) => response,
        other => panic!("{other:?}"),
    };
    let mut out = BytesMut::new();
    Encoding::Line.put_response(&response, &mut out);
    String::from_utf8_lossy(&out)
        .trim_end()
        .replace("\r\n", " ")
        .replace(&padding, "#")
}

#[test]
fn the_name_of_a_replica_has_brackets_around_an_ipv6_address() {
    let status = status(THREE, 1);
    let replicas = ask(&topology(&status, &[]), "SENTINEL REPLICAS prod");
    assert!(replicas.contains("+name +[::2]:2 +ip +::2 "), "{replicas}");
}

#[test]
fn the_leader_comes_first_and_a_silent_member_is_marked() {
    let status = status(THREE, 2);
    let ask = |request| ask(&topology(&status, &[3]), request);
    assert_eq!(
        ask("CLUSTER SLOTS"),
        "*1 *4 :0 :16383 *4 +::2 :2 +#2 *0 *4 +a :1 +#1 *0"
    );
    let replicas = "+#1 a:1@0 myself,slave #2 0 0 7 connected +#3 c:3@0 slave,fail #2 0 0 7 disconnected";
    assert_eq!(
        ask("CLUSTER NODES"),
        format!("*3 +#2 ::2:2@0 master - 0 0 7 connected 0-16383 {replicas}")
    );
    assert_eq!(ask("CLUSTER REPLICAS #2"), format!("*2 {replicas}"));
    assert!(ask("CLUSTER SHARDS").ends_with("+c +role +replica +replication-offset :0 +health +fail"));
    assert_eq!(ask("SENTINEL get-master-addr-by-name prod"), "*2 +::2 +2");
    let down = "+#3 +flags +s_down,sentinel,disconnected +s-down-time +1500";
    assert!(ask("SENTINEL SENTINELS prod").ends_with(down));
    assert_eq!(ask("SENTINEL REPLICAS prod").matches("s-down-time").count(), 1);
    assert!(ask("SENTINEL SLAVES prod").contains("+ok +master-host +::2 +master-port +2"));
    assert_eq!(ask("SENTINEL get-master-addr-by-name other"), "_");
    assert_eq!(ask("SENTINEL MASTER other"), "-ERR No such master with that name");
}

#[test]
fn an_isolated_node_names_no_master() {
    let status = status(THREE, 2);
    assert!(topology(&status, &[2]).expects_leader());
    let isolated = topology(&status, &[2, 3]);
    assert!(!isolated.expects_leader());
    assert_eq!(ask(&isolated, "SENTINEL MASTERS"), "*0");
    assert!(ask(&isolated, "SENTINEL CKQUORUM prod").starts_with("-NOQUORUM 1 "));
    assert!(ask(&isolated, "CLUSTER SLOTS").starts_with("-CLUSTERDOWN "));
    assert!(ask(&isolated, "CLUSTER INFO").contains("cluster_state:fail"));
}

#[test]
fn a_placeholder_address_becomes_the_one_that_the_client_used() {
    for (address, expected) in [
        ("0.0.0.0:9", "192.0.2.1"),
        ("127.0.0.1:9", "192.0.2.1"),
        ("db:9", "db"),
    ] {
        let reply = ask(
            &topology(&status(&[address], 1), &[]),
            "SENTINEL get-master-addr-by-name prod",
        );
        assert_eq!(reply, format!("*2 +{expected} +9"));
    }
}

#[test]
fn key_slots_are_those_of_redis() {
    let slot = |key| {
        ask(
            &topology(&Status::default(), &[]),
            &format!("CLUSTER KEYSLOT {key}"),
        )
    };
    assert_eq!(
        ["123456789", "foo", "a{foo}{b}", "foo{}{bar}"].map(slot),
        [":12739", ":12182", ":12182", ":8363"]
    );
}
