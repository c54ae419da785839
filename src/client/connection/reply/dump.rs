//! The reply to `SYNC`: the data as an RDB file, between two copies of a random mark.
//!
//! A thread encodes a copy of the state as fast as the client reads, so a dump needs no disk and only a few chunks of
//! memory. What the copy keeps alive is pinned like any view, and a reader that pins too much is disconnected.

use std::sync::Arc;
use std::{io, thread};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::writer::Writer;
use crate::client::connection::state::Context;
use crate::client::protocol::reply::Encoding;
use crate::client::service::Service;
use crate::kv::rdb::{FileFormat, file_dialect, write_file};
use crate::kv::{Code, Error, Import, Reply, Shard, err};
use crate::node::{HeldView, Outcome, yield_to_requests};

/// The encoded chunks that wait for the connection.
const QUEUED_CHUNKS: usize = 2;

/// An error can only come first. `None` follows the last chunk.
type Part = Result<Option<Bytes>, Error>;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Call it once this node has applied every acknowledged write.
    pub(super) async fn put_dump(&mut self, cx: &mut Context<'_>, encoding: Encoding) -> io::Result<()> {
        let (state, permit) = match copy(cx.service).await {
            Ok(copy) => copy,
            Err(error) => return self.put(cx, encoding, &error.into()).await,
        };
        let _pin = self.pin_view(cx, &state);
        let ((sender, mut parts), service) = (mpsc::channel(QUEUED_CHUNKS), Arc::clone(cx.service));
        thread::Builder::new().name("dump".into()).spawn(move || {
            yield_to_requests();
            // Nobody needs the result if the connection has ended.
            let _ = sender.blocking_send(encode(state, &service, &sender).map(|()| None));
            drop(permit);
        })?;
        let mark = format!("{:016x}{:024x}", cx.service.random(), cx.service.random());
        let mut head = Some(format!("$EOF:{mark}\r\n"));
        loop {
            match parts
                .recv()
                .await
                .ok_or_else(|| io::Error::other("the dump's thread has failed"))?
            {
                Ok(Some(chunk)) => {
                    cx.output.buffer().extend(head.take().unwrap_or_default().bytes());
                    cx.output.buffer().extend_from_slice(&chunk);
                    self.flush(cx).await?;
                }
                Ok(None) => break,
                Err(error) => return self.put(cx, encoding, &error.into()).await,
            }
        }
        cx.output.buffer().extend(mark.bytes());
        // As in Redis, nothing follows.
        cx.input.discard();
        Ok(())
    }
}

/// Waits for a turn, which holds no memory, and then copies the state.
async fn copy(service: &Service) -> Result<(HeldView, OwnedSemaphorePermit), Error> {
    let busy = |text| Error::new(Code::Busy, text);
    let turn = Arc::clone(&service.dumps).acquire_owned();
    let permit = service.pauses.timeout(service.options.stall_timeout, turn).await;
    let permit =
        (permit.and_then(Result::ok)).ok_or_else(|| busy("this node is sending other dumps; try again"))?;
    match service.node.copy_for_file().await {
        Some(Outcome::View(state)) if state.shard().is_some_and(|shard| shard.is_fenced) => {
            Err(Shard::fenced())
        }
        Some(Outcome::View(state)) => Ok((state, permit)),
        Some(Outcome::Reply(Reply::Error(error))) => Err(error),
        _ => Err(busy("this node is overloaded or stopping; try again")),
    }
}

/// The content is that of a save.
fn encode(state: HeldView, service: &Service, sender: &mpsc::Sender<Part>) -> Result<(), Error> {
    let mut store = state.into_store()?;
    if store.import().is_some() {
        return Err(err(Import::NOTICE));
    }
    store.return_revocable_pops()?;
    let format = FileFormat {
        dialect: file_dialect(&store, None, service.saves.is_valkey()),
        target: None,
        compresses: true,
        properties: &service.saves.properties(&store),
    };
    write_file(&store, format, &mut |chunk| {
        let sent = sender.blocking_send(Ok(Some(Bytes::copy_from_slice(chunk))));
        sent.map_err(|_| err("the client has left"))
    })
}
