//! PUBLISH, PUBSUB and CLIENT LIST over the whole cluster, in standalone mode.

use std::time::{Duration, Instant};

use support::client::{Client, Reply};
use support::cluster::{Builder, Cluster};
use support::wait::{SOON, wait_for};

use crate::pubsub::{log_in, subscribe, user, write};

/// How long a node waits for another member.
const TIMEOUT: Duration = Duration::from_millis(500);

fn standalone() -> Builder {
    Cluster::builder(3).steady().set("redis", "mode = \"standalone\"")
}

/// Checks the last of the replies to `lines`. It may be wrong only if a member has had time to miss its deadline.
fn expect(client: &mut Client, lines: &str, expected: &Reply) {
    wait_for("a reply that includes all members", SOON, || {
        let start = Instant::now();
        client.send(lines).unwrap();
        let mut replies: Vec<_> = lines.lines().map(|_| client.receive().unwrap()).collect();
        let reply = replies.pop().unwrap();
        if start.elapsed() < TIMEOUT {
            assert_eq!(reply, *expected, "{lines:.80}");
        }
        (reply == *expected).then_some(())
    });
}

fn texts<T: Into<String>>(all: impl IntoIterator<Item = T>) -> Reply {
    Reply::List(all.into_iter().map(Reply::text).collect())
}

fn counts(all: &[(&str, i64)]) -> Reply {
    let pair = |(name, count): &(&str, i64)| [Reply::text(*name), Reply::Integer(*count)];
    Reply::List(all.iter().flat_map(pair).collect())
}

/// Waits until each node can reach the others, and the feature level allows PUBLISH.
fn connected(cluster: &Cluster, connect: impl Fn(u64) -> Client) {
    let mut clients: Vec<_> = cluster.ids().into_iter().map(connect).collect();
    let ids: Vec<_> = clients
        .iter_mut()
        .map(|client| id_of(client).to_string())
        .collect();
    for client in &mut clients {
        write(client, "PUBLISH nobody x");
        wait_for("all members", SOON, || {
            let lines = client.call(&format!("CLIENT LIST ID {}", ids.join(" "))).unwrap();
            (lines.into_texts().len() == ids.len()).then_some(())
        });
    }
}

fn id_of(client: &mut Client) -> i64 {
    match client.call("CLIENT ID").unwrap() {
        Reply::Integer(id) => id,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_id_of_another_nodes_client_matches_nothing_in_the_default_mode() {
    let cluster = Cluster::builder(2).start();
    let (mut here, mut there) = (cluster.client(1), cluster.client(2));
    let (own, foreign) = (id_of(&mut here), id_of(&mut there));
    assert_eq!([own, foreign].map(|id| id / 10_i64.pow(13)), [1, 2]);
    let mut redirect = |id| here.call(&format!("CLIENT TRACKING ON REDIRECT {id}")).unwrap();
    assert_eq!(redirect(foreign).code(), Some("ERR"));
    assert_eq!(redirect(own), Reply::ok());
}

#[test]
fn counts_cover_all_members_that_respond() {
    let mut cluster = standalone().start();
    connected(&cluster, |id| cluster.client(id));
    let (leader, absent) = (cluster.leader(), cluster.follower());
    let mut client = cluster.client(1 + 2 + 3 - leader - absent);
    let mut subscribers = Vec::new();
    for id in cluster.ids() {
        let subscriber = subscribe(cluster.client(id), "SUBSCRIBE news");
        expect(
            &mut client,
            "PUBSUB NUMSUB news x",
            &counts(&[("news", id as i64), ("x", 0)]),
        );
        subscribers.push(subscribe(
            subscribe(subscriber, "PSUBSCRIBE n*"),
            &format!("SSUBSCRIBE s{id}"),
        ));
    }
    expect(
        &mut client,
        "PUBLISH x 1\nPUBLISH new 1\nPUBLISH news 1",
        &Reply::Integer(6),
    );
    expect(&mut client, &format!("SPUBLISH s{absent} 1"), &Reply::Integer(1));
    expect(&mut client, "PUBSUB CHANNELS", &texts(["news"]));
    expect(&mut client, "PUBSUB NUMPAT", &Reply::Integer(1));
    expect(&mut client, "PUBSUB SHARDCHANNELS s[12]", &texts(["s1", "s2"]));
    expect(
        &mut client,
        "PUBSUB SHARDNUMSUB s1 news",
        &counts(&[("s1", 1), ("news", 0)]),
    );
    let transaction = "MULTI\nPUBLISH news 1\nPUBLISH news 2\nPUBLISH new 1\nPUBSUB NUMPAT\nEXEC";
    expect(
        &mut client,
        transaction,
        &Reply::List([6, 6, 3, 1].map(Reply::Integer).into()),
    );

    cluster.stop(absent);
    expect(&mut client, "PUBLISH news 1", &Reply::Integer(4));
    cluster.kill_9(absent);
    expect(&mut client, "PUBSUB NUMSUB news", &counts(&[("news", 2)]));
}

#[test]
fn long_lists_are_complete_and_show_only_what_the_user_may_see() {
    let users = user("admin", "'+all'", "keys = ['*']")
        + &user("app", "'+@pubsub', '+transaction'", "channels = ['app/*']");
    let cluster = standalone().users(&users, "AUTH admin secret").start();
    let admin = |id| log_in(cluster.client(id), "admin");
    connected(&cluster, admin);
    let names: Vec<_> = (0..1100).map(|n| format!("app/{n:04}")).collect();
    let mut subscriber = admin(2);
    subscriber
        .send(&format!("SUBSCRIBE secret {}", names.join(" ")))
        .unwrap();
    for _ in 0..=names.len() {
        assert!(matches!(subscriber.receive().unwrap(), Reply::Event(_)));
    }
    let mut app = log_in(cluster.client(1), "app");
    expect(&mut app, "PUBSUB CHANNELS", &texts(&names));
    expect(&mut admin(3), "PUBSUB CHANNELS s*", &texts(["secret"]));
    let expected: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), 1))
        .chain([("secret", 0)])
        .collect();
    expect(
        &mut app,
        &format!("PUBSUB NUMSUB {} secret", names.join(" ")),
        &counts(&expected),
    );
    let messages: String = names.iter().map(|name| format!("PUBLISH {name} 1\n")).collect();
    let ones = Reply::List(vec![Reply::Integer(1); names.len()]);
    expect(&mut app, &format!("MULTI\n{messages}EXEC"), &ones);
    assert_eq!(app.call("CLIENT LIST").unwrap().code(), Some("NOPERM"));
}

#[test]
fn a_listed_id_never_denotes_another_client() {
    let mut cluster = standalone().start();
    connected(&cluster, |id| cluster.client(id));
    let node = cluster.follower();
    let mut client = cluster.client(cluster.leader());
    let mut others: Vec<_> = (0..130).map(|_| cluster.client(node)).collect();
    let ids: Vec<_> = others.iter_mut().map(id_of).collect();
    wait_for("all clients in the list", SOON, || {
        let lines = client.call("CLIENT LIST TYPE normal").unwrap().into_texts();
        let is_listed = |id| lines.iter().any(|line| line.starts_with(&format!("id={id} ")));
        ids.iter().all(is_listed).then_some(())
    });
    let id = ids[0];
    assert_eq!(
        client.call(&format!("CLIENT KILL ID {id} SKIPME NO")).unwrap(),
        Reply::Integer(0)
    );
    assert_eq!(
        client.call(&format!("CLIENT UNBLOCK {id}")).unwrap(),
        Reply::Integer(0)
    );
    assert_eq!(
        client
            .call(&format!("CLIENT TRACKING ON REDIRECT {id}"))
            .unwrap()
            .code(),
        Some("ERR")
    );
    assert_eq!(
        cluster.call(node, &format!("CLIENT KILL ID {id}")),
        Reply::Integer(1)
    );

    cluster.kill_9(node);
    cluster.restart(node);
    cluster.answering(node);
    assert!(id_of(&mut cluster.client(node)) > id);
}
