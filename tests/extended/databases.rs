//! Numbered databases through a follower, and across restarts and backups.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

use crate::backup::tool;

fn select(cluster: &Cluster, node: u64, db: u32) -> Client {
    let mut client = cluster.client(node);
    assert_eq!(client.call(&format!("SELECT {db}")).unwrap(), Reply::ok());
    client
}

#[test]
fn databases_stay_apart_through_a_follower_a_restart_and_a_backup() {
    let mut cluster = Cluster::builder(3).steady().start();
    wait_for("feature level 3", SOON, || {
        (cluster.call(1, "SWAPDB 0 0") == Reply::ok()).then_some(())
    });
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!(cluster.call(leader, "CONFIG SET databases 64"), Reply::ok());
    let [mut jobs, mut cache, mut waiter, mut feed] =
        [0, 63, 63, 63].map(|db| select(&cluster, follower, db));
    assert_eq!(feed.call("FEED PREFIX q").unwrap(), Reply::ok());
    waiter.send("BLPOP q 0").unwrap();
    jobs.call("RPUSH q job").unwrap();
    jobs.call("SET q0 hidden").unwrap();
    cache.call("SET q1 shown").unwrap();
    cache.call("RPUSH q entry").unwrap();
    assert_eq!(waiter.receive().unwrap().into_texts(), ["q", "entry"]);
    let event = std::iter::repeat_with(|| format!("{:?}", feed.receive().unwrap()))
        .find(|event| !event.contains("mark"));
    assert!(event.as_ref().unwrap().contains("shown"), "{event:?}");

    assert_eq!(cache.call("FLUSHDB").unwrap(), Reply::ok());
    // A read of this size runs on a view.
    let members: Vec<String> = (0..2000).map(|n| format!("{n:040}")).collect();
    cache.call(&format!("RPUSH large {}", members.join(" "))).unwrap();
    assert_eq!(cache.call("LRANGE large 0 -1").unwrap().into_texts(), members);
    cache.call("SET brief v PX 1").unwrap();
    wait_for("the key to expire", SOON, || {
        (cache.call("DBSIZE").unwrap() == Reply::Integer(1)).then_some(())
    });

    assert_eq!(cluster.call(follower, "RAFT SNAPSHOT").code(), None);
    cluster.kill_9(follower);
    cluster.restart(follower);
    cluster.whole();
    let sizes = [
        "db0:keys=2,expires=0,avg_ttl=0",
        "db63:keys=1,expires=0,avg_ttl=0",
    ];
    assert_eq!(cluster.call(follower, "INFO keyspace").into_texts()[1..], sizes);

    let file = cluster.folder().join("backup").to_str().unwrap().to_owned();
    let (code, said) = tool(&[
        "backup",
        "--addr",
        &cluster.client_address(follower).to_string(),
        &file,
    ]);
    assert_eq!(code, Some(0), "{said}");
    let (_, said) = tool(&["inspect", &file]);
    assert!(said.contains("db0     2\n    db63    1\n"), "{said}");
}

#[test]
fn a_temporary_error_leaves_no_connection_in_another_database() {
    let mut cluster = Cluster::builder(2)
        .set("limits", "request_timeout = \"1s\"")
        .start();
    wait_for("64 databases", SOON, || {
        (cluster.call(1, "CONFIG SET databases 64") == Reply::ok()).then_some(())
    });
    cluster.kill_9(2);
    cluster.kill_9(1);
    cluster.restart(1);
    cluster.answering(1);
    let [mut existing, mut absent, mut queued] = [20, 64, 0].map(|db| select(&cluster, 1, db));
    for request in ["MULTI", "SELECT 20"] {
        assert_eq!(queued.call(request).unwrap().code(), None);
    }
    assert!(queued.call("EXEC").unwrap().code().is_some());

    cluster.restart(2);
    cluster.whole();
    wait_for("a write", SOON, || {
        (existing.call("SET who app").unwrap() == Reply::ok()).then_some(())
    });
    assert_eq!(absent.call("SET who app").unwrap().code(), Some("ERR"));
    assert!(queued.call("SET who app").is_err());
    assert_eq!(cluster.call(1, "GET who"), Reply::Nothing);
    assert_eq!(
        select(&cluster, 1, 20).call("GET who").unwrap(),
        Reply::text("app")
    );
}
