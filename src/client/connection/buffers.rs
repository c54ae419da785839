//! Keeps a connection's buffers within the [shared budget](crate::client::service::budget).

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::output::Output;
use super::request::Request;
use crate::base::limits::{ALLOWANCE_BYTES, LARGE_BYTES};
use crate::client::commands::{Action, Local, ViewRead};
use crate::kv::{Code, Error};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Sizes the buffers for the next read, and returns how many bytes it may take.
    #[inline]
    pub(super) fn prepare_read(&mut self, may_read: bool) -> usize {
        let (node, is_idle) = (&self.service.node, self.pipeline.is_empty());
        if self.may_shrink() && node.headroom().is_short() {
            self.shrink();
        }
        let bytes = may_read.then(|| self.may_read(self.input.read_size(node.piece_bytes())));
        match bytes {
            Some(0) if is_idle => self.input.compact(),
            _ => self.input.reserve(bytes.unwrap_or(0), is_idle),
        }
        self.has_grown |= self.buffers_bytes() > ALLOWANCE_BYTES;
        bytes.unwrap_or(0)
    }

    pub(super) fn may_shrink(&self) -> bool {
        self.has_grown
            && self.pipeline.is_empty()
            && self.input.buffered_bytes() == 0
            && self.output.unsent().is_empty()
    }

    pub(super) fn shrink(&mut self) {
        self.input.shrink();
        self.pipeline.shrink();
        (self.output, self.has_grown) = (Output::default(), false);
    }

    pub(super) fn buffers_bytes(&self) -> usize {
        self.input.allocated_bytes() + self.pipeline.allocated_bytes() + self.output.allocated_bytes()
    }

    /// Reports the memory that this connection holds to the shared budget.
    pub(super) fn update_budget(&mut self) {
        let requests = self.input.memory_bytes() + self.dispatcher.memory_bytes();
        let replies = self.pipeline.memory_bytes() + self.output.unsent().len();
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
