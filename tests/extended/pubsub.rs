//! Pub/sub and keyspace notifications across nodes, failovers and users.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

pub fn subscribe(mut client: Client, command: &str) -> Client {
    let reply = client.call(command).unwrap();
    assert!(matches!(reply, Reply::Event(_)), "{command}: {reply:?}");
    client
}

fn next_payload(client: &mut Client) -> String {
    match client.receive().unwrap() {
        Reply::Event(fields) => Reply::List(fields).into_texts().pop().unwrap(),
        other => panic!("expected a message, got {other:?}"),
    }
}

/// Retries until the cluster has a leader and has raised its feature level.
pub fn write(client: &mut Client, command: &str) {
    wait_for(command, SOON, || {
        client.call(command).unwrap().code().is_none().then_some(())
    });
}

fn assert_disconnected(client: &mut Client, code: &str) {
    assert_eq!(client.receive().unwrap().code(), Some(code));
    assert_eq!(
        client.receive().unwrap_err().kind(),
        std::io::ErrorKind::UnexpectedEof
    );
}

#[test]
fn all_nodes_deliver_one_order_and_a_restart_replays_nothing() {
    let mut cluster = Cluster::builder(3).steady().start();
    write(&mut cluster.client(1), "PUBLISH news early");
    let mut subscribers = [1, 2, 3].map(|id| subscribe(cluster.client(id), "SUBSCRIBE news"));
    let mut publishers = [1, 2, 3].map(|id| cluster.client(id));
    for n in 0..90 {
        publishers[n % 3]
            .send(&format!("ONCE t{n} PUBLISH news {n}\nONCE t{n} PUBLISH news {n}"))
            .unwrap();
    }
    let [mut first, second, third] = subscribers.each_mut().map(|client| {
        (0..90)
            .map(|_| next_payload(client).parse().unwrap())
            .collect::<Vec<usize>>()
    });
    assert!(first == second && first == third);
    first.sort_unstable();
    assert!(first.into_iter().eq(0..90));

    let follower = cluster.follower();
    cluster.terminate(follower);
    assert_disconnected(&mut subscribers[follower as usize - 1], "READONLY");
    write(&mut cluster.client(cluster.leader()), "PUBLISH news missed");
    cluster.restart(follower);
    cluster.answering(follower);
    let mut subscriber = subscribe(cluster.client(follower), "SUBSCRIBE news");
    assert_eq!(cluster.call(follower, "PUBLISH news new").code(), None);
    assert_eq!(next_payload(&mut subscriber), "new");
}

#[test]
fn notifications_survive_a_failover_and_isolation_ends_them() {
    let mut cluster = Cluster::builder(3).like_the_manual().in_mode("sentinel").start();
    write(&mut cluster.client(1), "CONFIG SET notify-keyspace-events Ex");
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!(cluster.call(follower, "RAFT SNAPSHOT").code(), None);
    cluster.kill_9(follower);
    cluster.restart(follower);
    cluster.caught_up(follower);
    let mut expiries = subscribe(cluster.client(follower), "SUBSCRIBE __keyevent@0__:expired");
    let mut sentinel = subscribe(cluster.client(follower), "SUBSCRIBE +switch-master");

    cluster.kill_9(leader);
    let [old, new] =
        [leader, cluster.leader()].map(|id| cluster.client_address(id).to_string().replace(':', " "));
    assert_eq!(next_payload(&mut sentinel), format!("prod {old} {new}"));
    write(&mut cluster.client(follower), "SET lock 1 PX 10");
    assert_eq!(next_payload(&mut expiries), "lock");

    cluster.kill_9(1 + 2 + 3 - leader - follower);
    assert_disconnected(&mut expiries, "CLUSTERDOWN");
}

/// The configuration of a user whose password is `secret`.
pub fn user(name: &str, commands: &str, rest: &str) -> String {
    const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    format!("[[auth.users]]\nname = '{name}'\npassword_hash = '{HASH}'\ncommands = [{commands}]\n{rest}\n")
}

pub fn log_in(mut client: Client, name: &str) -> Client {
    write(&mut client, &format!("AUTH {name} secret"));
    client
}

/// Publishes in every possible way, and returns the error code of each attempt.
fn publish_on_every_path(client: &mut Client, channel: &str, payload: &str) -> Vec<Option<String>> {
    let Reply::Integer(session) = client.call("SESSION OPEN").unwrap() else {
        panic!("no session")
    };
    let publish = format!("PUBLISH {channel} {payload}");
    let mut code = |command: &str| client.call(command).unwrap().code().map(str::to_owned);
    let mut codes = vec![
        code(&publish),
        code(&format!("S{publish}")),
        code(&format!("ONCE {channel}{payload} {publish}")),
        code(&format!("SEQ {session} 1 {publish}")),
        code(&format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {publish}")),
    ];
    assert_eq!(code("MULTI"), None);
    let queued = code(&publish);
    assert_eq!(code("EXEC").is_some(), queued.is_some());
    codes.push(queued);
    codes
}

#[test]
fn clients_cannot_forge_sentinel_events_or_notifications() {
    let users = user("root", "'+all'", "keys = ['*']")
        + &user(
            "chat",
            "'+read', '+write', '+@pubsub', '+eval', '+transaction'",
            "keys = ['chat/*']\nchannels = ['*']",
        )
        + &user(
            "reader",
            "'+read', '+@pubsub', '+session', '+eval', '+transaction'",
            "keys = ['*']",
        );
    let cluster = Cluster::builder(3)
        .steady()
        .users(&users, "AUTH root secret")
        .start();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    write(
        &mut log_in(cluster.client(follower), "root"),
        "PUBLISH news early",
    );
    let mut subscriber = subscribe(log_in(cluster.client(leader), "root"), "PSUBSCRIBE *");
    for (name, channel, payload, code) in [
        ("chat", "+switch-master", "prod", Some("ERR")),
        ("root", "+sdown", "prod", Some("ERR")),
        ("chat", "__keyevent@0__:expired", "billing/lock", Some("NOPERM")),
        ("chat", "__keyspace@0__:billing/lock", "chat/a", Some("NOPERM")),
        ("chat", "__keyspace@*__:chat/a", "del", Some("NOPERM")),
        ("reader", "__keyevent@0__:expired", "chat/a", Some("NOPERM")),
        ("chat", "__keyevent@0__:expired", "chat/b", None),
        ("chat", "__keyspace@0__:chat/b", "set", None),
        ("reader", "+15550100", "hello", None),
    ] {
        let mut client = log_in(cluster.client(follower), name);
        for found in publish_on_every_path(&mut client, channel, payload) {
            assert_eq!(found.as_deref(), code, "{name}: {channel} {payload}");
        }
    }
    // Patterns do not match SPUBLISH, which leaves five paths.
    for payload in ["chat/b", "set", "hello"] {
        assert_eq!([(); 5].map(|()| next_payload(&mut subscriber)), [payload; 5]);
    }
}

#[test]
fn users_see_only_their_channels_and_keys() {
    let users = user("root", "'+all'", "keys = ['*']")
        + &user("app", "'+all'", "keys = ['app/*']\nchannels = ['news.*']");
    let cluster = Cluster::builder(1).users(&users, "AUTH root secret").start();
    let [mut root, mut app] = ["root", "app"].map(|name| log_in(cluster.client(1), name));
    write(&mut root, "CONFIG SET notify-keyspace-events EA");
    for denied in [
        "SUBSCRIBE news.a app/a",
        "PSUBSCRIBE *",
        "SPUBLISH other x",
        "ONCE t PUBLISH __keyevent@0__:set x",
        "EVAL \"return redis.call('PUBLISH', 'app/a', 'x')\" 0",
    ] {
        assert_eq!(app.call(denied).unwrap().code(), Some("NOPERM"), "{denied}");
    }
    let mut root = subscribe(root, "SUBSCRIBE __keyspace@0__:secret");
    let mut app = subscribe(subscribe(app, "PSUBSCRIBE __key*"), "SUBSCRIBE news.a");
    assert_eq!(app.call("PUBSUB CHANNELS").unwrap().into_texts(), ["news.a"]);
    for command in [
        "MSET secret 1 app/a 1",
        "PUBLISH __keyring hidden",
        "PUBLISH news.a hello",
    ] {
        write(&mut root, command);
    }
    assert_eq!([(); 2].map(|()| next_payload(&mut app)), ["app/a", "hello"]);

    cluster.reconfigure(1, "'news.*'", "");
    cluster.reload(1);
    write(&mut root, "PUBLISH news.a revoked");
    assert_disconnected(&mut app, "NOPERM");
}

/// Matching takes hundreds of iterations, which an idle follower must run without waiting for its timers.
#[test]
fn messages_arrive_in_order_behind_one_that_is_expensive_to_match() {
    let users = user("root", "'+all'", "keys = ['*']")
        + &user("app", "'+read', '+@pubsub', '+ping'", "keys = ['app/*']");
    let cluster = Cluster::builder(3)
        .steady()
        .users(&users, "AUTH root secret")
        .start();
    let mut publisher = log_in(cluster.client(cluster.leader()), "root");
    write(&mut publisher, "PUBLISH news early");
    let follower = cluster.follower();
    let mut other = subscribe(log_in(cluster.client(follower), "root"), "SUBSCRIBE app/c");
    let mut greedy = subscribe(log_in(cluster.client(follower), "app"), "SUBSCRIBE app/c");
    for n in 0..15 {
        greedy = subscribe(greedy, &format!("PSUBSCRIBE app/*{}b{n}", "a".repeat(2000)));
    }
    write(&mut publisher, &format!("PUBLISH app/{} x", "a".repeat(4000)));
    for payload in ["first", "second"] {
        write(&mut publisher, &format!("PUBLISH app/c {payload}"));
        assert_eq!(next_payload(&mut other), payload);
    }
    assert_eq!([(); 2].map(|()| next_payload(&mut greedy)), ["first", "second"]);
}

/// The count does not fit into the script's slice of the event loop.
#[test]
fn a_script_counts_receivers_behind_an_expensive_pattern() {
    let cluster = Cluster::builder(1)
        .set("limits", "request_timeout = \"60s\"")
        .start();
    let mut publisher = cluster.client(1);
    write(&mut publisher, "PUBLISH news early");
    let subscriber = subscribe(cluster.client(1), &format!("PSUBSCRIBE a*{}b", "a".repeat(1000)));
    let mut subscriber = subscribe(subscriber, "PSUBSCRIBE *");
    let script = format!(
        "EVAL \"return redis.call('PUBLISH', ARGV[1], 'x')\" 0 {}",
        "a".repeat(4000)
    );
    assert_eq!(publisher.call(&script).unwrap(), Reply::Integer(1));
    assert_eq!(next_payload(&mut subscriber), "x");
}

#[test]
fn the_cli_subscribes_again_on_the_next_node() {
    let mut cluster = Cluster::start(3);
    let addresses = Vec::from_iter(cluster.addresses().iter().map(ToString::to_string)).join(",");
    let mut command = Command::new(raftline());
    command.args(["cli", "--addr", &addresses, "--json", "SUBSCRIBE", "news"]);
    let mut cli = KillOnDrop(
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );
    let (output, (sender, lines)) = (BufReader::new(cli.0.stdout.take().unwrap()), mpsc::channel());
    thread::spawn(move || {
        output
            .lines()
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line))
    });
    let mut running = cluster.ids();
    for _ in 0..2 {
        assert_eq!(lines.recv_timeout(SOON).unwrap(), r#"["subscribe","news",1]"#);
        let has_it =
            |id: &u64| format!("{:?}", cluster.call(*id, "INFO clients")).contains("pubsub_clients:1");
        let node = running.remove(running.iter().position(has_it).unwrap());
        write(&mut cluster.client(running[0]), "PUBLISH news hello");
        assert_eq!(lines.recv_timeout(SOON).unwrap(), r#"["message","news","hello"]"#);
        cluster.kill_9(node);
    }
}

/// Waits until a script on each node counts this many subscribers, as a plain `PUBLISH` there does.
fn await_counts(cluster: &Cluster, command: &str, expected: &[(u64, i64)]) {
    let script = format!("EVAL \"return redis.call('{command}', 'news', 'x')\" 0");
    for (id, count) in expected {
        wait_for(&format!("{count} subscribers on node {id}"), SOON, || {
            (cluster.call(*id, &script) == Reply::Integer(*count)).then_some(())
        });
        let plain = cluster.call(*id, &format!("{command} news x"));
        assert_eq!(plain, Reply::Integer(*count), "node {id}");
    }
}

#[test]
fn in_cluster_mode_a_script_counts_the_subscribers_of_its_callers_node() {
    let mut cluster = Cluster::builder(3).steady().in_mode("cluster").start();
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster.make_leader(1);
    let _leaders = subscribe(cluster.client(1), "SUBSCRIBE news");
    let mut others = Vec::from(
        [
            "SUBSCRIBE news",
            "SUBSCRIBE news",
            "PSUBSCRIBE n*",
            "PSUBSCRIBE x*",
            "SSUBSCRIBE news",
        ]
        .map(|command| subscribe(cluster.client(2), command)),
    );
    await_counts(&cluster, "PUBLISH", &[(1, 1), (2, 3), (3, 0)]);
    await_counts(&cluster, "SPUBLISH", &[(1, 0), (2, 1), (3, 0)]);
    others.remove(0);
    await_counts(&cluster, "PUBLISH", &[(2, 2)]);
    cluster.make_leader(3);
    await_counts(&cluster, "PUBLISH", &[(1, 1), (2, 2), (3, 0)]);
    cluster.kill_9(2);
    cluster.restart(2);
    cluster.caught_up(2);
    await_counts(&cluster, "PUBLISH", &[(2, 0)]);
}

#[test]
fn a_script_counts_the_subscribers_of_all_running_nodes() {
    let mut cluster = Cluster::builder(3).steady().start();
    cluster.await_level(FeatureLevel::LATEST.0);
    cluster.make_leader(1);
    let _subscribers = [1, 2, 2, 3].map(|id| subscribe(cluster.client(id), "SUBSCRIBE news"));
    await_counts(&cluster, "PUBLISH", &[(1, 4), (2, 4), (3, 4)]);
    cluster.kill_9(2);
    await_counts(&cluster, "PUBLISH", &[(1, 2), (3, 2)]);
}
