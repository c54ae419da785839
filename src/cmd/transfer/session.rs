//! The session under which an import writes, which makes its requests safe to retry.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;

use super::server::Cluster;
use crate::cmd::remote::{Reply, Request, request};

/// A shard may get no key for as long as the import of all others takes.
const SHARD_TTL_MS: &str = "86400000";

/// Clones share the sequence numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    pub id: i64,
    sequence: Arc<AtomicU64>,
}

impl Session {
    pub(super) fn open(cluster: &mut Cluster) -> Result<Session> {
        let mut open = request!["SESSION", "OPEN"];
        open.extend(cluster.slots().map(|_| SHARD_TTL_MS.into()));
        match cluster.call(&open) {
            Err(error) if error.to_string().starts_with("ERR unknown command") => Err(error.context(
                "--addr is not a raftline node; `raftline export redis://HOST` copies keys to Redis",
            )),
            reply => Session::from_reply(reply?),
        }
    }

    /// Parses the reply to a command that opens a session.
    pub(super) fn from_reply(reply: Reply) -> Result<Session> {
        Ok(Session {
            id: reply.into_integer()?,
            sequence: Arc::default(),
        })
    }

    /// Gives a command the next sequence number.
    pub(super) fn wrap(&self, command: Request) -> Request {
        let number = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let mut wrapped = request!["SEQ", self.id.to_string(), number.to_string()];
        wrapped.extend(command);
        wrapped
    }

    pub(super) fn close(&self, cluster: &mut Cluster) -> Result<()> {
        cluster
            .call(&request!["SESSION", "CLOSE", self.id.to_string()])
            .map(drop)
    }
}
