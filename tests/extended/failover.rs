//! Clients of surviving nodes see no error when the leader changes or peer connections are reset.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

const CLIENTS: usize = 16;

/// Starts three nodes whose requests outlast an election on a busy machine.
fn start() -> Cluster {
    let cluster = Cluster::builder(3)
        .proxied()
        .set("limits", "request_timeout = \"30s\"")
        .start();
    // This command needs feature level 2.
    wait_for("feature level 2", SOON, || {
        cluster.call(1, "DELPREFIX none").code().is_none().then_some(())
    });
    cluster
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Repeats `request` on connections to `nodes`, from before `fault` until after it. Returns the number of repetitions.
fn under_load(
    cluster: &mut Cluster,
    nodes: &[u64],
    request: fn(usize, &mut Client),
    fault: impl FnOnce(&mut Cluster),
) -> u64 {
    let (is_over, count) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let progress = || {
        let goal = count.load(Relaxed) + 2 * CLIENTS as u64;
        wait_for("more replies", SOON, || {
            (count.load(Relaxed) >= goal).then_some(())
        });
    };
    thread::scope(|scope| {
        let _stop = SetOnDrop(is_over);
        for (n, id) in nodes.iter().cycle().take(CLIENTS).enumerate() {
            let mut client = cluster.client(*id);
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    request(n, &mut client);
                    count.fetch_add(1, Relaxed);
                }
            });
        }
        progress();
        fault(cluster);
        progress();
    });
    count.load(Relaxed)
}

#[test]
fn incr_is_exact_while_the_leader_is_killed_twenty_times() {
    let (mut cluster, mut total) = (start(), 0);
    let incr = |_, client: &mut Client| {
        let reply = client.call("INCR n").unwrap();
        assert_eq!(reply.code(), None, "{reply:?}");
    };
    for _ in 0..20 {
        let leader = cluster.leader();
        let survivors = cluster.ids_without(leader);
        total += under_load(&mut cluster, &survivors, incr, |cluster| cluster.kill_9(leader));
        cluster.restart(leader);
        cluster.caught_up(leader);
    }
    assert_eq!(cluster.call(1, "GET n"), Reply::text(total.to_string()));
}

/// Increments a key in three ways in one pipeline, and reads it around each.
fn mixed_pipeline(n: usize, client: &mut Client) {
    let writes = [
        format!("INCR k{n}"),
        format!("MULTI\r\nINCR k{n}\r\nEXEC"),
        format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 k{n}"),
    ];
    let steps = writes.each_ref().map(|write| format!("\r\n{write}\r\nGET k{n}"));
    client.send(&format!("GET k{n}{}", steps.concat())).unwrap();
    let before: u64 = match client.receive().unwrap() {
        Reply::Nothing => 0,
        Reply::Text(count) => count.parse().unwrap(),
        other => panic!("{other:?}"),
    };
    for (write, count) in writes.iter().zip(before + 1..) {
        for line in write.lines() {
            let reply = client.receive().unwrap();
            assert_eq!(reply.code(), None, "{line}: {reply:?}");
        }
        assert_eq!(client.receive().unwrap(), Reply::text(count.to_string()));
    }
}

#[test]
fn mixed_pipelines_keep_their_order_through_pauses_partitions_transfers_and_resets() {
    let faults: [fn(&mut Cluster, u64, &[u64]); 4] = [
        |cluster, leader, others| {
            cluster.stop(leader);
            cluster.leader_among(others);
            cluster.cont(leader);
        },
        |cluster, leader, others| {
            cluster.proxy().set_cut(leader, cluster.ids(), true);
            cluster.leader_among(others);
            cluster.proxy().mend_all();
        },
        |cluster, _, others| cluster.make_leader(others[0]),
        |cluster, leader, others| cluster.proxy().reset(leader, others[0]),
    ];
    let (mut cluster, mut pipelines) = (start(), 0);
    for fault in faults {
        let leader = cluster.leader();
        let others = cluster.ids_without(leader);
        pipelines += under_load(&mut cluster, &[1, 2, 3], mixed_pipeline, |cluster| {
            fault(cluster, leader, &others)
        });
    }
    let keys: String = (0..CLIENTS).map(|n| format!(" k{n}")).collect();
    let counts = cluster.call(1, &format!("MGET{keys}")).into_texts();
    let total: u64 = counts.iter().map(|count| count.parse::<u64>().unwrap()).sum();
    assert_eq!(total, 3 * pipelines);
}

/// Each expiry time shows when the leader appended that write. If the connection waited for the read in between, every
/// write would be at least a round trip later than the one before.
#[test]
fn the_writes_of_a_mixed_pipeline_share_their_round_trips() {
    const PAIRS: usize = 50;
    const ROUND_TRIP_MS: i64 = 50;
    let cluster = start();
    let round_trip = Duration::from_millis(ROUND_TRIP_MS as u64);
    cluster.proxy().set_round_trip(round_trip);
    for id in 1..=3 {
        let mut client = cluster.client(id);
        // A follower has applied the feature level once a read returns.
        assert_eq!(client.call("GET none").unwrap(), Reply::Nothing);
        let pipeline = ["SET a 1 EX 3600\r\nPEXPIRETIME a"; PAIRS].join("\r\n");
        client.send(&pipeline).unwrap();
        let times = [(); PAIRS].map(|()| {
            assert_eq!(client.receive().unwrap().code(), None);
            match client.receive().unwrap() {
                Reply::Integer(time_ms) => time_ms,
                other => panic!("{other:?}"),
            }
        });
        let waits = times.windows(2).filter(|pair| pair[1] - pair[0] >= ROUND_TRIP_MS);
        assert!(waits.count() < PAIRS / 2, "node {id}: {times:?}");
    }
}
