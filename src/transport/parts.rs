//! Fragments long frames, so that heartbeats and votes do not wait behind them. An entry of 64 MiB takes seconds on a
//! slow link, during which the receiver would consider its leader dead.
//!
//! Each fragment is a frame of its own (`Part`), and urgent frames are sent before each one. Nothing else is
//! interleaved, so the receiver reassembles at most one frame at a time.

use bytes::buf::Chain;
use bytes::{Buf, Bytes, BytesMut};
use tokio_util::codec::Encoder;

use super::codec::{FrameEncoder, Outgoing};
use super::outbox::BATCH_BYTES;
use crate::wire::checksum;
use crate::wire::packet::Packet;
use crate::wire::peer::{Frame, LENGTH_BYTES};
use crate::wire::split::Split;

/// The size of a fragment.
const PART_BYTES: usize = BATCH_BYTES;

/// Frames above this size are fragmented. A full batch of entries is about the size of a fragment, and stays whole.
const LONG_BYTES: usize = PART_BYTES + PART_BYTES / 8;

/// At first, reassembly allocates at most this multiple of the bytes received, whatever length the frame announces.
const ALLOCATION_FACTOR: usize = 4;

/// From this size it allocates the announced length, because moving the buffer again would delay heartbeats.
const TRUSTED_BYTES: usize = 4 << 20;

/// Whether the frame must be fragmented.
pub(super) fn is_long(packet: &Packet) -> bool {
    packet.size_bytes() > LONG_BYTES
}

/// The remaining fragments of an encoded frame.
#[derive(Debug)]
pub(super) struct Fragments {
    rest: Chain<Bytes, Bytes>,
    encoder: FrameEncoder,
}

impl Fragments {
    pub(super) fn new(encoded: Bytes) -> Fragments {
        let frame = encoded.slice(LENGTH_BYTES.min(encoded.len())..);
        Fragments::of_split(Split::of(&frame))
    }

    pub(super) fn of_split(split: Split) -> Fragments {
        Fragments {
            rest: split.head.chain(split.payload),
            // A peer that accepts the whole frame accepts a part of it.
            encoder: FrameEncoder::new(usize::MAX),
        }
    }

    /// Appends the next fragment to `out`. Returns `false` if there is none.
    pub(super) fn put_next(&mut self, out: &mut BytesMut) -> bool {
        if !self.rest.has_remaining() {
            return false;
        }
        let data = self.rest.copy_to_bytes(PART_BYTES.min(self.rest.remaining()));
        let part = Frame::Part {
            data,
            is_last: !self.rest.has_remaining(),
        };
        self.encoder.encode(&Outgoing::new(0, part), out).is_ok()
    }
}

/// Reassembles a fragmented frame, up to the frame limit.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    bytes: Vec<u8>,
    /// Of the bytes after the checksum field. It stays valid until the next frame starts.
    crc: u32,
}

/// The fragments add up to more than the frame limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a fragmented frame exceeds the limit of {max_bytes} bytes")]
pub(super) struct ReassemblyTooLong {
    max_bytes: usize,
}

impl Reassembly {
    /// The number of bytes received so far.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    /// Adds a fragment. Returns the whole frame if it was the last one.
    pub(super) fn add(
        &mut self,
        data: &[u8],
        is_last: bool,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, ReassemblyTooLong> {
        let len = self.bytes.len() + data.len();
        if len > max_bytes {
            return Err(ReassemblyTooLong { max_bytes });
        }
        // Doubling would copy most bytes twice, and leave unused capacity that the log then keeps alive.
        let start = if self.bytes.is_empty() { data } else { &self.bytes };
        if len > self.bytes.capacity()
            && let Some(announced) = checksum::announced_length(start)
            && (len..=max_bytes).contains(&announced)
        {
            let capacity = if len < TRUSTED_BYTES {
                announced.min(len * ALLOCATION_FACTOR)
            } else {
                announced
            };
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        let fields = data
            .get(checksum::HEADER_BYTES.saturating_sub(self.bytes.len())..)
            .unwrap_or_default();
        self.crc = crc32c::crc32c_append(if self.bytes.is_empty() { 0 } else { self.crc }, fields);
        self.bytes.extend_from_slice(data);
        Ok(is_last.then(|| std::mem::take(&mut self.bytes).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Term;
    use crate::wire::peer::{decode, encode};

    #[test]
    fn fragments_reassemble_into_the_frame() {
        for length in [0, PART_BYTES, PART_BYTES + 1, 5 * PART_BYTES] {
            let frame = Frame::Forward {
                term: Term(3),
                command: (0..length).map(|n| n as u8).collect(),
            };
            let mut encoded = BytesMut::new();
            encode(7, &frame, usize::MAX, &mut encoded).unwrap();
            let (mut pieces, mut whole) = (Fragments::new(encoded.freeze()), Reassembly::default());
            let (mut out, mut made, mut count) = (BytesMut::new(), None, 0);
            while pieces.put_next(&mut out) {
                assert_eq!(made, None, "nothing follows the last piece");
                let (_, part) = decode(out.split().freeze().slice(LENGTH_BYTES..)).unwrap();
                let Frame::Part { data, is_last } = part else {
                    panic!("{part:?}");
                };
                assert!(data.len() <= PART_BYTES);
                made = whole.add(&data, is_last, usize::MAX).unwrap();
                count += 1;
            }
            assert_eq!(count, length / PART_BYTES + 1);
            assert_eq!(decode(made.unwrap()), Ok((7, frame)));
        }
    }

    #[test]
    fn reassembly_allocates_the_announced_length_up_to_a_multiple_of_what_has_arrived() {
        for length in [600_000, 1_100_000, 6_000_000] {
            let frame = Frame::ForwardResponse {
                reply: vec![0; length].into(),
            };
            let mut encoded = BytesMut::new();
            FrameEncoder::new(usize::MAX)
                .encode(&Outgoing::new(7, frame), &mut encoded)
                .unwrap();
            let (frame, mut whole) = (&encoded[LENGTH_BYTES..], Reassembly::default());
            for part in frame.chunks(PART_BYTES) {
                assert_eq!(whole.add(part, false, usize::MAX), Ok(None));
                assert!(whole.bytes.capacity() <= ALLOCATION_FACTOR * whole.len());
            }
            assert_eq!(whole.bytes.capacity(), frame.len());
        }
    }

    #[test]
    fn endless_fragments_are_rejected_at_the_limit() {
        let mut whole = Reassembly::default();
        assert_eq!(whole.add(&[0; 60], false, 100), Ok(None));
        assert_eq!(
            whole.add(&[0; 41], true, 100),
            Err(ReassemblyTooLong { max_bytes: 100 })
        );
    }

    #[test]
    fn only_long_frames_are_fragmented_and_only_for_peers_that_support_it() {
        let frame = |length| {
            Packet::Frame(Frame::ForwardResponse {
                reply: vec![0; length].into(),
            })
        };
        assert!(!is_long(&frame(PART_BYTES)) && is_long(&frame(LONG_BYTES)));
    }
}
