//! Open connections take little memory, which the ledger counts.

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::process::{memory_bytes, raise_file_limit};
use support::wait::{SOON, wait_until};
use support::workload::{put, put_eventually};

use super::{assert_all_fit, info_number, pipeline, small_container_bytes, start_with_defaults};

fn start(container_bytes: u64) -> Cluster {
    raise_file_limit();
    let cluster = Cluster::builder(1).memory_cap(container_bytes).alone().start();
    put_eventually(&mut cluster.client(1), &format!("SET k {}", "v".repeat(4000)));
    cluster
}

/// Opens a connection, and fills its buffers once. `None` if the node rejects it.
fn used_client(cluster: &Cluster) -> Option<Client> {
    let mut client = cluster.client(1);
    match client.call(&format!("MGET k {}", "k".repeat(4000))).unwrap() {
        Reply::List(_) => Some(client),
        reply => {
            assert!(
                format!("{reply:?}").contains("max number of clients reached"),
                "{reply:?}"
            );
            None
        }
    }
}

#[test]
fn an_idle_connection_takes_at_most_8_kb_and_has_an_account() {
    const COUNT: u64 = 8000;
    let cluster = start(small_container_bytes());
    let (mut client, resident) = (cluster.client(1), || memory_bytes(cluster.pid(1), "RssAnon:"));
    let before = resident();
    let idle = Vec::from_iter((0..COUNT).map(|_| used_client(&cluster).unwrap()));
    let counted = info_number(&mut client, "mem_connections") / COUNT;
    wait_until("freed buffers", SOON, || {
        let each = (resident() - before) / COUNT;
        (each <= 8000 && each.abs_diff(counted) < counted / 4)
            .then_some(())
            .ok_or((each, counted))
    });
    put(&mut client, "SET new v");
    drop(idle);
    wait_until("accounts for one connection", SOON, || {
        let held =
            ["mem_connections", "mem_sockets", "mem_buffers"].map(|name| info_number(&mut client, name));
        held.iter()
            .all(|bytes| *bytes < 32 << 10)
            .then_some(())
            .ok_or(held)
    });
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_node_rejects_connections_that_it_has_no_memory_for() {
    for (request, least) in [("PING", 4000), ("BLPOP jobs 0", 2700), ("SUBSCRIBE news", 3600)] {
        let (cluster, value) = (start(small_container_bytes()), "v".repeat(4000));
        let mut first = cluster.client(1);
        pipeline(&mut first, (0..7800).map(|n| format!("SET key:{n} {value}")));
        let open = Vec::from_iter(std::iter::from_fn(|| {
            let mut client = used_client(&cluster)?;
            client.send(request).unwrap();
            Some(client)
        }));
        assert!(open.len() >= least, "{request}: {}", open.len());
        cluster.told(1, &["rejecting a connection", "limits.max_resident_memory"]);
        assert_eq!(first.call("DEL key:1").unwrap(), Reply::Integer(1));
        drop(open);
        wait_until("a new connection", SOON, || {
            used_client(&cluster).ok_or("rejected")
        });
        assert_all_fit(&cluster);
    }
}

#[test]
fn idle_connections_on_a_follower_give_way_to_the_data() {
    raise_file_limit();
    let container_bytes = small_container_bytes();
    let cluster = start_with_defaults(container_bytes);
    let (mut producer, follower) = (cluster.client(cluster.leader()), cluster.follower());
    let mut idle = Vec::from_iter((0..4000).map(|_| {
        let mut client = cluster.client(follower);
        assert_eq!(client.call("PING").unwrap(), Reply::text("PONG"));
        client
    }));
    let push = format!("RPUSH jobs{}", format!(" {}", "v".repeat(4000)).repeat(10));
    assert!((0..container_bytes / 40_000).any(|_| producer.call(&push).unwrap().code() == Some("OOM")));
    cluster.caught_up(follower);
    assert!(idle[0].call("PING").is_err());
    let newest = idle.last_mut().unwrap();
    let used = info_number(newest, "used_memory_rss_peak") + info_number(newest, "mem_sockets");
    assert!(used < container_bytes, "{used} of {container_bytes}");
    assert_all_fit(&cluster);
}
