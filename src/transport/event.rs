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
use crate::raft::{Entry, Envelope, Index, Membership, Message, NodeId, Payload, Term};
use crate::wire::member::{Release, Report};

/// What an event counts for beside the bytes it carries.
pub(super) const EVENT_BYTES: usize = 256;

/// Something that happened on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The connection that we dialed to `peer` is through its handshake: requests can be sent.
    Connected {
        /// The node at the other end.
        peer: NodeId,
        /// Its data folder's random number.
        incarnation: u64,
    },
    /// There is no connection with a member: one of the two refuses the other, or it can't be reached. Told when the
    /// reason is another than before; the next `Connected` ends it.
    Refused {
        /// The member.
        peer: NodeId,
        /// Why.
        refusal: Refusal,
    },
    /// One of the two connections with `peer` has ended. Answers that were waited for on it have ended
    /// before, as [`Event::Answer`].
    Disconnected {
        /// The node at the other end.
        peer: NodeId,
        /// The peer's own kernel closed it (end of stream, or a reset), as it does when the process there
        /// ends; `false` for a timeout, and where we closed it.
        by_peer: bool,
    },
    /// A message for the core. In a request, `request_id` is the number to copy into the answer.
    Raft(Envelope),
    /// A peer forwards a client's write; [`super::Transport::answer`] answers it.
    Call {
        /// The call's name.
        id: CallId,
        /// The term in which this node leads, as far as the peer knows.
        term: Term,
        /// The command, encoded.
        command: Bytes,
    },
    /// A call of ours has ended; exactly one for each [`super::Transport::call`] that was not cancelled.
    Answer {
        /// The number given to `call`.
        token: u64,
        /// The reply, encoded, or why there is none.
        result: Result<Bytes, CallError>,
    },
    /// What a peer's state hashes to.
    StateHash {
        /// The node that says so.
        from: NodeId,
        /// The entry after which it does.
        index: Index,
        /// The hash.
        hash: u64,
    },
}

/// An [`Event`], or what a peer says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Something happened on a connection.
    Event(Event),
    /// The release that a peer runs. Precedes each [`Event::Connected`].
    Release {
        /// The node at the other end.
        peer: NodeId,
        /// `None` for release 0.1.0, which does not send it.
        release: Option<Release>,
    },
    /// A peer reported its health.
    Report {
        /// The sender.
        from: NodeId,
        /// Its health.
        report: Report,
    },
}

impl From<Event> for Notice {
    fn from(event: Event) -> Notice {
        Notice::Event(event)
    }
}

impl Notice {
    fn into_event(self) -> Option<Event> {
        match self {
            Notice::Event(event) => Some(event),
            Notice::Release { .. } | Notice::Report { .. } => None,
        }
    }
}

/// A peer's call. It belongs to one connection, and its answer goes nowhere else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId {
    pub(crate) peer: NodeId,
    pub(super) connection: u64,
    pub(super) request_id: u64,
}

/// Why a call has no reply, and whether the peer may have seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Certainly no byte of the command left this process.
    #[error("the command was not sent")]
    NotSent,
    /// The command was handed to the connection, which then broke: the peer may or may not have it.
    #[error("the connection was lost before the response arrived")]
    Lost,
    /// The deadline passed.
    #[error("no response in time")]
    DeadlineExceeded {
        /// Whether the peer may have the command; `false`: certainly no byte of it left this process, and
        /// none will.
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

/// The end of the queue that the connections have.
#[derive(Clone, Debug)]
pub(super) struct EventSender {
    queue: mpsc::UnboundedSender<(Notice, Option<Permit>)>,
    capacity: Arc<Semaphore>,
    max_bytes: u32,
}

/// The end of the queue that the driver has. Dropping it ends all connections.
#[derive(Debug)]
pub struct EventReceiver {
    queue: mpsc::UnboundedReceiver<(Notice, Option<Permit>)>,
    taken: Vec<(Notice, Option<Permit>)>,
    capacity: Arc<Semaphore>,
}

/// A queue with room for about `max_bytes`.
pub(super) fn queue(max_bytes: usize) -> (EventSender, EventReceiver) {
    let max_bytes = u32::try_from(max_bytes.clamp(EVENT_BYTES, Semaphore::MAX_PERMITS)).unwrap_or(u32::MAX);
    let capacity = Arc::new(Semaphore::new(max_bytes as usize));
    // Bounded by the room that every event from outside needs, and by the calls that the driver itself has
    // made and not yet heard of: a call ends in one event.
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

    /// Room for the news that a connection has come or gone.
    pub(super) async fn reserve_event(&self) -> Option<Permit> {
        self.reserve(EVENT_BYTES).await
    }

    /// How much room there is.
    #[cfg(test)]
    pub(super) fn free_bytes(&self) -> usize {
        self.capacity.available_permits()
    }

    /// Puts the event at the end. Without anybody to listen it is dropped.
    pub(super) fn push(&self, event: impl Into<Notice>, permit: Option<Permit>) {
        let _ = self.queue.send((event.into(), permit));
    }
}

impl EventReceiver {
    /// The next event; `None` after shutdown, when all have been taken. Nothing is lost if the future is
    /// dropped.
    pub async fn recv(&mut self) -> Option<Event> {
        loop {
            let (notice, _permit) = self.queue.recv().await?;
            if let Notice::Event(event) = notice {
                return Some(event);
            }
        }
    }

    /// Waits until there is at least one event and appends all that are there to `events`, at most `limit`.
    /// Returns how many; 0 after shutdown, when all have been taken. Nothing is lost if the future is
    /// dropped.
    pub async fn recv_many(&mut self, events: &mut Vec<Event>, limit: usize) -> usize {
        let before = events.len();
        while events.len() == before && self.queue.recv_many(&mut self.taken, limit).await > 0 {
            events.extend(
                self.taken
                    .drain(..)
                    .filter_map(|(notice, _permit)| notice.into_event()),
            );
        }
        events.len() - before
    }

    /// The next event if there is one.
    pub fn try_recv(&mut self) -> Option<Event> {
        std::iter::from_fn(|| self.try_recv_notice()).find_map(Notice::into_event)
    }

    /// Like [`EventReceiver::recv_many`], but includes releases and reports.
    pub async fn recv_notices(&mut self, notices: &mut Vec<Notice>, limit: usize) -> usize {
        let count = self.queue.recv_many(&mut self.taken, limit).await;
        notices.extend(self.taken.drain(..).map(|(notice, _permit)| notice));
        count
    }

    /// Like [`EventReceiver::try_recv`], but includes releases and reports.
    pub fn try_recv_notice(&mut self) -> Option<Notice> {
        self.queue.try_recv().ok().map(|(notice, _permit)| notice)
    }
}

impl Drop for EventReceiver {
    fn drop(&mut self) {
        // Readers that wait for room learn that there will be none.
        self.capacity.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_event_larger_than_the_queue_finds_room_beside_connections() {
        let (sender, _receiver) = queue(10_000);
        let _connection = sender.reserve_event().await;
        assert!(sender.reserve(1 << 30).await.is_some());
    }
}
