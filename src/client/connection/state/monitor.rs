//! The receiving end of MONITOR, whose lines are sent between replies.

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use tokio::sync::broadcast::Receiver;

use super::output::WRITE_BYTES;
use crate::client::acl::auth::Access;
use crate::client::protocol::codec::Protocol;
use crate::kv::{Code, Error};

#[derive(Debug)]
pub(crate) struct Monitor {
    lines: Receiver<Bytes>,
    /// The permissions under which it started.
    access: Access,
    /// The protocol of the MONITOR request.
    pub(crate) protocol: Protocol,
}

impl Monitor {
    pub(crate) fn new(lines: Receiver<Bytes>, access: Access) -> Monitor {
        Monitor {
            lines,
            access,
            protocol: Protocol::Resp,
        }
    }

    /// Waits for lines and returns a batch of them. After an error, the connection must close. Cancel safe.
    pub(crate) async fn next(monitor: Option<&mut Monitor>) -> Result<BytesMut, Error> {
        let Some(Monitor { lines, access, .. }) = monitor else {
            return std::future::pending().await;
        };
        let mut next = Some(lines.recv().await);
        if access.refresh() {
            return Err(access.interruption("the user's permissions have changed: MONITOR ends"));
        }
        let too_slow = |_| {
            Error::new(
                Code::Busy,
                "this client reads too slowly and missed commands: MONITOR ends",
            )
        };
        let mut batch = BytesMut::new();
        while let Some(line) = next.take() {
            batch.extend_from_slice(&line.map_err(too_slow)?);
            if batch.len() < WRITE_BYTES {
                // Unconstrained, because a pipelining client adds more lines per poll than tokio's budget allows.
                next = tokio::task::unconstrained(lines.recv()).now_or_never();
            }
        }
        Ok(batch)
    }
}
