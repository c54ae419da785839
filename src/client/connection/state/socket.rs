//! The stream of a connection, and what the kernel knows about it.

use tokio::io::AsyncRead;

use super::read_ahead::ReadAhead;
use crate::client::service::budget::Budget;
use crate::net::SendQueue;

pub(crate) struct Socket<'a, S> {
    pub(crate) stream: ReadAhead<'a, S>,
    send_queue: fn(&S) -> SendQueue,
    set_waiting: Option<fn(&S, bool)>,
    /// What `set_waiting` was last told.
    is_waiter: bool,
}

impl<'a, S: AsyncRead + Unpin> Socket<'a, S> {
    pub(crate) fn new(
        stream: S,
        budget: &'a Budget,
        send_queue: fn(&S) -> SendQueue,
        set_waiting: Option<fn(&S, bool)>,
    ) -> Socket<'a, S> {
        Socket {
            stream: ReadAhead::new(stream, budget),
            send_queue,
            set_waiting,
            is_waiter: false,
        }
    }

    pub(crate) fn send_queue(&self) -> SendQueue {
        (self.send_queue)(self.stream.get_ref())
    }

    pub(crate) fn is_waiter(&self) -> bool {
        self.is_waiter
    }

    /// A busy consumer stays a waiter between its commands, which saves two system calls for each.
    pub(crate) fn set_waiter(&mut self, is_waiter: bool) {
        if let Some(set_waiting) = self.set_waiting
            && std::mem::replace(&mut self.is_waiter, is_waiter) != is_waiter
        {
            set_waiting(self.stream.get_ref(), is_waiter);
        }
    }
}
