//! Checks whether a node can serve linearizable reads, by performing one.

use std::time::Duration;

use tokio::time::timeout;

use crate::kv::{self, Reply};
use crate::node::{Node, Outcome, ReadMode, Task};

/// Why a node cannot serve linearizable reads at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotReady {
    /// The read was rejected.
    #[error("a quorum read was rejected: {0}")]
    Refused(kv::Error),
    /// The read timed out.
    #[error("a quorum read took longer than {} ms", .0.as_millis())]
    Late(Duration),
    /// The node's request queue is full.
    #[error("the node's queue is full")]
    Busy,
    /// The driver has ended.
    #[error("the node has stopped")]
    Stopped,
}

/// Performs one linearizable read, which a quorum must confirm (Diss. 6.4), within `patience`.
///
/// # Errors
/// The node cannot serve such reads now.
pub(crate) async fn probe(node: &Node, patience: Duration) -> Result<(), NotReady> {
    let read = node.ask(Task::barrier(ReadMode::Quorum));
    match timeout(patience, read).await {
        Err(_) => Err(NotReady::Late(patience)),
        Ok(Some(Outcome::Reply(Reply::Error(error)))) => Err(NotReady::Refused(error)),
        Ok(Some(_)) => Ok(()),
        Ok(None) if node.is_stopped() => Err(NotReady::Stopped),
        Ok(None) => Err(NotReady::Busy),
    }
}
