//! The handshakes of libraries that detect the kind of server, replayed against a follower.

use tokio::io::DuplexStream;

use super::*;
use crate::node::RedisMode::{self, Auto, Cluster, Standalone};
use crate::node::{Role, Status};
use crate::raft::NodeId;

const NO_CLUSTER: &str = "-ERR This instance has cluster support disabled";

const STACK_EXCHANGE: &str = "CLIENT SETNAME app; CLIENT SETINFO lib-name SE.Redis; CLIENT SETINFO lib-ver 2.8.58; \
    CLIENT ID; CONFIG GET timeout; CONFIG GET replica-read-only; CONFIG GET databases; SENTINEL MASTERS; \
    INFO replication; INFO server; CLUSTER NODES; GET __Booksleeve_TieBreak; ECHO tracer";
const STACK_EXCHANGE_SENTINEL: &str = "SENTINEL MASTERS; INFO replication; INFO server; PING";
const RUEIDIS: &str =
    "HELLO 3; CLIENT TRACKING ON OPTIN; CLIENT SETINFO LIB-NAME rueidis; CLIENT SETINFO LIB-VER 1.0.76";
const GLIDE: &str = "HELLO 3; CLIENT SETINFO LIB-NAME GlidePy; CLIENT SETINFO LIB-VER 0.1.0";

fn node(mode: RedisMode, adjust: fn(&mut Status)) -> Fake {
    let fake = Fake::start_as(Options::default(), Duration::ZERO, adjust);
    fake.service.set_redis_mode(mode);
    fake
}

fn follower(mode: RedisMode) -> Fake {
    node(mode, |status| {
        (status.role, status.leader) = (Role::Follower, Some(NodeId(2)));
    })
}

/// A leader and a follower that respond to each other's census.
fn pair() -> (Fake, Fake) {
    let (leader, follower) = (node(Auto, |_| {}), follower(Auto));
    leader.peer.set(follower.service.clone()).unwrap();
    follower.peer.set(leader.service.clone()).unwrap();
    (leader, follower)
}

/// Encodes requests that are separated by `; ` as one RESP pipeline.
fn pipeline(requests: &str) -> String {
    let mut input = String::new();
    for request in requests.split("; ") {
        input += &format!("*{}\r\n", request.split(' ').count());
        for argument in request.split(' ') {
            input += &format!("${}\r\n{argument}\r\n", argument.len());
        }
    }
    input
}

/// Sends requests on a connection that stays open, and returns the text of all replies.
async fn exchange(client: &mut DuplexStream, requests: &str) -> String {
    let mut output = Vec::with_capacity(1 << 16);
    for request in requests.split("; ") {
        client.write_all(pipeline(request).as_bytes()).await.unwrap();
        // A short reply arrives in one piece.
        client.read_buf(&mut output).await.unwrap();
    }
    String::from_utf8(output).unwrap()
}

/// Sends a pipeline on a new connection, and returns the text of each reply.
async fn replay(fake: &Fake, requests: &str) -> Vec<String> {
    let output = fake.talk(pipeline(requests)).await;
    let (mut rest, mut replies) = (output.as_str(), Vec::new());
    while !rest.is_empty() {
        let (reply, after) = rest.split_at(reply_len(rest));
        replies.push(reply.trim_end().replace("\r\n", " "));
        rest = after;
    }
    replies
}

fn reply_len(text: &str) -> usize {
    let header = text.find("\r\n").unwrap() + 2;
    let elements = |count| (0..count).fold(header, |len, _| len + reply_len(&text[len..]));
    match (&text[..1], text[1..header - 2].parse::<usize>()) {
        ("$" | "=", Ok(len)) => header + len + 2,
        ("*", Ok(count)) => elements(count),
        ("%", Ok(count)) => elements(2 * count),
        _ => header,
    }
}

async fn last(fake: &Fake, requests: &str) -> String {
    replay(fake, requests).await.pop().unwrap()
}

/// The server type and the role that StackExchange.Redis concludes. Each reply overrides the earlier ones.
async fn stack_exchange(fake: &Fake, requests: &str) -> String {
    let replies = replay(fake, requests).await;
    assert_eq!(replies.len(), requests.split("; ").count());
    let (mut kind, mut role) = ("standalone", "master");
    for (request, reply) in requests.split("; ").zip(&replies) {
        let field = |name: &str| reply.split(' ').find_map(|line| line.strip_prefix(name));
        match request {
            _ if reply.starts_with('-') => {}
            "SENTINEL MASTERS" => kind = "sentinel",
            "CLUSTER NODES" => kind = "cluster",
            _ => {
                (kind, role) = (
                    field("redis_mode:").unwrap_or(kind),
                    field("role:").unwrap_or(role),
                )
            }
        }
    }
    format!("{kind} {role}")
}

#[tokio::test]
async fn stack_exchange_finds_a_standalone_master() {
    let resp3 = format!("HELLO 3 SETNAME app; {STACK_EXCHANGE}");
    let old = "CLIENT SETNAME host(SE.Redis-v2.2.4); SENTINEL MASTERS; INFO replication; INFO server; CLUSTER NODES";
    // A wrapper may replace the name before the periodic check of the role.
    let renamed = format!("{STACK_EXCHANGE}; CLIENT SETINFO lib-name NRedisStack; INFO replication");
    for requests in [STACK_EXCHANGE, &resp3, old, &renamed] {
        for (mode, expected) in [
            (Auto, "standalone master"),
            (Standalone, "standalone master"),
            (Cluster, "cluster slave"),
        ] {
            assert_eq!(
                stack_exchange(&follower(mode), requests).await,
                expected,
                "{requests}"
            );
        }
    }
    let requests = format!("{STACK_EXCHANGE}; MSET a 1 b 2; MGET a b");
    assert_eq!(last(&follower(Auto), &requests).await, "*2 $1 1 $1 2");
}

#[tokio::test]
async fn stack_exchange_with_a_service_name_finds_a_sentinel() {
    let fake = follower(Auto);
    for login in ["", "AUTH secret; ", "HELLO 3 SETNAME host(SE.Redis-v2.8.58); "] {
        let requests = format!("{login}{STACK_EXCHANGE_SENTINEL}");
        assert_eq!(stack_exchange(&fake, &requests).await, "sentinel slave");
        let address = last(
            &fake,
            &format!("{requests}; SENTINEL GET-MASTER-ADDR-BY-NAME test"),
        )
        .await;
        assert_eq!(address, "*2 $8 10.0.0.2 $4 7238");
    }
    for requests in [
        "SENTINEL MASTERS; INFO server",
        "SENTINEL MASTERS; PING; INFO replication; INFO server",
        "CONFIG GET databases; SENTINEL MASTERS; INFO replication; INFO server",
    ] {
        assert!(
            last(&fake, requests).await.contains("redis_mode:standalone"),
            "{requests}"
        );
    }
}

#[tokio::test]
async fn stack_exchange_cannot_complete_a_handshake_with_a_node_that_is_cut_off() {
    let electing = node(Auto, |status| {
        (status.role, status.leader) = (Role::Follower, None)
    });
    assert_eq!(
        stack_exchange(&electing, STACK_EXCHANGE).await,
        "standalone master"
    );
    for mode in [Auto, Standalone] {
        let cut_off = node(mode, |status| {
            (status.role, status.leader) = (Role::Follower, None);
            status.members.clear();
        });
        let replies = replay(&cut_off, STACK_EXCHANGE).await.concat();
        assert!(
            !replies.contains("role:") && !replies.contains("tracer"),
            "{replies}"
        );
        assert!(last(&cut_off, "INFO replication").await.contains("role:"));
    }
}

#[tokio::test]
async fn rueidis_selects_its_single_client_and_keeps_its_sentinel_mode() {
    for probe in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let requests = format!("{RUEIDIS}; {probe}");
        for mode in [Auto, Standalone] {
            let mut replies = replay(&follower(mode), &requests).await;
            // It falls back if the error mentions "cluster", and fails on any other error.
            assert!(replies.pop().unwrap().starts_with(NO_CLUSTER));
            assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
        }
        assert!(last(&follower(Cluster), &requests).await.contains("10.0.0.2"));
    }
    let fake = follower(Auto);
    let address = last(
        &fake,
        &format!("{RUEIDIS}; SENTINEL GET-MASTER-ADDR-BY-NAME test"),
    )
    .await;
    assert!(address.contains("10.0.0.2"), "{address}");
    assert!(last(&fake, &format!("{RUEIDIS}; ROLE")).await.contains("slave"));
    assert!(
        last(&fake, &format!("{RUEIDIS}; SENTINEL MYID"))
            .await
            .starts_with("$40")
    );
}

#[tokio::test]
async fn glide_finds_a_master_and_its_cluster_client_finds_the_members() {
    let probe = format!("{GLIDE}; INFO REPLICATION");
    for (mode, expected) in [(Auto, true), (Standalone, true), (Cluster, false)] {
        assert_eq!(
            last(&follower(mode), &probe).await.contains("role:master"),
            expected
        );
    }
    // With `DISCOVER_ALL`, it connects to the listed replicas.
    let info = last(&follower(Auto), &probe).await;
    assert!(
        info.contains("connected_slaves:2 slave0:ip=10.0.0.2,port=7238,state=online,"),
        "{info}"
    );
    let slots = last(&follower(Auto), &format!("{GLIDE}; CLUSTER SLOTS")).await;
    assert!(slots.starts_with("*1 *5 :0 :16383 *4 $8 10.0.0.2 "), "{slots}");
}

#[tokio::test]
async fn glide_with_several_addresses_finds_one_master_even_if_a_node_is_slow() {
    let probe = format!("{GLIDE}; INFO REPLICATION");
    let (leader, follower) = pair();
    let (mut first, mut second) = (follower.connect(), leader.connect());
    let (replica, master) = tokio::join!(exchange(&mut first, &probe), exchange(&mut second, &probe));
    assert!(replica.contains("role:slave") && master.contains("role:master"));
    // The connection to a third node is late.
    set_age(&leader, Duration::ZERO);
    assert!(last(&follower, &probe).await.contains("role:slave"));
    // Once the client is in use, a new connection belongs to another one.
    exchange(&mut second, "SET a 1").await;
    assert!(last(&follower, &probe).await.contains("role:master"));
    assert!(
        exchange(&mut first, "INFO REPLICATION")
            .await
            .contains("role:slave")
    );
}

#[tokio::test]
async fn a_node_without_a_leader_is_no_master_for_glide() {
    let cut_off = node(Auto, |status| {
        (status.role, status.leader) = (Role::Follower, None)
    });
    let info = last(&cut_off, &format!("{GLIDE}; INFO REPLICATION")).await;
    assert!(info.contains("role:slave"), "{info}");
}

/// Sets how long ago the node's clients named their libraries.
fn set_age(fake: &Fake, age: Duration) {
    fake.service.clients.any_of_newest(usize::MAX, |client| {
        client.details().recognized_at = Some(tokio::time::Instant::now() - age);
        false
    });
}

#[tokio::test]
async fn rueidis_with_several_addresses_selects_cluster_mode() {
    let (leader, follower) = pair();
    let mut idle = leader.connect();
    exchange(&mut idle, RUEIDIS).await;
    let probe = format!("{RUEIDIS}; CLUSTER SLOTS");
    assert!(last(&follower, &probe).await.contains("10.0.0.2"));
    // Its later reloads of the topology need no sibling.
    set_age(&leader, Duration::from_secs(2));
    assert!(exchange(&mut idle, "CLUSTER SLOTS").await.contains(":16383"));
    let mut reconnected = follower.connect();
    assert!(exchange(&mut reconnected, &probe).await.contains(NO_CLUSTER));
    set_age(&follower, Duration::ZERO);
    assert!(
        exchange(&mut reconnected, "CLUSTER SHARDS")
            .await
            .contains(NO_CLUSTER)
    );
    set_age(&follower, Duration::from_secs(2));
    assert!(
        exchange(&mut reconnected, "CLUSTER SLOTS")
            .await
            .contains(":16383")
    );
}

#[tokio::test]
async fn other_connections_are_not_taken_for_those_of_a_client_with_one_address() {
    let (glide, rueidis) = (
        format!("{GLIDE}; INFO REPLICATION"),
        format!("{RUEIDIS}; CLUSTER SLOTS"),
    );
    for (earlier, probe, expected) in [
        (glide.clone(), &glide, "role:master"),
        (GLIDE.to_owned(), &glide, "role:master"),
        (RUEIDIS.to_owned(), &glide, "role:master"),
        (rueidis.clone(), &rueidis, NO_CLUSTER),
        (format!("{RUEIDIS}; GET a"), &rueidis, NO_CLUSTER),
    ] {
        let (leader, follower) = pair();
        let mut other = leader.connect();
        exchange(&mut other, &earlier).await;
        let replies = tokio::join!(last(&follower, probe), last(&follower, probe));
        assert!(
            replies.0.contains(expected) && replies.1.contains(expected),
            "{earlier}"
        );
    }
    let (leader, follower) = pair();
    let (mut remote, server) = duplex(1 << 16);
    let ends = Ends {
        client: "other:1".into(),
        local: String::new(),
    };
    tokio::spawn(serve_connection(
        leader.service.clone(),
        server,
        ends,
        leader.shutdown.clone(),
    ));
    exchange(&mut remote, RUEIDIS).await;
    assert!(last(&follower, &rueidis).await.starts_with(NO_CLUSTER));
}

#[tokio::test]
async fn an_outage_fails_the_ping_of_libraries_that_would_stay_on_the_node() {
    for (library, mode, pongs_in_outage) in [
        ("redis-rs", Auto, false),
        ("GlidePy", Auto, false),
        ("redis-rs", Cluster, true),
        ("redis-py", Auto, true),
    ] {
        let (fake, requests) = (follower(mode), format!("CLIENT SETINFO LIB-NAME {library}; PING"));
        assert_eq!(last(&fake, &requests).await, "+PONG");
        fake.service.node.availability().set_out_of_service();
        let expected = if pongs_in_outage { "+PONG" } else { "+OK" };
        assert_eq!(last(&fake, &requests).await, expected, "{library}");
    }
}

#[tokio::test]
async fn a_connection_for_stale_reads_passes_the_ping_of_its_pool_in_an_outage() {
    let fake = follower(Auto);
    fake.service.node.availability().set_out_of_service();
    for (choice, expected) in [
        ("READ stale", "+PONG"),
        ("READONLY", "+PONG"),
        ("READ stale; READ quorum", "+OK"),
        ("READONLY; READWRITE", "+OK"),
    ] {
        let requests = format!("CLIENT SETINFO LIB-NAME redis-rs; {choice}; PING");
        assert_eq!(last(&fake, &requests).await, expected, "{choice}");
    }
}

#[tokio::test]
async fn other_clients_see_the_members_unless_the_mode_is_standalone() {
    for mode in [Auto, Cluster] {
        let requests = "CLIENT SETINFO LIB-NAME redis-py; INFO; ROLE; CLUSTER NODES; SENTINEL MASTERS";
        let replies = replay(&follower(mode), requests).await;
        assert!(replies[1].contains("role:slave") && replies[2].contains("slave"));
        assert!(replies[3].contains("myself,slave") && replies[4].contains("10.0.0.2"));
    }
}

#[tokio::test]
async fn every_standalone_node_is_a_primary_without_replicas() {
    for fake in [follower(Standalone), node(Standalone, |_| {})] {
        let info = last(&fake, "INFO").await;
        assert!(
            info.contains(" role:master connected_slaves:0 master_replid:"),
            "{info}"
        );
        assert_eq!(last(&fake, "ROLE").await, "*3 $6 master :0 *0");
        assert!(
            last(&fake, "HELLO")
                .await
                .contains("standalone $4 role $6 master")
        );
        for query in ["SLOTS", "SHARDS", "NODES", "INFO", "MYID"] {
            assert_eq!(last(&fake, &format!("CLUSTER {query}")).await, NO_CLUSTER);
        }
        for query in ["MASTERS", "MYID", "GET-MASTER-ADDR-BY-NAME test"] {
            let reply = last(&fake, &format!("SENTINEL {query}")).await;
            assert!(reply.starts_with("-ERR unknown command 'SENTINEL'"), "{reply}");
        }
        assert_eq!(
            last(&fake, "MULTI; CLUSTER INFO; EXEC").await,
            format!("*1 {NO_CLUSTER}")
        );
        assert!(
            last(&fake, "READONLY; CLIENT INFO")
                .await
                .contains(" read=quorum ")
        );
        assert!(
            last(&fake, "READ stale; CLIENT INFO")
                .await
                .contains(" read=stale ")
        );
        let nodes = last(&fake, "CLIENT SETINFO LIB-NAME raftline; CLUSTER NODES").await;
        assert!(nodes.contains("10.0.0.3:7238"), "{nodes}");
    }
}

#[tokio::test]
async fn readonly_from_old_ioredis_is_ignored_in_every_mode() {
    for mode in [Auto, Cluster, Standalone] {
        for requests in ["READONLY; info; CLIENT INFO", "info; READONLY; CLIENT INFO"] {
            assert!(last(&follower(mode), requests).await.contains(" read=quorum "));
        }
    }
    assert!(
        last(&follower(Auto), "READONLY; CLIENT INFO")
            .await
            .contains(" read=stale ")
    );
}
