//! Blocking pops across nodes, failovers and disconnections.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

/// A cluster that has raised its feature level.
fn start(nodes: u64) -> Cluster {
    let cluster = Cluster::builder(nodes).steady().start();
    wait_for("lists", SOON, || {
        (cluster.call(1, "LPOP jobs") == Reply::Nothing).then_some(())
    });
    cluster
}

fn blocked_clients(cluster: &Cluster, node: u64) -> usize {
    let info = cluster.call(node, "INFO clients").into_texts();
    info.iter()
        .find_map(|line| line.strip_prefix("blocked_clients:")?.parse().ok())
        .unwrap()
}

fn await_blocked(cluster: &Cluster, node: u64, count: usize) {
    wait_for("the number of blocked clients", SOON, || {
        (blocked_clients(cluster, node) == count).then_some(())
    });
}

fn block(cluster: &Cluster, node: u64, commands: &str) -> Client {
    let (mut client, before) = (cluster.client(node), blocked_clients(cluster, node));
    client.send(commands).unwrap();
    await_blocked(cluster, node, before + 1);
    client
}

#[test]
fn waiters_survive_a_failover_and_each_element_goes_to_one_of_them() {
    let mut cluster = start(3);
    let leader = cluster.leader();
    let [a, b] = cluster.ids_without(leader)[..] else {
        panic!("two followers")
    };
    let mut waiters = [a, a, b, b].map(|node| block(&cluster, node, "BLPOP jobs 0"));
    let [mut stopped, mut isolated] = [a, b].map(|node| block(&cluster, node, "BZPOPMIN other 0"));
    cluster.kill_9(leader);
    cluster.leader();
    for job in 0..4 {
        assert_eq!(cluster.call(a, &format!("RPUSH jobs {job}")).code(), None);
    }
    let mut jobs = waiters
        .each_mut()
        .map(|client| client.receive().unwrap().into_texts().remove(1));
    jobs.sort();
    assert_eq!(jobs, ["0", "1", "2", "3"]);

    cluster.terminate(a);
    assert_eq!(stopped.receive().unwrap().code(), Some("READONLY"));
    assert_eq!(isolated.receive().unwrap().code(), Some("CLUSTERDOWN"));
}

#[test]
fn a_client_that_left_or_was_unblocked_takes_nothing() {
    let cluster = start(1);
    drop(block(&cluster, 1, "BLPOP jobs 0\nSET after 1"));
    await_blocked(&cluster, 1, 0);
    for (command, code) in [
        ("UNBLOCK #", Some(None)),
        ("UNBLOCK # ERROR", Some(Some("UNBLOCKED"))),
        ("KILL ID #", None),
    ] {
        let mut client = block(&cluster, 1, "CLIENT ID\nBLPOP jobs 0");
        let Reply::Integer(id) = client.receive().unwrap() else {
            panic!("an id")
        };
        let command = format!("CLIENT {}", command.replace('#', &id.to_string()));
        assert_eq!(cluster.call(1, &command), Reply::Integer(1));
        assert_eq!(client.receive().ok().as_ref().map(Reply::code), code);
    }
    let mut last = block(&cluster, 1, "BLPOP jobs 0\nEXISTS jobs after");
    cluster.call(
        1,
        "EVAL \"redis.call('BLPOP', 'jobs', 0) redis.call('RPUSH', 'jobs', 'x')\" 0",
    );
    assert_eq!(last.receive().unwrap().into_texts(), ["jobs", "x"]);
    assert_eq!(last.receive().unwrap(), Reply::Integer(0));
}
