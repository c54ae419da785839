//! Relays one backup of the old shard to the receivers of several parts at once.
//!
//! Each receiver gets all chunks, verifies them and keeps the keys of its slots. This process holds only a few chunks.

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;

use super::nodes::{Node, any, checked};
use crate::cmd::progress;
use crate::cmd::remote::{Download, Link, Reply, request};
use crate::node::SplitStep;

/// What the keys of a part take.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) keys: u64,
    pub(super) memory_bytes: u64,
    pub(super) data_bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// The receivers discard their copies.
    Trial,
    Install,
}

/// Returns the size of each receiver's part.
pub(super) async fn copy(
    old: &mut [Node<'_>],
    receivers: Vec<&mut Node<'_>>,
    purpose: Purpose,
) -> Result<Vec<Size>> {
    let (action, last_step) = match purpose {
        Purpose::Trial => ("making a trial copy", "DISCARD"),
        Purpose::Install => ("copying", "INSTALL"),
    };
    let id = Bytes::from(getrandom::u32().context("cannot get random bytes")?.to_string());
    let mut uploads = try_join_all(receivers.into_iter().map(|node| Upload::begin(node, &id))).await?;
    let mut download = any(old, async |node| node.download().await).await?;
    let bar = progress::bar(action, download.chunks);
    while let Some(chunk) = download.next_chunk().await? {
        try_join_all(
            uploads
                .iter_mut()
                .map(|upload| upload.send("CHUNK", Some(&chunk))),
        )
        .await?;
        bar.inc(1);
    }
    try_join_all(uploads.iter_mut().map(|upload| upload.finish(last_step))).await
}

struct Upload {
    address: String,
    link: Link,
    id: Bytes,
    /// The number of replies that have not been read.
    pending: usize,
}

impl Upload {
    async fn begin(node: &mut Node<'_>, id: &Bytes) -> Result<Upload> {
        node.call(&request!["RAFT", "SPLIT", "BEGIN", id.clone()]).await?;
        Ok(Upload {
            link: node.take_link().await?,
            address: node.address.clone(),
            id: id.clone(),
            pending: 0,
        })
    }

    async fn send(&mut self, step: &'static str, chunk: Option<&Bytes>) -> Result<()> {
        if self.pending == SplitStep::PENDING_MAX {
            self.receive().await?;
        }
        let mut request = request!["RAFT", "SPLIT", step, self.id.clone()];
        request.extend(chunk.cloned());
        self.pending += 1;
        let sent = self.link.send(&[request]).await;
        sent.with_context(|| self.address.clone())
    }

    async fn receive(&mut self) -> Result<Reply> {
        self.pending -= 1;
        let reply = self.link.receive(Some(Download::TIMEOUT)).await;
        let reply = reply.map_err(anyhow::Error::from).and_then(checked);
        reply.with_context(|| self.address.clone())
    }

    async fn call(&mut self, step: &'static str) -> Result<Reply> {
        self.send(step, None).await?;
        while self.pending > 1 {
            self.receive().await?;
        }
        self.receive().await
    }

    async fn finish(&mut self, last_step: &'static str) -> Result<Size> {
        let [keys, memory, data] = self.call("VERIFY").await?.into_array::<3>()?;
        let number = |reply: Reply| reply.into_integer().map(i64::unsigned_abs);
        let size = Size {
            keys: number(keys)?,
            memory_bytes: number(memory)?,
            data_bytes: number(data)?,
        };
        self.call(last_step).await?;
        Ok(size)
    }
}
