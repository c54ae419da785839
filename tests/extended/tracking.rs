//! Client-side caching across nodes, and on a node that is partitioned.

use std::io::ErrorKind;

use raftline::kv::FeatureLevel;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};

fn expect_invalidation(client: &mut Client, keys: Reply) {
    let expected = Reply::Event(vec![Reply::text("invalidate"), keys]);
    assert_eq!(client.receive().unwrap(), expected);
}

#[test]
fn a_follower_reports_every_kind_of_change_until_it_is_partitioned() {
    let cluster = Cluster::builder(3).proxied().steady().start().flushed();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    wait_for("the latest feature level", SOON, || {
        let level = format!("feature level: {}", FeatureLevel::LATEST);
        cluster.page(follower).contains(&level).then_some(())
    });
    let (mut writer, mut client) = (cluster.client(leader), cluster.client(follower));
    assert_eq!(client.call("CLIENT TRACKING ON").unwrap(), Reply::ok());
    let Reply::Integer(lease) = writer.call("LEASE GRANT 600000").unwrap() else {
        panic!("no lease")
    };
    let key = || Reply::List(vec![Reply::text("k")]);
    for change in [format!("SET k 1 LEASE {lease}"), format!("LEASE REVOKE {lease}")] {
        assert_eq!(client.call("GET k").unwrap().code(), None);
        assert_eq!(writer.call(&change).unwrap().code(), None);
        expect_invalidation(&mut client, key());
    }

    // The leader runs the script, and reports the key that it has read.
    let script = r#"EVAL "return redis.call('EXISTS', 'k')" 0"#;
    assert_eq!(client.call(script).unwrap(), Reply::Integer(0));
    assert_eq!(writer.call("SET k 1").unwrap(), Reply::ok());
    expect_invalidation(&mut client, key());
    assert_eq!(writer.call("DEL k").unwrap(), Reply::Integer(1));

    // NOLOOP leaves only the expiry to be reported.
    assert_eq!(client.call("CLIENT TRACKING ON NOLOOP").unwrap(), Reply::ok());
    assert_eq!(client.call("GET k").unwrap(), Reply::Nothing);
    assert_eq!(client.call("SET k 2 PX 50").unwrap(), Reply::ok());
    expect_invalidation(&mut client, key());
    assert_eq!(client.call("GET k").unwrap(), Reply::Nothing);

    cluster.proxy().set_cut(follower, cluster.ids(), true);
    assert_eq!(writer.call("SET k 3").unwrap(), Reply::ok());
    expect_invalidation(&mut client, Reply::Nothing);
    assert_eq!(client.receive().unwrap_err().kind(), ErrorKind::UnexpectedEof);
}
