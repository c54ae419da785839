//! The commands that an import suggests lose no key that Redis keeps, and grant nothing that Redis denies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use support::cluster::Cluster;
use support::datasets::{Product, Server, call, connect, show};
use support::resp::{Connection, Reply};

use super::super::{expect, run};
use super::{ask, start_cluster, start_source};

/// Runs the commands that a dry run suggests, and returns its report.
fn take_advice(cluster: &Cluster, source: &Server, arguments: &str) -> String {
    let dry_run = format!(
        "raftline import --dry-run redis://{}{arguments}",
        source.address()
    );
    let (code, report) = run(cluster, 1, &dry_run);
    assert_eq!(code, i32::from(report.contains("with another value")), "{report}");
    for (_, command) in report.lines().filter_map(|line| line.split_once("run: ")) {
        expect(cluster, &format!("PASSWORD=secret; {command}"), 0, &["OK"]);
    }
    report
}

#[test]
fn the_advice_lets_the_cluster_evict_only_what_redis_may_evict() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    let (address, node) = (source.address(), cluster.client_address(1));
    ask(
        address,
        "RPUSH queue job; SET page v EX 9000; SELECT 1; SET page v EX 9000",
    );
    ask(node, "SELECT 1; SET page v; SELECT 2; RPUSH queue job");
    for (policy, limit, arguments, caches, text) in [
        ("allkeys-lru", "0", "", "", "would import"),
        ("noeviction", "1gb", "", "", "would import"),
        ("allkeys-lru", "1gb", "/1 --db 2", "", "keys that Redis lacks"),
        (
            "volatile-lru",
            "1gb",
            "/1 --db 1",
            "1",
            "evicts keys with a TTL from the databases '1'",
        ),
        (
            "allkeys-lfu",
            "1gb",
            "",
            "1",
            "The cluster has the policy volatile-lru",
        ),
        ("volatile-ttl", "1gb", "", "0 1", "from the databases '0'"),
    ] {
        ask(
            address,
            &format!("CONFIG SET maxmemory-policy {policy} maxmemory {limit}"),
        );
        let report = take_advice(&cluster, &source, arguments);
        let setting = ask(node, "CONFIG GET cache-databases");
        assert_eq!(setting, format!("[cache-databases, {caches}]"), "{report}");
        assert!(report.contains(text), "{report}");
    }
    assert_eq!(
        ask(node, "CONFIG GET maxmemory-policy"),
        "[maxmemory-policy, volatile-lru]"
    );
}

#[test]
fn a_suggested_command_reaches_the_same_cluster_and_replaces_nothing() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    ask(
        source.address(),
        "CONFIG SET notify-keyspace-events Ex; ACL SETUSER app on >secret ~* +@all",
    );
    let (other, target) = (start_cluster(1), start_cluster(1));
    let (flag, node) = (
        format!(" --addr {}", target.client_address(1)),
        target.client_address(1),
    );
    take_advice(&other, &source, &flag);
    assert_eq!(ask(other.client_address(1), "ACL USERS"), "[default]");
    assert_eq!(ask(node, "ACL USERS"), "[default, app]");

    ask(
        node,
        "ACL SETUSER mover on >secret ~* +@read +@write +@connection +@transaction +info +time +status -@admin",
    );
    let dry_run = format!(
        "raftline import --dry-run --user mover redis://{}",
        source.address()
    );
    let (_, report) = run(&target, 1, &format!("RAFTLINE_PASSWORD=secret {dry_run}"));
    assert!(
        report.contains("cannot be compared") && !report.contains("run: "),
        "{report}"
    );
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::List(_, items) => items,
        other => panic!("{other:?}"),
    }
}

/// Each command that has no subcommands and each subcommand, with its arity.
fn commands(address: SocketAddr) -> Vec<(String, i64)> {
    let table = call(&mut connect(address), &[b"COMMAND"]);
    let leaves = items(&table)
        .iter()
        .flat_map(|command| match items(&items(command)[9]) {
            [] => std::slice::from_ref(command),
            subcommands => subcommands,
        });
    Vec::from_iter(
        leaves
            .map(items)
            .map(|fields| (show(&fields[0]), show(&fields[1]).parse().unwrap())),
    )
}

/// Whether the user's rules allow a command. Returns `None` if the server rejects these arguments first.
fn allows(connection: &mut Connection, user: &str, name: &str, arity: i64) -> Option<bool> {
    let mut words = Vec::from_iter(name.split('|'));
    words.resize(words.len().max(arity.unsigned_abs() as usize), "1");
    let request = format!("ACL DRYRUN {user} {}\r\n", words.join(" "));
    connection.send(request.as_bytes()).unwrap();
    match connection.receive().unwrap() {
        Reply::Line(b'-', _) => None,
        reply => Some(!show(&reply).contains("permissions to run the")),
    }
}

const RULES: [&str; 16] = [
    "-@all",
    "-@all +pubsub +info",
    "+@all -pubsub",
    "+@all",
    "+@all -@dangerous",
    "+@all -@write",
    "+@all -@admin -@scripting +eval",
    "+@all -del -flushall -eval -script",
    "-@all +@read +@write -@keyspace +del",
    "-@all +@slow -@read +get",
    "-@all +@fast +@connection +@transaction",
    "-@all +set +@hash",
    "+@all -set -@pubsub +pubsub|numsub",
    "-@all +client -client|kill +config|get +function",
    "-@all +@admin -config +config|get",
    "-@all +xgroup|create +object +@blocking +cluster|slots",
];

fn compare_users(product: Product) {
    let Some(source) = start_source(product, &["--rename-command", "FLUSHDB", ""]) else {
        return;
    };
    let cluster = start_cluster(1);
    let (address, node) = (source.address(), cluster.client_address(1));
    for (user, rules) in RULES.iter().enumerate() {
        ask(address, &format!("ACL SETUSER u{user} on >secret ~* &* {rules}"));
    }
    take_advice(&cluster, &source, "");
    let (redis, raftline) = (&mut connect(address), &mut connect(node));
    let (theirs, ours) = (commands(address), commands(node));
    let mut differences = BTreeSet::new();
    for (user, rules) in RULES.iter().enumerate() {
        let (user, mut compared) = (format!("u{user}"), 0);
        // These grant nothing of their own, or belong to the Sentinels in Redis.
        let is_exempt = |name: &str| ["once", "seq", "sentinel"].contains(&name.split('|').next().unwrap());
        for (name, arity) in ours.iter().filter(|(name, _)| !is_exempt(name)) {
            let Some(is_allowed) = allows(raftline, &user, name, *arity) else {
                continue;
            };
            // Redis has no subcommands for some, such as DEBUG.
            let is_same = |other: &str| other == name || name.split('|').next() == Some(other);
            let known = theirs.iter().find(|(other, _)| is_same(other));
            let expected = known.is_some_and(|(_, arity)| allows(redis, &user, name, *arity).unwrap());
            compared += 1;
            if is_allowed != expected && (is_allowed || !name.ends_with("|help")) {
                differences.insert(format!("{rules}: {name} {is_allowed}"));
            }
        }
        assert!(compared > 250, "{compared}");
    }
    assert!(
        differences.is_empty(),
        "{} differ: {differences:#?}",
        differences.len()
    );
    let cli = "RAFTLINE_PASSWORD=secret raftline cli --user";
    expect(
        &cluster,
        &format!("{cli} u1 PUBSUB NUMPAT; {cli} u11 SET k v"),
        0,
        &["0\nOK"],
    );
    for denied in [
        "u1 PUBLISH c m",
        "u3 LEASE GRANT 9000",
        "u3 RAFT REMOVE 9",
        "u11 ONCE t DEL k",
    ] {
        expect(&cluster, &format!("{cli} {denied}"), 1, &["NOPERM"]);
    }
}

#[test]
fn an_imported_user_may_run_the_same_commands_as_in_redis_7() {
    compare_users(Product::System);
}

#[test]
#[ignore = "slow"]
fn an_imported_user_may_run_the_same_commands_as_in_redis_8() {
    compare_users(Product::Redis8);
}

#[test]
#[ignore = "slow"]
fn an_imported_user_may_run_the_same_commands_as_in_valkey() {
    compare_users(Product::Valkey);
}

#[test]
fn an_imported_user_has_no_more_keys_and_channels_than_in_redis() {
    let Some(source) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let cluster = start_cluster(1);
    ask(
        source.address(),
        "ACL SETUSER keys on >secret ~app:* %R~seen:* %W~log:* +@all; \
         ACL SETUSER news on >secret &news:* +@all; ACL SETUSER both on >secret (~a +get)",
    );
    assert!(take_advice(&cluster, &source, "").contains("lacks selectors"));
    let requests = "GET app:1; GET seen:1; GET log:1; SET seen:1 v; SET log:1 v; SET log:1 v GET; LPOP log:1; \
        GETEX seen:1; COPY log:1 app:1; SORT app:1 BY other*; PUBLISH app:1 m; PUBLISH news:1 m; SUBSCRIBE app:1; \
        SUBSCRIBE news:1; PSUBSCRIBE *; SPUBLISH other m";
    let requests = requests
        .split("; ")
        .flat_map(|request| [("keys", request), ("news", request)]);
    for (user, request) in requests.chain([("keys", "SUBSCRIBE __keyevent@0__:set")]) {
        let allows = |address| ask(address, &format!("ACL DRYRUN {user} {request}")) == "OK";
        let (ours, theirs) = (allows(cluster.client_address(1)), allows(source.address()));
        // Redis checks the patterns of SORT only when it runs.
        assert_eq!(ours, theirs && !request.starts_with("SORT"), "{user}: {request}");
    }
}
