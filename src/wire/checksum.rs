//! Frame checksums.
//!
//! ```text
//! length (4) | 0x7a 0x08 | !length (4) | CRC-32C of the other fields (4) | the other fields
//! ```
//!
//! Numbers are big-endian. The checksum is an ordinary field of the protobuf `Frame`. It comes first so that a
//! receiver can verify a frame without parsing it. It includes the complement of the length, because a corrupt length
//! would otherwise leave the receiver waiting for bytes that never arrive.

/// The size of the checksum field, including its protobuf key and length.
pub(crate) const HEADER_BYTES: usize = 10;

/// The protobuf key, as in `proto/peer.proto`: field 15, length-delimited.
const KEY: u8 = 15 << 3 | 2;

/// A frame was altered between its sender and this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("checksum mismatch: a frame was corrupted in transit; check the network between the two nodes")]
pub(crate) struct Mismatch;

/// The part of the header that depends only on the frame's length.
fn length_check(len_bytes: usize) -> [u8; 6] {
    let [a, b, c, d] = (!(len_bytes as u32)).to_be_bytes();
    [KEY, 8, a, b, c, d]
}

fn header_for(fields: &[u8]) -> [u8; HEADER_BYTES] {
    header_of(fields.len(), crc32c::crc32c(fields))
}

/// The header of a frame whose other fields are in two buffers.
pub(super) fn header_for_parts(first: &[u8], second: &[u8]) -> [u8; HEADER_BYTES] {
    let crc = crc32c::crc32c_append(crc32c::crc32c(first), second);
    header_of(first.len() + second.len(), crc)
}

#[inline]
fn header_of(fields_bytes: usize, crc: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..6].copy_from_slice(&length_check(HEADER_BYTES + fields_bytes));
    header[6..].copy_from_slice(&crc.to_be_bytes());
    header
}

/// Fills in the first [`HEADER_BYTES`] of a frame. Here and below, a frame excludes its length prefix.
pub(super) fn fill(frame: &mut [u8]) {
    if let Some((header, fields)) = frame.split_first_chunk_mut::<HEADER_BYTES>() {
        *header = header_for(fields);
    }
}

/// Whether the frame starts like one with a checksum.
pub(crate) fn is_present(frame: &[u8]) -> bool {
    frame.first() == Some(&KEY)
}

/// The length that the start of a frame announces, if it has a checksum. It is not yet verified.
pub(crate) fn announced_length(received: &[u8]) -> Option<usize> {
    match *received.first_chunk()? {
        [KEY, 8, a, b, c, d] => Some(!u32::from_be_bytes([a, b, c, d]) as usize),
        _ => None,
    }
}

/// Verifies a length prefix against as much of its frame as has arrived.
pub(crate) fn verify_length(len_bytes: usize, received: &[u8]) -> Result<(), Mismatch> {
    match received.first_chunk() {
        Some(check) if *check != length_check(len_bytes) => Err(Mismatch),
        _ => Ok(()),
    }
}

/// Verifies a complete frame.
pub(crate) fn verify(frame: &[u8]) -> Result<(), Mismatch> {
    verify_with(
        frame,
        crc32c::crc32c(frame.get(HEADER_BYTES..).unwrap_or_default()),
    )
}

/// The same, given the CRC of its other fields.
#[inline]
pub(crate) fn verify_with(frame: &[u8], crc: u32) -> Result<(), Mismatch> {
    match frame.split_first_chunk::<HEADER_BYTES>() {
        Some((header, fields)) if *header == header_of(fields.len(), crc) => Ok(()),
        _ => Err(Mismatch),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::proto::peer::Frame;
    use super::*;

    #[test]
    fn the_header_is_protobuf_and_holds_the_standard_crc() {
        let mut frame = *b"..........123456789";
        fill(&mut frame);
        let header = Frame::decode(&frame[..HEADER_BYTES]).unwrap();
        assert_eq!(
            header.checksum[..],
            [0xff, 0xff, 0xff, !19, 0xe3, 0x06, 0x92, 0x83]
        );
        assert_eq!(verify(&frame), Ok(()));
        assert_eq!(announced_length(&frame), Some(frame.len()));
        assert_eq!(announced_length(&frame[HEADER_BYTES..]), None);
    }
}
