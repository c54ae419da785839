//! Ownership and quotas, through followers.

use std::process::Command;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

/// The SHA-256 of `secret`.
const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

/// Enables authentication on one node. The harness keeps using the others without a password.
fn add_users(cluster: &Cluster, id: u64) {
    let users = [("app", "app/*"), ("pay", "pay/*"), ("ops", "*")].map(|(name, keys)| {
        format!(r#"{{ name = "{name}", password_hash = "{HASH}", keys = ["{keys}"], commands = ["+all"] }}"#)
    });
    cluster.reconfigure(
        id,
        "[cluster]",
        &format!("[auth]\nusers = [{}]\n[cluster]", users.join(", ")),
    );
    cluster.reload(id);
}

struct User(Client);

impl User {
    fn log_in(cluster: &Cluster, id: u64, name: &str) -> User {
        let mut user = User(cluster.client(id));
        assert_eq!(user.call(&format!("AUTH {name} secret")), Reply::ok());
        user
    }

    fn call(&mut self, line: &str) -> Reply {
        self.0.call(line).unwrap()
    }

    fn number(&mut self, line: &str) -> i64 {
        match self.call(line) {
            Reply::Integer(number) => number,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn assert_says(&mut self, line: &str, text: &str) {
        let reply = format!("{:?}", self.call(line));
        assert!(reply.contains(text), "{line}: {reply}");
    }
}

fn wait_for_latest_level(cluster: &Cluster, id: u64) {
    wait_for("the latest feature level", SOON, || {
        cluster
            .http(id, "/metrics")
            .contains(&format!("raftline_feature_level {}", FeatureLevel::LATEST))
            .then_some(())
    });
}

#[test]
fn users_are_separated_through_a_follower() {
    let cluster = Cluster::builder(3).steady().start();
    let follower = cluster.follower();
    wait_for_latest_level(&cluster, follower);
    add_users(&cluster, follower);
    let [mut app, mut pay, mut ops] =
        ["app", "pay", "ops"].map(|name| User::log_in(&cluster, follower, name));

    let (lease, session) = (pay.number("LEASE GRANT 600000"), pay.number("SESSION OPEN"));
    assert_eq!(
        pay.call(&format!("SET pay/lock me NX LEASE {lease}")),
        Reply::ok()
    );
    for line in [
        format!("LEASE KEEPALIVE {lease}"),
        format!("LEASE REVOKE {lease}"),
        format!("LEASE INFO {lease}"),
        format!("SET app/a 1 LEASE {lease}"),
        format!("SEQ {session} 1000000 SET app/a 1"),
        format!("SESSION CLOSE {session}"),
        "DELPREFIX pay/".into(),
    ] {
        app.assert_says(&line, "NOPERM");
    }
    app.assert_says("MULTI", "OK");
    app.assert_says("INCR app/n", "QUEUED");
    app.assert_says(&format!("LEASE REVOKE {lease}"), "QUEUED");
    app.assert_says("EXEC", "NOPERM");
    assert_eq!(app.number("ONCE order INCR app/n"), 1);
    assert_eq!(pay.number("ONCE order INCR pay/n"), 1);
    assert_eq!(pay.number(&format!("SEQ {session} 2 INCR pay/n")), 2);
    assert_eq!(app.call("LEASE LIST"), Reply::List(vec![]));
    ops.assert_says("LEASE LIST", "pay");
    pay.assert_says(&format!("LEASE INFO {lease}"), "pay/lock");
    assert_eq!(pay.number(&format!("LEASE REVOKE {lease}")), 1);

    for _ in 0..10 {
        (0..500).for_each(|_| app.0.send("SESSION OPEN").unwrap());
        (0..500).for_each(|_| assert_eq!(app.0.receive().unwrap().code(), None));
    }
    app.assert_says("SESSION OPEN", "BUSY");
    assert!(pay.number("SESSION OPEN") > session);
    ops.assert_says("SESSION LIST LIMIT 2", "app");
    ops.assert_says(
        "STATUS",
        "PROBLEM: user app has reached its quota with 5000 sessions",
    );
    assert_eq!(ops.call("RAFT VERIFY"), Reply::ok());

    let cli = Command::new(raftline())
        .args([
            "cli",
            "--user",
            "pay",
            "--addr",
            &cluster.client_address(follower).to_string(),
            "DELPREFIX",
            "pay/",
        ])
        .env("RAFTLINE_PASSWORD", "secret")
        .output()
        .unwrap();
    assert_eq!(cli.stdout, b"1\n", "{cli:?}");
}
