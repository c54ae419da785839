//! Reserves memory for the replies of a pipeline before its requests start.
//!
//! A short request can have a long reply, and the node cannot take back one that it has executed. So each request that
//! returns data counts with an assumed size while it is in the pipeline, and the next waits if they fill the window.
//!
//! All pipelines together reserve half of the free memory, and each a quarter of what the others leave. A read
//! reserves 32 KiB. A script, a transaction or a write that returns values reserves 512 KiB at first, and then the
//! size of its connection's recent replies, at least 64 KiB. Larger replies are paced where they are built, and their
//! readers are disconnected as the last resort.

use super::progress::State;
use crate::base::limits::{ASSUMED_REPLY_BYTES, INLINE_REPLY_MAX_BYTES};
use crate::client::protocol::reply::CHUNK_BYTES;

/// A connection leaves most of the unreserved memory to the others, so that busy ones converge on equal windows.
const SHARE_ONE_IN: usize = 4;

/// How much memory a reply may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplySize {
    /// It is short, or counted already.
    Known,
    /// That of a read. The node paces larger replies. The list of `MGET` counts with its request.
    Bounded,
    /// That of a script, a transaction or a write that returns values. It shares no memory with the store.
    Unbounded,
}

impl ReplySize {
    #[inline]
    pub(crate) fn of(state: &State) -> ReplySize {
        match state {
            State::Waiting(next) if next.is_exchange() => ReplySize::Unbounded,
            State::Waiting(next) if next.is_read() => ReplySize::Bounded,
            _ => ReplySize::Known,
        }
    }
}

pub(crate) struct Window {
    max_bytes: usize,
    bounded: usize,
    unbounded: usize,
    /// The size of an unbounded reply: the largest so far, reduced by an eighth with each later one. It covers at least
    /// the replies that are too small for `pinning`, which handles a wrong assumption.
    assumed_bytes: usize,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            max_bytes: 0,
            bounded: 0,
            unbounded: 0,
            assumed_bytes: ASSUMED_REPLY_BYTES,
        }
    }
}

impl Window {
    /// `free_bytes` is what other connections have not reserved.
    pub(crate) fn resize(&mut self, free_bytes: usize) {
        self.max_bytes = free_bytes / SHARE_ONE_IN;
    }

    /// An empty window is never full.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.bytes() > self.max_bytes
    }

    /// A single request reserves nothing, so that clients without pipelines do not slow down those with one.
    #[inline]
    pub(crate) fn reserved_bytes(&self) -> usize {
        if self.bounded + self.unbounded > 1 {
            self.bytes().min(self.max_bytes)
        } else {
            0
        }
    }

    #[inline]
    fn bytes(&self) -> usize {
        let unbounded_bytes = self.unbounded.saturating_mul(self.assumed_bytes);
        unbounded_bytes.saturating_add(self.bounded * INLINE_REPLY_MAX_BYTES)
    }

    #[inline]
    pub(crate) fn add(&mut self, size: ReplySize) {
        self.bounded += usize::from(size == ReplySize::Bounded);
        self.unbounded += usize::from(size == ReplySize::Unbounded);
    }

    /// Releases the reservation of a reply that took `bytes`.
    #[inline]
    pub(crate) fn remove(&mut self, size: ReplySize, bytes: usize) {
        match size {
            ReplySize::Known => {}
            ReplySize::Bounded => self.bounded -= 1,
            ReplySize::Unbounded => {
                self.unbounded -= 1;
                self.assumed_bytes = bytes.max(self.assumed_bytes / 8 * 7).max(CHUNK_BYTES);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills the window, and completes all requests with replies of this size. Returns their number.
    fn round(window: &mut Window, size: ReplySize, bytes: usize) -> usize {
        let mut count = 0;
        while !window.is_full() {
            window.add(size);
            count += 1;
        }
        (0..count).for_each(|_| window.remove(size, bytes));
        count
    }

    #[test]
    fn the_window_follows_the_free_memory_and_the_recent_replies() {
        let mut window = Window::default();
        assert_eq!(round(&mut window, ReplySize::Bounded, 0), 1);
        window.resize(16 << 20);
        assert_eq!(round(&mut window, ReplySize::Bounded, 0), 129);
        assert_eq!(round(&mut window, ReplySize::Unbounded, 5 << 20), 9);
        let counts = [(); 12].map(|()| round(&mut window, ReplySize::Unbounded, 0));
        assert_eq!((counts[0], counts[11]), (1, 65));
        (0..64).for_each(|_| window.add(ReplySize::Unbounded));
        window.remove(ReplySize::Unbounded, 5 << 20);
        assert_eq!(window.reserved_bytes(), 4 << 20);
    }
}
