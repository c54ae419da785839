//! The connection's change feed: events leave between the replies.
//!
//! The feed is pulled, a piece at a time, and the next piece only when the last one is written. So a client that reads
//! too slowly stops its own feed and no other: when its place has left the history, or it reads nothing at all for
//! `stall_timeout`, the connection ends.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use crate::client::acl::auth::Access;
use crate::client::protocol::reply::{Encoding, PIECE_BYTES};
use crate::client::service::pins::Held;
use crate::kv::{Code, Error, Event, Reply};
use crate::node::Feed;

use super::{Connection, Phase};

/// A feed that is on.
pub(super) struct Following {
    feed: Feed,
    /// The encoding of the request, but for the version of RESP, which may change.
    encoding: Encoding,
    /// Of whoever asked for it.
    access: Box<Access>,
    /// There is more to be read now.
    more: bool,
    /// Not read again before this.
    not_before: Instant,
    /// When a bookmark is sent, if nothing else is.
    mark_at: Instant,
}

impl Following {
    pub(super) fn new(
        feed: Feed,
        encoding: Encoding,
        access: Box<Access>,
        mark_interval: Duration,
    ) -> Following {
        let now = Instant::now();
        Following {
            feed,
            encoding,
            access,
            more: true,
            not_before: now,
            mark_at: now + mark_interval,
        }
    }

    /// Waits until there is something to be sent, or may be. Nothing is lost if the wait is given up.
    pub(super) async fn due(&self) {
        if self.not_before > Instant::now() {
            sleep_until(self.not_before).await;
        }
        if self.more {
            // Others have their turn between two pieces.
            return yield_now().await;
        }
        tokio::select! {
            () = self.feed.changed() => {}
            () = sleep_until(self.mark_at) => {}
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Sends the next events of the feed, or the bookmark that is due.
    pub(super) async fn write_events(&mut self) -> io::Result<()> {
        let Some(following) = &mut self.feed else {
            return Ok(());
        };
        if following.access.refresh() {
            self.end_feed(access_changed());
            return Ok(());
        }
        self.now = Instant::now();
        let mut events = Vec::new();
        match following.feed.read(&mut events) {
            Ok(more) => following.more = more,
            Err(error) => {
                self.end_feed(error);
                return Ok(());
            }
        }
        let now = self.now;
        if events.is_empty() && !following.more && now >= following.mark_at {
            events.push(Event::mark(following.feed.complete()));
        }
        if events.is_empty() {
            return Ok(());
        }
        following.mark_at = now + self.service.options.mark_interval;
        let encoding = following.encoding.at_version(self.session.resp3());
        let mut bytes = 0;
        let _pin = events
            .iter()
            .find_map(large_value)
            .map(|value| self.pin(Held::values([value])));
        for event in &events {
            if let Some(value) = large_value(event) {
                encoding.put_event_head(event, &mut self.output);
                self.put_value(encoding, value).await?;
                bytes += value.len();
            } else {
                let before = self.output.len();
                encoding.put_event(event, &mut self.output);
                bytes += self.output.len() - before;
            }
            self.flush_if_full().await?;
        }
        if let Some(following) = &mut self.feed {
            following.not_before = now + following.feed.pace(bytes);
        }
        self.flush().await?;
        self.on_written();
        Ok(())
    }

    /// The feed can't go on, so the connection ends. The client is told why and from where on when all its requests are
    /// answered: it would take this for the reply to one of them.
    fn end_feed(&mut self, mut error: Error) {
        let Some(following) = self.feed.take() else {
            return;
        };
        if error.code != Code::Compacted {
            error.text = format!("{}, FROM {}", error.text, following.feed.complete()).into();
        }
        if self.phase != Phase::Draining {
            self.phase = Phase::Closing;
        }
        self.service.counters.on_error(error.code);
        self.feed_end = Some((following.encoding, error));
    }

    /// Says why the feed has ended, if it could not go on; one that is on when the node shuts down ends here.
    pub(super) async fn put_feed_end(&mut self) -> io::Result<()> {
        if self.phase == Phase::Draining {
            self.end_feed(stopping());
        }
        if let Some((encoding, error)) = self.feed_end.take() {
            let encoding = encoding.at_version(self.session.resp3());
            encoding.put(&Reply::Error(error), &mut self.output);
        }
        self.flush().await
    }
}

/// The event's value, if it must be streamed. Such a value ends its batch, so a batch has at most one.
fn large_value(event: &Event) -> Option<&Bytes> {
    event.value().filter(|value| value.len() > PIECE_BYTES)
}

/// Whether the keys are still all within what the user may read is for a new request to find out.
fn access_changed() -> Error {
    let text = "the user's permissions have changed: the feed ends; start it again";
    Error::new(Code::NoPerm, text)
}

fn stopping() -> Error {
    let text = "the node is shutting down: the feed ends; resume it on another node";
    Error::new(Code::ReadOnly, text)
}
