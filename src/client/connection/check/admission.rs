//! A connection's part in the bounds on requests of over [`LARGE_BYTES`]: their budget, and their admission.
//!
//! While the node paces its log, every write beyond the connection's allowance needs that admission.

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};

use super::Connection;
use super::request::{Request, Trace, packs_elements};
use crate::base::limits::{LARGE_BYTES, REQUEST_MAX_BYTES};
use crate::client::commands::{self, Action, CommandId, TransactionAction};
use crate::client::protocol::codec::EXCEEDS_MEMORY;
use crate::client::service::Service;
use crate::client::service::budget::{ALLOWANCE_BYTES, Overdraft, TURN};
use crate::kv::{Argv, Error, err};
use crate::node::MemoryState;

/// A connection that holds a large request or an overdraft is closed after this many stall timeouts without input,
/// because other requests wait for its memory.
pub(super) const ABANDONED_STALLS: u32 = 10;

/// The permission to submit a large write, which is then alone in the pipeline.
pub(super) struct Admission<'a> {
    /// `None` if the wait timed out. The node's own limits then decide.
    _permit: Option<SemaphorePermit<'a>>,
    is_used: bool,
}

/// Waits until a starved connection may read again. Returns the overdraft if it was granted.
pub(super) async fn capacity(service: &Service, is_large: bool, is_idle: bool) -> Option<Overdraft> {
    let budget = if is_large {
        &service.large_requests
    } else {
        &service.budget
    };
    if !is_large && budget.is_over() {
        budget.available().await;
    } else if is_idle {
        let must_wait = || budget.is_over() || service.node.ledger().state() == MemoryState::Critical;
        return Some(Box::pin(budget.overdraft(must_wait)).await);
    } else {
        sleep(TURN).await;
    }
    None
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    /// Divides the memory that this connection holds between the two budgets.
    #[cold]
    pub(super) fn update_large_budget(&mut self, held: usize) {
        if held <= LARGE_BYTES {
            self.large = None;
        } else if self.large.is_none()
            && (self.input.buffered_bytes() > LARGE_BYTES
                || self.dispatcher.open_transaction_bytes() > Some(REQUEST_MAX_BYTES))
        {
            self.large = Some(Box::new(self.service.large_requests.share()));
        }
        let Some(large) = &mut self.large else {
            return self.share.set(held);
        };
        self.share.set(LARGE_BYTES);
        large.set(held - LARGE_BYTES);
    }

    /// Caps a read of `wanted` bytes to what the budgets allow.
    #[inline]
    pub(super) fn may_read(&self, wanted: usize) -> usize {
        // The overdraft is for one request.
        let is_idle = self.pipeline.is_empty();
        match &self.large {
            None if self.share.overdraft.is_none() => self.share.may_read(wanted, false),
            // What arrives of the next request has to fit into the allowance.
            None => self.share.may_read(
                wanted.min(ALLOWANCE_BYTES),
                is_idle && !self.service.budget.is_over(),
            ),
            Some(large) => large.may_read(wanted, is_idle),
        }
    }

    pub(super) fn set_overdraft(&mut self, overdraft: Option<Overdraft>) {
        if overdraft.is_some() {
            self.large.as_deref_mut().unwrap_or(&mut self.share).overdraft = overdraft;
        }
    }

    /// Whether the request that is arriving has outgrown the free memory.
    #[inline]
    pub(super) fn receives_too_much(&self) -> bool {
        self.large.is_some()
            && self.blocked.is_none()
            && self.input.arriving_bytes() > self.service.node.ledger().request_max_bytes()
    }

    /// Rejects the request that is arriving. A large one is skipped; otherwise input stops.
    pub(super) fn reject_incomplete(&mut self, error: Error) {
        let now = self.dispatcher.now();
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

    /// Whether it is a write that must wait for the log's rate, or has done so.
    #[inline]
    pub(super) fn is_paced(&self, request: &Request) -> bool {
        write_bytes(request, self.dispatcher.open_transaction_bytes()) > ALLOWANCE_BYTES
            && (self.admission.is_some() || self.service.node.ledger().log_ahead_ms() > 0)
    }

    /// Returns whether an exclusive request may start. If not, [`Connection::admit_deferred`] must run first.
    #[cold]
    pub(super) fn use_admission(&mut self, request: &Request) -> bool {
        match &mut self.admission {
            Some(admission) if !admission.is_used => {
                admission.is_used = true;
                true
            }
            _ => write_bytes(request, self.dispatcher.open_transaction_bytes()) <= ALLOWANCE_BYTES,
        }
    }

    /// Waits for the admission of the deferred request, if it is a large write. Returns whether it was.
    pub(super) async fn admit_deferred(&mut self) -> bool {
        let transaction_bytes = self.dispatcher.open_transaction_bytes();
        let deferred = self.input.deferred_mut();
        let bytes = deferred.map_or(0, |request| write_bytes(request, transaction_bytes));
        if bytes <= ALLOWANCE_BYTES || !self.pipeline.is_empty() {
            return false;
        }
        self.admission = None;
        let service = self.service;
        // Boxed, so that it does not enlarge the task of every connection.
        let admitted = Box::pin(timeout(
            service.options.request_timeout,
            service.admit_large_write(bytes),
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
        self.admission.take_if(|admission| match admission.is_used {
            true => pipeline.is_empty() || pipeline.ready(pipeline.first_ticket()).is_some(),
            // The request was rejected after it had waited.
            false => !self.input.has_deferred(),
        });
    }
}

#[cold]
pub(super) fn exceeds_free_memory() -> Error {
    err(EXCEEDS_MEMORY)
}

/// Fails if a request has too many arguments to be parsed in the free memory.
#[inline]
pub(super) fn check_parsing(service: &Service, command: Option<CommandId>, argv: &Argv) -> Result<(), Error> {
    let bytes = || {
        // Packed elements are the request's first copy, for which the ledger leaves room.
        let handles = if packs_elements(command) {
            0
        } else {
            argv.len() * size_of::<Bytes>()
        };
        argv.text.len() + size_of_val(argv.ranges.as_slice()) + handles
    };
    match argv.text.len() > ALLOWANCE_BYTES && bytes() > service.node.ledger().request_max_bytes() {
        true => Err(exceeds_free_memory()),
        false => Ok(()),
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
