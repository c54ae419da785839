//! What command rules mean: beside Redis, and beside release 0.1.7.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use support::cluster::Cluster;
use support::datasets::{Product, Server, connect, show};
use support::resp::{Connection, Reply};
use support::tools::{raftline, skip};
use support::workload::put;

use super::ADMINISTRATOR;

/// The SHA-256 of `secret`.
const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

/// Each means something else than in release 0.1.7.
const CHANGED: [&str; 12] = [
    "-@all",
    "+@read",
    "+@write",
    "+@read +@write -@scripting",
    "+@all -@dangerous",
    "+@all -@admin",
    "+@all -@write",
    "+@all -@read -@fast",
    "+@all -del -flushall -eval",
    "+pubsub +client +acl",
    "+@connection +@transaction +@slow -@blocking",
    "+@admin -config +config|get -function|list",
];

fn call(client: &mut Connection, request: &str) -> Reply {
    let words = Vec::from_iter(
        request
            .split(' ')
            .map(|word| format!("${}\r\n{word}\r\n", word.len())),
    );
    client
        .send(format!("*{}\r\n{}", words.len(), words.concat()).as_bytes())
        .unwrap();
    client.receive().unwrap()
}

fn is_ok(client: &mut Connection, request: &str) -> bool {
    show(&call(client, request)) == "OK"
}

fn texts(client: &mut Connection, request: &str) -> BTreeSet<String> {
    match call(client, request) {
        Reply::List(_, items) => items.iter().map(show).collect(),
        other => panic!("{request}: {other:?}"),
    }
}

fn open(cluster: &Cluster) -> Connection {
    connect(cluster.client_address(1))
}

fn log_in(cluster: &Cluster) -> Connection {
    let mut client = open(cluster);
    assert!(is_ok(&mut client, "AUTH root"));
    client
}

/// A request for each command and subcommand that is valid with simple arguments.
fn requests(client: &mut Connection) -> Vec<String> {
    let names = texts(client, "COMMAND LIST");
    let valid = |name: &String| {
        let mut tries = (0..6).map(|count| name.replace('|', " ") + &" 1".repeat(count));
        tries.find(|request| is_ok(client, &format!("ACL DRYRUN default {request}")))
    };
    let mut requests = Vec::from_iter(names.iter().filter_map(valid));
    assert!(requests.len() > 250, "{}", requests.len());
    requests.extend(["FUNCTION LIST WITHCODE", "READ stale", "CLIENT NO-EVICT on"].map(String::from));
    requests
}

/// Each allowed request, with the number of its user.
fn allowed(client: &mut Connection, prefix: &str, requests: &[String]) -> BTreeSet<String> {
    let all =
        (0..CHANGED.len()).flat_map(|user| requests.iter().map(move |request| format!("{user} {request}")));
    all.filter(|request| is_ok(client, &format!("ACL DRYRUN {prefix}{request}")))
        .collect()
}

fn assert_same(found: &BTreeSet<String>, expected: &BTreeSet<String>, what: &str) {
    let (extra, missing) = (found - expected, expected - found);
    assert!(
        extra.is_empty() && missing.is_empty(),
        "{what}: extra {extra:?}, missing {missing:?}"
    );
}

fn store_users(client: &mut Connection, prefix: &str) {
    for (number, rules) in CHANGED.iter().enumerate() {
        assert!(is_ok(
            client,
            &format!("ACL SETUSER {prefix}{number} on >secret ~* &* {rules}")
        ));
    }
}

fn table(name: &str, commands: &str) -> String {
    format!(
        "[[auth.users]]\nname = '{name}'\npassword_hash = '{HASH}'\nkeys = ['*']\ncommands = {commands}\n"
    )
}

fn run(program: &Path, address: SocketAddr, user: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(program);
    command
        .env("RAFTLINE_ADDR", address.to_string())
        .env("RAFTLINE_USER", user);
    command
        .env("RAFTLINE_PASSWORD", "secret")
        .args(arguments)
        .output()
        .unwrap()
}

fn old_release() -> Option<PathBuf> {
    let directory = std::env::var_os("RAFTLINE_RELEASES");
    if directory.is_none() {
        skip("needs the released binaries; run .ci/release-checks upgrade");
    }
    Some(PathBuf::from(directory?).join("raftline-0.1.7"))
}

#[test]
fn every_category_has_the_commands_that_it_has_in_redis() {
    let Some(server) = Server::start(Product::Redis8, &[]) else {
        return;
    };
    let cluster = Cluster::start(1);
    let (mut ours, mut redis) = (open(&cluster), connect(server.address()));
    let common = &texts(&mut ours, "COMMAND LIST") & &texts(&mut redis, "COMMAND LIST");
    assert!(common.len() > 300, "{}", common.len());
    let categories = texts(&mut ours, "ACL CAT");
    for category in texts(&mut redis, "ACL CAT") {
        let request = format!("ACL CAT {category}");
        let expected = &texts(&mut redis, &request) & &common;
        let found = categories
            .contains(&category)
            .then(|| &texts(&mut ours, &request) & &common);
        assert_same(&found.unwrap_or_default(), &expected, &category);
    }
}

#[test]
fn stored_rules_allow_the_commands_that_they_do_in_redis() {
    let Some(server) = Server::start(Product::Redis8, &[]) else {
        return;
    };
    let cluster = Cluster::start(1);
    let (mut ours, mut redis) = (open(&cluster), connect(server.address()));
    let mut requests = requests(&mut ours);
    requests.retain(|request| {
        // Managing users needs all rights here.
        let is_compared = ![
            "acl setuser",
            "acl deluser",
            "acl getuser",
            "acl log",
            "acl dryrun",
        ]
        .iter()
        .any(|own| request.starts_with(own));
        is_compared && is_ok(&mut redis, &format!("ACL DRYRUN default {request}"))
    });
    let [found, expected] = [&mut ours, &mut redis].map(|client| {
        store_users(client, "u");
        allowed(client, "u", &requests)
    });
    assert_same(&found, &expected, "beside Redis");
}

#[test]
#[ignore = "slow"]
fn stored_users_keep_their_rights_through_an_upgrade_and_a_rollback() {
    let Some(old) = old_release() else { return };
    let (unpinned, pinned) = ("[cluster]\n", "[cluster]\nmax_feature_level = 8\n");
    let mut cluster = Cluster::builder(1).program(&old).start();
    store_users(&mut open(&cluster), "snapshot");
    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    store_users(&mut open(&cluster), "log");
    let requests = requests(&mut open(&cluster));
    let before = allowed(&mut open(&cluster), "log", &requests);
    let restart = |cluster: &mut Cluster, program: &Path, level| {
        cluster.terminate(1);
        cluster.restart_as(1, program);
        cluster.whole();
        cluster.await_level(level);
    };
    let check = |cluster: &Cluster, prefixes: &[&str]| {
        for prefix in prefixes {
            assert_same(&allowed(&mut open(cluster), prefix, &requests), &before, prefix);
        }
    };
    cluster.reconfigure(1, unpinned, pinned);
    restart(&mut cluster, &raftline(), 8);
    store_users(&mut open(&cluster), "held");
    check(&cluster, &["log", "held"]);
    restart(&mut cluster, &old, 8);
    check(&cluster, &["held"]);
    cluster.reconfigure(1, pinned, unpinned);
    restart(&mut cluster, &raftline(), 9);
    check(&cluster, &["snapshot", "log", "held"]);

    let mut client = cluster.client(1);
    for line in texts(&mut open(&cluster), "ACL LIST") {
        if let Some(rest) = line.strip_prefix("user log") {
            put(&mut client, &format!("ACL SETUSER listed{rest}"));
        }
    }
    // A new rule has its new meaning, and the user keeps its other rights.
    put(&mut client, "ACL SETUSER held1 +@write");
    put(&mut client, "RAFT SNAPSHOT");
    restart(&mut cluster, &raftline(), 9);
    check(&cluster, &["snapshot", "listed"]);
    for (request, is_allowed) in [("SET k v", true), ("EVAL_RO x 0", true), ("EVAL x 0", false)] {
        let found = is_ok(&mut open(&cluster), &format!("ACL DRYRUN held1 {request}"));
        assert_eq!(found, is_allowed, "{request}");
    }
}

#[test]
#[ignore = "slow"]
fn check_config_prints_rules_that_keep_the_rights_of_each_changed_user() {
    let names = Vec::from_iter((0..CHANGED.len()).map(|number| format!("u{number}")));
    let tables = names
        .iter()
        .zip(CHANGED)
        .map(|(name, rules)| table(name, &format!("{:?}", Vec::from_iter(rules.split(' ')))));
    let original =
        ADMINISTRATOR.to_owned() + &table("backup", "['+raft|backup']") + &String::from_iter(tables);
    let directory = tempfile::tempdir().unwrap();
    let warnings = |users: &str| {
        let (path, data) = (directory.path().join("c.toml"), directory.path().join("data"));
        let node = format!(
            "node = {{ id = 1, data_dir = {data:?} }}\nlisten.peer = '127.0.0.1:1'\ncluster.join = true\n"
        );
        fs::write(&path, node + users).unwrap();
        let output = Command::new(raftline())
            .arg("check-config")
            .arg(path)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        Vec::from_iter(
            text.lines()
                .filter(|line| line.contains("other rights"))
                .map(String::from),
        )
    };
    let notices = warnings(&original);
    assert_eq!(notices.len(), CHANGED.len(), "{notices:#?}");
    assert!(notices[1].contains("loses") && notices[6].contains("gains") && notices[6].contains(" eval,"));
    let tables = names.iter().zip(&notices).map(|(name, notice)| {
        assert!(notice.contains(&format!("the user {name} ")), "{notice}");
        table(name, notice.split_once("commands = ").unwrap().1)
    });
    let printed = ADMINISTRATOR.to_owned() + &String::from_iter(tables);
    assert_eq!(warnings(&printed), [""; 0]);
    assert_eq!(
        warnings(&format!("auth.rules_reviewed = true\n{original}")),
        [""; 0]
    );
    let start = |program: &Path, users: &str| {
        Cluster::builder(1)
            .program(program)
            .users(users, "AUTH root")
            .start()
    };
    start(&raftline(), &original).told(1, &["the user u6 has other rights"]);

    let Some(old) = old_release() else { return };
    let cluster = start(&old, &original);
    let mut client = log_in(&cluster);
    let requests = requests(&mut client);
    let before = allowed(&mut client, "u", &requests);
    for program in [old, raftline()] {
        let cluster = start(&program, &printed);
        let found = allowed(&mut log_in(&cluster), "u", &requests);
        assert_same(&found, &before, &program.to_string_lossy());
    }
}

fn assert_tools_work_for_restricted_users(program: &Path) {
    let users = ADMINISTRATOR.to_owned()
        + &table("backup", "['+raft|backup']")
        + &table("watcher", "['+admin']")
        + &table("app", "['+read', '+write']");
    let cluster = Cluster::builder(1).users(&users, "AUTH root").start();
    let address = cluster.client_address(1);
    let file = cluster.folder().join("backup");
    for (user, arguments) in [
        ("app", &["cli", "SET", "k", "v"][..]),
        ("app", &["cli", "GET", "k"]),
        ("backup", &["backup", file.to_str().unwrap()]),
        ("watcher", &["status"]),
    ] {
        let output = run(program, address, user, arguments);
        assert!(output.status.success(), "{program:?}: {arguments:?}: {output:?}");
    }
    let output = run(
        program,
        address,
        "app",
        &["cli", "INFO", "persistence", "replication", "raft"],
    );
    let page = String::from_utf8(output.stdout).unwrap();
    let fields = Vec::from_iter(page.lines().filter_map(|line| Some(line.split_once(':')?.0)));
    assert_eq!(fields, ["master_replid", "raft_cluster"]);
    assert_eq!(
        run(program, address, "app", &["cli", "INFO"]).status.code(),
        Some(1)
    );
}

#[test]
fn the_tools_work_for_restricted_users() {
    assert_tools_work_for_restricted_users(&raftline());
}

/// `.ci/run quick` builds no released binary, and skips this module by its name.
mod with_binary {
    #[test]
    fn the_tools_of_the_last_release_work_for_restricted_users() {
        if let Some(old) = super::old_release() {
            super::assert_tools_work_for_restricted_users(&old);
        }
    }
}
