//! Clients of the line protocol, RESP2 and RESP3 share one state while the cluster changes under them.

use support::client::Reply;
use support::cluster::Cluster;
use support::datasets::{call, connect};
use support::membership::{change, wait_for_voters};
use support::resp;
use support::snapshots::{churn, small_log};
use support::wait::{SOON, wait_for};
use support::workload::put;

/// Increments a counter once in each protocol on each of these nodes. `count` is its expected value.
fn assert_all_protocols_count(cluster: &Cluster, ids: &[u64], count: &mut i64) {
    for &id in ids {
        cluster.caught_up(id);
        *count += 1;
        assert_eq!(cluster.call(id, "INCR n"), Reply::Integer(*count), "node {id}");
        for (version, null) in [(b"2", b'$'), (b"3", b'_')] {
            let connection = &mut connect(cluster.client_address(id));
            call(connection, &[b"HELLO", version]);
            *count += 1;
            let digits = count.to_string().into_bytes();
            assert_eq!(
                call(connection, &[b"INCR", b"n"]),
                resp::Reply::Line(b':', digits.clone())
            );
            assert_eq!(
                call(connection, &[b"MGET", b"n", b"absent"]),
                resp::Reply::List(
                    b'*',
                    vec![resp::Reply::Bulk(b'$', digits), resp::Reply::Null(null)]
                )
            );
        }
    }
}

#[test]
fn a_counter_is_exact_through_a_failover_a_snapshot_a_restart_and_a_replacement() {
    let mut cluster = small_log(3).set("limits", "request_timeout = \"30s\"").start();
    let count = &mut 0;
    assert_all_protocols_count(&cluster, &[1, 2, 3], count);

    let last = cluster.whole().last_index;
    let killed = cluster.leader();
    let survivors = cluster.ids_without(killed);
    cluster.kill_9(killed);
    assert_all_protocols_count(&cluster, &survivors, count);

    for &id in &survivors {
        wait_for("a compacted log", SOON, || {
            churn(&cluster, id, 100, 1000);
            cluster
                .status(id)
                .filter(|status| status.first_index > last + 100)
        });
    }
    cluster.restart(killed);
    cluster.told(killed, &["snapshot installed"]);
    assert_all_protocols_count(&cluster, &[killed], count);

    put(&mut cluster.client(1), "RAFT SNAPSHOT");
    (1..=3).for_each(|id| cluster.kill_9(id));
    (1..=3).for_each(|id| cluster.restart(id));
    assert_all_protocols_count(&cluster, &[1, 2, 3], count);

    let added = cluster.join();
    change(&cluster, 2, &format!("{} VOTER", cluster.add_command(added)));
    change(&cluster, 2, "RAFT REMOVE 1");
    wait_for_voters(&cluster, added, &[2, 3, added]);
    cluster.kill_9(1);
    assert_all_protocols_count(&cluster, &[2, 3, added], count);
}
