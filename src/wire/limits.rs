//! Limits on the repeated fields of a peer frame, checked before it is decoded.
//!
//! prost builds every element of a repeated field, and two bytes on the wire can become more than a hundred in memory.
//! With these limits, decoding takes at most 32 MiB plus a copy of the frame's strings.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The maximum number of entries in a frame. A leader sends at most 256 KiB or one entry, and counts at least 32 bytes
/// for each.
const ENTRIES_MAX: usize = 16_384;

/// The maximum number of servers and node ids in all memberships of a frame. A leader counts at least 32 bytes for a
/// server, whose id is in at most two lists.
const MEMBERS_MAX: usize = 32_768;

/// A frame up to this size cannot exceed a limit: an entry takes at least two bytes, and an id one.
const UNCHECKED_BYTES: usize = 32_768;

/// The maximum size of an encoded profile, which bounds its list of founders. A real one takes under 4 KiB.
pub(super) const PROFILE_MAX_BYTES: usize = 65_536;

/// Why a frame is not decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("more than {ENTRIES_MAX} entries in one message")]
    Entries,
    #[error("more than {MEMBERS_MAX} servers and node ids in one message")]
    Members,
    /// This cannot be left to prost, which decodes a field before noticing that it overruns its parent message.
    #[error("invalid or truncated protobuf field")]
    Syntax,
}

/// The messages that contain repeated fields, directly or indirectly.
#[derive(Clone, Copy)]
enum Message {
    Frame,
    Raft,
    AppendEntries,
    Entry,
    InstallSnapshot,
    SnapshotHeader,
    Membership,
}

#[derive(Default)]
struct Counts {
    entries: usize,
    members: usize,
}

/// Checks a frame without allocating.
#[inline]
pub(super) fn check(frame: &[u8]) -> Result<(), Violation> {
    if frame.len() <= UNCHECKED_BYTES {
        return Ok(());
    }
    Counts::default().scan(Message::Frame, frame)
}

impl Counts {
    fn scan(&mut self, message: Message, mut bytes: &[u8]) -> Result<(), Violation> {
        while !bytes.is_empty() {
            let (number, field) = next_field(&mut bytes).ok_or(Violation::Syntax)?;
            // Field numbers as in `proto/peer.proto` and `proto/disk.proto`.
            match (message, number) {
                (Message::Frame, 5) => self.scan(Message::Raft, field)?,
                (Message::Raft, 6) => self.scan(Message::AppendEntries, field)?,
                (Message::Raft, 13) => self.scan(Message::InstallSnapshot, field)?,
                (Message::AppendEntries, 5) => {
                    self.entries += 1;
                    if self.entries > ENTRIES_MAX {
                        return Err(Violation::Entries);
                    }
                    self.scan(Message::Entry, field)?;
                }
                (Message::InstallSnapshot, 2) => self.scan(Message::SnapshotHeader, field)?,
                (Message::Entry, 5) | (Message::SnapshotHeader, 3) => {
                    self.scan(Message::Membership, field)?
                }
                // One id, or a packed list in which each id ends with a byte below 0x80.
                (Message::Membership, 1..=3) => {
                    self.add_members(field.iter().filter(|byte| **byte < 0x80).count().max(1))?
                }
                (Message::Membership, 4) => self.add_members(1)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn add_members(&mut self, count: usize) -> Result<(), Violation> {
        self.members += count;
        if self.members > MEMBERS_MAX {
            return Err(Violation::Members);
        }
        Ok(())
    }
}

/// Consumes a field. Returns its number and its contents, which are empty unless it is length-delimited.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(bytes).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?;
        return Some((number, &[]));
    }
    let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    Some((number, bytes.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::super::entries::put_field;
    use super::*;

    /// Wraps `inner` in fields with these numbers, outermost first.
    fn nested(path: &[u8], inner: &[u8]) -> Vec<u8> {
        path.iter().rfold(inner.to_vec(), |inner, number| {
            let mut head = BytesMut::new();
            put_field(*number, inner.len(), &mut head);
            [&head[..], &inner].concat()
        })
    }

    #[test]
    fn every_list_of_a_membership_is_limited_in_entries_and_snapshot_headers() {
        for (count, expected) in [(MEMBERS_MAX, Ok(())), (MEMBERS_MAX + 1, Err(Violation::Members))] {
            let servers = nested(&[4], &[]).repeat(count);
            let packed = (1..=3).map(|number| nested(&[number], &vec![1; count]));
            let unpacked = (1..=3).map(|number| [number << 3, 1].repeat(count));
            for membership in packed.chain(unpacked).chain([servers]) {
                assert_eq!(check(&nested(&[5, 6, 5, 5], &membership)), expected);
                assert_eq!(check(&nested(&[5, 13, 2, 3], &membership)), expected);
            }
        }
    }

    #[test]
    fn the_limit_covers_all_memberships_of_a_frame() {
        let part = nested(&[5, 6, 5, 5, 1], &[1; 100]);
        assert_eq!(check(&part.repeat(1000)), Err(Violation::Members));
    }

    #[test]
    fn a_list_cannot_hide_beyond_the_end_of_its_parent() {
        let membership = nested(&[5, 1], &vec![1; 100_000]);
        let (head, rest) = membership.split_at(4);
        let frame = nested(&[5, 6], &[&nested(&[5], head), rest].concat());
        assert_eq!(check(&frame), Err(Violation::Syntax));
    }

    /// A new repeated field needs a limit in this file.
    #[test]
    fn the_schema_has_no_other_repeated_fields() {
        let schema = concat!(
            include_str!("../../proto/peer.proto"),
            include_str!("../../proto/disk.proto")
        );
        let fields = schema
            .lines()
            .filter_map(|line| line.trim().strip_prefix("repeated "));
        let names: Vec<_> = fields.filter_map(|field| field.split(' ').nth(1)).collect();
        // The size limits in `shards` bound `others` and `members`.
        assert_eq!(
            names,
            [
                "entries", "founders", "others", "members", "voters", "outgoing", "learners", "servers"
            ]
        );
    }
}
