//! The connection's change feed, whose events are sent between replies.
//!
//! The next batch is read only when the last one is written, so a slow client delays only its own feed. It is
//! disconnected when its position leaves the history, or when it reads nothing for `stall_timeout`.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use crate::client::acl::auth::Access;
use crate::client::protocol::reply::Encoding;
use crate::client::service::counters::Counters;
use crate::kv::{Code, Error, Event};
use crate::node::Feed;

#[derive(Default)]
pub(crate) struct Push {
    active: Option<Subscription>,
    /// Why the feed failed. Sent after all replies, or the client would take it for one of them.
    error: Option<(Encoding, Error)>,
}

struct Subscription {
    feed: Feed,
    /// The encoding of the FEED request. The RESP version may have changed since.
    encoding: Encoding,
    access: Box<Access>,
    has_more: bool,
    not_before: Instant,
    /// When a bookmark is due, unless an event is sent first.
    mark_at: Instant,
    interval: Duration,
}

impl Push {
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Starts a feed that sends a bookmark after each `interval` without events.
    pub(crate) fn start(&mut self, feed: Feed, encoding: Encoding, access: Box<Access>, interval: Duration) {
        let now = Instant::now();
        self.active = Some(Subscription {
            feed,
            encoding,
            access,
            has_more: true,
            not_before: now,
            mark_at: now + interval,
            interval,
        });
    }

    pub(crate) fn stop(&mut self) {
        self.active = None;
    }

    /// Waits until there may be something to send. Cancel safe.
    pub(crate) async fn due(&self) {
        let Some(active) = &self.active else { return };
        if active.not_before > Instant::now() {
            sleep_until(active.not_before).await;
        }
        if active.has_more {
            // Let other tasks run between batches.
            return yield_now().await;
        }
        tokio::select! {
            // The caller does the same after either.
            biased;
            () = active.feed.changed() => {}
            () = sleep_until(active.mark_at) => {}
        }
    }

    /// Returns the next events, or a bookmark if one is due.
    pub(crate) fn read(&mut self, now: Instant) -> Result<Option<(Encoding, Vec<Event>)>, Error> {
        let Some(active) = &mut self.active else {
            return Ok(None);
        };
        if active.access.refresh() {
            // Only a new request can check that the user may still read all of the keys.
            let text = "the user's permissions have changed: the feed ends; start it again";
            return Err(active.access.interruption(text));
        }
        let mut events = Vec::new();
        active.has_more = active.feed.read(&mut events)?;
        if events.is_empty() {
            if active.has_more || now < active.mark_at {
                return Ok(None);
            }
            events.push(Event::mark(active.feed.complete()));
        }
        active.mark_at = now + active.interval;
        Ok(Some((active.encoding, events)))
    }

    /// Delays the next batch according to the size of the one that was read at `read_at`.
    pub(crate) fn throttle(&mut self, read_at: Instant, bytes: usize) {
        if let Some(active) = &mut self.active {
            active.not_before = read_at + active.feed.pace(bytes);
        }
    }

    /// Ends the feed, if there is one, with an error that tells the client where to resume.
    pub(crate) fn fail(&mut self, mut error: Error, counters: &Counters) {
        let Some(active) = self.active.take() else { return };
        if error.code != Code::Compacted {
            error.text = format!("{}, FROM {}", error.text, active.feed.complete()).into();
        }
        counters.on_error(&error);
        self.error = Some((active.encoding, error));
    }

    pub(crate) fn take_error(&mut self) -> Option<(Encoding, Error)> {
        self.error.take()
    }
}
