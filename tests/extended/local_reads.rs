//! Read leases on followers: which reads are local, and that none of them is stale.

use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;
use support::client::Reply;
use support::cluster::{Builder, Cluster};
use support::disk::PausedDisk;
use support::history::assert_linearizable;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::{Recorders, meanwhile, put, put_eventually};

/// The longest leases, of 198 ms. A follower on an overloaded machine would still be too late to get one.
pub fn with_leases(nodes: u64) -> Builder {
    let raft = "read_mode = \"lease\"\nheartbeat_interval = \"100ms\"";
    Cluster::builder(nodes).set("raft", raft).alone()
}

fn with_default_leases() -> Builder {
    Cluster::builder(3).set("raft", "read_mode = \"lease\"").steady()
}

/// Repeats a read on node `id` until one has this outcome.
pub fn read_until(cluster: &Cluster, id: u64, read: &str, outcome: &str) {
    let (mut client, before) = (cluster.client(id), cluster.lease_reads(id));
    wait_until(&format!("a read on node {id} that is {outcome}"), SOON, || {
        client.call(read).unwrap();
        let counts = cluster.lease_reads(id).since(&before);
        (counts.count(outcome) > 0).then_some(()).ok_or(counts)
    });
}

#[test]
fn every_member_reads_locally_and_sees_each_acknowledged_write() {
    let cluster = with_leases(3).start().flushed();
    let ids = cluster.ids();
    let mut clients: Vec<_> = ids.iter().map(|id| cluster.client(*id)).collect();
    let mut value = 0;
    wait_until("local reads on every member", SOON, || {
        for writer in 0..clients.len() {
            value += 1;
            put(&mut clients[writer], &format!("SET key {value}"));
            for reader in &mut clients {
                assert_eq!(reader.call("GET key").unwrap(), Reply::text(value.to_string()));
                assert_eq!(reader.call("GET other").unwrap(), Reply::Nothing);
            }
        }
        let counts = Vec::from_iter(ids.iter().map(|id| cluster.lease_reads(*id)));
        let are_enough = counts.iter().all(|counts| counts.count("local") >= 100);
        are_enough.then_some(()).ok_or(counts)
    });
}

#[test]
fn a_frozen_holder_does_not_stop_writes_and_then_reads_nothing_stale() {
    let mut cluster = with_leases(3).start().flushed();
    let (mut writer, holder) = (cluster.client(cluster.leader()), cluster.follower());
    let mut reader = cluster.client(holder);
    put(&mut writer, "SET key old");
    read_until(&cluster, holder, "GET key", "local");
    cluster.stop(holder);
    put(&mut writer, "SET key new");
    reader.send("GET key").unwrap();
    cluster.cont(holder);
    assert_eq!(reader.receive().unwrap(), Reply::text("new"));
}

#[test]
fn a_learner_reads_locally_and_nothing_stale() {
    let builder = with_leases(3).set("raft", "disk_stall_timeout = \"1m\"");
    let mut cluster = builder.steady().start().flushed();
    let (voters, mut writer) = (cluster.ids(), cluster.client(cluster.leader()));
    put(&mut writer, "SET key old");
    // This shows that the hold time is committed.
    read_until(&cluster, cluster.follower(), "GET key", "local");
    let learner = cluster.join();
    cluster.stop(learner);
    put(&mut writer, &cluster.add_command(learner));
    // The leader would promote a learner that has caught up, but cannot commit that now.
    let pause = |id: &u64| PausedDisk::of(cluster.pid(*id));
    let Some(paused) = voters.iter().map(pause).collect::<Option<Vec<_>>>() else {
        return;
    };
    cluster.cont(learner);
    read_until(&cluster, learner, "GET key", "local");
    assert_eq!(cluster.voters(learner), voters);
    let mut reader = cluster.client(learner);
    assert_eq!(reader.call("GET key").unwrap(), Reply::text("old"));
    cluster.stop(learner);
    drop(paused);
    put(&mut writer, "SET key new");
    reader.send("GET key").unwrap();
    cluster.cont(learner);
    assert_eq!(reader.receive().unwrap(), Reply::text("new"));
}

#[test]
fn no_leader_acknowledges_a_write_that_a_partitioned_holder_could_miss() {
    for transfers in [false, true] {
        let cluster = with_leases(3).proxied().start().flushed();
        cluster.make_leader(1);
        let (mut writer, mut reader) = (cluster.client(2), cluster.client(3));
        put(&mut writer, "SET key old");
        read_until(&cluster, 3, "GET key", "local");
        cluster.proxy().set_cut(3, cluster.ids(), true);
        if transfers {
            cluster.make_leader(2);
        }
        put(&mut writer, "SET key new");
        let before = cluster.lease_reads(3).total();
        reader.send("GET key").unwrap();
        wait_for("the read", SOON, || {
            (cluster.lease_reads(3).total() > before).then_some(())
        });
        cluster.proxy().mend_all();
        assert_eq!(reader.receive().unwrap(), Reply::text("new"));
    }
}

#[test]
fn a_pending_write_sends_only_the_reads_that_it_can_change_to_the_leader() {
    let cluster = with_leases(3).proxied().start().flushed();
    // An entry is then pending on a follower for most of the time.
    cluster.proxy().set_round_trip(Duration::from_millis(10));
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let write = |_| drop(cluster.call(leader, "INCR busy"));
    meanwhile(2, write, || {
        read_until(&cluster, follower, "GET busy", "conflict");
        read_until(&cluster, follower, "DBSIZE", "keyless");
        read_until(&cluster, follower, "GET quiet", "local");
    });
}

#[test]
fn between_distant_nodes_only_the_leader_reads_locally() {
    let cluster = with_default_leases().proxied().start().flushed();
    cluster.proxy().set_round_trip(Duration::from_millis(100));
    // This takes longer than a short lease from before the delay lasts, and no later round is fast enough for one.
    read_until(&cluster, cluster.follower(), "GET key", "distant");
    read_until(&cluster, cluster.leader(), "GET key", "local");
}

#[test]
fn a_member_far_from_a_near_quorum_reads_locally_only_if_a_setting_allows_it() {
    for (setting, outcome) in [("", "distant"), ("max_lease_distance = \"1s\"", "local")] {
        let raft = format!("read_mode = \"lease\"\nheartbeat_interval = \"100ms\"\n{setting}");
        let cluster = Cluster::builder(3).set("raft", &raft).alone().proxied().start();
        let far = cluster.follower();
        cluster.proxy().set_round_trip_of(far, Duration::from_millis(20));
        // These round trips outlast the leader's earlier measurements.
        let mut client = cluster.client(far);
        (0..100).for_each(|_| put(&mut client, "SET other v"));
        read_until(&cluster, far, "GET key", outcome);
    }
}

#[test]
fn info_the_metrics_and_the_cluster_view_count_only_lease_reads() {
    let cluster = Cluster::builder(3).steady().start().flushed();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = cluster.client(follower);
    for mode in ["quorum", "stale", "lease"] {
        put(&mut client, &format!("READ {mode}"));
        assert_eq!(client.call("GET key").unwrap(), Reply::Nothing);
    }
    let counts = cluster.lease_reads(follower);
    assert_eq!((counts.count("disabled"), counts.total()), (1, 1), "{counts}");
    let page = cluster.http(follower, "/metrics");
    for sample in ["{outcome=\"disabled\"} 1\n", "{outcome=\"local\"} 0\n"] {
        assert!(
            page.contains(&format!("raftline_lease_reads_total{sample}")),
            "{page}"
        );
    }
    wait_until("the follower's view", SOON, || {
        let Reply::Text(json) = cluster.call(leader, "RAFT CLUSTER") else {
            panic!("RAFT CLUSTER failed")
        };
        let view: Value = serde_json::from_str(&json).unwrap();
        let counts = &view["members"][follower as usize - 1]["view"]["resources"]["lease_reads"];
        counts
            .to_string()
            .contains("[\"disabled\",1]")
            .then_some(())
            .ok_or(json)
    });
}

#[derive(Clone, Copy)]
enum Fault {
    Paused,
    Killed,
    CutOff,
}

const FAULTS: [Fault; 3] = [Fault::Paused, Fault::Killed, Fault::CutOff];

#[test]
fn the_history_is_linearizable_while_nodes_are_paused_killed_and_cut_off() {
    let to = |strikes_leader| FAULTS.map(|fault| (fault, strikes_leader));
    check_history(3, [to(false), to(true)].concat());
}

#[test]
#[ignore = "slow"]
fn the_history_is_linearizable_through_many_faults() {
    let mut rng = Rng::with_seed(1);
    for nodes in [3, 5] {
        let faults = (0..20).map(|_| (FAULTS[rng.usize(..FAULTS.len())], rng.bool()));
        check_history(nodes, faults.collect());
    }
}

/// Each fault strikes either the leader or a follower, at a time when a follower serves local reads.
fn check_history(nodes: u64, faults: Vec<(Fault, bool)>) {
    let mut cluster = with_leases(nodes).proxied().start();
    put_eventually(&mut cluster.client(1), "SET ready yes");
    let recorders = Recorders::with_readers(&cluster.addresses());
    let work = |n| recorders.work(n);
    meanwhile(Recorders::COUNT, work, || {
        for (fault, strikes_leader) in faults {
            let (leader, holder) = leader_and_holder(&cluster);
            let victim = if strikes_leader { leader } else { holder };
            match fault {
                Fault::Paused => cluster.stop(victim),
                Fault::Killed => cluster.kill_9(victim),
                Fault::CutOff => cluster.proxy().set_cut(victim, cluster.ids(), true),
            }
            recorders.wait_for_writes(30);
            match fault {
                Fault::Paused => cluster.cont(victim),
                Fault::Killed => cluster.restart(victim),
                Fault::CutOff => cluster.proxy().mend_all(),
            }
            cluster.caught_up(victim);
        }
        leader_and_holder(&cluster);
    });
    cluster.whole();
    assert_linearizable(recorders.finish(&cluster, 1));
}

/// Waits until a follower has served more local reads.
fn leader_and_holder(cluster: &Cluster) -> (u64, u64) {
    let local = |id| cluster.lease_reads(id).count("local");
    let before = Vec::from_iter(cluster.ids().into_iter().map(|id| (id, local(id))));
    wait_for("local reads on a follower", SOON, || {
        let leader = cluster.leader();
        let mut followers = before.iter().filter(|(id, _)| *id != leader);
        let (holder, _) = followers.find(|(id, count)| local(*id) >= count + 20)?;
        Some((leader, *holder))
    })
}
