//! A queue on disk between the replication link and the cluster.
//!
//! Redis drops a replica that reads too slowly, so the link must not wait while the cluster loads a copy.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::{Buf, BufMut, Bytes};

use crate::base::lock;
use crate::cmd::transfer::file::temporary;

/// A full queue has about this many files. Each is freed once it has been read.
const SEGMENTS: u64 = 64;
/// A tag, two numbers and the length of the payload.
const HEADER_BYTES: usize = 25;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// An RDB file follows in chunks. If the link breaks, another `Copy` follows instead of its `CopyEnd`.
    Copy {
        /// The number of keys that the source has, if its replication ID is new.
        new_history_keys: Option<u64>,
    },
    Chunk(Bytes),
    /// The file is complete, and has the changes up to this replication offset.
    CopyEnd {
        offset: u64,
    },
    /// Commands in RESP that end at `offset`, outside a transaction. They arrived at `time_ms` by the source's clock.
    Changes {
        offset: u64,
        time_ms: u64,
        commands: Bytes,
    },
    /// The earlier messages have every change that the source had made this long after the import started.
    Mark(Duration),
}

impl Message {
    fn into_parts(self) -> (u8, u64, u64, Bytes) {
        match self {
            Message::Copy {
                new_history_keys: keys,
            } => (0, keys.is_some().into(), keys.unwrap_or(0), Bytes::new()),
            Message::Chunk(bytes) => (1, 0, 0, bytes),
            Message::CopyEnd { offset } => (2, offset, 0, Bytes::new()),
            Message::Changes {
                offset,
                time_ms,
                commands,
            } => (3, offset, time_ms, commands),
            Message::Mark(at) => (4, at.as_micros() as u64, 0, Bytes::new()),
        }
    }

    fn from_parts(tag: u8, first: u64, second: u64, payload: Bytes) -> Result<Message> {
        Ok(match tag {
            0 => Message::Copy {
                new_history_keys: (first != 0).then_some(second),
            },
            1 => Message::Chunk(payload),
            2 => Message::CopyEnd { offset: first },
            3 => Message::Changes {
                offset: first,
                time_ms: second,
                commands: payload,
            },
            4 => Message::Mark(Duration::from_micros(first)),
            _ => bail!("unknown message {tag}"),
        })
    }
}

struct Segment {
    file: File,
    written: u64,
    read: u64,
}

impl Segment {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, self.read)?;
        self.read += length as u64;
        Ok(bytes.into())
    }
}

#[derive(Default)]
struct State {
    segments: VecDeque<Segment>,
    /// The size of the complete messages that have not been read.
    unread: u64,
    error: Option<anyhow::Error>,
}

/// For one producer and one consumer.
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    capacity: u64,
}

impl Queue {
    /// One of `count` queues that together may use half of the free space in the temporary directory.
    pub(super) fn new(count: usize) -> Result<Queue> {
        let space = rustix::fs::fstatvfs(temporary()?)?;
        Ok(Queue::with_capacity(
            space.f_bavail.saturating_mul(space.f_frsize) / 2 / count.max(1) as u64,
        ))
    }

    fn with_capacity(capacity: u64) -> Queue {
        Queue {
            state: Mutex::default(),
            changed: Condvar::new(),
            capacity,
        }
    }

    pub(super) fn unread_bytes(&self) -> u64 {
        lock(&self.state).unread
    }

    /// Blocks while the queue is full. After an error, the queue must be closed.
    pub(super) fn push(&self, message: Message) -> Result<()> {
        let waited = self
            .changed
            .wait_while(lock(&self.state), |state| state.unread > self.capacity);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        if state
            .segments
            .back()
            .is_none_or(|last| last.written > self.capacity / SEGMENTS)
        {
            state.segments.push_back(Segment {
                file: temporary()?,
                written: 0,
                read: 0,
            });
        }
        let (tag, first, second, payload) = message.into_parts();
        let mut header = vec![tag];
        for number in [first, second, payload.len() as u64] {
            header.put_u64(number);
        }
        let segment = state.segments.back_mut().context("the queue has no file")?;
        segment
            .write(&header)
            .and_then(|()| segment.write(&payload))
            .context("cannot write to TMPDIR")?;
        state.unread += (HEADER_BYTES + payload.len()) as u64;
        self.changed.notify_all();
        Ok(())
    }

    /// The consumer gets `error` after the last message.
    pub(super) fn close(&self, error: anyhow::Error) {
        lock(&self.state).error = Some(error);
        self.changed.notify_all();
    }

    /// Returns `None` if the queue stays empty for `limit`.
    pub(super) fn pop(&self, limit: Duration) -> Result<Option<Message>> {
        let is_idle = |state: &mut State| state.unread == 0 && state.error.is_none();
        let waited = self.changed.wait_timeout_while(lock(&self.state), limit, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if state.unread == 0 {
            return state.error.take().map_or(Ok(None), Err);
        }
        let is_last = state.segments.len() == 1;
        let segment = state.segments.front_mut().context("the queue has no file")?;
        let mut header = segment.read(HEADER_BYTES).context("cannot read from TMPDIR")?;
        let (tag, first, second) = (header.get_u8(), header.get_u64(), header.get_u64());
        let payload = segment
            .read(header.get_u64().try_into()?)
            .context("cannot read from TMPDIR")?;
        if segment.read == segment.written {
            (segment.read, segment.written) = (0, 0);
            if !is_last {
                state.segments.pop_front();
            }
        }
        state.unread -= (HEADER_BYTES + payload.len()) as u64;
        self.changed.notify_all();
        Message::from_parts(tag, first, second, payload).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_pass_in_order_through_a_queue_that_stays_within_its_capacity() {
        let message = |n: u64| match n % 5 {
            0 => Message::Copy {
                new_history_keys: (n > 100).then_some(n),
            },
            1 => Message::Chunk(vec![n as u8; n as usize].into()),
            2 => Message::CopyEnd { offset: n },
            3 => Message::Changes {
                offset: n,
                time_ms: 2 * n,
                commands: n.to_string().into(),
            },
            _ => Message::Mark(Duration::from_micros(n)),
        };
        let (queue, limit) = (Queue::with_capacity(4000), Duration::from_secs(60));
        assert_eq!(queue.pop(Duration::ZERO).unwrap(), None);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..500).for_each(|n| queue.push(message(n)).unwrap());
                queue.close(anyhow::anyhow!("the end"));
            });
            let popped: Vec<_> = (0..500)
                .map(|_| (queue.unread_bytes(), queue.pop(limit).unwrap()))
                .collect();
            for (n, (unread, popped)) in (0..).zip(popped) {
                assert!(unread < 4600, "{unread}");
                assert_eq!(popped, Some(message(n)));
            }
        });
        assert_eq!(queue.pop(limit).unwrap_err().to_string(), "the end");
        assert_eq!(lock(&queue.state).segments.len(), 1);
    }
}
