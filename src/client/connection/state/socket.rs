//! The stream of a connection, and what the kernel knows about it.

use tokio::io::AsyncRead;

use super::read_ahead::ReadAhead;
use crate::base::platform::TcpInput;
use crate::client::service::budget::Budget;
use crate::net::SendQueue;

/// The calls that reach the kernel's side of a stream.
pub(crate) struct StreamHooks<S> {
    pub(crate) send_queue: fn(&S) -> SendQueue,
    /// Is told when the client starts and stops to use blocking commands.
    pub(crate) set_waiting: Option<fn(&S, bool)>,
    pub(crate) input: fn(&S) -> Option<TcpInput>,
}

impl<S> Default for StreamHooks<S> {
    fn default() -> StreamHooks<S> {
        StreamHooks {
            send_queue: |_| SendQueue::default(),
            set_waiting: None,
            input: |_| None,
        }
    }
}

pub(crate) struct Socket<'a, S> {
    pub(crate) stream: ReadAhead<'a, S>,
    hooks: StreamHooks<S>,
    /// What `set_waiting` was last told.
    is_waiter: bool,
}

impl<'a, S: AsyncRead + Unpin> Socket<'a, S> {
    pub(crate) fn new(stream: S, budget: &'a Budget, hooks: StreamHooks<S>) -> Socket<'a, S> {
        Socket {
            stream: ReadAhead::new(stream, budget),
            hooks,
            is_waiter: false,
        }
    }

    pub(crate) fn send_queue(&self) -> SendQueue {
        (self.hooks.send_queue)(self.stream.get_ref())
    }

    pub(crate) fn input(&self) -> Option<TcpInput> {
        (self.hooks.input)(self.stream.get_ref())
    }

    pub(crate) fn is_waiter(&self) -> bool {
        self.is_waiter
    }

    /// A busy consumer stays a waiter between its commands, which saves two system calls for each.
    pub(crate) fn set_waiter(&mut self, is_waiter: bool) {
        if let Some(set_waiting) = self.hooks.set_waiting
            && std::mem::replace(&mut self.is_waiter, is_waiter) != is_waiter
        {
            set_waiting(self.stream.get_ref(), is_waiter);
        }
    }
}
