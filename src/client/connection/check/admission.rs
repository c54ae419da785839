//! The admission of large writes, which wait in their connections until the node has capacity for them.
//!
//! While the node paces its log, every write beyond the connection's allowance needs that admission.

use tokio::sync::SemaphorePermit;

use crate::base::limits::ALLOWANCE_BYTES;
use crate::client::commands::{Action, TransactionAction};
use crate::client::connection::state::{Context, Request};

/// A connection's permission to submit one large write, which is then alone in the pipeline.
#[derive(Default)]
pub(crate) struct Admission<'a>(Option<Box<Grant<'a>>>);

struct Grant<'a> {
    /// `None` if the wait timed out. The node's own limits then decide.
    _permit: Option<SemaphorePermit<'a>>,
    is_used: bool,
}

impl<'a> Admission<'a> {
    /// Whether it is a write that must wait for the log's rate, or has done so.
    #[inline]
    pub(super) fn is_paced(&self, cx: &Context<'_>, request: &Request) -> bool {
        write_bytes(request, cx.transaction.open_bytes()) > ALLOWANCE_BYTES
            && (self.0.is_some() || cx.service.node.ledger().log_ahead_ms() > 0)
    }

    /// Returns whether an exclusive request may start. If not, [`Admission::acquire`] must run first.
    #[cold]
    pub(super) fn try_use(&mut self, cx: &Context<'_>, request: &Request) -> bool {
        match &mut self.0 {
            Some(grant) if !grant.is_used => {
                grant.is_used = true;
                true
            }
            _ => write_bytes(request, cx.transaction.open_bytes()) <= ALLOWANCE_BYTES,
        }
    }

    /// Waits for the admission of the deferred request, if it is a large write. Returns whether it was.
    pub(super) async fn acquire(&mut self, cx: &mut Context<'a>) -> bool {
        let (service, deferred) = (cx.service, cx.input.deferred_mut());
        let bytes = deferred.map_or(0, |request| write_bytes(request, cx.transaction.open_bytes()));
        if bytes <= ALLOWANCE_BYTES || !cx.pipeline.is_empty() {
            return false;
        }
        self.0 = None;
        // Boxed, so that it does not enlarge the task of every connection.
        let admitted = Box::pin(
            service
                .pauses
                .timeout(service.options.request_timeout, service.admit_large_write(bytes)),
        );
        self.0 = Some(Box::new(Grant {
            _permit: admitted.await.flatten(),
            is_used: false,
        }));
        cx.clock.on_written();
        true
    }

    /// Ends the admission once the write is complete, without waiting for the client to read the reply.
    #[inline]
    pub(crate) fn release(&mut self, cx: &Context<'_>) {
        self.0.take_if(|grant| match grant.is_used {
            true => cx.pipeline.is_empty() || cx.pipeline.ready(cx.pipeline.first_ticket()).is_some(),
            // The request was rejected after it had waited.
            false => !cx.input.has_deferred(),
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
