//! The connection's part in a blocking command. The node does the waiting; the connection tells it when to give up.
//!
//! A blocking command is alone in the pipeline. The connection keeps reading meanwhile, to notice a disconnection.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::dispatch::Dispatcher;
use super::redirection::Routed;
use super::request::{Request, State};
use super::{Connection, Phase};
use crate::client::acl::recheck::Recheck;
use crate::client::commands::{Action, err};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::Response;
use crate::kv::Shape;
use crate::node::{Permit, Task, stopping};

/// How much input is buffered behind a blocking command.
const BUFFERED_MAX_BYTES: usize = 1 << 20;

/// Ends the wait of a connection that closes. As in Redis, a RESP client gets no reply.
pub(super) const ABANDONED: &str = "the connection is closing; nothing was popped";

/// A blocking command in progress.
pub(super) struct Wait {
    protocol: Protocol,
    recheck: Arc<Recheck>,
    routed: Option<Routed>,
    is_cancelled: bool,
}

impl Wait {
    pub(super) fn of(request: &Request, dispatcher: &Dispatcher<'_>) -> Option<Wait> {
        matches!(request.action, Ok(Action::Block(_))).then(|| Wait {
            protocol: request.protocol,
            recheck: Arc::new(Recheck::new(
                dispatcher.session().access().clone(),
                request.trace.text().clone(),
                dispatcher.database(),
            )),
            routed: dispatcher.routed(request),
            is_cancelled: false,
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    pub(super) fn set_wait(&mut self, wait: Option<Wait>) {
        self.dispatcher.session().client().details().is_blocked = wait.is_some();
        self.dispatcher.set_permit(
            wait.as_ref()
                .map(|wait| Arc::clone(&wait.recheck) as Arc<dyn Permit>),
        );
        if wait.is_some() {
            self.wait_end = self.pipeline.next_ticket() + 1;
            self.set_waiter(true);
        }
        self.blocked = wait;
    }

    /// A busy consumer stays a waiter between its commands, which saves two system calls for each.
    pub(super) fn set_waiter(&mut self, is_waiter: bool) {
        if let Some(set_waiting) = self.set_waiting
            && std::mem::replace(&mut self.is_waiter, is_waiter) != is_waiter
        {
            set_waiting(self.stream.get_ref(), is_waiter);
        }
    }

    pub(super) fn reads_while_blocked(&self) -> bool {
        self.blocked.is_some() && self.input.buffered_bytes() < BUFFERED_MAX_BYTES
    }

    /// Notices the end of the wait, and cancels it if the connection is about to close, has lost the right to it or
    /// must move to the leader.
    #[inline]
    pub(super) fn supervise_wait(&mut self) -> io::Result<()> {
        match self.blocked {
            Some(_) => self.supervise_active_wait(),
            None => Ok(()),
        }
    }

    fn supervise_active_wait(&mut self) -> io::Result<()> {
        let (Some(wait), phase) = (&mut self.blocked, self.input.phase()) else {
            return Ok(());
        };
        let ready = self.pipeline.ready(self.pipeline.first_ticket());
        if ready.is_some() || self.pipeline.is_empty() {
            if wait.is_cancelled
                && phase == Phase::HalfClosed
                && !ready.is_some_and(|slot| has_element(&slot.state))
            {
                // As in Redis, the requests behind an abandoned wait are not executed.
                self.input.take_deferred();
                self.input.stop();
            }
            self.set_wait(None);
            return Ok(());
        }
        if wait.is_cancelled {
            return Ok(());
        }
        let error = match (phase, wait.protocol) {
            (Phase::Open, _) => {
                let redirect = || self.dispatcher.redirect_blocked(wait.routed?, &mut self.input);
                match wait.recheck.check().err().or_else(redirect) {
                    None => return Ok(()),
                    error => error,
                }
            }
            (Phase::Draining, _) => Some(stopping()),
            // `nc -N` still reads, so it gets an element that is already there.
            (Phase::HalfClosed, Protocol::Line) => None,
            _ => Some(err(ABANDONED)),
        };
        let client = self.dispatcher.session().client();
        // Without its rights the command makes no further attempt, and closing could lose the element of the last one.
        let (is_revoked, client) = (phase == Phase::Open || client.is_leaving(), client.id);
        // Closing the connection cancels the wait too.
        let is_sent = self.service.node.tell(Task::Unblock { client, error });
        wait.is_cancelled = is_sent || !is_revoked;
        if is_sent || is_revoked || phase == Phase::Draining {
            Ok(())
        } else {
            Err(io::ErrorKind::ConnectionAborted.into())
        }
    }
}

fn has_element(state: &State) -> bool {
    match state {
        State::Ready(Response::Reply(reply)) => {
            matches!(
                reply.shape(),
                Shape::Array(_) | Shape::NestedMap(_) | Shape::Bulk(_)
            )
        }
        state => matches!(state, State::LargeRead(..)),
    }
}
