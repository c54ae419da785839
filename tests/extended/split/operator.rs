//! The tasks around a split: preparing, approving, interrupting and abandoning it, and using the old addresses.

use std::process::Command;

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::{Builder, Cluster, Shards};
use support::tools::raftline;
use support::workload::put_eventually;

use super::command::{COMPLETE, arguments, expect, fence_command, prepare};
use crate::init::Deployment;
use crate::terminal::Person;

fn unsharded(builder: Builder) -> Shards {
    let shards = builder.start_for_split();
    shards[0].await_level(FeatureLevel::LATEST.0);
    put_eventually(&mut shards[0].client(1), "MSET a 1 b 2");
    shards
}

#[test]
fn a_terminal_is_asked_before_the_fence() {
    let shards = unsharded(Cluster::builder(1));
    for (answer, code, error) in [("\n", 1, None), ("y\n", 0, Some("MOVED"))] {
        let mut person =
            Person::runs(Command::new(raftline()).args(arguments(&shards, 0, &[1, 2], "--timeout 1m")));
        person.sees("check the keys of: MSET");
        person.sees("[y/N]");
        person.types(answer);
        assert_eq!(person.exit_code(), Some(code));
        assert_eq!(shards[0].call(1, "GET a").code(), error);
    }
}

#[test]
fn a_client_that_would_stop_working_needs_consent() {
    for mode in ["cluster", "standalone"] {
        let shards = unsharded(Cluster::builder(1).in_mode(mode));
        let split = |options, code, text| expect(&arguments(&shards, 0, &[1, 2], options), code, text);
        split("--check", 0, "all checks have passed");
        let mut client = shards[0].client(1);
        put_eventually(&mut client, "SET a 3");
        // A connection without a name that has closed stands for no other.
        shards[0].call(1, "CLUSTER SLOTS");
        split("--check", 1, "WILL STOP WORKING");
        split("--timeout 1m", 1, "pass --yes");
        assert_eq!(client.call("GET a").unwrap(), Reply::text("3"));
        split("--yes", 0, COMPLETE);
    }
}

#[test]
fn each_program_needs_consent_until_it_has_loaded_the_slots() {
    let shards = unsharded(Cluster::builder(3).in_mode("cluster"));
    let split = arguments(&shards, 0, &[1, 2], "--check");
    let connect = |id, library| {
        let mut client = shards[0].client(id);
        put_eventually(&mut client, &format!("CLIENT SETINFO LIB-NAME {library}"));
        client
    };
    let (mut named, mut unnamed) = (connect(1, "redis-py"), shards[0].client(1));
    let mut pooled = shards[0].client(2);
    put_eventually(&mut pooled, "SET a 1");
    assert_eq!(unnamed.call("CLUSTER SLOTS").unwrap().code(), None);
    assert_eq!(connect(1, "ioredis").call("CLUSTER SLOTS").unwrap().code(), None);
    expect(&split, 1, "WILL STOP WORKING");
    assert_eq!(named.call("GET a").unwrap(), Reply::text("1"));
    assert_eq!(connect(2, "redis-py").call("CLUSTER SLOTS").unwrap().code(), None);
    expect(&split, 0, "all checks have passed");
}

#[test]
fn a_split_without_a_terminal_needs_consent() {
    for shards in [unsharded(Cluster::builder(1)), prepare(1)] {
        expect(&arguments(&shards, 0, &[1, 2], "--timeout 1m"), 1, "pass --yes");
        assert_eq!(shards[0].call(1, "SET a 3"), Reply::ok());
    }
}

#[test]
fn the_tools_do_not_take_an_empty_shard_for_the_successor_of_a_fenced_one() {
    let (mut shards, it) = (Cluster::builder(1).start_shards(1), Deployment::new());
    put_eventually(&mut shards[0].client(1), "SET a 1");
    put_eventually(&mut shards[0].client(1), "RAFT FENCE 0-16383");
    let old = shards[0].client_address(1);
    for slots in ["0-8191", "8192-16383"] {
        shards.add(slots);
        it.wait_for(&format!("raftline cli --addr {old} CLUSTER NODES"), slots);
    }
    let said = it.sh(0, &format!("raftline backup --addr {old} --dir daily"));
    assert!(said.contains("0-16383.raftline: 1 key"), "{said}");
    assert!(
        it.sh(1, &format!("raftline backup --addr {old} saved"))
            .contains("--slots")
    );
    let error = it.sh(1, &format!("raftline export --addr {old} saved.jsonl"));
    assert!(error.contains("--stale"), "{error}");
}

#[test]
fn a_backup_that_checks_for_a_split_reads_its_credentials_once() {
    let mut it = Deployment::new();
    it.sh(0, "raftline init --dir prod $N1");
    it.start(1);
    it.wait_for(". prod/admin.env; raftline cli SET a 1", "OK");
    let backup = ". prod/admin.env; cat prod/ca.pem | raftline backup --ca /dev/stdin --dir daily";
    assert!(it.sh(0, backup).contains("1 key"));
}

#[test]
fn an_interrupted_split_prints_the_command_that_continues_it() {
    let (mut shards, it) = (prepare(2), Deployment::new());
    put_eventually(&mut shards[0].client(1), &fence_command(&shards, [1, 2]));
    shards[2].kill_9(2);
    let split = arguments(&shards, 0, &[1, 2], "").join(" ");
    let said = it.sh(
        130,
        &format!(
            "mkfifo out; env --default-signal=INT raftline {split} >out & read line <out; kill -INT $!; wait $!"
        ),
    );
    assert!(said.contains("slots 0-16383 may be unavailable"), "{said}");
    shards[2].restart(2);
    assert!(it.sh(0, said.lines().last().unwrap()).contains(COMPLETE));
}

#[test]
fn an_abandoned_split_returns_to_an_unsharded_cluster_that_can_be_split_later() {
    let (mut shards, it) = (unsharded(Cluster::builder(1)), Deployment::new());
    put_eventually(&mut shards[0].client(1), &fence_command(&shards, [1, 2]));
    let open = |cluster: &Cluster| match cluster.call(1, "SESSION OPEN") {
        Reply::Integer(id) => id,
        other => panic!("{other:?}"),
    };
    let (old, session) = (shards[0].client_address(1), open(&shards[0]));
    it.sh(0, &format!("raftline backup --addr {old} saved"));
    for cluster in shards.iter_mut() {
        cluster.kill_9(1);
        cluster.wipe(1);
    }
    let restore = format!("raftline restore saved --data-dir {:?}", shards[0].data_folder(1));
    assert!(it.sh(1, &restore).contains("--unsharded"));
    it.sh(0, &format!("{restore} --unsharded"));
    shards.iter_mut().for_each(|cluster| cluster.restart(1));
    put_eventually(&mut shards[0].client(shards[0].leader()), "MSET c 3 d 4");
    assert_eq!(shards[0].call(1, "MGET a b").into_texts(), ["1", "2"]);
    assert!(open(&shards[0]) > session);
    it.wait_for(&format!("raftline status --addr {old}"), "is healthy");

    expect(&arguments(&shards, 0, &[1, 2], ""), 0, COMPLETE);
    it.sh(
        0,
        &format!(
            "raftline backup --addr {} --slots 0-8191 part",
            shards[1].client_address(1)
        ),
    );
    let error = it.sh(1, "raftline restore part --data-dir unused --unsharded");
    assert!(error.contains("only slots 0-8191"), "{error}");
}

#[test]
fn the_tools_work_with_a_list_that_starts_with_a_replaced_node() {
    let (mut shards, it) = (Cluster::builder(1).start_shards(2), Deployment::new());
    let parts = ["0-4095", "4096-8191"].map(|slots| shards.add_waiting(slots));
    expect(&arguments(&shards, 0, &parts, ""), 0, COMPLETE);
    let [old, other] = [0, 1].map(|index| shards[index].client_address(1));
    let command = |tail: &str| format!("export RAFTLINE_ADDR={old},{other}; raftline {tail}");
    let check_tools = || {
        it.wait_for(&command("status"), "is healthy");
        for (tail, expected) in [
            ("cli SET b new", "OK"),
            ("lock '{b}lock' -- echo locked", "locked"),
            ("export saved.jsonl; cat saved.jsonl", "new"),
            ("cli --all-shards FLUSHALL", "OK"),
            ("undo last --yes", "restored"),
            ("cli GETDEL b", "new"),
            ("import saved.jsonl; raftline cli GET b", "new"),
            ("backup --all-shards --dir all", "4096-8191"),
        ] {
            let said = it.sh(0, &command(tail));
            assert!(said.contains(expected), "{tail}: {said}");
        }
        it.sh(0, &command("bench -c 1 --keys 10 --warmup 0 -d 200ms"));
    };
    check_tools();
    assert!(it.sh(0, &command("backup --dir daily")).contains("4096-8191"));
    shards[1].kill_9(1);
    let said = it.sh(1, &command("status"));
    assert!(
        said.contains("PROBLEM: shard 8192-16383") && said.contains("can be stopped"),
        "{said}"
    );
    shards[1].restart(1);
    shards[0].kill_9(1);
    check_tools();
}

#[test]
#[ignore = "slow"]
fn a_wrong_host_is_corrected_before_the_split() {
    const INIT: &str = "raftline init --dir prod";
    let mut it = Deployment::new();
    it.sh(0, &format!("{INIT} $N1"));
    let said = it.sh(0, &format!("{INIT} --split 0-16383 --extra-name kv.test $N2 $N7"));
    assert!(said.contains("only with --renew"), "{said}");
    let again = format!("{INIT} --split 0-16383 $N2 $N3 $N4 $N7");
    assert!(it.sh(1, &again).contains("--forget 2,3"));
    it.sh(0, &format!("{INIT} --forget 2,3; {again}"));
    it.start(6);
    it.wait_for(
        ". prod/admin.env; raftline cli --addr $N4 STATUS",
        "waiting for raftline split",
    );
    it.kill_all();
    it.sh(0, &format!("{INIT} --replace 7 $N5"));
    for id in [1, 4, 5, 6, 8] {
        it.start(id);
    }
    it.wait_for(". prod/admin.env; raftline cli SET a kept", "OK");
    it.wait_for(". prod/admin.env; raftline split --yes $N2 $N4", COMPLETE);

    // `init` cannot tell that the split is over, so the setting must not keep a node from joining.
    it.sh(
        0,
        &format!("{INIT} --replace 8 $N6; grep -q await_split prod/node-9/raftline.toml"),
    );
    it.start(9);
    it.wait_for(
        ". prod/admin.env; raftline cli --addr $N4 RAFT ADD 9 $P6 $N6 VOTER",
        "OK",
    );
    it.wait_for(". prod/admin.env; raftline cli --addr $N6 GET a", "kept");
}
