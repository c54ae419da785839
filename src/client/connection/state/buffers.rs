//! Keeps a connection's buffers within the [shared budget](crate::client::service::budget).
//!
//! Empty buffers count in the ledger. A connection frees them once it has been idle for a moment, or at once while
//! those of all connections exceed their share.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::context::Context;
use super::output::Output;
use crate::base::limits::{LARGE_BYTES, REQUEST_MAX_BYTES};
use crate::client::service::budget::counted;
use crate::node::Account;

/// How long a connection is idle before it frees its buffers. A busy one would need them again for the next batch.
pub(crate) const SHRINK_AFTER: Duration = Duration::from_millis(200);

impl Context<'_> {
    /// Reports the memory that this connection holds to the shared budget, and to the ledger.
    #[inline]
    pub(crate) fn update_budget(&mut self) {
        let requests = self.input.memory_bytes() + self.transaction.memory_bytes();
        let replies = self.pipeline.memory_bytes() + self.output.unsent().len();
        // The pipeline holds requests in flight, until the client falls behind in reading.
        let unread = if self.output.unsent().is_empty() {
            0
        } else {
            counted(replies)
        };
        self.memory
            .requests
            .set((counted(requests + replies) - unread) as u64);
        self.memory.replies.set(unread as u64);
        match requests + replies {
            held if held <= LARGE_BYTES && self.memory.large.is_none() => self.memory.share.set(held),
            held => self.update_large_budget(held),
        }
    }

    /// Divides the memory that this connection holds between the two budgets.
    #[cold]
    fn update_large_budget(&mut self, held: usize) {
        if held <= LARGE_BYTES {
            self.memory.large = None;
        } else if self.memory.large.is_none()
            && (self.input.buffered_bytes() > LARGE_BYTES
                || self.transaction.open_bytes() > Some(REQUEST_MAX_BYTES))
        {
            self.memory.large = Some(Box::new(self.service.large_requests.share()));
        }
        let Some(large) = &mut self.memory.large else {
            return self.memory.share.set(held);
        };
        self.memory.share.set(LARGE_BYTES);
        large.set(held - LARGE_BYTES);
    }

    #[inline]
    pub(crate) fn may_shrink(&self) -> bool {
        (self.pipeline.is_empty() || self.blocked.is_some())
            && self.input.buffered_bytes() == 0
            && self.output.unsent().is_empty()
    }

    #[cold]
    pub(crate) fn on_grown(&mut self) {
        self.count_buffers(Account::Buffers);
        self.memory
            .shrink_timer
            .get_or_insert_with(|| Box::pin(sleep(SHRINK_AFTER)));
    }

    pub(crate) fn on_shrink_timer(&mut self, last_active: Instant) {
        match &mut self.memory.shrink_timer {
            Some(timer) if last_active.elapsed() < SHRINK_AFTER => {
                timer.as_mut().reset(last_active + SHRINK_AFTER);
            }
            _ => self.shrink(),
        }
    }

    pub(crate) fn shrink(&mut self) {
        self.input.shrink();
        self.pipeline.shrink();
        if let Some(link) = &mut self.link {
            link.points.shrink_to_fit();
        }
        (self.output, self.memory.shrink_timer) = (Output::default(), None);
        // A blocked connection keeps the channel for its reply.
        self.count_buffers(Account::Connections);
    }

    fn count_buffers(&mut self, account: Account) {
        self.memory.buffers = self.service.node.ledger().open(account);
        self.memory.buffers.set(self.buffers_bytes() as u64);
    }

    pub(crate) fn buffers_bytes(&self) -> usize {
        self.input.allocated_bytes() + self.pipeline.allocated_bytes() + self.output.allocated_bytes()
    }
}
