//! Attempts that stay in flight while the next address is tried.
//!
//! A silent node may be dead or only slow. Abandoning it after a timeout would turn that timeout into a limit on
//! latency, and a slow cluster would count as unreachable.

use std::io;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::cmd::remote::{Link, Reply};

/// Further attempts are dropped when they become overdue.
const OVERDUE_MAX: usize = 8;

/// A completed attempt: a connection and the last reply on it.
pub(super) struct Completed {
    /// The index of its address.
    pub(super) at: usize,
    pub(super) link: Link,
    pub(super) speaks_resp2: bool,
    pub(super) reply: Reply,
}

/// Attempts that are interchangeable, so that the first to complete is used.
#[derive(Default)]
pub(super) struct Overdue(FuturesUnordered<LocalBoxFuture<'static, io::Result<Completed>>>);

impl Overdue {
    /// Runs `attempt` until it ends, or an overdue attempt completes.
    ///
    /// # Errors
    /// The attempt failed. Or `silence` ended first with the time waited, and the attempt is now overdue.
    pub(super) async fn race(
        &mut self,
        attempt: impl Future<Output = io::Result<Completed>> + 'static,
        silence: impl Future<Output = Duration>,
    ) -> io::Result<Completed> {
        let mut attempt = attempt.boxed_local();
        let waited = tokio::select! {
            biased;
            Some(completed) = self.first() => return Ok(completed),
            result = &mut attempt => return result,
            waited = silence => waited,
        };
        if self.0.len() < OVERDUE_MAX {
            self.0.push(attempt);
        }
        let text = format!("no reply within {waited:.1?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    }

    /// Waits for an overdue attempt to get a reply that needs no retry. Returns `None` once all have failed.
    pub(super) async fn first(&mut self) -> Option<Completed> {
        loop {
            match self.0.next().await? {
                Ok(completed) if !completed.reply.is_temporary() => return Some(completed),
                Ok(_) | Err(_) => {}
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
