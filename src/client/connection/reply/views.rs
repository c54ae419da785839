//! The replies that the connection reads from a view of the state, in chunks between which it yields.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{spawn_blocking, yield_now};

use super::large_read;
use super::writer::Writer;
use crate::client::commands::{BackupKind, ScanStep, ViewRead};
use crate::client::connection::state::{Context, WRITE_BYTES};
use crate::client::protocol::reply::Encoding;
use crate::client::protocol::resp;
use crate::client::scan::range::{RangeEncoder, random_key};
use crate::client::scan::{self, Cursor};
use crate::kv::{Read, Reply, Shard};
use crate::node::HeldView;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    pub(super) async fn put_view(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
        read: Box<ViewRead>,
    ) -> io::Result<()> {
        match *read {
            ViewRead::Backup(BackupKind::Dump) => {
                drop(view);
                Box::pin(self.put_dump(cx, encoding)).await
            }
            ViewRead::Backup(_) => self.put_backup(cx, encoding, view).await,
            _ if view.shard().is_some_and(|shard| shard.is_fenced) => {
                self.put(cx, encoding, &Shard::fenced().into()).await
            }
            ViewRead::Range(ref range) => {
                let _pin = self.pin_view(cx, &view);
                self.put_range(cx, encoding, RangeEncoder::new(view, range)).await
            }
            ViewRead::Scan(step) => self.put_scan(cx, encoding, view, step).await,
            ViewRead::RandomKey => self.put_random_key(cx, encoding, view).await,
            ViewRead::Slot { slot, listed } => self.put_slot(cx, encoding, view, slot, listed).await,
        }
    }

    async fn put_slot(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
        slot: u16,
        listed: Option<u64>,
    ) -> io::Result<()> {
        let _pin = self.pin_view(cx, &view);
        if let Some(count) = listed {
            let range = scan::slots::range_of(&view, slot, count).await;
            return self
                .put_range(cx, encoding, RangeEncoder::new(view, &range).in_slot(slot))
                .await;
        }
        let count = cx.service.slot_counts.count(&view, slot).await;
        drop(view);
        self.put(cx, encoding, &Reply::Integer(count as i64).into()).await
    }

    async fn put_scan(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
        step: ScanStep,
    ) -> io::Result<()> {
        let _pin = self.pin_view(cx, &view);
        let (cursors, random) = (&cx.service.cursors, cx.service.random());
        let (cursor, range) = scan::plan(cursors, &view, Cursor::parse(step.cursor), step, random).await;
        encoding.put_list_head(2, cx.output.buffer());
        encoding.put_value(cursor.to_string().as_bytes(), cx.output.buffer());
        self.put_range(cx, encoding, RangeEncoder::new(view, &range))
            .await
    }

    async fn put_range(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        mut encoder: RangeEncoder,
    ) -> io::Result<()> {
        let mut body = BytesMut::with_capacity(1 << 10);
        // Many short scans may follow one another.
        let mut count = cx.quantum.run(|| encoder.first(encoding, &mut body)).await;
        if encoder.is_done() {
            encoding.put_list_head(count, cx.output.buffer());
            cx.output.buffer().extend_from_slice(&body);
            return self.flush_if_full(cx).await;
        }
        drop(body);
        while let Some(more) = cx.quantum.run(|| encoder.count()).await {
            count += more;
        }
        encoding.put_list_head(count, cx.output.buffer());
        encoder.restart();
        loop {
            let chunk = || encoder.chunk(encoding, WRITE_BYTES, cx.output.buffer());
            let Some(encoded) = cx.quantum.run(chunk).await else {
                return Ok(());
            };
            if let Some(value) = encoder.take_large_value() {
                self.pinning.set_missing_elements(encoding, 0);
                self.put_value(cx, encoding, &value).await?;
            }
            count = count.saturating_sub(encoded);
            self.pinning.set_missing_elements(encoding, count);
            self.flush_if_full(cx).await?;
        }
    }

    pub(super) async fn put_large_read(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
        read: Read,
    ) -> io::Result<()> {
        let view_pin = self.pin_view(cx, &view);
        // The line protocol escapes whole characters, which can span blocks.
        if let Some((len, blocks)) = view.rope_parts(&read).filter(|_| encoding != Encoding::Line) {
            resp::head(b'$', len as u64, cx.output.buffer());
            for block in blocks {
                self.flush_if_full(cx).await?;
                cx.output.buffer().extend_from_slice(block);
            }
            cx.output.buffer().extend_from_slice(b"\r\n");
            return self.flush_if_full(cx).await;
        }
        let (encoded, _share) = large_read::run(cx.service, view, read, encoding).await?;
        drop(view_pin);
        let _pin = self.pinning.pin_value(&encoded);
        self.sends_large_read = true;
        for chunk in encoded.chunks(WRITE_BYTES) {
            cx.output.buffer().extend_from_slice(chunk);
            self.flush_if_full(cx).await?;
            yield_now().await;
        }
        self.sends_large_read = false;
        Ok(())
    }

    async fn put_random_key(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
    ) -> io::Result<()> {
        let _pin = self.pin_view(cx, &view);
        let reply = random_key(&view, cx.service.random())
            .await
            .map_or(Reply::Nil, Reply::Value);
        drop(view);
        self.put(cx, encoding, &reply.into()).await
    }

    /// Encodes the state as a list of chunks. They are generated twice, because the length comes first.
    async fn put_backup(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        view: HeldView,
    ) -> io::Result<()> {
        let view = match view.has_tail() {
            true => spawn_blocking(|| view.after_tail()).await?,
            false => Ok(view),
        };
        let view = match view {
            Ok(view) => view,
            Err(error) => {
                encoding.put(&Reply::Error(error), cx.output.buffer());
                return Ok(());
            }
        };
        let _pin = self.pin_view(cx, &view);
        let mut count = 2;
        for _ in view.chunks() {
            count += 1;
            yield_now().await;
        }
        encoding.put_list_head(count, cx.output.buffer());
        for number in [view.applied(), view.len() as u64] {
            encoding.put(&Reply::Integer(number as i64), cx.output.buffer());
        }
        for chunk in view.chunks() {
            let _pin = self.pinning.pin_value(&chunk);
            self.put_value(cx, encoding, &chunk).await?;
            yield_now().await;
        }
        self.flush_if_full(cx).await
    }
}
