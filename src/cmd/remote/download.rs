//! Reads the reply to `RAFT BACKUP`, one chunk at a time.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::link::{Link, Request};
use super::resp::{Head, Reply};
use crate::kv::Shard;

/// The user may not take a backup.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::cmd) struct BackupDenied(String);

/// A node's state in transit.
pub(in crate::cmd) struct Download {
    link: Link,
    pub(in crate::cmd) applied: u64,
    pub(in crate::cmd) keys: u64,
    /// The number of chunks that have not been read.
    pub(in crate::cmd) chunks: u64,
    /// Those of them that have been received.
    ahead: VecDeque<Bytes>,
}

impl Download {
    /// How long a node may be silent. It scans the whole state before it sends the first chunk.
    pub(in crate::cmd) const TIMEOUT: Duration = Duration::from_secs(300);

    pub(in crate::cmd) async fn start(mut link: Link, request: Request) -> Result<Download> {
        const UNEXPECTED: &str =
            "unexpected reply to RAFT BACKUP; check that this is a raftline node of a compatible version";
        let limit = Some(Download::TIMEOUT);
        link.send(&[request]).await?;
        let chunks = match link.receive_head(limit).await? {
            Head::List(len) if len > 2 => len as u64 - 2,
            Head::Reply(Reply::Error(text)) => match String::from_utf8_lossy(&text) {
                text if text.starts_with("NOPERM") => bail!(BackupDenied(text.into())),
                text => bail!("{text}"),
            },
            _ => bail!(UNEXPECTED),
        };
        match (link.receive(limit).await?, link.receive(limit).await?) {
            (Reply::Integer(applied), Reply::Integer(keys)) => Ok(Download {
                link,
                applied: applied.unsigned_abs(),
                keys: keys.unsigned_abs(),
                chunks,
                ahead: VecDeque::new(),
            }),
            _ => bail!(UNEXPECTED),
        }
    }

    /// The shard whose state this is, which one of the first two chunks names. Call it before any chunk is read.
    pub(in crate::cmd) async fn shard(&mut self) -> Result<Option<Shard>> {
        while (self.ahead.len() as u64) < self.chunks.min(2) {
            let chunk = self.receive().await?;
            self.ahead.push_back(chunk);
        }
        Ok(self.ahead.iter().find_map(|chunk| Shard::in_chunk(chunk)))
    }

    pub(in crate::cmd) async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        if self.chunks == 0 {
            return Ok(None);
        }
        self.chunks -= 1;
        match self.ahead.pop_front() {
            Some(chunk) => Ok(Some(chunk)),
            None => self.receive().await.map(Some),
        }
    }

    async fn receive(&mut self) -> Result<Bytes> {
        let reply = self.link.receive(Some(Download::TIMEOUT)).await;
        match reply.context("the transfer was interrupted")?.into_result()? {
            Reply::Value(chunk) => Ok(chunk),
            _ => bail!("the node sent an invalid backup chunk"),
        }
    }
}
