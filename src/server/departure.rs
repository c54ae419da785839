//! Keeps a stopping node in service for `node.stop_delay`, and announces a shard's new leader.
//!
//! Many Cluster clients reload the slots only after `MOVED`, so a node in Cluster mode stays to send that before it
//! exits. They can reload them from a node of any shard, and then not again for seconds. So a former leader tells all
//! nodes of its successor before the first redirection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Service;
use crate::node::{Node, Outcome, RedisMode, Task, announce_leader};
use crate::raft::NodeId;
use crate::transport::Transport;

/// The default of `node.stop_delay` in Cluster mode. Announcing the leader takes at most a third of it.
const REDIRECTION_TIME: Duration = Duration::from_millis(1500);

/// Starts to follow the leadership. Await the result before the node closes its connections.
pub(super) fn start(
    id: NodeId,
    service: &Arc<Service>,
    transport: &Arc<OnceLock<Arc<Transport>>>,
    stop_delay: Option<Duration>,
) -> impl Future<Output = ()> + use<> {
    let service = Arc::clone(service);
    // A `JoinSet` also ends the task if the node exits by itself, which drops the result.
    let mut announcer = JoinSet::new();
    announcer.spawn(announce_successors(
        id,
        service.node().clone(),
        Arc::clone(transport),
    ));
    async move {
        let delay = match stop_delay {
            Some(delay) => delay,
            None if service.redis_mode() == RedisMode::Cluster && has_company(service.node()).await => {
                REDIRECTION_TIME
            }
            None => Duration::ZERO,
        };
        if !delay.is_zero() {
            tracing::info!(
                delay_ms = delay.as_millis(),
                "waiting for clients to move to other nodes"
            );
            sleep(delay).await;
        }
        announcer.shutdown().await;
        service.node().directory().owes_announcement.store(false, Relaxed);
    }
}

async fn announce_successors(id: NodeId, node: Node, transport: Arc<OnceLock<Arc<Transport>>>) {
    let owes = &node.directory().owes_announcement;
    loop {
        node.directory().leader_changed.notified().await;
        let Some(leads) = leader(&node).map(|leader| leader == id) else {
            continue;
        };
        if owes.load(Relaxed)
            && !leads
            && let Some(transport) = transport.get()
        {
            announce_leader(&node, transport).await;
        }
        owes.store(leads, Relaxed);
    }
}

/// Whether another member is running.
async fn has_company(node: &Node) -> bool {
    let Some(Outcome::Status(status)) = node.ask(Task::Status).await else {
        return false;
    };
    let mut others = status.members.iter().filter(|member| member.id != status.node);
    others.any(|member| !status.versions.silent.contains(&member.id))
}

/// `None` during an election, and without shards.
fn leader(node: &Node) -> Option<NodeId> {
    Some(node.directory().map().own()?.running_leader()?.id)
}
