//! Fuzz target for the decoding of peer frames.

use bytes::{Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use crate::base::fuzzing::pieces;
use crate::wire::checksum;
use crate::wire::packet::Packet;
use crate::wire::peer::LENGTH_BYTES;

use super::codec::{FrameDecoder, FrameEncoder, Outgoing};

/// Small, so that short inputs reach the limit.
const FRAME_MAX_BYTES: usize = 64 << 10;

/// Decodes the input as one frame, and as a stream of frames that arrives in chunks.
pub fn frames(data: &[u8]) {
    let (pieces, whole) = pieces(data);
    if let Ok(frame) = Packet::decode(Bytes::copy_from_slice(whole)) {
        round_trip(frame);
    }
    let all = stream(pieces);
    assert_eq!(
        all,
        stream(std::iter::once(whole)),
        "the pieces are not the whole"
    );
    all.into_iter().for_each(round_trip);
}

/// The frames before the first invalid one. Checksums are optional, so that random input gets past them.
fn stream<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Vec<(u64, Packet)> {
    let mut decoder = FrameDecoder::with_optional_checksums(FRAME_MAX_BYTES);
    let (mut buffer, mut all) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(frame)) => all.push(frame),
                Ok(None) => break,
                Err(_) => return all,
            }
        }
    }
    all
}

/// A decoded frame is unchanged after encoding and decoding it again.
fn round_trip((request_id, packet): (u64, Packet)) {
    let (outgoing, mut out) = (Outgoing::new(request_id, packet), BytesMut::new());
    let written = FrameEncoder::new(usize::MAX).encode(&outgoing, &mut out);
    assert!(written.is_ok(), "{written:?}");
    let frame = out.split_off(LENGTH_BYTES).freeze();
    assert_eq!(checksum::verify(&frame), Ok(()));
    assert_eq!(Packet::decode(frame), Ok((request_id, outgoing.packet)));
}

#[cfg(test)]
mod tests {
    use crate::base::fuzzing::play;

    #[test]
    fn fuzz_cases_for_frames() {
        play(include_str!("../../fuzz/cases/frames.txt"), 20_000, super::frames);
    }
}
