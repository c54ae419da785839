//! Passes the census requests of other members to the client layer, which serves them outside the driver.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::node::diagnostics::CENSUS_TIMEOUT_MS;
use crate::raft::NodeId;
use crate::transport::{CallId, Transport};

/// The limit on the requests that have no response yet. Further ones get an empty response at once.
const PENDING_MAX_BYTES: usize = 16 << 20;

/// The approximate memory of a pending call, without its request.
const CALL_BYTES: usize = 256;

/// The way from the driver to the server of census requests. Clones refer to the same one.
#[derive(Clone, Debug, Default)]
pub(super) struct CensusQueue {
    sender: Arc<OnceLock<mpsc::UnboundedSender<CensusCall>>>,
    pending_bytes: Arc<AtomicUsize>,
}

/// A member's request. Dropping it sends the response, which is empty unless it was set.
pub(crate) struct CensusCall {
    request: Bytes,
    response: Bytes,
    deadline: Instant,
    id: CallId,
    transport: Arc<Transport>,
    pending_bytes: Arc<AtomicUsize>,
}

impl CensusQueue {
    /// Only the first receiver gets calls.
    pub(super) fn open(&self) -> mpsc::UnboundedReceiver<CensusCall> {
        // Bounded by PENDING_MAX_BYTES.
        let (sender, receiver) = mpsc::unbounded_channel();
        self.sender.get_or_init(|| sender);
        receiver
    }

    pub(super) fn push(&self, id: CallId, request: Bytes, transport: &Arc<Transport>) {
        let bytes = CALL_BYTES + request.len();
        let has_capacity = self.pending_bytes.fetch_add(bytes, Relaxed) + bytes <= PENDING_MAX_BYTES;
        let call = CensusCall {
            request,
            response: Bytes::new(),
            deadline: Instant::now() + Duration::from_millis(CENSUS_TIMEOUT_MS),
            id,
            transport: Arc::clone(transport),
            pending_bytes: Arc::clone(&self.pending_bytes),
        };
        if has_capacity && let Some(sender) = self.sender.get() {
            drop(sender.send(call));
        }
    }
}

impl CensusCall {
    pub(crate) fn request(&self) -> &Bytes {
        &self.request
    }

    pub(crate) fn caller(&self) -> NodeId {
        self.id.peer
    }

    /// When the caller has certainly stopped waiting.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn respond(mut self, response: Bytes) {
        self.response = response;
    }
}

impl Drop for CensusCall {
    fn drop(&mut self) {
        self.pending_bytes
            .fetch_sub(CALL_BYTES + self.request.len(), Relaxed);
        self.transport.answer(self.id, std::mem::take(&mut self.response));
    }
}
