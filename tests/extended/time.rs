//! TTLs and leases while scripts hold up the log, and what replicas have once `WAIT` returns.

use std::time::Duration;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, let_pass, wait_for};

/// A cluster that has reached the feature level of long scripts.
fn start() -> Cluster {
    let cluster = Cluster::builder(3).steady().start();
    for id in cluster.ids() {
        wait_for("the feature level", SOON, || {
            (cluster.call(id, "CONFIG SET cache-databases 1") == Reply::ok()).then_some(())
        });
    }
    cluster
}

fn script(seconds: f64) -> String {
    format!(
        "EVAL \"local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
         local start = now() while now() < start + {seconds} do end return 1\" 0"
    )
}

#[test]
fn no_read_finds_an_expired_key_while_a_script_runs() {
    let cluster = start();
    let mut busy = cluster.client(cluster.leader());
    assert_eq!(busy.call("SET token valid PX 500").unwrap(), Reply::ok());
    busy.send(&script(2.5)).unwrap();
    let_pass(Duration::from_millis(1000));
    let mut waiting = Vec::new();
    for id in cluster.ids() {
        for mode in ["quorum", "stale"] {
            for request in ["GET token", "KEYS t*", "SCAN 0", "PREFIX to", "RANDOMKEY"] {
                let mut client = cluster.client(id);
                assert_eq!(client.call(&format!("READ {mode}")).unwrap(), Reply::ok());
                client.send(request).unwrap();
                waiting.push((client, request));
            }
        }
    }
    for (mut client, request) in waiting {
        let reply = client.receive().unwrap();
        let text = format!("{reply:?}");
        let finds_key = text.contains("token") || text.contains("valid");
        assert!(!finds_key && reply.code().is_none(), "{request}: {text}");
    }
}

#[test]
fn a_lease_outlasts_the_scripts_before_its_renewal() {
    let cluster = start();
    let mut clients = [(); 4].map(|()| cluster.client(cluster.leader()));
    let [holder, others @ ..] = &mut clients;
    let Reply::Integer(lease) = holder.call("LEASE GRANT 1000").unwrap() else {
        panic!("no lease")
    };
    for other in others {
        other.send(&script(0.6)).unwrap();
    }
    let_pass(Duration::from_millis(100));
    let renewed = holder.call(&format!("LEASE KEEPALIVE {lease}")).unwrap();
    assert_eq!(renewed, Reply::Integer(1000));
}

#[test]
fn every_replica_that_wait_counts_has_the_write() {
    let cluster = start();
    let followers = cluster.ids_without(cluster.leader());
    let mut readers: Vec<_> = followers.iter().map(|id| cluster.client(*id)).collect();
    for reader in &mut readers {
        assert_eq!(reader.call("READ stale").unwrap(), Reply::ok());
    }
    for mut writer in cluster.ids().into_iter().map(|id| cluster.client(id)) {
        for n in 0..20 {
            assert_eq!(writer.call(&format!("SET k v{n}")).unwrap(), Reply::ok());
            assert_eq!(writer.call("WAIT 2 0").unwrap(), Reply::Integer(2));
            for reader in &mut readers {
                assert_eq!(reader.call("GET k").unwrap(), Reply::text(format!("v{n}")));
            }
        }
    }
}
