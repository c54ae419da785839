//! The write buffer of a connection.

use bytes::{Buf, BytesMut};

use crate::client::service::budget::Budget;
use crate::node::{Node, Stage, Stamp};

/// The size at which the buffer is flushed even if more replies are ready, normally and with a tight budget.
pub(crate) const WRITE_BYTES: usize = 128 << 10;
const WRITE_SHORT_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(crate) struct Output {
    /// Holds exactly what is unsent, because an eviction can cancel a flush at any await.
    buffer: BytesMut,
    /// The number of buffered replies to writes, by the time at which the writes completed.
    writes: Vec<(Stamp, u64)>,
}

impl Output {
    /// The buffer to which encoders append.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        &self.buffer
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    #[inline]
    pub(crate) fn is_full(&self, budget: &Budget) -> bool {
        self.buffer.len() >= WRITE_SHORT_BYTES && (self.buffer.len() >= WRITE_BYTES || budget.is_tight())
    }

    /// Includes the next reply in the latency statistics, if it belongs to an executed write.
    #[inline]
    pub(crate) fn track_latency(&mut self, done_at: Stamp) {
        match self.writes.last_mut() {
            Some((at, count)) if *at == done_at => *count += 1,
            _ if done_at == Stamp::default() => {}
            _ => self.writes.push((done_at, 1)),
        }
    }

    /// Removes bytes that were sent. Once all are, records the latency of their replies.
    pub(crate) fn consume(&mut self, bytes: usize, node: &Node) {
        if bytes < self.buffer.len() {
            return self.buffer.advance(bytes);
        }
        self.buffer.clear();
        if !self.writes.is_empty() {
            let (now, stages) = (Stamp::now(), node.stages());
            for (done_at, count) in self.writes.drain(..) {
                stages.record_n(Stage::Reply, done_at, now, count);
            }
        }
    }
}
