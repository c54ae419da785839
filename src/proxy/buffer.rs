//! A queue of bytes whose memory stays in proportion to its length, which is all that the proxy counts.

use std::ops::{Deref, DerefMut};

use bytes::{Buf, BytesMut};

#[derive(Default)]
pub(super) struct Buffer {
    bytes: BytesMut,
    /// What has been removed since the last copy, and may still be allocated.
    consumed: usize,
}

impl Buffer {
    /// Removes the first bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.bytes.advance(count.min(self.bytes.len()));
        self.consumed += count;
        if self.consumed >= self.bytes.len() {
            (self.bytes, self.consumed) = (BytesMut::from(&*self.bytes), 0);
        }
    }
}

impl Deref for Buffer {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.bytes
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.bytes
    }
}
