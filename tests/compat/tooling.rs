//! The commands that Redis clients and tools rely on. These tests need no installed libraries.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

use crate::upgraded;

#[track_caller]
fn expect(client: &mut Client, request: &str, part: &str) {
    let reply = format!("{:?}", client.call(request).unwrap());
    assert!(reply.contains(part), "{request}: {reply}");
}

#[test]
fn wait_and_discovery_on_a_follower_notice_a_dead_member() {
    let mut cluster = upgraded(Cluster::builder(3).steady().in_mode("cluster").start());
    let followers = cluster.ids_without(cluster.leader());
    let mut client = cluster.client(followers[0]);
    expect(&mut client, "SET k 1", "OK");
    expect(&mut client, "WAIT 2 0", "Integer(2)");
    // Redisson sends this after each lock script, and needs a second number above 0.
    expect(&mut client, "WAITAOF 1 2 0", "List([Integer(1), Integer(2)])");
    cluster.kill_9(followers[1]);
    expect(&mut client, "SET k 2", "OK");
    expect(&mut client, "WAIT 2 0", "Integer(1)");
    expect(&mut client, "WAITAOF 1 2 0", "List([Integer(1), Integer(1)])");
    wait_for("one failed member", SOON, || {
        let nodes = client.call("CLUSTER NODES").unwrap().into_texts();
        (nodes.iter().filter(|line| line.contains("slave,fail")).count() == 1).then_some(())
    });
}

#[test]
fn a_deposed_leader_serves_stale_reads_only_on_request() {
    let cluster = Cluster::builder(3).steady().proxied().in_mode("cluster").start();
    let old = cluster.leader();
    let others = cluster.ids_without(old);
    let mut client = cluster.client(old);
    expect(&mut client, "SET k old", "OK");
    expect(&mut client, "CLUSTER NODES", "myself,master");
    cluster.proxy().set_cut(old, others.clone(), true);
    expect(
        &mut cluster.client(cluster.leader_among(&others)),
        "SET k new",
        "OK",
    );
    expect(&mut client, "GET k", "CLUSTERDOWN");
    expect(&mut client, "CLUSTER SLOTS", "CLUSTERDOWN");
    expect(&mut client, "READ stale", "OK");
    expect(&mut client, "GET k", "old");
}

#[test]
fn permissions_apply_to_discovery_listings_and_monitor() {
    /// The SHA-256 of `secret`.
    const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let users = [
        ("app", "app/*", r#""+all", "-admin", "-sentinel", "+monitor""#),
        ("ops", "*", r#""+all""#),
        ("watcher", "*", r#""+admin""#),
    ];
    let tables = users.map(|(name, keys, rules)| {
        format!("[[auth.users]]\nname = '{name}'\npassword_hash = '{HASH}'\nkeys = ['{keys}']\ncommands = [{rules}]\n")
    });
    let cluster = Cluster::builder(1)
        .in_mode("cluster")
        .users(&tables.concat(), "AUTH ops secret")
        .start();
    let [mut app, mut watcher] = ["app", "watcher"].map(|name| {
        let mut client = cluster.client(1);
        expect(&mut client, &format!("AUTH {name} secret"), "OK");
        client
    });
    expect(&mut app, "CLUSTER INFO", "cluster_state:ok");
    expect(&mut app, "SENTINEL MASTERS", "NOPERM");
    expect(&mut app, "MONITOR", "NOPERM");
    expect(&mut app, "SET app/k v", "OK");
    expect(
        &mut app,
        r#"EVAL "return redis.call('keys', 'app/*')" 0"#,
        "app/k",
    );
    expect(&mut app, r#"EVAL "return redis.call('keys', 'a*')" 0"#, "Error");

    expect(&mut watcher, "MONITOR", "OK");
    expect(&mut app, "ATUH app secret", "unknown command");
    expect(&mut app, "PING", "PONG");
    assert!(matches!(watcher.receive().unwrap(), Reply::Text(line) if line.ends_with("] \"PING\"")));
    cluster.reconfigure(1, "+admin", "+read");
    cluster.reload(1);
    expect(&mut app, "PING", "PONG");
    assert_eq!(watcher.receive().unwrap().code(), Some("NOPERM"));
    assert!(watcher.receive().is_err());
}
