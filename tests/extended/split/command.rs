//! `raftline split`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use support::client::{Client, Reply};
use support::cluster::{Cluster, Shards};
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::{Roaming, meanwhile, put_eventually};

use super::{KEYS, from_owners};
use crate::backup::tool;
use crate::init::Deployment;

pub(super) const COMPLETE: &str = "is complete; the old nodes can be stopped";

/// Shard 0 has all slots and [`KEYS`] counters at 1, and shards 1 and 2 wait for its halves.
pub(super) fn prepare(nodes: u64) -> Shards {
    let mut shards = Cluster::builder(nodes).start_shards(1);
    assert_eq!(from_owners(&shards, "ONCE t# INCR #"), [1; KEYS]);
    shards.add_waiting("0-8191");
    shards.add_waiting("8192-16383");
    shards
}

pub(super) fn arguments(shards: &[Cluster], old: usize, parts: &[usize], options: &str) -> Vec<String> {
    let list = |index: usize| {
        let addresses = shards[index].addresses();
        Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",")
    };
    let start = ["split".into(), "--addr".into(), list(old)].into_iter();
    let options = if options.is_empty() {
        "--timeout 1m --yes"
    } else {
        options
    };
    let options = options.split_whitespace().map(String::from);
    start
        .chain(options)
        .chain(parts.iter().map(|index| list(*index)))
        .collect()
}

pub(super) fn expect(arguments: &[String], code: i32, text: &str) {
    let (found, said) = tool(&Vec::from_iter(arguments.iter().map(String::as_str)));
    assert!(
        found == Some(code) && said.contains(text),
        "{arguments:?}: {found:?}\n{said}"
    );
}

/// Runs the tool, and kills it at the first line for which `goes_on` returns `false`. Returns whether it has succeeded.
fn follow(arguments: &[String], mut goes_on: impl FnMut(&str) -> bool) -> bool {
    let mut command = Command::new(raftline());
    let mut child = command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    if !lines.all(|line| goes_on(&line.unwrap())) {
        child.kill().unwrap();
    }
    child.wait().unwrap().success()
}

/// The request with which the tool would fence shard 0 for these parts.
pub(super) fn fence_command(shards: &[Cluster], parts: [usize; 2]) -> String {
    let json = vec![shards[0].call(1, "RAFT SPLIT INFO")];
    let info: serde_json::Value = serde_json::from_str(&Reply::List(json).into_texts()[0]).unwrap();
    let id: [u8; 16] = serde_json::from_value(info["cluster_id"].clone()).unwrap();
    let [low, high] = parts.map(|index| shards[index].client_address(1));
    format!(
        "RAFT SPLIT FENCE {:x} 0-8191 {low} 8192-16383 {high}",
        u128::from_be_bytes(id)
    )
}

fn status(shard: &Cluster) -> (Option<i32>, String) {
    tool(&["status", "--addr", &shard.client_address(1).to_string()])
}

fn call_all(client: &mut Client, lines: &[&str]) -> Vec<Reply> {
    let replies = lines.iter().map(|line| client.call(line).unwrap());
    replies
        .inspect(|reply| assert_eq!(reply.code(), None, "{reply:?}"))
        .collect()
}

#[test]
fn the_parts_keep_the_whole_state_and_the_old_nodes_report_the_end() {
    let shards = prepare(1);
    // `a` is in the upper half, and `b` in the lower.
    let parts = [("b", &shards[1]), ("a", &shards[2])];
    let mut old = shards[0].client(1);
    let library = "#!lua name=l\\nredis.register_function('f', function() return 7 end)";
    call_all(
        &mut old,
        &[
            &format!("FUNCTION LOAD \"{library}\""),
            "CONFIG SET stream-node-max-entries 9",
        ],
    );
    let reads = [
        "FCALL f 0",
        "CONFIG GET stream-node-max-entries",
        "PEXPIRETIME {#}ttl",
        "XPENDING {#}stream group",
        "HGET {#}hash field",
        "STRLEN {#}long",
        "REV {#}lock",
        "SELECT 3",
        "LRANGE {#}list 0 -1",
        "SELECT 0",
    ];
    let run = |client: &mut Client, tag: &str, lines: &[&str]| {
        let lines: Vec<_> = lines.iter().map(|line| line.replace('#', tag)).collect();
        call_all(client, &Vec::from_iter(lines.iter().map(String::as_str)))
    };
    let before = parts.map(|(tag, _)| {
        let Reply::Integer(lease) = old.call(&format!("LEASE GRANT 600000 KEY {tag}")).unwrap() else {
            panic!("no lease");
        };
        let writes = [
            "SET {#}ttl v EX 1000",
            "XADD {#}stream 1-1 f v",
            "XGROUP CREATE {#}stream group 0",
            "XREADGROUP GROUP group consumer STREAMS {#}stream >",
            "HSET {#}hash field value",
            "SETRANGE {#}long 500000 x",
            &format!("SET {{#}}lock me LEASE {lease}"),
            "SELECT 3",
            "RPUSH {#}list 1 2 3",
            "SELECT 0",
        ];
        run(&mut old, tag, &writes);
        (lease, run(&mut old, tag, &reads))
    });
    let tokens = from_owners(&shards[..1], "REV #");
    assert_eq!(shards[1].call(1, "GET b").code(), Some("CLUSTERDOWN"));
    assert!(shards[1].page(1).contains("waiting for raftline split"));

    let split = arguments(&shards, 0, &[1, 2], "--timeout 1m --yes");
    expect(&split, 0, COMPLETE);
    for ((tag, part), (lease, replies)) in parts.into_iter().zip(before) {
        let mut client = part.client(1);
        assert_eq!(run(&mut client, tag, &reads), replies);
        let Reply::Integer(next) = client.call(&format!("LEASE GRANT 1000 KEY {tag}")).unwrap() else {
            panic!("no lease");
        };
        assert!(next > lease);
        let revoked = run(
            &mut client,
            tag,
            &[&format!("LEASE REVOKE {lease}"), "EXISTS {#}lock"],
        );
        assert_eq!(revoked[1], Reply::Integer(0));
    }
    assert_eq!(from_owners(&shards, "ONCE t# INCR #"), [1; KEYS]);
    assert_eq!(from_owners(&shards, "INCR #"), [2; KEYS]);
    assert!(
        from_owners(&shards, "REV #")
            .iter()
            .zip(tokens)
            .all(|(new, old)| *new > old)
    );
    let keys = shards[1].answering(1).keys + shards[2].answering(1).keys;
    assert_eq!(keys, KEYS as u64 + 10);
    wait_until("healthy parts", SOON, || match status(&shards[0]) {
        (Some(0), said) if said.contains("these nodes can be stopped") => Ok(()),
        other => Err(other),
    });
    expect(&split, 0, COMPLETE);
    assert_eq!(from_owners(&shards, "INCR #"), [3; KEYS]);
}

#[test]
fn a_failed_check_leaves_the_old_shard_serving() {
    let mut shards = Cluster::builder(1).start_shards(2);
    put_eventually(
        &mut shards[0].client(1),
        &format!("SET b {}", "v".repeat(4 << 20)),
    );
    let [low, high, gap, overlap, short] =
        ["0-4095", "4096-8191", "4097-8191", "4095-8191", "4096-8000"].map(|slots| shards.add_waiting(slots));
    let fails = |shards: &Shards, parts: &[usize], timeout: &str, text: &str| {
        expect(
            &arguments(shards, 1, parts, &format!("--timeout {timeout}")),
            1,
            text,
        );
        put_eventually(&mut shards[0].client(1), "SET {b}2 written");
    };
    fails(&shards, &[low, gap], "1m", "no part has slots 4096-4096");
    fails(&shards, &[low, overlap], "1m", "two parts have slot 4095");
    fails(
        &shards,
        &[low, short],
        "1m",
        "but --addr leads to slots 0-8191, 8192-16383",
    );
    fails(&shards, &[low], "1m", "at least two parts");
    let user = "[[auth.users]]\nname = 'u'\npassword_hash = '".to_owned()
        + &"0".repeat(64)
        + "'\nkeys = ['*']\ncommands = ['+all']\n[shard]";
    for (from, to, timeout, text) in [
        ("[shard]", user.as_str(), "1m", "NOAUTH"),
        ("name = \"test\"", "name = \"other\"", "1m", "has cluster.name"),
        (
            "[cluster]",
            "[cluster]\nmax_feature_level = 8",
            "1m",
            "allows only feature level 8",
        ),
        ("seeds =", "# seeds =", "1s", "has reached no shard"),
        (
            "[shard]",
            "[limits]\nmax_memory = '4MiB'\n[shard]",
            "1m",
            "limits.max_memory leaves",
        ),
        (
            "[shard]",
            "[limits]\nmax_resident_memory = '4MiB'\n[shard]",
            "1m",
            "limits.max_resident_memory",
        ),
        (
            "await_split = true",
            "await_split = false",
            "1m",
            "is not waiting for a split",
        ),
    ] {
        shards[low].kill_9(1);
        shards[low].reconfigure(1, from, to);
        shards[low].restart(1);
        fails(&shards, &[low, high], timeout, text);
        shards[low].reconfigure(1, to, from);
    }
    shards[low].kill_9(1);
    fails(&shards, &[low, high], "100ms", "nothing was changed");
    shards[low].wipe(1);
    shards[low].restart(1);
    expect(
        &arguments(&shards, 1, &[low, high], "--check"),
        0,
        "all checks have passed",
    );
    put_eventually(&mut shards[0].client(1), "SET {b}2 last");
    expect(&arguments(&shards, 1, &[low, high], ""), 0, COMPLETE);
    assert_eq!(shards[low].call(1, "GET {b}2"), Reply::text("last"));
}

#[test]
fn a_split_that_is_killed_at_each_step_completes() {
    let shards = prepare(1);
    let split = arguments(&shards, 0, &[1, 2], "");
    for step in ["checking", " in ", "fencing", "copying", "copied", "waiting"] {
        follow(&split, |line| !line.contains(step));
    }
    expect(&split, 0, COMPLETE);
    assert_eq!(from_owners(&shards, "INCR #"), [2; KEYS]);
}

#[test]
fn a_fenced_shard_gives_its_slots_only_to_the_recorded_parts() {
    let mut shards = prepare(1);
    let rival = shards.add_waiting("8192-16383");
    put_eventually(&mut shards[0].client(1), &fence_command(&shards, [1, 2]));
    let rejected = format!("{:?}", shards[0].call(1, &fence_command(&shards, [1, rival])));
    assert!(rejected.contains("other parts"), "{rejected}");
    expect(&arguments(&shards, 0, &[1, rival], ""), 1, "other parts");
    let (code, said) = status(&shards[0]);
    assert!(code == Some(1) && said.contains("run it again"), "{said}");

    // An upload that was abandoned, and one that is not a backup.
    let mut receiver = shards[1].client(1);
    put_eventually(&mut receiver, "RAFT SPLIT BEGIN 1");
    for line in [
        "INSTALL 1",
        "CHUNK 2 x",
        "CHUNK 1 x",
        "VERIFY 1",
        "INSTALL 1",
        "FENCE x",
        "FENCE 1 9-1 a:1",
    ] {
        assert!(
            receiver.call(&format!("RAFT SPLIT {line}")).unwrap().refused(),
            "{line}"
        );
    }
    expect(&arguments(&shards, 0, &[1, 2], ""), 0, COMPLETE);
    assert_eq!(from_owners(&shards[..3], "INCR #"), [2; KEYS]);
    assert!(shards[1].call(1, "RAFT SPLIT BEGIN 3").refused());

    // The old keys lack the increment, so they must not come back.
    shards[2].kill_9(1);
    shards[2].wipe(1);
    shards[2].restart(1);
    expect(&arguments(&shards, 0, &[1, 2], ""), 1, "out of date");
}

#[test]
fn a_part_waits_for_all_its_members_without_holding_up_the_others() {
    let mut shards = prepare(3);
    put_eventually(&mut shards[0].client(1), &fence_command(&shards, [1, 2]));
    wait_until("a ready receiver", SOON, || {
        match shards[1].call(1, "RAFT SPLIT BEGIN 1") {
            reply if reply == Reply::ok() => Ok(()),
            reply => Err(reply),
        }
    });
    assert!(shards[1].call(2, "RAFT SPLIT BEGIN 1").refused());
    shards[2].kill_9(3);
    expect(&arguments(&shards, 0, &[1, 2], "--timeout 1s"), 1, "run it again");
    put_eventually(&mut shards[1].client(shards[1].leader()), "SET b early");
    assert_eq!(shards[2].call(1, "GET a").code(), Some("CLUSTERDOWN"));
    assert_eq!(status(&shards[0]).0, Some(1));
    let leader = shards[1].leader();
    shards[1].kill_9(leader);
    shards[2].restart(3);
    expect(&arguments(&shards, 0, &[1, 2], ""), 0, COMPLETE);
    assert_eq!(shards[1].call(shards[1].leader(), "GET b"), Reply::text("early"));
    assert_eq!(from_owners(&shards, "INCR #"), [2; KEYS]);
}

#[test]
fn killed_leaders_on_both_sides_lose_no_write() {
    let mut shards = prepare(3);
    let split = arguments(&shards, 0, &[1, 2], "--timeout 1m --yes");
    let addresses: Vec<_> = shards.iter().flat_map(Cluster::addresses).collect();
    let clients = [0, 1].map(|start| Mutex::new(Roaming::new(&addresses, start)));
    let (next, acknowledged) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let write = |client: usize| {
        // Each client stays in one half, and so with its owner.
        let key = format!(
            "{{{}}}{}",
            ["a", "b"][client],
            next.fetch_add(1, Ordering::Relaxed)
        );
        match clients[client].lock().unwrap().call(&format!("SET {key} v")) {
            Some(reply) if reply == Reply::ok() => acknowledged.lock().unwrap().push((client, key)),
            _ => support::wait::let_pass(std::time::Duration::from_millis(5)),
        }
    };
    let await_writes = || {
        let wanted = acknowledged.lock().unwrap().len() + 20;
        wait_for("writes", SOON, || {
            (acknowledged.lock().unwrap().len() >= wanted).then_some(())
        });
    };
    meanwhile(2, write, || {
        await_writes();
        assert!(follow(&split, |line| {
            if line.starts_with("fencing") {
                let leader = shards[0].leader();
                shards[0].kill_9(leader);
            } else if line.starts_with("waiting") {
                // The receiver leads first, and may be the only node with the copy.
                shards[1].kill_9(1);
                shards[1].restart(1);
                let leader = shards[2].leader();
                shards[2].kill_9(leader);
                shards[2].restart(leader);
            }
            true
        }));
        await_writes();
    });
    let mut owners = [2, 1].map(|index| shards[index].client(shards[index].leader()));
    for (client, key) in acknowledged.into_inner().unwrap() {
        let reply = wait_for("a reply", SOON, || {
            Some(owners[client].call(&format!("GET {key}")).unwrap()).filter(|reply| !reply.refused())
        });
        assert_eq!(reply, Reply::text("v"), "{key}");
    }
    assert_eq!(from_owners(&shards, "ONCE t# INCR #"), [1; KEYS]);
}

#[test]
#[ignore = "slow"]
fn a_secured_cluster_from_init_is_split_under_writes() {
    const CLI: &str = ". prod/admin.env; raftline cli --timeout 1m";
    let mut it = Deployment::new();
    it.sh(0, "raftline init --dir prod $N1");
    it.start(1);
    let error = it.sh(1, "raftline init --dir prod --split 0-8191 $N2 $N3");
    assert!(error.contains("one shard: 0-16383"), "{error}");
    let instructions = it.sh(
        0,
        "raftline init --dir prod --split 0-16383 $N2 $N3 $N4 $N5 $N6 $N7",
    );
    (2..=7).for_each(|id| _ = it.start(id));
    let (_, steps) = instructions.split_once("on this machine:").unwrap();
    let split = steps.split_once("\n\n").unwrap().0;
    it.wait_for(&format!("{CLI} ACL SETUSER app on '>secret' '~*' +@all"), "OK");
    it.sh(0, &format!("{CLI} LEASE GRANT 600000 > lease"));
    let error = it.sh(1, split);
    assert!(
        error.contains("nothing was changed") && error.contains("revoke them"),
        "{error}"
    );
    it.sh(0, &format!("{CLI} LEASE REVOKE $(grep -o '[0-9][0-9]*' lease)"));
    let error = it.sh(
        1,
        ". prod/admin.env; RAFTLINE_PASSWORD=wrong raftline split $N2 $N5",
    );
    assert!(error.contains("WRONGPASS"), "{error}");

    let (next, acknowledged) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let write = |_| {
        let key = format!("key-{}-", next.fetch_add(1, Ordering::Relaxed));
        if it.sh(0, &format!("{CLI} SET {key} v || true")) == "OK" {
            acknowledged.lock().unwrap().push(key);
        }
    };
    let await_writes = || {
        let wanted = acknowledged.lock().unwrap().len() + 5;
        wait_for("writes", SOON, || {
            (acknowledged.lock().unwrap().len() >= wanted).then_some(())
        });
    };
    meanwhile(2, write, || {
        await_writes();
        let said = it.sh(0, &format!("{split} --yes"));
        assert!(
            said.contains(COMPLETE) && !said.contains("check shard.seeds"),
            "{said}"
        );
        await_writes();
    });
    let as_app = ". prod/admin.env; RAFTLINE_USER=app RAFTLINE_PASSWORD=secret raftline cli";
    let keys = it.sh(0, &format!("{as_app} --addr $N2 --all-shards KEYS '*'"));
    for key in acknowledged.into_inner().unwrap() {
        assert_eq!(keys.matches(&key).count(), 1, "{key}: {keys}");
    }
    it.wait_for(". prod/admin.env; raftline status", "these nodes can be stopped");
    it.wait_for(". prod/admin.env; raftline status", "is healthy");
}

#[test]
fn a_new_node_that_lacks_a_configured_user_fails_the_checks() {
    const CLI: &str = ". prod/admin.env; raftline cli --timeout 1m";
    let mut it = Deployment::new();
    it.sh(0, "raftline init --dir prod $N1");
    it.start(1);
    it.sh(
        0,
        "sed '/^name/s/backup/other/' prod/users.toml > users; cat users > prod/users.toml",
    );
    it.sh(0, "raftline init --dir prod --split 0-16383 $N2 $N3");
    (2..=3).for_each(|id| _ = it.start(id));
    it.wait_for(&format!("{CLI} ACL SETUSER app on '>secret' '~*' +@all"), "OK");
    let error = it.sh(1, ". prod/admin.env; raftline split $N2 $N3");
    assert!(
        error.contains("nothing was changed") && error.contains("user backup"),
        "{error}"
    );
    assert_eq!(it.sh(0, &format!("{CLI} SET a written")), "OK");
}
