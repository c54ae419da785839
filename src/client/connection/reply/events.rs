//! Writes the events of a change feed and the lines of MONITOR, between replies.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};

use super::hangup::{gets_reasons, log_withheld};
use super::writer::Writer;
use crate::client::connection::state::{Context, Phase};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding};
use crate::client::protocol::resp::encode_error;
use crate::kv::{Code, Error, Event, Reply};

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    /// Writes the next events of the feed. If the feed fails, the connection closes.
    pub(crate) async fn write_events(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let now = cx.clock.tick();
        let (encoding, events) = match cx.push.read(now) {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(()),
            Err(error) => {
                cx.push.fail(error, &cx.service.counters);
                if cx.input.phase() != Phase::Draining {
                    cx.input.stop();
                }
                return Ok(());
            }
        };
        let encoding = encoding.at_version(cx.session.resp3());
        let mut bytes = 0;
        let large = events.iter().find_map(large_value);
        let _pin = large.map(|value| self.pinning.pin_value(value));
        for event in &events {
            if let Some(value) = large_value(event) {
                encoding.put_event_head(event, cx.output.buffer());
                self.put_value(cx, encoding, value).await?;
                bytes += value.len();
            } else {
                let before = cx.output.unsent().len();
                encoding.put_event(event, cx.output.buffer());
                bytes += cx.output.unsent().len() - before;
            }
            self.flush_if_full(cx).await?;
        }
        cx.push.throttle(now, bytes);
        self.flush(cx).await?;
        cx.clock.on_written();
        Ok(())
    }

    /// Tells the client why its feed ended, if it failed or the node is shutting down.
    pub(super) async fn write_feed_error(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if cx.input.phase() == Phase::Draining {
            let text = format!("{}: the feed ends; resume it on another node", Error::STOPPING);
            cx.push
                .fail(Error::new(Code::ReadOnly, text), &cx.service.counters);
        }
        if let Some((encoding, error)) = cx.push.take_error() {
            let encoding = encoding.at_version(cx.session.resp3());
            encoding.put(&Reply::Error(error), cx.output.buffer());
        }
        self.flush(cx).await
    }
}

/// The event's value, if it must be streamed. Such a value ends its batch, so a batch has at most one.
fn large_value(event: &Event) -> Option<&Bytes> {
    event.value().filter(|value| value.len() > CHUNK_BYTES)
}

/// Buffers lines of MONITOR, or closes the connection.
pub(crate) fn put_monitored(cx: &mut Context<'_>, lines: Result<BytesMut, Error>) {
    match lines {
        Ok(lines) => cx.output.buffer().unsplit(lines),
        Err(error) => {
            let protocol = cx.session.monitor().map_or(Protocol::Line, |own| own.protocol);
            match gets_reasons(cx, Encoding::of(protocol, false)) {
                true => encode_error(&error, cx.output.buffer()),
                false => log_withheld(cx, &error),
            }
            cx.input.stop();
        }
    }
}
