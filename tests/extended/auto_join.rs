//! With `cluster.auto_join`, one configuration founds, grows and heals a cluster, and never founds a second one.

use support::client::Reply;
use support::cluster::Cluster;
use support::membership::{change, wait_for_page, wait_for_voters};
use support::wait::{SOON, wait_until};

fn restart_empty(cluster: &mut Cluster, id: u64) {
    cluster.kill_9(id);
    cluster.wipe(id);
    cluster.restart(id);
    cluster.answering(id);
}

/// Waits until the node serves the key, and its own log has these voters.
fn wait_until_joined(cluster: &Cluster, id: u64, voters: &[u64]) {
    wait_until("the key", SOON + SOON, || match cluster.call(id, "GET k") {
        Reply::Text(value) if value == "v" => Ok(()),
        other => Err(other),
    });
    wait_for_voters(cluster, id, voters);
}

#[test]
fn one_configuration_founds_grows_and_heals_a_single_cluster() {
    const ALL: [u64; 5] = [1, 2, 3, 4, 5];
    let mut cluster = Cluster::builder(3).auto_join().start().flushed();
    wait_until("a write", SOON, || match cluster.call(1, "SET k v") {
        reply if reply == Reply::ok() => Ok(()),
        other => Err(other),
    });

    for id in [cluster.join(), cluster.join()] {
        wait_until_joined(&cluster, id, &ALL);
    }
    restart_empty(&mut cluster, 3);
    wait_until_joined(&cluster, 3, &ALL);

    // A removed member stays out while it has its data.
    change(&cluster, 1, "RAFT REMOVE 5");
    cluster.kill_9(5);
    cluster.restart(5);
    cluster.answering(5);
    wait_for_page(&cluster, 5, "was removed");
    wait_for_voters(&cluster, 1, &ALL[..4]);

    // A second process cannot take a member's ID.
    cluster.reconfigure(5, "[node]\nid = 5", "[node]\nid = 4");
    restart_empty(&mut cluster, 5);
    wait_for_page(&cluster, 5, "node 4 is already a member at");
    cluster.reconfigure(5, "[node]\nid = 4", "[node]\nid = 5");
    restart_empty(&mut cluster, 5);
    wait_until_joined(&cluster, 5, &ALL);

    // Only nodes 4 and 5 have the data now.
    for id in 1..=3 {
        cluster.kill_9(id);
        cluster.wipe(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    for id in 1..=3 {
        cluster.answering(id);
        wait_for_page(
            &cluster,
            id,
            "this node does not found a cluster, because one exists",
        );
        assert!(cluster.readyz(id).starts_with("HTTP/1.1 503"));
        assert_eq!(cluster.call(id, "GET k").code(), Some("CLUSTERDOWN"));
    }
}

#[test]
fn a_single_initial_member_admits_only_the_nodes_that_it_lists() {
    let mut cluster = Cluster::builder(1).auto_join().start();
    let id = cluster.join();
    wait_for_page(&cluster, id, "list at least three initial members");
    assert_eq!(cluster.voters(1), [1]);

    let (peer, client) = (cluster.peer_address(id), cluster.client_address(id));
    let short = "members = [\n";
    let long = format!("{short}{{ id = {id}, peer = '{peer}', client = '{client}' }},\n");
    cluster.kill_9(1);
    cluster.reconfigure(1, short, &long);
    cluster.restart(1);
    cluster.answering(1);
    wait_for_voters(&cluster, 1, &[1, id]);
    wait_for_page(&cluster, id, "has outgrown cluster.members");
}
