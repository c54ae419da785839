//! The peer protocol as a [`Decoder`] and an [`Encoder`]: length prefixes, checksums and reassembly of long frames.
//!
//! Memory: the read buffer grows with the bytes that arrive, never with an announced length. It holds at most one
//! frame of the maximum size and one further read. One more frame may be in reassembly, which allocates at most
//! four times what has arrived. A frame that is mostly padding is rejected, so a decoded frame keeps alive little more
//! than it counts for.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::codec::{Decoder, Encoder};

use super::parts::{Reassembly, ReassemblyTooLong};
use crate::wire::checksum::{self, Mismatch};
use crate::wire::packet::{Framing, Packet};
use crate::wire::peer::{BadFrame, Frame, FrameTooLarge, HANDSHAKE_MAX_BYTES, LENGTH_BYTES};
use crate::wire::split::Split;

/// The buffer space offered to a read once the handshake is complete.
const READ_BYTES: usize = 64 * 1024;

/// How much of a frame a non-member may have buffered without a permit: enough for a batch or a snapshot chunk.
const SHORT_FRAME_BYTES: usize = 512 * 1024;

/// The number of such permits. A joining node needs one for its leader, which it does not yet know as a member.
pub(super) const LONG_FRAME_PERMITS: usize = 2;

/// Why a frame could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(super) enum CodecError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Corrupt(#[from] Mismatch),
    #[error("the announced frame size of {len_bytes} bytes exceeds the limit of {max_bytes}")]
    TooLong { len_bytes: usize, max_bytes: usize },
    #[error("a frame of {0} bytes consists mostly of unknown or duplicate fields")]
    Padded(usize),
    #[error("too many nodes that are not members are sending frames longer than {SHORT_FRAME_BYTES} bytes")]
    NoPermit,
    #[error(transparent)]
    PartsTooLong(#[from] ReassemblyTooLong),
    #[error(transparent)]
    Malformed(#[from] BadFrame),
    #[error(transparent)]
    TooLargeForPeer(#[from] FrameTooLarge),
}

/// A frame to be written.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) request_id: u64,
    pub(super) packet: Packet,
}

impl Outgoing {
    pub(super) fn new(request_id: u64, packet: impl Into<Packet>) -> Outgoing {
        Outgoing {
            request_id,
            packet: packet.into(),
        }
    }
}

/// Writes the frames of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameEncoder(Framing);

impl FrameEncoder {
    /// An encoder for the handshake.
    pub(super) fn for_handshake() -> FrameEncoder {
        FrameEncoder::new(HANDSHAKE_MAX_BYTES)
    }

    /// An encoder for the peer's frame limit.
    pub(super) fn new(max_bytes: usize) -> FrameEncoder {
        FrameEncoder(Framing {
            max_bytes,
            has_checksum: true,
        })
    }

    /// Encodes a frame without copying its payload, if that is possible.
    pub(super) fn split(&self, outgoing: &Outgoing) -> Option<Split> {
        match &outgoing.packet {
            Packet::Frame(frame) => Split::encode(outgoing.request_id, frame, self.0),
            _ => None,
        }
    }
}

impl Encoder<&Outgoing> for FrameEncoder {
    type Error = CodecError;

    fn encode(&mut self, outgoing: &Outgoing, out: &mut BytesMut) -> Result<(), CodecError> {
        Ok(outgoing.packet.encode(outgoing.request_id, self.0, out)?)
    }
}

/// Reads the frames of one connection, each with its request id. Decoded frames share the read buffer.
#[derive(Debug)]
pub(super) struct FrameDecoder {
    max_bytes: usize,
    /// If `false`, a checksum is still verified when a frame has one.
    requires_checksum: bool,
    parts: Reassembly,
    /// Set while this connection needs a permit for long frames and has none.
    permits: Option<Arc<Semaphore>>,
    /// Held until the connection ends, because the read buffer keeps its capacity.
    permit: Option<OwnedSemaphorePermit>,
    consumed_bytes: usize,
}

impl FrameDecoder {
    /// A decoder for the handshake. It also reads that of release 0.1.0, so that this node can tell it to upgrade.
    pub(super) fn for_handshake() -> FrameDecoder {
        FrameDecoder::with_optional_checksums(HANDSHAKE_MAX_BYTES)
    }

    pub(super) fn with_optional_checksums(max_bytes: usize) -> FrameDecoder {
        FrameDecoder {
            requires_checksum: false,
            ..FrameDecoder::new(max_bytes)
        }
    }

    /// A decoder for this node's frame limit.
    pub(super) fn new(max_bytes: usize) -> FrameDecoder {
        FrameDecoder {
            max_bytes,
            requires_checksum: true,
            parts: Reassembly::default(),
            permits: None,
            permit: None,
            consumed_bytes: 0,
        }
    }

    /// Makes long frames depend on one of these permits.
    pub(super) fn limit_long_frames(&mut self, permits: Arc<Semaphore>) {
        self.permits = Some(permits);
    }

    /// Returns the size of the frames decoded since the last call.
    pub(super) fn take_consumed_bytes(&mut self) -> usize {
        std::mem::take(&mut self.consumed_bytes)
    }

    fn has_checksum(&self, frame: &[u8]) -> bool {
        self.requires_checksum || checksum::is_present(frame)
    }

    /// Removes the next frame from the buffer if all of it has arrived.
    fn split_frame(&self, buffer: &mut BytesMut) -> Result<Option<Bytes>, CodecError> {
        let Some((length, received)) = buffer.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let (len_bytes, max_bytes) = (u32::from_be_bytes(*length) as usize, self.max_bytes);
        // Before the version is known, an excessive length more likely means another protocol, such as TLS.
        if self.requires_checksum || (len_bytes <= max_bytes && checksum::is_present(received)) {
            checksum::verify_length(len_bytes, received)?;
        }
        if len_bytes > max_bytes {
            return Err(CodecError::TooLong { len_bytes, max_bytes });
        }
        if received.len() < len_bytes {
            return Ok(None);
        }
        buffer.advance(LENGTH_BYTES);
        Ok(Some(buffer.split_to(len_bytes).freeze()))
    }

    /// A reassembled frame comes with its `crc`.
    fn parse(&self, mut frame: Bytes, crc: Option<u32>) -> Result<(u64, Packet), CodecError> {
        let (len_bytes, has_checksum) = (frame.len(), self.has_checksum(&frame));
        if has_checksum {
            crc.map_or_else(
                || checksum::verify(&frame),
                |crc| checksum::verify_with(&frame, crc),
            )?;
            frame.advance(checksum::HEADER_BYTES);
        }
        let (request_id, packet) = Packet::decode(frame)?;
        // The additions of version 3 are always sent with a checksum, so corruption has made it unrecognizable.
        if !has_checksum && !matches!(packet, Packet::Frame(_)) {
            return Err(Mismatch.into());
        }
        if len_bytes > READ_BYTES && len_bytes / 2 > packet.size_bytes() {
            return Err(CodecError::Padded(len_bytes));
        }
        Ok((request_id, packet))
    }
}

impl Decoder for FrameDecoder {
    type Item = (u64, Packet);
    type Error = CodecError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Item>, CodecError> {
        while let Some(frame) = self.split_frame(buffer)? {
            self.consumed_bytes += LENGTH_BYTES + frame.len();
            let decoded = self.parse(frame, None)?;
            let (_, Packet::Frame(Frame::Part { data, is_last })) = &decoded else {
                return Ok(Some(decoded));
            };
            // The reassembled frame has its own checksum, which detects missing and reordered parts.
            if let Some(whole) = self.parts.add(data, *is_last, self.max_bytes)? {
                return self.parse(whole, Some(self.parts.crc())).map(Some);
            }
        }
        if buffer.len() + self.parts.len() > SHORT_FRAME_BYTES
            && let Some(permits) = self.permits.take()
        {
            self.permit = Some(permits.try_acquire_owned().map_err(|_| CodecError::NoPermit)?);
        }
        // `FramedRead` reserves only one byte, so a nearly full buffer would be filled by many small reads.
        let read_bytes = READ_BYTES.min(self.max_bytes);
        if buffer.capacity() - buffer.len() < read_bytes / 4 {
            buffer.reserve(read_bytes);
        }
        Ok(None)
    }

    /// A truncated last frame is not an error: the peer's process ended while writing it.
    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Item>, CodecError> {
        self.decode(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parts::Fragments;
    use super::*;
    use crate::raft::{Index, NodeId, Term};
    use crate::wire::member::{Release, Report};
    use crate::wire::packet::Introduction;
    use crate::wire::peer::Hello;

    fn forward(len: usize) -> Packet {
        Frame::Forward {
            term: Term(3),
            command: (0..len).map(|n| n as u8).collect(),
        }
        .into()
    }

    fn encoded(packet: &Packet) -> BytesMut {
        let mut out = BytesMut::new();
        FrameEncoder::new(usize::MAX)
            .encode(&Outgoing::new(7, packet.clone()), &mut out)
            .unwrap();
        out
    }

    fn with_each_bit_flipped(bytes: BytesMut) -> impl Iterator<Item = BytesMut> {
        (0..bytes.len() * 8).map(move |bit| {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            flipped
        })
    }

    #[test]
    fn frames_are_decoded_however_the_stream_is_split() {
        let packets = [forward(3), Frame::Ping.into(), forward(200)];
        let stream = packets.each_ref().map(encoded).concat();
        for size in 1..stream.len() {
            let mut decoder = FrameDecoder::new(4096);
            let (mut buffer, mut decoded) = (BytesMut::new(), Vec::new());
            for chunk in stream.chunks(size) {
                buffer.extend_from_slice(chunk);
                while let Some((7, packet)) = decoder.decode(&mut buffer).unwrap() {
                    decoded.push(packet);
                }
            }
            assert_eq!(decoded, packets, "chunks of {size}");
        }
    }

    #[test]
    fn an_announced_length_is_checked_and_allocates_nothing() {
        let mut buffer = BytesMut::from(&b"\xff\xff\xff\xff...."[..]);
        let limited = FrameDecoder::with_optional_checksums(100).decode(&mut buffer);
        assert!(matches!(limited, Err(CodecError::TooLong { .. })));
        assert_eq!(
            FrameDecoder::with_optional_checksums(usize::MAX)
                .decode_eof(&mut buffer)
                .unwrap(),
            None
        );
        assert!(buffer.capacity() < 2 * READ_BYTES);
    }

    #[test]
    fn any_flipped_bit_is_detected_without_waiting_for_more_bytes() {
        for packet in [
            forward(100),
            Frame::Ping.into(),
            Packet::Report(Report::default()),
        ] {
            for mut bytes in with_each_bit_flipped(encoded(&packet)) {
                let result = FrameDecoder::new(1 << 26).decode(&mut bytes);
                assert!(matches!(result, Err(CodecError::Corrupt(_))), "{result:?}");
            }
        }
    }

    #[test]
    fn a_corrupt_handshake_does_not_pass_for_that_of_an_older_release() {
        let hello = Hello {
            version_min: 1,
            version_max: 3,
            cluster_name: "prod".into(),
            cluster_id: Some([7; 16]),
            node_id: NodeId(1),
            incarnation: 5,
            to_node_id: NodeId(2),
            frame_max_bytes: 4096,
            membership_index: Index(9),
            last_log_term: Term(2),
        };
        let hello = Packet::Greeting(
            Box::new(Frame::Hello(hello)),
            Introduction {
                release: Release::current(),
                origin: Some(7),
            },
        );
        for mut bytes in with_each_bit_flipped(encoded(&hello)) {
            let result = FrameDecoder::for_handshake().decode(&mut bytes);
            assert!(result.is_err(), "{result:?}");
        }
    }

    #[test]
    fn a_short_command_cannot_keep_a_long_frame_alive() {
        // In protobuf, the last occurrence of a field wins.
        let fields = [100_000, 1]
            .map(|len| encoded(&forward(len)).split_off(LENGTH_BYTES + checksum::HEADER_BYTES))
            .concat();
        let frame = [&(fields.len() as u32).to_be_bytes()[..], &fields].concat();
        let result = FrameDecoder::with_optional_checksums(1 << 20).decode(&mut frame[..].into());
        assert!(matches!(result, Err(CodecError::Padded(_))), "{result:?}");
    }

    #[test]
    fn long_frames_of_non_members_share_the_permits() {
        let (permits, frame) = (Arc::new(Semaphore::new(1)), encoded(&forward(600_000)));
        let receive = |len: usize| {
            let mut decoder = FrameDecoder::new(1 << 20);
            decoder.limit_long_frames(Arc::clone(&permits));
            decoder.decode(&mut frame[..len].into()).map(|_| decoder)
        };
        let first = receive(SHORT_FRAME_BYTES + 1).unwrap();
        assert!(matches!(
            receive(SHORT_FRAME_BYTES + 1),
            Err(CodecError::NoPermit)
        ));
        assert!(receive(SHORT_FRAME_BYTES).is_ok());
        drop(first);
        assert!(receive(SHORT_FRAME_BYTES + 1).is_ok());
    }

    #[test]
    fn a_missing_part_is_detected() {
        let packet = forward(600_000);
        let mut pieces = Fragments::new(encoded(&packet).freeze());
        let mut out = BytesMut::new();
        let mut parts: Vec<_> =
            std::iter::from_fn(|| pieces.put_next(&mut out).then(|| out.split())).collect();
        let decode = |parts: &[BytesMut]| FrameDecoder::new(1 << 20).decode(&mut parts.concat()[..].into());
        assert_eq!(decode(&parts).unwrap(), Some((7, packet)));
        parts.remove(1);
        assert!(matches!(decode(&parts), Err(CodecError::Corrupt(_))));
    }
}
