//! The events that the transport sends to the driver, and their queue.
//!
//! Events keep their order, so a connection's frames precede its end. Input from peers reserves queue capacity in
//! bytes. Readers wait for it in turn, so a full queue applies backpressure to each socket and a flooding peer gets
//! only its share. Local events never wait: a connection reserves the capacity for its last event when it starts, and
//! each call ends once.
//!
//! Memory: `events_max_bytes`, and one small event for each call that has ended without a reply. An event counts
//! with its decoded size, but for at most half of the queue: the queue holds one larger event at a time.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::members::Refusal;
use crate::raft::{Entry, Envelope, Index, LeaseEnvelope, Membership, Message, NodeId, Payload, Term};
use crate::wire::member::{Release, Report};

/// The size that an event counts for in addition to its payload.
pub(super) const EVENT_BYTES: usize = 256;

/// Something that happened on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The connection that this node dialed to `peer` has completed its handshake, so requests can be sent.
    Connected {
        /// The node at the other end.
        peer: NodeId,
        /// The random number that identifies the peer's data directory.
        incarnation: u64,
        /// What the peer has named in the handshake.
        release: Release,
    },
    /// There is no connection to a member: one side rejects the other, or the member is unreachable. Sent only when the
    /// reason changes, and valid until the next `Connected`.
    Refused {
        /// The member.
        peer: NodeId,
        /// The reason.
        refusal: Refusal,
    },
    /// One of the two connections with `peer` has ended. Its pending calls have already failed, each with an
    /// [`Event::Answer`].
    Disconnected {
        /// The node at the other end.
        peer: NodeId,
        /// Whether the peer's kernel closed it (end of stream, or a reset), as it does when the peer's process exits.
        /// `false` after a timeout, or if this node closed it.
        by_peer: bool,
    },
    /// A message for the Raft core. The response to a request must carry the same `request_id`.
    Raft(Envelope),
    /// A peer forwarded a client's write. Respond with [`super::Transport::answer`].
    Call {
        /// Identifies the call.
        id: CallId,
        /// The term in which the peer believes that this node leads.
        term: Term,
        /// The encoded command.
        command: Bytes,
    },
    /// A call made by this node has ended. Sent exactly once for each [`super::Transport::call`] that was not
    /// cancelled.
    Answer {
        /// The token passed to `call`.
        token: u64,
        /// The encoded reply, or the reason why there is none.
        result: Result<Bytes, CallError>,
    },
    /// A peer reported the hash of its state.
    StateHash {
        /// The sender.
        from: NodeId,
        /// The last entry applied to that state.
        index: Index,
        /// The hash.
        hash: u64,
    },
    /// A peer reported its health.
    Report {
        /// The sender.
        from: NodeId,
        /// Its health.
        report: Report,
    },
    /// A message about a read lease.
    Lease(LeaseEnvelope),
    /// This node is empty, and a member has data or has had it. Sent at most once.
    ClusterExists,
}

/// Identifies a call from a peer. The response is sent only on the connection that the call arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub(crate) peer: NodeId,
    pub(crate) connection: u64,
    pub(crate) request_id: u64,
}

/// Why a call has no reply, and whether the peer may have seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the command left this process.
    #[error("the command was not sent")]
    NotSent,
    /// The connection broke after the command was written to it, so the peer may or may not have received it.
    #[error("the connection was lost before the response arrived")]
    Lost,
    /// The deadline passed.
    #[error("no response in time")]
    DeadlineExceeded {
        /// Whether the peer may have received the command. If `false`, no byte of it has left this process, and none
        /// will.
        written: bool,
    },
}

impl Event {
    /// How many bytes the event counts for in the queue.
    pub(super) fn size_bytes(&self) -> usize {
        let carried = match self {
            Event::Raft(Envelope {
                message: Message::AppendEntries(append),
                ..
            }) => append.entries.iter().map(entry_bytes).sum(),
            Event::Raft(Envelope {
                message: Message::InstallSnapshot(install),
                ..
            }) => install.data.len() + membership_bytes(&install.header.membership),
            Event::Call { command: bytes, .. }
            | Event::Answer {
                result: Ok(bytes), ..
            } => bytes.len(),
            _ => 0,
        };
        EVENT_BYTES + carried
    }
}

/// The memory that a decoded entry occupies.
fn entry_bytes(entry: &Entry) -> usize {
    size_of::<Entry>()
        + match &entry.payload {
            Payload::Noop => 0,
            Payload::Command(command) => command.len(),
            Payload::Membership(membership) => membership_bytes(membership),
        }
}

/// An upper estimate: each of the five B-trees allocates a whole root node, and other nodes may be half empty.
fn membership_bytes(membership: &Membership) -> usize {
    const ROOTS_BYTES: usize = 1536;
    const ID_BYTES: usize = 24;
    const SERVER_BYTES: usize = 192;
    let ids = membership.voters.len() + membership.outgoing.len() + membership.learners.len();
    let servers = membership
        .addresses
        .values()
        .map(|at| SERVER_BYTES + at.peer.len() + at.client.len());
    ROOTS_BYTES + ids * ID_BYTES + servers.sum::<usize>()
}

/// Reserved queue capacity, released when the event leaves the queue.
pub(super) type Permit = OwnedSemaphorePermit;

/// The connections' end of the queue.
#[derive(Clone, Debug)]
pub(super) struct EventSender {
    queue: mpsc::UnboundedSender<(Event, Option<Permit>)>,
    capacity: Arc<Semaphore>,
    max_bytes: u32,
}

/// The driver's end of the queue. Dropping it closes all connections.
#[derive(Debug)]
pub(crate) struct EventReceiver {
    queue: mpsc::UnboundedReceiver<(Event, Option<Permit>)>,
    taken: Vec<(Event, Option<Permit>)>,
    capacity: Arc<Semaphore>,
}

/// Creates a queue with a capacity of about `max_bytes`.
pub(super) fn queue(max_bytes: usize) -> (EventSender, EventReceiver) {
    let max_bytes = u32::try_from(max_bytes.clamp(EVENT_BYTES, Semaphore::MAX_PERMITS)).unwrap_or(u32::MAX);
    let capacity = Arc::new(Semaphore::new(max_bytes as usize));
    // The channel is bounded indirectly: each event from a peer needs a permit, and each of the driver's own pending
    // calls ends in one event.
    let (sender, receiver) = mpsc::unbounded_channel();
    let receiver = EventReceiver {
        queue: receiver,
        taken: Vec::new(),
        capacity: Arc::clone(&capacity),
    };
    (
        EventSender {
            queue: sender,
            capacity,
            max_bytes,
        },
        receiver,
    )
}

impl EventSender {
    /// Reserves capacity for an event, but at most half of the queue: it is never entirely free, because each
    /// connection holds a reservation. Returns `None` if the receiver was dropped.
    pub(super) async fn reserve(&self, size_bytes: usize) -> Option<Permit> {
        let most = (self.max_bytes / 2).max(1);
        let permits = u32::try_from(size_bytes).unwrap_or(u32::MAX).min(most);
        Arc::clone(&self.capacity).acquire_many_owned(permits).await.ok()
    }

    /// Reserves capacity for an event without a payload, such as a connect or a disconnect.
    pub(super) async fn reserve_event(&self) -> Option<Permit> {
        self.reserve(EVENT_BYTES).await
    }

    /// Appends an event without a payload, unless the queue is full.
    pub(super) fn offer(&self, event: Event) {
        if let Ok(permit) = Arc::clone(&self.capacity).try_acquire_many_owned(EVENT_BYTES as u32) {
            self.push(event, Some(permit));
        }
    }

    /// The unreserved capacity.
    #[cfg(test)]
    pub(super) fn free_bytes(&self) -> usize {
        self.capacity.available_permits()
    }

    /// Appends an event, or drops it if the receiver is gone.
    pub(super) fn push(&self, event: Event, permit: Option<Permit>) {
        let _ = self.queue.send((event, permit));
    }
}

impl EventReceiver {
    /// Waits for the next event. Returns `None` after shutdown, once the queue is empty. Cancel safe.
    #[cfg(test)]
    pub(crate) async fn recv(&mut self) -> Option<Event> {
        self.queue.recv().await.map(|(event, _permit)| event)
    }

    /// Waits for at least one event, and appends up to `limit` queued events to `events`. Returns their number, which
    /// is 0 after shutdown, once the queue is empty. Cancel safe.
    pub(crate) async fn recv_many(&mut self, events: &mut Vec<Event>, limit: usize) -> usize {
        let count = self.queue.recv_many(&mut self.taken, limit).await;
        events.extend(self.taken.drain(..).map(|(event, _permit)| event));
        count
    }

    /// Returns the next event, if one is queued.
    pub(crate) fn try_recv(&mut self) -> Option<Event> {
        self.queue.try_recv().ok().map(|(event, _permit)| event)
    }
}

impl Drop for EventReceiver {
    fn drop(&mut self) {
        // Wakes the readers that are waiting for capacity, so that they exit.
        self.capacity.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_event_larger_than_the_queue_fits_beside_connection_reservations() {
        let (sender, _receiver) = queue(10_000);
        let _connection = sender.reserve_event().await;
        assert!(sender.reserve(1 << 30).await.is_some());
    }
}
