//! Nodes come, go, and come back with nothing, while clients work.

use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use support::client::{Client, Reply};
use support::cluster::{Cluster, Host};
use support::membership::{assert_not_ready, change, wait_for_page, wait_for_voters};
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{ANSWERED, SOON, let_pass, wait_for, wait_until};
use support::workload::{Writers, meanwhile};

/// The longest time without an acknowledged write.
struct Gaps {
    last: Mutex<(Instant, Duration)>,
}

impl Gaps {
    fn new() -> Gaps {
        Gaps {
            last: Mutex::new((Instant::now(), Duration::ZERO)),
        }
    }

    fn acknowledged(&self) {
        let (last, longest) = &mut *self.last.lock().unwrap();
        *longest = last.elapsed().max(*longest);
        *last = Instant::now();
    }

    fn longest(&self) -> Duration {
        self.last.lock().unwrap().1
    }
}

/// Clients write through `through` while `events` happens; none of their writes fails.
fn nothing_fails(cluster: &Cluster, through: &[u64], what: &str, events: impl FnOnce(&Writers)) {
    const CLIENTS: usize = 16;
    let addresses: Vec<_> = through.iter().map(|id| cluster.client_address(*id)).collect();
    let (writers, gaps) = (Writers::new(&addresses, CLIENTS), Gaps::new());
    meanwhile(
        CLIENTS,
        |n| {
            let before = writers.acknowledged();
            writers.write(n);
            if writers.acknowledged() > before {
                gaps.acknowledged();
            }
        },
        || {
            writers.wait_for_more(100);
            events(&writers);
            writers.wait_for_more(100);
        },
    );
    println!(
        "{what}: {} writes, the longest gap {} ms",
        writers.acknowledged(),
        gaps.longest().as_millis()
    );
    assert_eq!(writers.failed(), 0, "{what}: writes failed");
    writers.assert_all_there(cluster, through[0]);
}

#[test]
fn three_nodes_grow_to_five_and_shrink_to_three_others_while_clients_write() {
    let mut cluster = Cluster::builder(3).alone().start();
    let (four, five) = (cluster.join(), cluster.join());
    nothing_fails(&cluster, &[1, 2, 3], "growing", |writers| {
        change(&cluster, 2, &format!("{} VOTER", cluster.add_command(four)));
        writers.wait_for_more(100);
        // The other way: what comes as a learner is promoted by hand, or has become a voter by itself meanwhile.
        change(&cluster, 3, &cluster.add_command(five));
        change(&cluster, 3, &format!("RAFT PROMOTE {five}"));
        writers.wait_for_more(100);
    });
    wait_for_voters(&cluster, five, &[1, 2, 3, 4, 5]);
    nothing_fails(&cluster, &[3, four, five], "shrinking", |writers| {
        for gone in [1, 2] {
            // One of them may lead; then it hands over.
            change(&cluster, four, &format!("RAFT REMOVE {gone}"));
            writers.wait_for_more(100);
        }
    });
    wait_for_voters(&cluster, five, &[3, 4, 5]);
    change(&cluster, 3, "RAFT VERIFY");
}

#[test]
fn trap_3_47_a_removed_leader_transfers_leadership() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let others = cluster.ids_without(leader);
    nothing_fails(&cluster, &others, "removing the leader", |_| {
        change(&cluster, others[0], &format!("RAFT REMOVE {leader}"));
        wait_for("another leader", SOON, || {
            cluster.status(others[0])?.leader.filter(|id| *id != leader)
        });
    });
    wait_for_page(&cluster, leader, "this node was removed from its cluster");
}

#[test]
fn trap_3_5_a_removed_node_reports_its_removal_and_does_not_disrupt_the_cluster() {
    let mut cluster = Cluster::builder(3).steady().start();
    let leader = cluster.leader();
    let gone = cluster.ids_without(leader)[0];
    change(&cluster, leader, &format!("RAFT REMOVE {gone}"));
    wait_for_page(&cluster, gone, "this node was removed from its cluster");
    let mut client = cluster.client(gone);
    assert_eq!(client.call("GET a").unwrap().code(), Some("CLUSTERDOWN"));
    assert_eq!(client.call("SET a b").unwrap().code(), Some("CLUSTERDOWN"));
    let term = cluster.answering(leader).term;
    // Also one that starts anew, and thinks of itself as a member of old, brings no election about.
    cluster.kill_9(gone);
    cluster.restart(gone);
    wait_for_page(&cluster, gone, "this node was removed from its cluster");
    assert_not_ready(&cluster, gone, "this node was removed from its cluster");
    change(&cluster, leader, "RAFT VERIFY");
    nothing_fails(&cluster, &[leader], "beside a removed node", |writers| {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(8) {
            writers.wait_for_more(10);
        }
    });
    assert_eq!(cluster.answering(leader).term, term);
}

#[test]
fn trap_3_37_a_wiped_node_is_rejected_and_rejoins_with_one_command() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let wiped = cluster.ids_without(leader)[0];
    assert_eq!(cluster.call(leader, "SET a b"), Reply::ok());
    cluster.whole();
    // The term's first entry, the cluster's identity, the membership with the leader's own data folder, a folder for
    // each of the two others, and the write.
    wait_for("every member bound to its folder", SOON, || {
        cluster.status(leader).filter(|status| status.commit >= 6)
    });
    cluster.kill_9(wiped);
    cluster.wipe(wiped);
    cluster.restart(wiped);
    let add = cluster.add_command(wiped);
    wait_for_page(
        &cluster,
        leader,
        &format!("node {wiped} came back with an empty data directory: run {add} "),
    );
    wait_for_page(&cluster, wiped, &format!("run '{add}' on any other node"));
    assert_eq!(cluster.call(wiped, "GET a").code(), Some("CLUSTERDOWN"));
    change(&cluster, leader, &format!("{add} VOTER"));
    assert_eq!(cluster.call(wiped, "GET a"), Reply::text("b"));
    wait_for_voters(&cluster, wiped, &[1, 2, 3]);
    cluster.whole();
}

#[test]
fn a_joining_node_waits_and_reports_why() {
    let mut cluster = Cluster::start(3);
    let four = cluster.join();
    let add = cluster.add_command(four);
    wait_for_page(
        &cluster,
        four,
        &format!("waiting to be added: run {add} on a member"),
    );
    let start = Instant::now();
    let refused = cluster.call(four, "SET a b");
    assert_eq!(refused.code(), Some("CLUSTERDOWN"));
    assert!(start.elapsed() < ANSWERED, "at once, for waiting would not help");
    change(&cluster, 1, &add);
    wait_for_voters(&cluster, four, &[1, 2, 3, 4]);
    assert_eq!(cluster.call(four, "SET a b"), Reply::ok());
    cluster.whole();
}

#[test]
fn adding_a_member_again_succeeds_and_changes_nothing() {
    let cluster = Cluster::builder(3).steady().start();
    // A member that has been silent for an election timeout would be added anew, as a learner.
    cluster.whole();
    for id in 1..=3 {
        for suffix in ["", " VOTER"] {
            let add = format!("{}{suffix}", cluster.add_command(id));
            assert_eq!(cluster.call(1, &add), Reply::ok());
            assert_eq!(cluster.voters(cluster.leader()), [1, 2, 3]);
        }
    }
}

#[test]
fn one_of_two_concurrent_changes_gets_a_conflict() {
    let mut cluster = Cluster::start(3);
    let (four, five) = (cluster.join(), cluster.join());
    let leader = cluster.leader();
    // In one write, so that both are there at the same time: the second finds the first on its way.
    let mut client = cluster.client(leader);
    let both = format!("{}\n{}", cluster.add_command(four), cluster.add_command(five));
    client.send(&both).unwrap();
    assert_eq!(client.receive().unwrap(), Reply::ok());
    assert_eq!(client.receive().unwrap().code(), Some("CONFLICT"));
    let refused = cluster.call(leader, "RAFT REMOVE 9");
    assert!(matches!(refused.code(), Some("ERR")), "{refused:?}");
}

#[test]
fn a_member_list_from_the_environment_applies_after_an_early_restart() {
    let (host, directory) = (Host::reserve(), tempfile::tempdir().unwrap());
    let (client, peer) = (|id| host.address(2 * id), |id| host.address(2 * id + 1));
    let member = |id: u64| {
        format!(
            "{{ id = {id}, peer = '{}', client = '{}' }}",
            peer(id),
            client(id)
        )
    };
    let start = |id: u64| {
        let server = Command::new(raftline())
            .args(["serve", "--data-dir", &id.to_string()])
            .current_dir(&directory)
            .env_clear()
            .env("RAFTLINE_NODE__ID", id.to_string())
            .env("RAFTLINE_LISTEN__CLIENT", client(id).to_string())
            .env("RAFTLINE_LISTEN__PEER", peer(id).to_string())
            .env(
                "RAFTLINE_CLUSTER__MEMBERS",
                format!("[{}]", [1, 2, 3].map(member).join(", ")),
            )
            .env("RAFTLINE_STORAGE__SEGMENT_SIZE", "1MiB")
            .env("RAFTLINE_LOG__LEVEL", "error")
            .spawn();
        KillOnDrop(server.unwrap())
    };
    let succeeds = |id, line| {
        wait_until(line, SOON, || {
            match Client::connect(client(id), SOON).and_then(|mut client| client.call(line)) {
                Ok(reply) if reply.code().is_none() => Ok(()),
                other => Err(other),
            }
        });
    };
    for id in [2, 3] {
        let _alone = start(id);
        succeeds(id, "RAFT STATUS");
    }
    let _majority = [2, 3].map(start);
    succeeds(2, "SET k v");
}

/// Somebody wants two nodes more and writes all three into all files, without RAFT ADD.
#[test]
fn empty_nodes_do_not_bootstrap_a_second_cluster() {
    let mut cluster = Cluster::start(1);
    assert_eq!(cluster.call(1, "SET precious data"), Reply::ok());
    let others = [cluster.join(), cluster.join()];
    let member = |id: u64| {
        let (peer, client) = (cluster.peer_address(id), cluster.client_address(id));
        format!("{{ id = {id}, peer = \"{peer}\", client = \"{client}\" }}")
    };
    let members = format!("join = false\nmembers = [{}]", [1, 2, 3].map(member).join(", "));
    for id in others {
        cluster.terminate(id);
        cluster.reconfigure(id, "join = true", &members);
        cluster.wipe(id);
    }
    others.into_iter().for_each(|id| cluster.restart(id));
    for id in others {
        wait_for_page(&cluster, id, "is not a member of this cluster");
    }
    wait_for_page(&cluster, 1, "tries to connect and is rejected");
    // Time for some elections.
    let_pass(Duration::from_secs(3));
    for id in others {
        assert_eq!(cluster.answering(id).leader, None, "node {id} founded a cluster");
    }
    for id in others {
        let add = format!("{} VOTER", cluster.add_command(id));
        change(&cluster, 1, &add);
    }
    cluster.whole();
    assert_eq!(cluster.call(3, "GET precious"), Reply::text("data"));
}
