//! An arena for copies of small byte strings that are dropped in roughly the order of their creation.

use bytes::{Bytes, BytesMut};

/// The size of a shared buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// Packs copies into large buffers without gaps, so that one allocation serves hundreds of them. Each copy keeps its
/// whole buffer alive. Also exported as `Copies`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByteArena {
    buffer: BytesMut,
}

impl ByteArena {
    /// Copies `bytes`. A string that would fill a large part of a buffer gets its own allocation.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > BUFFER_BYTES / 8 {
            return Bytes::copy_from_slice(bytes);
        }
        if self.buffer.capacity() < bytes.len() {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
        self.buffer.split().freeze()
    }

    /// Prepares `bytes` for long-term storage. A short string is copied, because it may be a small part of a receive
    /// buffer and would keep all of it alive. A long one is most of its buffer, and is returned unchanged.
    pub(crate) fn keep(&mut self, bytes: Bytes) -> Bytes {
        if bytes.len() < BUFFER_BYTES / 2 {
            self.copy(&bytes)
        } else {
            bytes
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_no_large_buffer_alive() {
        let (mut copies, buffer) = (ByteArena::default(), Bytes::from(vec![7; BUFFER_BYTES]));
        let kept = copies.keep(buffer.slice(5..BUFFER_BYTES / 4));
        assert_eq!(kept, buffer[5..BUFFER_BYTES / 4]);
        assert!(buffer.is_unique());
        let _large = copies.keep(buffer.slice(5..));
        assert!(!buffer.is_unique(), "it was copied for little");
    }

    #[test]
    fn copies_are_equal_and_contiguous() {
        let mut copies = ByteArena::default();
        let lengths = [
            0,
            1,
            100,
            BUFFER_BYTES / 8,
            BUFFER_BYTES / 8 + 1,
            BUFFER_BYTES * 2,
            7,
        ];
        let originals: Vec<Vec<u8>> = lengths
            .iter()
            .map(|length| vec![*length as u8; *length])
            .collect();
        let made: Vec<Bytes> = originals.iter().map(|bytes| copies.copy(bytes)).collect();
        assert_eq!(made, originals);
        let [first, second] = [copies.copy(b"ab"), copies.copy(b"c")];
        assert_eq!(first.as_ptr().wrapping_add(2), second.as_ptr());
    }
}
