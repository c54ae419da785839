//! Changes a cluster's membership, and waits for what its nodes report.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::cluster::Cluster;
use crate::wait::{SOON, wait_until};

/// `RAFT ADD … VOTER` waits for at least so long.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(70);

/// Asks node `id` for a change and expects that it is done. Asks again while another change is in progress, or while a
/// member that the leader needs is behind or has missed three heartbeats, which can happen at any time.
pub fn change(cluster: &Cluster, id: u64, line: &str) {
    let reply = wait_until(line, SOON + PROMOTION_TIMEOUT, || {
        let mut client = Client::connect(cluster.client_address(id), PROMOTION_TIMEOUT).unwrap();
        let reply = client.call(line).unwrap();
        if matches!(reply.code(), Some("CONFLICT" | "ERR" | "TRYAGAIN")) {
            return Err(reply);
        }
        Ok(reply)
    });
    assert_eq!(reply, Reply::ok(), "node {id}, {line}");
}

/// Waits until node `asked` reports these voters.
pub fn wait_for_voters(cluster: &Cluster, asked: u64, voters: &[u64]) {
    wait_until("the voters", SOON, || {
        let seen = cluster.voters(asked);
        if seen == voters { Ok(()) } else { Err(seen) }
    });
}

/// Waits until STATUS of node `id` contains `part`.
pub fn wait_for_page(cluster: &Cluster, id: u64, part: &str) {
    wait_until(part, SOON, || {
        let page = cluster.page(id);
        if page.contains(part) { Ok(()) } else { Err(page) }
    });
}

/// /readyz says no, and why.
pub fn assert_not_ready(cluster: &Cluster, id: u64, why: &str) {
    let answer = cluster.readyz(id);
    assert!(
        answer.starts_with("HTTP/1.1 503") && answer.contains(why),
        "{answer}"
    );
}
