//! Makes a library look for another node when the one that it uses has fallen silent.
//!
//! StackExchange.Redis connects to all its addresses, but sends its commands to one. It checks that choice only when a
//! connection closes, and a frozen process or a dead host closes none. Sentinel helps it by closing the connections of
//! the server that it promotes. Here, a node that stops hearing another member closes the library's *spare*
//! connections: those whose last request was one of its own checks, and that hold no state and no other request.
//!
//! A task asks the node about the members, for as long as any such library is connected.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::persona::Trait;
use super::registry::{Details, Registry};
use crate::base::lock;
use crate::client::commands::administration::Filter;
use crate::node::{Node, Outcome, Task};
use crate::raft::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the task running.
pub(crate) type SpareWatch = Arc<AbortOnDropHandle<()>>;

#[derive(Debug, Default)]
pub(crate) struct Spares(Mutex<Weak<AbortOnDropHandle<()>>>);

impl Spares {
    /// Starts the task unless it is running.
    pub(crate) fn watch(&self, node: &Node, clients: &Arc<Registry>) -> SpareWatch {
        let mut task = lock(&self.0);
        task.upgrade().unwrap_or_else(|| {
            let started = tokio::spawn(close_on_silence(node.clone(), Arc::clone(clients)));
            let watch = Arc::new(AbortOnDropHandle::new(started));
            *task = Arc::downgrade(&watch);
            watch
        })
    }
}

async fn close_on_silence(node: Node, clients: Arc<Registry>) {
    // The library has checked its addresses while it connected, so it knows of those that are silent at first.
    let mut known = None;
    loop {
        if let Some(silent) = silent_members(&node).await {
            if known.is_some_and(|known| !silent.is_subset(&known)) {
                let all = clients.matching(&Filter::default());
                let spares = all.iter().filter(|client| is_spare(&client.details()));
                spares.for_each(|client| client.dismiss_if_idle());
            }
            known = Some(silent);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The leader knows them after an election timeout, and the other nodes once their reports are overdue.
async fn silent_members(node: &Node) -> Option<BTreeSet<NodeId>> {
    let Outcome::Status(status) = node.ask(Task::Status).await? else {
        return None;
    };
    let limit = node.availability().election_timeout();
    let unresponsive = status.members.iter().filter(|member| {
        let silence = member
            .progress
            .map(|progress| Duration::from_millis(progress.silent_ms));
        member.id != status.node && silence.is_some_and(|silence| silence > limit)
    });
    Some(
        unresponsive
            .map(|member| member.id)
            .chain(status.versions.silent.iter().copied())
            .collect(),
    )
}

fn is_spare(details: &Details) -> bool {
    details
        .persona
        .is_some_and(|persona| persona.has(Trait::LosesSpares))
        && matches!(details.command, "PING" | "ECHO" | "INFO")
        && details.topics.is_empty()
        && details.tracking.is_none()
        && details.queued.is_none()
        && details.watched == 0
}
