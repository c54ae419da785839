//! A connection's part in the bounds on [large requests](crate::client::service::large).

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::Connection;
use super::request::{Request, Trace};
use crate::base::limits::REQUEST_MAX_BYTES;
use crate::client::commands::{self, Action, TransactionAction};
use crate::client::service::Service;
use crate::client::service::budget::Share;
use crate::client::service::large::LARGE_BYTES;

/// A connection that holds a large request is closed after this many stall timeouts without input, because other large
/// requests wait for its memory.
pub(super) const ABANDONED_STALLS: u32 = 10;

/// Held from the time that a request becomes large until the connection has released its memory.
pub(super) struct LargeShare<'a> {
    share: Share<'a>,
    overdraft: Option<SemaphorePermit<'a>>,
}

/// The permission to submit a large write, which is then alone in the pipeline.
pub(super) struct Admission<'a> {
    /// `None` if the wait timed out. The node's own limits then decide.
    _permit: Option<SemaphorePermit<'a>>,
    is_used: bool,
}

/// Waits until a starved connection may read again. Returns the overdraft if it was granted.
pub(super) async fn capacity(
    service: &Service,
    is_large: bool,
    is_idle: bool,
) -> Option<SemaphorePermit<'_>> {
    if is_large {
        return service.large.available(is_idle).await;
    }
    service.budget.available().await;
    None
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    /// Divides the memory that this connection holds between the two budgets.
    #[cold]
    pub(super) fn update_large_budget(&mut self, held: usize) {
        let budget = &self.service.large.budget;
        if held <= LARGE_BYTES {
            self.large = None;
        } else if self.large.is_none()
            && (self.input.buffered_bytes() > LARGE_BYTES
                || self.dispatcher.open_transaction_bytes() > Some(REQUEST_MAX_BYTES))
        {
            let (share, overdraft) = (budget.share(), None);
            self.large = Some(Box::new(LargeShare { share, overdraft }));
        }
        let Some(large) = &mut self.large else {
            return self.share.set(held);
        };
        self.share.set(LARGE_BYTES);
        large.share.set(held - LARGE_BYTES);
        large.overdraft.take_if(|_| !budget.is_over());
    }

    /// Caps a read of `wanted` bytes to what the budgets allow.
    #[inline]
    pub(super) fn may_read(&self, wanted: usize) -> usize {
        match &self.large {
            None => self.share.may_read(wanted),
            // The overdraft is for one request.
            Some(large) if large.overdraft.is_some() && self.pipeline.is_empty() => wanted,
            Some(large) => large.share.may_read(wanted),
        }
    }

    pub(super) fn set_overdraft(&mut self, overdraft: Option<SemaphorePermit<'a>>) {
        if let Some(large) = &mut self.large {
            large.overdraft = overdraft;
        }
    }

    /// Rejects the request that has waited too long for memory. A large one is skipped; otherwise input stops.
    pub(super) fn reject_starved(&mut self) {
        let (error, now) = (self.on_over_budget(), self.dispatcher.now());
        self.input.set_starved(false);
        let is_large = self.blocked.is_none() && self.input.buffered_bytes() > LARGE_BYTES;
        let request = match is_large.then(|| self.input.skip_incomplete()).flatten() {
            Some(skipped) => Request {
                arguments: 2,
                trace: Trace::new(commands::lookup(&skipped.name), Default::default(), now),
                ..Request::invalid(skipped.protocol, error, now)
            },
            None => Request::invalid(self.input.abandon(), error, now),
        };
        self.start(request);
    }

    /// Returns whether an exclusive request may start. If not, [`Connection::admit_deferred`] must run first.
    #[cold]
    pub(super) fn use_admission(&mut self, request: &Request) -> bool {
        match &mut self.admission {
            Some(admission) if !admission.is_used => {
                admission.is_used = true;
                true
            }
            _ => write_bytes(request, self.dispatcher.open_transaction_bytes()) <= LARGE_BYTES,
        }
    }

    /// Waits for the admission of the deferred request, if it is a large write. Returns whether it was.
    pub(super) async fn admit_deferred(&mut self) -> bool {
        let transaction_bytes = self.dispatcher.open_transaction_bytes();
        let deferred = self.input.deferred_mut();
        let bytes = deferred.map_or(0, |request| write_bytes(request, transaction_bytes));
        if bytes <= LARGE_BYTES || !self.pipeline.is_empty() {
            return false;
        }
        self.admission = None;
        let service = self.service;
        // Boxed, so that it does not enlarge the task of every connection.
        let admitted = Box::pin(timeout(
            service.options.request_timeout,
            service.large.admit(bytes),
        ));
        self.admission = Some(Box::new(Admission {
            _permit: admitted.await.ok().flatten(),
            is_used: false,
        }));
        self.dispatcher.on_written();
        true
    }

    /// Ends the admission once the write is complete, without waiting for the client to read the reply.
    #[inline]
    pub(super) fn release_admission(&mut self) {
        let pipeline = &mut self.pipeline;
        self.admission.take_if(|admission| {
            admission.is_used && (pipeline.is_empty() || pipeline.ready(pipeline.first_ticket()).is_some())
        });
    }
}

/// The size of the write that a request submits to the node, given the size of the open transaction.
fn write_bytes(request: &Request, transaction_bytes: Option<usize>) -> usize {
    match (&request.action, transaction_bytes) {
        (Ok(Action::Write(_) | Action::Retryable(..)), None) => request.bytes,
        (Ok(Action::Transaction(TransactionAction::Exec(_))), Some(bytes)) => bytes,
        _ => 0,
    }
}
