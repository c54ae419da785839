//! A parsed request that has not started yet.

use bytes::Bytes;
use tokio::time::Instant;

use super::trace::Trace;
use crate::base::limits::LARGE_BYTES;
use crate::client::commands::Action;
use crate::client::protocol::codec::Protocol;
use crate::kv::{Error, Reply};

pub(crate) struct Request {
    pub(crate) protocol: Protocol,
    pub(crate) bytes: usize,
    /// The number of arguments. Each takes memory in the command, and perhaps in the reply.
    pub(crate) arguments: usize,
    pub(crate) action: Result<Action, Error>,
    pub(crate) trace: Trace,
}

impl Request {
    /// The text and the parsed command.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.trace.request_memory(self.bytes, self.arguments)
    }

    /// The same with its reply, which may have an element for each argument.
    #[inline]
    pub(crate) fn in_flight_bytes(&self) -> usize {
        // The leader reserves the reply to a large write.
        let is_reserved = self.bytes > LARGE_BYTES
            && self
                .action
                .as_ref()
                .is_ok_and(|action| action.mutation().is_some());
        self.memory_bytes()
            + if is_reserved {
                0
            } else {
                self.arguments * size_of::<Reply>()
            }
    }

    /// Input that could not be decoded.
    pub(crate) fn invalid(protocol: Protocol, error: Error, now: Instant) -> Request {
        Request {
            protocol,
            bytes: 0,
            arguments: 0,
            action: Err(error),
            trace: Trace::new(None, Bytes::new(), now),
        }
    }
}
