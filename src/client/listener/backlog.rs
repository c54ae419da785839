//! Tells since when a connection may have been waiting to be accepted.
//!
//! The kernel completes connections while the process is paused, and their clients may have given up since.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::poll;
use tokio::task::coop::{consume_budget, unconstrained};
use tokio::time::Instant;

use crate::net::{Accepted, Acceptor};

/// A process that runs notices a new connection within this time.
const NOTICE_MAX: Duration = Duration::from_millis(250);

pub(super) struct Backlog {
    /// When it was last empty, unless the process was paused then.
    empty_at: Instant,
}

impl Backlog {
    pub(super) fn new() -> Backlog {
        Backlog {
            empty_at: Instant::now(),
        }
    }

    /// Returns the next connection, and the time from which it may have waited. Cancel safe.
    pub(super) async fn accept(&mut self, acceptor: &Acceptor) -> (Accepted, Instant) {
        // Yields here, so that only an empty backlog makes the acceptor wait.
        consume_budget().await;
        let (before, mut next) = (Instant::now(), pin!(unconstrained(acceptor.accept())));
        if let Poll::Ready(accepted) = poll!(&mut next) {
            return (accepted, self.empty_at);
        }
        let accepted = next.await;
        self.empty_at = before + before.elapsed().saturating_sub(NOTICE_MAX);
        (accepted, self.empty_at)
    }
}
