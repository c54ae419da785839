//! PUBLISH, PUBSUB and CLIENT over the whole cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use support::client::{Client, Reply};
use support::cluster::{Builder, Cluster};
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use crate::pubsub::{log_in, subscribe, user, write};
use crate::users::await_blocked;

/// How long a node waits for another member.
const TIMEOUT: Duration = Duration::from_millis(500);

fn standalone() -> Builder {
    Cluster::builder(3).steady()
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
fn tracking_cannot_redirect_to_the_client_of_another_node() {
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

    // The leader counts from its copy, until it takes the member for failed.
    cluster.stop(absent);
    let is_ever = |client: &mut Client, count| {
        wait_for("the count", SOON, || {
            (client.call("PUBLISH news 1").unwrap() == Reply::Integer(count)).then_some(())
        });
    };
    is_ever(&mut client, 6);
    is_ever(&mut client, 4);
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
        client
            .call(&format!("CLIENT TRACKING ON REDIRECT {id}"))
            .unwrap()
            .code(),
        Some("ERR")
    );

    cluster.kill_9(node);
    cluster.restart(node);
    cluster.answering(node);
    assert!(id_of(&mut cluster.client(node)) > id);
}

#[test]
fn a_script_counts_a_subscription_as_soon_as_it_is_confirmed() {
    let cluster = standalone().proxied().start();
    connected(&cluster, |id| cluster.client(id));
    let followers = cluster.ids_without(cluster.leader());
    let (mut subscriber, mut publisher) = (cluster.client(followers[0]), cluster.client(followers[1]));
    for _ in 0..50 {
        for (change, count) in [("SUBSCRIBE", 1), ("UNSUBSCRIBE", 0)] {
            let start = Instant::now();
            subscriber
                .send(&format!("{change} other\n{change} news"))
                .unwrap();
            // The last message precedes the confirmations of UNSUBSCRIBE.
            (count..3).for_each(|_| drop(subscriber.receive().unwrap()));
            let is_timely = start.elapsed() < TIMEOUT;
            let reply = publisher
                .call("EVAL \"return redis.call('PUBLISH', 'news', 1)\" 0")
                .unwrap();
            assert!(
                reply == Reply::Integer(count) || !is_timely,
                "{change}: {reply:?}"
            );
        }
    }
}

#[test]
fn kill_and_unblock_cover_all_members_and_name_one_that_does_not_respond() {
    for mode in ["standalone", "sentinel", "cluster"] {
        let mut cluster = standalone().in_mode(mode).start();
        connected(&cluster, |id| cluster.client(id));
        cluster.make_leader(1);
        let mut operator = cluster.client(1);
        write(&mut operator, "ACL SETUSER app on >secret ~* +@all");
        cluster.whole();
        let connect = |cluster: &Cluster, id| log_in(cluster.client(id), "app");
        let mut clients = [1, 2, 3].map(|id| connect(&cluster, id));
        let id = id_of(&mut clients[1]);
        clients[1].send("BLPOP jobs 0").unwrap();
        await_blocked(&mut cluster.client(2), 1);
        assert_eq!(
            operator.call(&format!("CLIENT UNBLOCK {id} ERROR")).unwrap(),
            Reply::Integer(1)
        );
        assert_eq!(clients[1].receive().unwrap().code(), Some("UNBLOCKED"));
        assert_eq!(operator.call("CLIENT KILL USER app").unwrap(), Reply::Integer(3));
        assert!(
            clients.iter_mut().all(|client| client.receive().is_err()),
            "{mode}"
        );

        cluster.kill_9(3);
        let [mut first, mut second] = [2, 2].map(|id| connect(&cluster, id));
        let id = id_of(&mut first);
        assert_eq!(
            operator.call(&format!("CLIENT KILL ID {id}")).unwrap(),
            Reply::Integer(1)
        );
        let reply = operator.call("CLIENT KILL USER app").unwrap();
        assert_eq!(reply.code(), Some("UNKNOWNRESULT"));
        assert!(format!("{reply:?}").contains("node 3"), "{reply:?}");
        assert!(first.receive().is_err() && second.receive().is_err());
    }
}

#[test]
fn the_cli_goes_to_the_leader_if_it_has_several_addresses() {
    let cluster = standalone().start();
    cluster.make_leader(3);
    cluster.whole();
    for (ids, expected) in [(&[1, 2, 3][..], 3), (&[1, 2], 1), (&[2], 2)] {
        let addresses = Vec::from_iter(ids.iter().map(|id| cluster.client_address(*id).to_string()));
        let mut command = Command::new(raftline());
        let output = command
            .args(["cli", "--addr", &addresses.join(","), "INFO", "raft"])
            .output()
            .unwrap();
        let page = String::from_utf8_lossy(&output.stdout);
        assert!(
            page.contains(&format!("raft_node:{expected}")),
            "{ids:?}: {output:?}"
        );
    }
}
