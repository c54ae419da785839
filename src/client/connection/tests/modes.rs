//! What each `redis.mode` shows on a follower.

use super::*;
use crate::node::RedisMode::{self, Cluster, Sentinel, Standalone};
use crate::node::Role;
use crate::raft::NodeId;

const NO_CLUSTER: &str = "-ERR This instance has cluster support disabled";
const NO_SENTINEL: &str = "-ERR unknown command 'SENTINEL'";
const TOOL: &str = "INFO persistence replication raft";
const MOVED: &str = "-MOVED 3300 10.0.0.2:7238";

fn follower(mode: RedisMode) -> Fake {
    let fake = Fake::start_as(Options::default(), Duration::ZERO, |status| {
        (status.role, status.leader) = (Role::Follower, Some(NodeId(2)));
    });
    fake.service.set_redis_mode(mode);
    fake.service
        .node
        .published()
        .set_other_leader(Some((NodeId(2), "10.0.0.2:7238")));
    fake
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

#[tokio::test]
async fn each_mode_serves_one_kind_of_discovery_whatever_the_library() {
    for library in ["redis-py", "SE.Redis", "rueidis", "GlidePy", "raftline"] {
        let requests = format!("CLIENT SETINFO LIB-NAME {library}; CLUSTER SLOTS; SENTINEL MASTERS; INFO");
        for (mode, expected) in [
            (
                Standalone,
                [NO_CLUSTER, NO_SENTINEL, "role:master connected_slaves:0"],
            ),
            (Sentinel, [NO_CLUSTER, "10.0.0.2", "role:slave"]),
            (Cluster, ["10.0.0.2", NO_SENTINEL, "role:slave"]),
        ] {
            let replies = replay(&follower(mode), &requests).await;
            for (reply, expected) in replies[1..].iter().zip(expected) {
                assert!(reply.contains(expected), "{library} in {mode:?}: {reply}");
                assert!(!reply.starts_with('-') || reply.contains("redis.mode"), "{reply}");
            }
            for field in ["redis_mode:cluster", "cluster_enabled:1"] {
                assert_eq!(replies[3].contains(field), mode == Cluster, "{mode:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_follower_is_a_primary_without_replicas_by_default() {
    let fake = follower(RedisMode::default());
    assert_eq!(last(&fake, "ROLE").await, "*3 $6 master :0 *0");
    assert!(
        last(&fake, "HELLO")
            .await
            .contains("standalone $4 role $6 master")
    );
    assert!(
        last(&fake, "MULTI; CLUSTER INFO; EXEC")
            .await
            .contains(NO_CLUSTER)
    );
    assert_eq!(last(&fake, "MSET a 1 b 2; MGET a b").await, "*2 $1 1 $1 2");
}

#[tokio::test]
async fn the_tools_see_the_members_and_are_served_in_every_mode() {
    for mode in [Standalone, Sentinel, Cluster] {
        let replies = replay(&follower(mode), &format!("{TOOL}; CLUSTER NODES; SET b 1")).await;
        assert!(
            replies[0].contains("role:slave") && replies[1].contains("10.0.0.3:7238"),
            "{replies:?}"
        );
        assert_eq!(replies[2], "+OK");
    }
}

#[tokio::test]
async fn only_read_stale_selects_stale_reads() {
    for mode in [Standalone, Sentinel, Cluster] {
        for (choice, expected) in [("READONLY", " read=quorum "), ("READ stale", " read=stale ")] {
            let info = last(&follower(mode), &format!("{choice}; CLIENT INFO")).await;
            assert!(info.contains(expected), "{mode:?}: {info}");
        }
    }
}

#[tokio::test]
async fn an_outage_fails_the_ping_of_clients_that_can_find_another_node() {
    for (mode, choice, pongs) in [
        (Standalone, "READ quorum", true),
        (Sentinel, "READ quorum", false),
        (Cluster, "READONLY", false),
        (Cluster, "READ stale", true),
    ] {
        let (fake, requests) = (
            follower(mode),
            format!("CLIENT SETINFO LIB-NAME any; {choice}; PING"),
        );
        assert_eq!(last(&fake, &requests).await, "+PONG");
        fake.service.node.availability().set_out_of_service();
        assert_eq!(
            last(&fake, &requests).await == "+PONG",
            pongs,
            "{mode:?}, {choice}"
        );
    }
}

#[tokio::test]
async fn a_follower_redirects_the_commands_on_keys_in_cluster_mode() {
    let fake = follower(Cluster);
    for request in [
        "GET b",
        "MSET b 1 a 2",
        "WATCH b",
        "BLPOP b 0",
        "SPUBLISH b x",
        "EVAL return 1 b",
    ] {
        assert_eq!(last(&fake, request).await, MOVED, "{request}");
    }
    for (requests, expected) in [
        ("PUBLISH b x", ":0"),
        ("DBSIZE", ":0"),
        ("READONLY; GET b", "$-1"),
        ("READ stale; GET b", "$-1"),
        ("READONLY; READWRITE; GET b", MOVED),
        ("READONLY; RESET; GET b", MOVED),
        ("MULTI; PING; SET b 1; GET b", MOVED),
    ] {
        assert_eq!(last(&fake, requests).await, expected, "{requests}");
    }
    assert!(
        last(&fake, "MULTI; SET b 1; EXEC")
            .await
            .starts_with("-EXECABORT")
    );
    assert_eq!(fake.talk("SET b 1\n").await, "+OK\r\n");
}
