//! A queue of bytes in small chunks, so that it never copies or doubles a large content, and frees what it consumes.

use std::collections::VecDeque;

const CHUNK_BYTES: usize = 64 << 10;

/// The chunks for which an empty buffer keeps its list.
const SPARE_CHUNKS: usize = 4;

#[derive(Default)]
pub(super) struct Buffer {
    /// None is empty.
    chunks: VecDeque<Vec<u8>>,
    /// What has been removed from the first chunk.
    consumed: usize,
    len: usize,
    allocated_bytes: usize,
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.allocated_bytes
    }

    /// The bytes from this offset to the end of their chunk.
    pub(super) fn chunk_at(&self, offset: usize) -> &[u8] {
        let mut skipped = self.consumed + offset;
        for chunk in self.chunks.iter().take_while(|_| offset < self.len) {
            match chunk.get(skipped..) {
                Some([]) | None => skipped -= chunk.len(),
                Some(rest) => return rest,
            }
        }
        &[]
    }

    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        self.len += bytes.len();
        while !bytes.is_empty() {
            let has_room = self.chunks.back().is_some_and(|last| last.len() < CHUNK_BYTES);
            let mut last = has_room
                .then(|| self.chunks.pop_back())
                .flatten()
                .unwrap_or_default();
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - last.len()));
            let (before, needed) = (last.capacity(), last.len() + part.len());
            if needed > before {
                let wanted = if self.chunks.is_empty() {
                    needed.max(2 * before)
                } else {
                    CHUNK_BYTES
                };
                last.reserve_exact(wanted.min(CHUNK_BYTES) - last.len());
            }
            last.extend_from_slice(part);
            self.allocated_bytes += last.capacity() - before;
            self.chunks.push_back(last);
            bytes = rest;
        }
    }

    /// Moves all bytes of another buffer to the end of this one.
    pub(super) fn append(&mut self, other: &mut Buffer) {
        if self.is_empty() {
            return std::mem::swap(self, other);
        }
        while let chunk @ [_, ..] = other.chunk_at(0) {
            let count = chunk.len();
            self.push(chunk);
            other.consume(count);
        }
    }

    /// Removes the first bytes.
    pub(super) fn consume(&mut self, count: usize) {
        let count = count.min(self.len);
        (self.len, self.consumed) = (self.len - count, self.consumed + count);
        while let Some(first) = self.chunks.front().filter(|first| first.len() <= self.consumed) {
            self.consumed -= first.len();
            self.allocated_bytes -= first.capacity();
            self.chunks.pop_front();
        }
        if self.is_empty() {
            self.chunks.shrink_to(SPARE_CHUNKS);
        } else if self.allocated_bytes > 4 * self.len {
            // A small rest, as of a client that now waits, must not keep whole chunks.
            let mut rest = Vec::with_capacity(self.len);
            for chunk in self.chunks.drain(..) {
                rest.extend_from_slice(
                    chunk
                        .get(std::mem::take(&mut self.consumed)..)
                        .unwrap_or_default(),
                );
            }
            self.allocated_bytes = rest.capacity();
            self.chunks.push_back(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn it_is_a_queue_whose_memory_follows_its_length() {
        let (mut rng, mut buffer, mut model) = (Rng::new(1), Buffer::default(), Vec::new());
        for round in 0..2000 {
            let most = [10, 3000, 200_000][rng.below(3) as usize];
            let bytes = vec![round as u8; rng.below(most) as usize];
            match rng.below(5) {
                0 => buffer.push(&bytes),
                1 => {
                    let mut other = Buffer::default();
                    other.push(&bytes);
                    buffer.append(&mut other);
                    assert_eq!((other.len(), other.allocated_bytes()), (0, 0));
                }
                _ => {
                    buffer.consume(bytes.len());
                    model.drain(..bytes.len().min(model.len()));
                    assert!(buffer.allocated_bytes() <= (4 * model.len()).min(model.len() + 2 * CHUNK_BYTES));
                    continue;
                }
            }
            model.extend(bytes);
            let offset = rng.below(model.len() as u64 + 1) as usize;
            let chunk = buffer.chunk_at(offset);
            assert!(model[offset..].starts_with(chunk) && chunk.is_empty() == (offset == model.len()));
            assert_eq!(buffer.len(), model.len());
            assert_eq!(
                buffer.allocated_bytes(),
                buffer.chunks.iter().map(Vec::capacity).sum::<usize>()
            );
        }
    }
}
