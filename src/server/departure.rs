//! Decides when a shard's node redirects its Cluster clients: once another node has taken its place as the leader, and
//! before it exits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::client::{Departure, Service};
use crate::node::{Node, share_cluster_clients};
use crate::raft::NodeId;
use crate::transport::Transport;

/// How long the other nodes may take to name their Cluster clients.
const SHARING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping node stays for its Cluster clients. The other shards learn of a new leader within a third of it.
const REDIRECTION_TIME: Duration = Duration::from_millis(1500);

struct Redirector {
    id: NodeId,
    node: Node,
    service: Arc<Service>,
    transport: Arc<OnceLock<Arc<Transport>>>,
}

/// Starts to follow the leadership. Await the result before the node closes its connections. It completes at once
/// unless this is a shard.
pub(super) fn start(
    id: NodeId,
    node: &Node,
    service: &Arc<Service>,
    transport: &Arc<OnceLock<Arc<Transport>>>,
) -> impl Future<Output = ()> + use<> {
    let redirector = Arc::new(Redirector {
        id,
        node: node.clone(),
        service: Arc::clone(service),
        transport: Arc::clone(transport),
    });
    // A `JoinSet` also ends the task if the node exits by itself, which drops the result.
    let mut follower = JoinSet::new();
    follower.spawn(Arc::clone(&redirector).follow_leadership());
    async move {
        // Otherwise it could replace `Stopping` with `Demoted`.
        follower.shutdown().await;
        redirector.leave().await;
    }
}

impl Redirector {
    async fn follow_leadership(self: Arc<Self>) {
        let mut has_led_last = false;
        loop {
            self.node.directory().leader_changed.notified().await;
            let Some(leads) = self.leader().map(|leader| leader == self.id) else {
                continue;
            };
            match (std::mem::replace(&mut has_led_last, leads), leads) {
                (false, true) => self.service.set_departure(self.id, None),
                (true, false) => self.depart(Departure::Demoted).await,
                _ => {}
            }
        }
    }

    async fn leave(&self) {
        if self.node.shard().is_none() {
            return;
        }
        let deadline = Instant::now() + REDIRECTION_TIME;
        // This also leaves the other nodes with what only this one knows.
        self.depart(Departure::Stopping).await;
        if self.leader().is_some_and(|leader| leader != self.id) && !self.node.directory().clients.is_empty()
        {
            tracing::info!("redirecting Cluster clients to the leader");
            // A connection that checked before the leader was known has found no destination.
            self.service.reconsider_departure();
            sleep_until(deadline).await;
        }
    }

    /// Redirects the clients that this node knows at once, and the others as the other nodes name them.
    async fn depart(&self, departure: Departure) {
        self.service.set_departure(self.id, Some(departure));
        if let Some(transport) = self.transport.get() {
            let reconsider = || self.service.reconsider_departure();
            // A node that hangs must not delay the exit.
            let _ = timeout(
                SHARING_TIMEOUT,
                share_cluster_clients(&self.node, transport, &reconsider),
            )
            .await;
        }
    }

    /// `None` during an election, and without shards.
    fn leader(&self) -> Option<NodeId> {
        Some(self.node.directory().map().own()?.running_leader()?.id)
    }
}
