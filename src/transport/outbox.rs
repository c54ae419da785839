//! The two send queues (lanes) of one connection, and its pending calls.
//!
//! The urgent lane holds small frames that keep the cluster stable: votes, heartbeats and responses. The bulk lane
//! holds entries, snapshot chunks and forwarded commands, in FIFO order. Each write takes the urgent frames first, then
//! fills up to [`BATCH_BYTES`] from the bulk lane, with at least one of its frames. A small frame therefore waits for
//! at most one write, and a large one is never starved.
//!
//! Memory: each lane holds at most `queue_max_frames` frames and `queue_max_bytes` plus one frame, or four times that
//! size for replies. There are at most `calls_max` calls, and `shortcut` may hold one frame. A frame that does not fit
//! is rejected, so senders never block.

use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use bytes::BytesMut;

use super::Options;
use super::calls::{Calls, Failed};
use super::codec::Outgoing;
use super::shortcut::Shortcut;
use crate::raft::Message;
use crate::wire::packet::Packet;
use crate::wire::peer::Frame;

/// The approximate size of one write.
pub(super) const BATCH_BYTES: usize = 256 * 1024;

/// The urgent lane's share of a write while the bulk lane is not empty.
const BATCH_URGENT_BYTES: usize = BATCH_BYTES / 2;

/// The longest reply of a forwarded command that counts as small.
const SMALL_REPLY_BYTES: usize = 4096;

/// The send queues and pending calls of one connection.
#[derive(Debug)]
pub(super) struct Outbox {
    urgent: Lane,
    bulk: Lane,
    pub(super) calls: Calls,
    pub(super) shortcut: Shortcut,
    open: bool,
}

#[derive(Debug)]
struct Lane {
    frames: VecDeque<Outgoing>,
    bytes: usize,
    max_frames: usize,
    max_bytes: usize,
}

impl Lane {
    fn new(options: &Options) -> Lane {
        let (max_frames, max_bytes) = (options.queue_max_frames, options.queue_max_bytes);
        Lane {
            frames: VecDeque::new(),
            bytes: 0,
            max_frames,
            max_bytes,
        }
    }

    fn push(&mut self, outgoing: Outgoing) -> bool {
        // Replies are never resent, and the peer's pending calls bound them.
        let max_bytes = match outgoing.packet {
            Packet::Frame(Frame::ForwardResponse { .. }) => self.max_bytes.saturating_mul(REPLY_LIMIT_FACTOR),
            _ => self.max_bytes,
        };
        // The last frame may have any size. Otherwise small frames would overtake a large one, or keep it out for good.
        if self.frames.len() >= self.max_frames || (self.bytes >= max_bytes && !self.frames.is_empty()) {
            return false;
        }
        self.bytes += outgoing.packet.size_bytes();
        self.frames.push_back(outgoing);
        true
    }

    fn pop(&mut self) -> Option<Outgoing> {
        let outgoing = self.frames.pop_front()?;
        self.bytes -= outgoing.packet.size_bytes();
        Some(outgoing)
    }
}

/// The factor by which replies may exceed a lane's size limit.
const REPLY_LIMIT_FACTOR: usize = 4;

impl Outbox {
    /// Creates an empty, open outbox.
    pub(super) fn new(options: &Options) -> Outbox {
        let calls = Calls::new(options.calls_max);
        Outbox {
            urgent: Lane::new(options),
            bulk: Lane::new(options),
            calls,
            shortcut: Shortcut::default(),
            open: true,
        }
    }

    /// Queues the frame; `false` if its lane is full or the connection has ended.
    pub(super) fn push(&mut self, outgoing: Outgoing) -> bool {
        let lane = if is_bulk(&outgoing.packet) {
            &mut self.bulk
        } else {
            &mut self.urgent
        };
        self.open && lane.push(outgoing)
    }

    /// Queues a call. Returns whether its deadline is now the earliest, or `None` if the call table is full or
    /// [`Outbox::push`] rejects it.
    pub(super) fn push_call(&mut self, outgoing: Outgoing, token: u64, deadline: Instant) -> Option<bool> {
        let request_id = outgoing.request_id;
        if self.calls.is_full() || !self.push(outgoing) {
            return None;
        }
        Some(self.calls.insert(request_id, token, deadline))
    }

    /// Prepares the connection task's next write: moves the unsent rest of a direct write into the empty `buffer`, and
    /// queued frames into `batch`. Returns whether there is anything to write.
    ///
    /// # Errors
    /// The socket error of that direct write.
    pub(super) fn next_write(
        &mut self,
        batch: &mut Vec<Outgoing>,
        buffer: &mut BytesMut,
    ) -> io::Result<bool> {
        self.shortcut.take_unsent(buffer)?;
        self.take_batch(batch);
        let is_idle = batch.is_empty() && buffer.is_empty();
        self.shortcut.set_free(is_idle);
        Ok(!is_idle)
    }

    /// Returns the buffer for a direct write, or `None` if the frame must be queued.
    pub(super) fn shortcut(&mut self) -> Option<&mut BytesMut> {
        let is_empty = self.urgent.frames.is_empty() && self.bulk.frames.is_empty();
        self.shortcut.buffer().filter(|_| self.open && is_empty)
    }

    /// Takes the frames of the next write. Calls among them now count as written. Calls that are no longer pending are
    /// dropped.
    pub(super) fn take_batch(&mut self, batch: &mut Vec<Outgoing>) {
        let mut bytes = if self.bulk.frames.is_empty() {
            self.take_urgent(BATCH_BYTES, batch)
        } else {
            self.take_urgent_share(batch)
        };
        while bytes < BATCH_BYTES
            && let Some(outgoing) = self.bulk.pop()
        {
            if outgoing.packet.is_call() && !self.calls.begin_write(outgoing.request_id) {
                continue;
            }
            bytes += outgoing.packet.size_bytes();
            batch.push(outgoing);
        }
    }

    /// Takes the urgent frames that precede bulk frames or the next fragment. Returns their size in bytes.
    pub(super) fn take_urgent_share(&mut self, batch: &mut Vec<Outgoing>) -> usize {
        self.take_urgent(BATCH_URGENT_BYTES, batch)
    }

    fn take_urgent(&mut self, enough_bytes: usize, batch: &mut Vec<Outgoing>) -> usize {
        let mut bytes = 0;
        while bytes < enough_bytes
            && let Some(outgoing) = self.urgent.pop()
        {
            bytes += outgoing.packet.size_bytes();
            batch.push(outgoing);
        }
        bytes
    }

    /// Rejects new frames. Queued frames can still be taken.
    pub(super) fn close(&mut self) {
        self.open = false;
    }

    /// Drops the queued frames and rejects new ones. Returns the calls that will get no response.
    pub(super) fn end(&mut self) -> Vec<Failed> {
        self.open = false;
        while self.urgent.pop().is_some() || self.bulk.pop().is_some() {}
        self.calls.fail_all()
    }
}

fn is_bulk(packet: &Packet) -> bool {
    let Packet::Frame(frame) = packet else {
        return false;
    };
    match frame {
        Frame::Raft {
            message: Message::AppendEntries(_) | Message::InstallSnapshot(_),
            ..
        }
        | Frame::Forward { .. } => true,
        Frame::ForwardResponse { reply } => reply.len() > SMALL_REPLY_BYTES,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::raft::{AppendEntries, Entry, EntryId, Index, NodeId, Payload, Term};

    fn outbox(queue_max_bytes: usize, queue_max_frames: usize) -> Outbox {
        let options = Options {
            queue_max_bytes,
            queue_max_frames,
            ..Options::new("test", NodeId(1))
        };
        Outbox::new(&options)
    }

    fn forward(request_id: u64, len: usize) -> Outgoing {
        Outgoing {
            request_id,
            packet: Packet::Frame(Frame::Forward {
                term: Term(1),
                command: Bytes::from(vec![7; len]),
            }),
        }
    }

    fn reply(request_id: u64, len: usize) -> Outgoing {
        Outgoing {
            request_id,
            packet: Packet::Frame(Frame::ForwardResponse {
                reply: Bytes::from(vec![7; len]),
            }),
        }
    }

    fn gathered(outbox: &mut Outbox) -> Vec<u64> {
        let mut batch = Vec::new();
        outbox.take_batch(&mut batch);
        batch.iter().map(|outgoing| outgoing.request_id).collect()
    }

    fn ping() -> Outgoing {
        Outgoing {
            request_id: 0,
            packet: Packet::Frame(Frame::Ping),
        }
    }

    #[test]
    fn trap_3_27_small_frames_go_first_and_large_ones_are_not_starved() {
        let mut outbox = outbox(1 << 30, 1 << 20);
        for id in 1..=4 {
            assert!(outbox.push(reply(id, 200_000)));
        }
        assert!(outbox.push(ping()) && outbox.push(ping()));
        assert_eq!(gathered(&mut outbox), [0, 0, 1, 2], "about 256 KiB a write");
        for _ in 0..10_000 {
            assert!(outbox.push(ping()));
        }
        assert!(gathered(&mut outbox).contains(&3), "one large frame at least");
        outbox.take_batch(&mut Vec::new());
        while !gathered(&mut outbox).is_empty() {}
        assert_eq!((outbox.urgent.bytes, outbox.bulk.bytes), (0, 0));
    }

    #[test]
    fn a_full_lane_rejects_frames_without_affecting_the_other() {
        let mut outbox = outbox(300_000, 100);
        assert!(outbox.push(forward(1, 200_000)) && outbox.push(forward(2, 200_000)));
        assert!(!outbox.push(forward(4, 1)), "nothing passes it");
        assert!(outbox.push(reply(3, 200_000)), "there is more room for replies");
        assert_eq!((0..200).filter(|_| outbox.push(ping())).count(), 100);
        outbox.take_batch(&mut Vec::new());
        assert!(
            outbox.push(reply(3, 999_999)),
            "larger than the lane, and alone in it"
        );
    }

    #[test]
    fn a_small_frame_does_not_keep_a_large_entry_or_reply_out() {
        let payload = Payload::Command(vec![7; 10_000].into());
        let message = Message::AppendEntries(AppendEntries {
            session: 1,
            sequence: 1,
            prev_log: EntryId::default(),
            entries: vec![Entry {
                id: EntryId::default(),
                payload,
            }],
            leader_commit: Index(0),
            read_round: 0,
        });
        for large in [
            Outgoing::new(
                2,
                Frame::Raft {
                    term: Term(1),
                    message,
                },
            ),
            reply(2, 10_000),
        ] {
            let mut outbox = outbox(1000, 100);
            assert!(outbox.push(forward(1, 10)) && outbox.push(large));
            assert!(!outbox.push(forward(3, 10)) && !outbox.push(reply(3, 5000)));
        }
    }

    #[test]
    fn an_abandoned_call_is_not_written() {
        let later = Instant::now() + Duration::from_secs(60);
        let mut outbox = outbox(1 << 20, 100);
        for id in 1..=4 {
            assert!(outbox.push_call(forward(id, 10), 100 + id, later).is_some());
        }
        assert!(outbox.calls.cancel(102));
        assert_eq!(gathered(&mut outbox), [1, 3, 4]);
        assert!(outbox.push_call(forward(5, 10), 105, later).is_some());
        let written: Vec<_> = outbox.end().iter().map(|failed| failed.written).collect();
        assert_eq!(written, [true, true, true, false]);
        assert!(outbox.push_call(forward(6, 10), 106, later).is_none() && !outbox.push(ping()));
    }
}
