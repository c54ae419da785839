//! `raftline lock`.

use std::fs;
use std::time::Duration;

use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::process::{KillOnDrop, process_stat};
use support::proxy::Proxy;
use support::wait::{SOON, let_pass, wait_for};

use super::{exit_code, expect, run, spawn};

/// Exits with 9 on SIGUSR1. Its grandchild leaves the session and ignores SIGTERM.
const STUBBORN: &str = r#"
trap 'exit 9' USR1
(setsid sh -c 'trap "" TERM; echo $$ >daemon; exec sleep 120' &)
sleep 120 & wait
"#;

/// Prints the ID of the process that renews the lease.
const HOLDER: &str = "raftline cli GET job | cut -d' ' -f3";

/// Runs `STUBBORN` under the lock `job`. Also returns the grandchild's process ID.
fn hold(cluster: &Cluster, id: u64, ttl: &str) -> (KillOnDrop, u32) {
    let file = cluster.folder().join("daemon");
    fs::remove_file(&file).ok();
    fs::write(cluster.folder().join("job.sh"), STUBBORN).unwrap();
    let lock = spawn(
        cluster,
        id,
        &format!("setsid raftline lock --ttl {ttl} job -- sh job.sh"),
    );
    let daemon = wait_for("the command to start", SOON, || {
        fs::read_to_string(&file).ok()?.trim().parse().ok()
    });
    let holder = run(cluster, id, HOLDER).1;
    wait_for("the holder to lead a process group", SOON, || {
        (process_stat(holder.parse().unwrap())?[2] == holder).then_some(())
    });
    (lock, daemon)
}

#[test]
fn contenders_take_turns_with_increasing_tokens() {
    let cluster = Cluster::start(1).flushed();
    let job = "mkdir inside; [ $(raftline cli REV job) = $RAFTLINE_LOCK_TOKEN ]; \
               echo $RAFTLINE_LOCK_TOKEN >>tokens; rmdir inside";
    let contenders = [(); 5].map(|()| spawn(&cluster, 1, &format!("raftline lock job -- sh -ec '{job}'")));
    assert_eq!(contenders.map(|mut lock| exit_code(&mut lock)), [Some(0); 5]);
    expect(&cluster, "sort -cnu tokens", 0, &[]);

    expect(
        &cluster,
        "echo in | raftline lock job -- sh -c 'cat; exit 42'",
        42,
        &["in"],
    );
    expect(&cluster, "raftline lock job -- sh -c 'kill $$'", 143, &[]);
    expect(&cluster, "raftline lock job -- ./missing", 127, &["cannot run"]);
    expect(
        &cluster,
        "raftline lock job -- raftline lock --wait 0s job -- true",
        75,
        &["is held by"],
    );
    assert_eq!(cluster.call(1, "LEASE LIST"), Reply::List(vec![]));
}

#[test]
fn no_descendant_outlives_the_lock() {
    let cluster = Cluster::start(1).flushed();
    for (action, code) in [
        ("kill -USR1 $guard", Some(9)),
        ("kill -KILL $guard", None),
        ("kill -KILL -$guard", None),
        ("raftline cli DEL job", Some(76)),
        (&format!("kill -KILL $({HOLDER})"), Some(137)),
    ] {
        let (mut lock, daemon) = hold(&cluster, 1, "6s");
        expect(&cluster, &format!("guard={}; {action}", lock.0.id()), 0, &[]);
        assert_eq!(exit_code(&mut lock), code, "{action}");
        if code.is_none() {
            expect(&cluster, "raftline lock job -- true", 0, &[]);
        }
        assert_eq!(process_stat(daemon), None, "{action}");
    }
}

#[test]
fn a_suspended_job_keeps_its_lock() {
    let cluster = Cluster::start(1).flushed();
    let (mut lock, _) = hold(&cluster, 1, "6s");
    let guard = lock.0.id();
    for target in [format!("$({HOLDER})"), format!("-{guard}")] {
        let script = format!("kill -STOP {target}; raftline lock --wait 7s job -- true");
        expect(&cluster, &script, 75, &["is held by"]);
    }
    expect(
        &cluster,
        &format!("kill -CONT -{guard}; kill -USR1 {guard}"),
        0,
        &[],
    );
    assert_eq!(exit_code(&mut lock), Some(9));
}

#[test]
fn the_lock_survives_the_loss_of_its_node() {
    let mut cluster = Cluster::start(3).flushed();
    let leader = cluster.leader();
    let (mut lock, _) = hold(&cluster, leader, "10s");
    // A frozen node is harder to detect than a dead one.
    cluster.stop(leader);
    let_pass(Duration::from_secs(11));
    let survivor = cluster.ids_without(leader)[0];
    assert_eq!(
        run(&cluster, survivor, "raftline lock --wait 0s job -- true").0,
        75
    );
    expect(&cluster, &format!("kill -USR1 {}", lock.0.id()), 0, &[]);
    assert_eq!(exit_code(&mut lock), Some(9));
    assert_eq!(run(&cluster, survivor, "raftline cli EXISTS job").1, "0");
}

#[test]
fn the_lock_finds_the_other_members_in_standalone_mode() {
    let mut cluster = Cluster::builder(3).start().flushed();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut lock, _) = hold(&cluster, follower, "60s");
    cluster.kill_9(follower);
    assert_eq!(run(&cluster, leader, &format!("kill -USR1 {}", lock.0.id())).0, 0);
    assert_eq!(exit_code(&mut lock), Some(9));
    assert_eq!(run(&cluster, leader, "raftline cli EXISTS job").1, "0");
}

#[test]
fn the_lock_is_kept_while_replies_are_slow() {
    let cluster = Cluster::start(1).flushed();
    let relay = Host::reserve().address(0);
    let proxy = Proxy::for_any_protocol(&[(1, relay, cluster.client_address(1))]);
    let (mut lock, _) = hold(&cluster, 1, &format!("8s --addr {relay}"));
    proxy.change(1, 0, |link| link.delay = Duration::from_millis(1100));
    let_pass(Duration::from_secs(7));
    proxy.mend_all();
    expect(&cluster, &format!("kill -USR1 {}", lock.0.id()), 0, &[]);
    assert_eq!(exit_code(&mut lock), Some(9));
    assert_eq!(cluster.call(1, "EXISTS job"), Reply::Integer(0));
}

#[test]
fn a_partitioned_holder_stops_before_the_next_one_starts() {
    let mut cluster = Cluster::start(3).flushed();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // Listing the address twice turns discovery off.
    let (mut lock, daemon) = hold(&cluster, follower, "10s --addr $RAFTLINE_ADDR,$RAFTLINE_ADDR");
    cluster.stop(follower);
    let (code, text) = run(
        &cluster,
        leader,
        &format!("raftline lock job -- test ! -e /proc/{daemon}"),
    );
    assert_eq!(code, 0, "{text}");
    cluster.cont(follower);
    assert_eq!(exit_code(&mut lock), Some(76));
}
