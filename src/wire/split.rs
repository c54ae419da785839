//! Encodes a frame that carries one long payload, without copying the payload.
//!
//! The payload is the last field, so the frame is a short head followed by the payload's bytes.

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use super::checksum;
use super::entries::{put_field, put_number};
use super::packet::Framing;
use super::peer::{Frame, append_entries_head};
use crate::raft::{Message, Payload};

/// An encoded frame without its length prefix: `head`, then `payload`.
#[derive(Debug)]
pub(crate) struct Split {
    pub(crate) head: Bytes,
    pub(crate) payload: Bytes,
}

impl Split {
    /// Returns `None` if the frame has no single payload, or is too large for the receiver.
    pub(crate) fn encode(request_id: u64, frame: &Frame, framing: Framing) -> Option<Split> {
        // Field numbers, as in `proto/peer.proto` and `proto/disk.proto`. Messages are built from the inside out.
        let split = match frame {
            Frame::Forward { term, command } => Split::of(command)
                .in_field(1, |out| put_number(2, term.0, out))
                .in_field(6, |out| put_number(1, request_id, out)),
            Frame::ForwardResponse { reply } => Split::of(reply)
                .in_field(1, |_| ())
                .in_field(7, |out| put_number(1, request_id, out)),
            Frame::Raft {
                term,
                message: Message::AppendEntries(append),
            } => {
                let [entry] = append.entries.as_slice() else {
                    return None;
                };
                let Payload::Command(command) = &entry.payload else {
                    return None;
                };
                let put_id = |out: &mut BytesMut| {
                    put_number(1, entry.id.term.0, out);
                    put_number(2, entry.id.index.0, out);
                };
                Split::of(command)
                    .in_field(4, put_id)
                    .in_field(5, |out| append_entries_head(append).encode_raw(out))
                    .in_field(6, |out| put_number(1, term.0, out))
                    .in_field(5, |out| put_number(1, request_id, out))
            }
            _ => return None,
        };
        let header_bytes = if framing.has_checksum {
            checksum::HEADER_BYTES
        } else {
            0
        };
        if header_bytes + split.len() > framing.max_bytes {
            return None;
        }
        Some(if framing.has_checksum {
            split.with_checksum()
        } else {
            split
        })
    }

    pub(crate) fn of(payload: &Bytes) -> Split {
        let (head, payload) = (Bytes::new(), payload.clone());
        Split { head, payload }
    }

    pub(crate) fn len(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    /// Makes this the last field of a message, whose other fields `put_others` writes.
    fn in_field(self, number: u8, put_others: impl FnOnce(&mut BytesMut)) -> Split {
        let mut head = BytesMut::new();
        put_others(&mut head);
        put_field(number, self.len(), &mut head);
        head.extend_from_slice(&self.head);
        Split {
            head: head.freeze(),
            ..self
        }
    }

    fn with_checksum(self) -> Split {
        let header = checksum::header_for_parts(&self.head, &self.payload);
        let head = [&header[..], &self.head].concat().into();
        Split { head, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::super::packet::Packet;
    use super::super::peer::LENGTH_BYTES;
    use super::*;
    use crate::raft::{AppendEntries, Entry, EntryId, Index, Term};

    #[test]
    fn a_split_frame_shares_its_payload_and_decodes_like_a_whole_one() {
        let (payload, term) = (Bytes::from(vec![7; 70_000]), Term(3));
        let id = |index| EntryId {
            term,
            index: Index(index),
        };
        let append = AppendEntries {
            session: 5,
            sequence: 6,
            prev_log: id(8),
            entries: vec![Entry {
                id: id(9),
                payload: Payload::Command(payload.clone()),
            }],
            leader_commit: Index(4),
            read_round: 2,
        };
        for frame in [
            Frame::Forward {
                term,
                command: payload.clone(),
            },
            Frame::ForwardResponse {
                reply: payload.clone(),
            },
            Frame::Raft {
                term,
                message: Message::AppendEntries(append),
            },
        ] {
            for has_checksum in [false, true] {
                let framing = |max_bytes| Framing {
                    max_bytes,
                    has_checksum,
                };
                let (packet, mut whole) = (Packet::Frame(frame.clone()), BytesMut::new());
                packet.encode(300, framing(usize::MAX), &mut whole).unwrap();
                let len = whole.len() - LENGTH_BYTES;
                assert!(Split::encode(300, &frame, framing(len - 1)).is_none());
                let split = Split::encode(300, &frame, framing(len)).unwrap();
                assert_eq!(split.payload.as_ptr(), payload.as_ptr());
                let joined = Bytes::from([split.head, split.payload].concat());
                assert_eq!(checksum::verify(&joined).is_ok(), has_checksum);
                assert_eq!(Packet::decode(joined), Ok((300, packet)));
            }
        }
    }
}
