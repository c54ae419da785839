//! Scripts on real nodes: limits, permissions through a follower, and failover.

use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

/// Returns a cluster that has reached the feature level of scripts, and one of its followers.
fn start() -> (Cluster, u64) {
    let builder = Cluster::builder(3)
        .steady()
        .set("limits", "max_execution_time = \"1s\"");
    let cluster = builder.set("limits", "max_resident_memory = \"300MiB\"").start();
    let follower = cluster.follower();
    wait_for("scripts", SOON, || {
        (cluster.call(follower, "SCRIPT FLUSH") == Reply::ok()).then_some(())
    });
    (cluster, follower)
}

fn eval(source: &str) -> String {
    format!("EVAL \"{source}\" 0")
}

#[test]
fn a_library_that_never_finishes_loading_has_its_own_time_limit() {
    let cluster = Cluster::builder(1).start();
    wait_for("functions", SOON, || {
        (cluster.call(1, "FUNCTION FLUSH") == Reply::ok()).then_some(())
    });
    let load = |code| cluster.call(1, &format!("FUNCTION LOAD \"#!lua name=a\\n{code}\""));
    let reply = format!("{:?}", load("while true do end"));
    assert!(
        reply.contains("FUNCTION LOAD timeout") && reply.contains(" 500 ms"),
        "{reply}"
    );
    assert_eq!(
        load("redis.register_function('f', function() return 7 end)").code(),
        None
    );
    assert_eq!(cluster.call(1, "FCALL f 0"), Reply::Integer(7));
}

#[test]
fn bad_scripts_write_nothing_and_cause_no_election() {
    let (cluster, follower) = start();
    let term = cluster.answering(follower).term;
    let writing = |source| eval(&format!("redis.call('SET', 'k', 1) {source}"));
    for source in [
        "while true do pcall(function() while true do end end) end",
        "return string.rep('x', 2^30)",
        "return string.find(string.rep('a', 3000), '.-.-.-.-b')",
        "local v = string.rep('x', 2^20) for i = 1, 77 do redis.pcall('SET', i, v) end",
    ] {
        let reply = cluster.call(follower, &writing(source));
        assert!(
            matches!(&reply, Reply::Error { message, .. } if message.contains("limit")),
            "{source}: {reply:?}"
        );
    }
    let mut clients: Vec<_> = (0..30).map(|n| cluster.client(1 + n % 3)).collect();
    for client in &mut clients {
        client.send(&writing("while true do end")).unwrap();
    }
    for client in &mut clients {
        let reply = client.receive().unwrap();
        assert!(matches!(reply.code(), Some("ERR" | "BUSY")), "{reply:?}");
    }
    assert_eq!(cluster.call(follower, "DBSIZE"), Reply::Integer(0));

    let slow = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
        local n, start = redis.call('INCR', 'n'), now() while now() < start + 0.1 do end return n";
    assert_eq!(cluster.call(follower, &eval(slow)), Reply::Integer(1));
    assert_eq!(cluster.whole().term, term);
}

#[test]
fn the_leader_applies_the_acl_of_a_user_that_only_the_follower_knows() {
    /// The SHA-256 of `secret`.
    const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let (cluster, follower) = start();
    let Reply::Integer(lease) = cluster.call(follower, "LEASE GRANT 600000") else {
        panic!("no lease")
    };
    let user =
        format!(r#"name = "app", password_hash = "{HASH}", keys = ["app/*"], commands = ["+all", "-del"]"#);
    cluster.reconfigure(
        follower,
        "[cluster]",
        &format!("[auth]\nusers = [{{ {user} }}]\n[cluster]"),
    );
    cluster.reload(follower);
    let mut client = cluster.client(follower);
    let mut call = |line: &str| client.call(line).unwrap();
    assert_eq!(call("AUTH app secret"), Reply::ok());
    assert_eq!(call("RAFT FENCE 0-16383").code(), Some("NOPERM"));

    let allowed = eval("return redis.call('SET', 'app/k', 1)");
    let revoke = format!("'LEASE', 'REVOKE', {lease}");
    let denied = [
        "'GET', 'k'",
        "'MSET', 'app/k', 2, 'k', 2",
        "'DEL', 'app/k'",
        "'FLUSHALL'",
        "'KEYS', '*'",
        &revoke,
    ];
    for (token, args) in denied.iter().enumerate() {
        let script = eval(&format!("return redis.call({args})"));
        assert_eq!(call(&script).code(), Some("NOPERM"), "{args}");
        assert_eq!(
            call(&format!("ONCE {token} {script}")).code(),
            Some("NOPERM"),
            "{args}"
        );
        let [.., Reply::List(replies)] = ["MULTI", &allowed, &script, "EXEC"].map(&mut call) else {
            panic!("EXEC failed for {args}")
        };
        assert_eq!(
            (&replies[0], replies[1].code()),
            (&Reply::ok(), Some("NOPERM")),
            "{args}"
        );
    }
    for line in ["EVAL return 1 k", "SCRIPT FLUSH", "SCRIPT KILL"] {
        assert_eq!(call(line).code(), Some("NOPERM"), "{line}");
    }
    let check = "return {redis.acl_check_cmd('GET', 'app/k'), redis.acl_check_cmd('GET', 'k')}";
    assert_eq!(
        call(&eval(check)),
        Reply::List(vec![Reply::Integer(1), Reply::Nothing])
    );
    assert_eq!(call("GET app/k"), Reply::text("1"));
}

#[test]
fn a_loaded_script_and_its_random_reply_survive_a_failover_and_a_restart() {
    let (mut cluster, follower) = start();
    let source = "redis.call('INCR', 'n') return redis.call('INCRBY', 'sum', math.random(1e9))";
    let address = cluster.client_address(follower).to_string();
    let load = ["cli", "--addr", &address, "SCRIPT", "LOAD", source];
    let sha = String::from_utf8(Command::new(raftline()).args(load).output().unwrap().stdout).unwrap();
    let run = |cluster: &Cluster, token: &str| {
        let line = format!("ONCE {token} EVALSHA {} 0", sha.trim());
        wait_for("the script's reply", SOON, || {
            Some(cluster.call(follower, &line)).filter(|reply| reply.code().is_none())
        })
    };
    let (first, leader) = (run(&cluster, "a"), cluster.leader());
    cluster.kill_9(leader);
    assert_ne!(run(&cluster, "b"), first);
    for id in cluster.ids_without(leader) {
        assert_eq!(cluster.call(id, "RAFT SNAPSHOT").code(), None);
        cluster.kill_9(id);
    }
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    cluster.whole();
    assert_eq!(run(&cluster, "a"), first);
    run(&cluster, "c");
    assert_eq!(cluster.call(follower, "GET n"), Reply::text("3"));
}

#[test]
fn the_audit_log_covers_script_administration_and_a_flush_by_a_script() {
    let (cluster, follower) = start();
    assert_eq!(cluster.call(follower, "SCRIPT KILL").code(), Some("NOTBUSY"));
    assert_eq!(cluster.call(follower, "SET key value"), Reply::ok());
    assert_eq!(
        cluster.call(follower, &eval("return redis.call('FLUSHDB')")),
        Reply::ok()
    );
    for (id, text) in [
        (follower, "SCRIPT FLUSH"),
        (follower, "SCRIPT KILL"),
        (cluster.leader(), "bulk deletion"),
    ] {
        wait_for(text, SOON, || cluster.logged(id, &[text, "default"]).pop());
    }
}

#[test]
fn a_script_is_compiled_once_and_seldom_runs_twice() {
    let cluster = Cluster::builder(1).steady().start();
    wait_for("scripts", SOON, || {
        (cluster.call(1, &eval("return 1")) == Reply::Integer(1)).then_some(())
    });
    let counters = || {
        let page = cluster.http(1, "/metrics");
        ["compilations", "reruns"].map(|name| {
            let name = format!("raftline_script_{name}_total ");
            let value = page.lines().find_map(|line| line.strip_prefix(&name));
            value.unwrap().parse::<u64>().unwrap()
        })
    };
    let long = format!("local n {} return 1", "n = 1 ".repeat(8000));
    let long = format!("if false then {long} end return 1");
    // It exceeds the memory of a slice, however fast the machine is.
    let large = "return #string.rep(string.rep('x', 1e4), 300) / 3e6";
    for (command, source, compilations, reruns) in [
        ("EVAL", &*long, 1, 0..=10),
        ("EVAL", large, 1, 6..=10),
        ("EVAL_RO", large, 0, 6..=10),
    ] {
        let before = counters();
        for _ in 0..30 {
            assert_eq!(
                cluster.call(1, &format!("{command} \"{source}\" 0")),
                Reply::Integer(1)
            );
        }
        let after = counters();
        assert_eq!(after[0] - before[0], compilations, "{source:.50}");
        assert!(
            reruns.contains(&(after[1] - before[1])),
            "{source:.50}: {before:?}, {after:?}"
        );
    }
}
