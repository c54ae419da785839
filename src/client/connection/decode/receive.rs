//! Keeps a connection's buffers within the [shared budget](crate::client::service::budget).
//!
//! Empty buffers count in the ledger. A connection frees them once it has been idle for a moment, or at once while
//! those of all connections exceed their share.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};

use super::Connection;
use super::output::Output;
use super::request::Request;
use crate::base::limits::{LARGE_BYTES, READ_AHEAD_MAX_BYTES};
use crate::client::commands::{Action, Local, ViewRead};
use crate::client::service::budget::counted;
use crate::kv::{Code, Error, err};
use crate::node::Account;

/// How long a connection is idle before it frees its buffers. A busy one would need them again for the next batch.
pub(super) const SHRINK_AFTER: Duration = Duration::from_millis(200);

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Sizes the buffers for the next read, and returns how many bytes it may take.
    #[inline]
    pub(super) fn prepare_read(&mut self, may_read: bool) -> usize {
        let (node, is_idle) = (&self.service.node, self.pipeline.is_empty());
        if self.may_shrink() && node.ledger().has_excess_buffers() {
            self.shrink();
        }
        let bytes = may_read.then(|| self.may_read(self.input.read_size(node.piece_bytes())));
        match bytes {
            Some(0) if is_idle => self.input.compact(),
            _ => self.input.reserve(bytes.unwrap_or(0), is_idle),
        }
        if self.may_shrink() && self.buffers_bytes() as u64 > self.buffers.bytes() {
            self.on_grown();
        }
        bytes.unwrap_or(0)
    }

    #[cold]
    fn on_grown(&mut self) {
        self.count_buffers(Account::Buffers);
        self.shrink_timer
            .get_or_insert_with(|| Box::pin(sleep(SHRINK_AFTER)));
    }

    pub(super) fn on_shrink_timer(&mut self, last_active: Instant) {
        match &mut self.shrink_timer {
            Some(timer) if last_active.elapsed() < SHRINK_AFTER => {
                timer.as_mut().reset(last_active + SHRINK_AFTER);
            }
            _ => self.shrink(),
        }
    }

    #[inline]
    pub(super) fn may_shrink(&self) -> bool {
        (self.pipeline.is_empty() || self.blocked.is_some())
            && self.input.buffered_bytes() == 0
            && self.output.unsent().is_empty()
    }

    fn shrink(&mut self) {
        self.input.shrink();
        self.pipeline.shrink();
        (self.output, self.shrink_timer) = (Output::default(), None);
        // A blocked connection keeps the channel for its reply.
        self.count_buffers(Account::Connections);
    }

    fn count_buffers(&mut self, account: Account) {
        self.buffers = self.service.node.ledger().open(account);
        self.buffers.set(self.buffers_bytes() as u64);
    }

    pub(super) fn buffers_bytes(&self) -> usize {
        self.input.allocated_bytes() + self.pipeline.allocated_bytes() + self.output.allocated_bytes()
    }

    /// Reports the memory that this connection holds to the shared budget, and to the ledger.
    #[inline]
    pub(super) fn update_budget(&mut self) {
        let requests = self.input.memory_bytes() + self.dispatcher.memory_bytes();
        let replies = self.pipeline.memory_bytes() + self.output.unsent().len();
        // The pipeline holds requests in flight, until the client falls behind in reading.
        let unread = if self.output.unsent().is_empty() {
            0
        } else {
            counted(replies)
        };
        self.requests.set((counted(requests + replies) - unread) as u64);
        self.replies.set(unread as u64);
        match requests + replies {
            held if held <= LARGE_BYTES && self.large.is_none() => self.share.set(held),
            held => self.update_large_budget(held),
        }
    }

    pub(super) fn check_budget(&self, request: &mut Request) {
        let is_rejected = match request.action {
            // EXEC needs no more memory, and a client takes a rejected EXEC as the end of its MULTI.
            Ok(Action::Transaction(_)) | Err(_) => false,
            Ok(Action::Local(Local::Subscription(ref change))) if !change.subscribes => false,
            // A view pins data that is being overwritten, which may include large values.
            Ok(Action::View(ref read)) if !matches!(**read, ViewRead::RandomKey) => {
                self.service.budget.is_over()
            }
            // A large request was received within its own budget.
            Ok(_) => !self.share.is_within_budget() && self.large.is_none(),
        };
        if is_rejected {
            request.action = Err(self.on_over_budget());
        }
    }

    /// Handles the result of a read, and returns the time of any input.
    #[inline]
    pub(super) fn on_read(&mut self, read: io::Result<usize>) -> io::Result<Option<Instant>> {
        match read {
            Ok(bytes) => {
                let now = self.dispatcher.on_read(bytes);
                self.input.on_read(bytes);
                Ok(Some(now))
            }
            Err(_) if self.stream.take_overflow() => {
                self.reject_overflow();
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Ends the input at the first request that was discarded.
    #[cold]
    fn reject_overflow(&mut self) {
        let text = format!(
            "the client sent a pipeline without reading its replies, and a node holds at most {} MiB of one, or what \
             is free of limits.max_resident_memory; this and all later requests were not run, and the connection \
             closes: send shorter pipelines",
            READ_AHEAD_MAX_BYTES >> 20
        );
        tracing::warn!(client = self.dispatcher.session().client().id, "{text}");
        let request = Request::invalid(self.input.abandon(), err(text), self.dispatcher.now());
        self.start(request);
    }

    pub(super) fn on_over_budget(&self) -> Error {
        self.service.counters.on_over_budget();
        let text = format!(
            "the connections of this node hold more than {} bytes of requests and replies; nothing was done, try \
             again later",
            self.service.budget.capacity_bytes()
        );
        Error::new(Code::Busy, text)
    }
}
