//! Decides when a shard's node redirects its Cluster clients: once another node has taken its place as the leader, and
//! before it exits. Also keeps any stopping node in service for `node.stop_delay`.
//!
//! After `MOVED`, a library can reload the slots from a node of any shard, and then not again for seconds. So every
//! node learns of the leader before the first redirection.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::{Departure, Service};
use crate::node::{Node, announce_leader, share_cluster_clients};
use crate::raft::NodeId;
use crate::transport::Transport;

/// How long the other nodes may take to name their Cluster clients.
const SHARING_TIMEOUT: Duration = Duration::from_secs(1);
/// The default of `node.stop_delay` on a shard. Announcing the leader takes at most a third of it.
const REDIRECTION_TIME: Duration = Duration::from_millis(1500);

/// Starts to follow the leadership. Await the result before the node closes its connections.
pub(super) fn start(
    id: NodeId,
    service: &Arc<Service>,
    transport: &Arc<OnceLock<Arc<Transport>>>,
    stop_delay: Option<Duration>,
) -> impl Future<Output = ()> + use<> {
    let (service, transport) = (Arc::clone(service), Arc::clone(transport));
    // A `JoinSet` also ends the task if the node exits by itself, which drops the result.
    let mut follower = JoinSet::new();
    follower.spawn(follow_leadership(
        id,
        Arc::clone(&service),
        Arc::clone(&transport),
    ));
    async move {
        // Otherwise it could replace `Stopping` with `Demoted`.
        follower.shutdown().await;
        service.set_awaits_programs(true);
        let delay = stop_delay.unwrap_or_else(|| default_delay(id, service.node()));
        let stay = async {
            if !delay.is_zero() {
                tracing::info!(
                    delay_ms = delay.as_millis(),
                    "waiting for clients to move to other nodes"
                );
                let _ = timeout(delay, keep_redirecting(id, &service, &transport)).await;
            }
        };
        // This also leaves the other nodes with the clients that only this one knows.
        tokio::join!(stay, share_clients(&service, &transport));
    }
}

async fn follow_leadership(id: NodeId, service: Arc<Service>, transport: Arc<OnceLock<Arc<Transport>>>) {
    let mut has_led_last = false;
    loop {
        service.node().directory().leader_changed.notified().await;
        let Some(leads) = leader(service.node()).map(|leader| leader == id) else {
            continue;
        };
        if std::mem::replace(&mut has_led_last, leads) != leads {
            service.set_awaits_programs(!leads);
            if leads {
                service.set_departure(id, None);
            } else {
                let departure = depart(id, Departure::Demoted, &service, &transport);
                tokio::join!(departure, share_clients(&service, &transport));
            }
        }
    }
}

async fn depart(id: NodeId, departure: Departure, service: &Service, transport: &OnceLock<Arc<Transport>>) {
    if let Some(transport) = transport.get() {
        announce_leader(service.node(), transport).await;
    }
    service.set_departure(id, Some(departure));
}

/// Redirects further clients once the other nodes have named them.
async fn share_clients(service: &Service, transport: &OnceLock<Arc<Transport>>) {
    if let Some(transport) = service.node().shard().and(transport.get()) {
        let _ = timeout(SHARING_TIMEOUT, share_cluster_clients(service.node(), transport)).await;
    }
    service.set_awaits_programs(false);
}

/// A connection looks for the leader once for each announcement, so each new leader needs another.
async fn keep_redirecting(id: NodeId, service: &Service, transport: &OnceLock<Arc<Transport>>) {
    loop {
        depart(id, Departure::Stopping, service, transport).await;
        service.node().directory().leader_changed.notified().await;
    }
}

/// Zero unless this is a shard with another running member.
fn default_delay(id: NodeId, node: &Node) -> Duration {
    let map = node.directory().map();
    let mut members = map.own().into_iter().flat_map(|own| &own.members);
    match members.any(|member| member.id != id && member.is_up) {
        true => REDIRECTION_TIME,
        false => Duration::ZERO,
    }
}

/// `None` during an election, and without shards.
fn leader(node: &Node) -> Option<NodeId> {
    Some(node.directory().map().own()?.running_leader()?.id)
}
