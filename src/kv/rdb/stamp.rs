//! The properties that say which cluster has written a file, at which revision, and for which server.
//!
//! ```text
//! after the header 0xfa │ "raftline-target" │ the RDB version of the volume's last Redis, in 4 digits; 0 if unknown
//! end of a file    0xfa │ "raftline-origin" │ cluster ID ":" revision, in 32 and 16 hex digits │ 0xff │ CRC-64
//! ```
//!
//! Redis ignores a property that it does not know. The origin is last and has a fixed size, so a reader needs no pass
//! over the file, and does not find it once Redis has appended a command. The target is still there then. The header
//! cannot replace it, because its version may only reflect the data.

use super::{opcode, put_string};
use crate::kv::Store;

const NAME: &[u8] = b"raftline-origin";
const TARGET_NAME: &[u8] = b"raftline-target";
const HEADER_BYTES: usize = 9;
const VALUE_BYTES: usize = 32 + 1 + 16;
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub cluster_id: [u8; 16],
    pub revision: u64,
}

impl Stamp {
    /// From the start of the property to the end of the file.
    pub(crate) const TAIL_BYTES: usize = 3 + NAME.len() + VALUE_BYTES + 1 + CHECKSUM_BYTES;

    pub(crate) fn of(store: &Store) -> Option<Stamp> {
        Some(Stamp {
            cluster_id: store.cluster_id()?,
            revision: store.applied(),
        })
    }

    pub(crate) fn from_tail(tail: &[u8; Stamp::TAIL_BYTES]) -> Option<Stamp> {
        let value = tail.get(3 + NAME.len()..)?.get(..VALUE_BYTES)?;
        let (id, revision) = str::from_utf8(value).ok()?.split_once(':')?;
        let stamp = Stamp {
            cluster_id: u128::from_str_radix(id, 16).ok()?.to_be_bytes(),
            revision: u64::from_str_radix(revision, 16).ok()?,
        };
        let mut expected = Vec::new();
        put_end(&mut expected, Some(stamp));
        tail.starts_with(&expected).then_some(stamp)
    }
}

/// Writes what follows the header of a save.
pub(super) fn put_target(out: &mut Vec<u8>, version: Option<u16>) {
    out.push(opcode::PROPERTY);
    put_string(out, TARGET_NAME);
    put_string(out, format!("{:04}", version.unwrap_or(0)).as_bytes());
}

/// The target of the save that starts with these bytes. The outer `None` is for any other file.
pub(crate) fn file_target(head: &[u8]) -> Option<Option<u16>> {
    let property = head.get(HEADER_BYTES..)?;
    let digits = property.get(3 + TARGET_NAME.len()..)?.get(..4)?;
    let version = Some(str::from_utf8(digits).ok()?.parse().ok()?).filter(|version| *version > 0);
    let mut expected = Vec::new();
    put_target(&mut expected, version);
    property.starts_with(&expected).then_some(version)
}

/// Writes what lies between a file's data and its checksum.
pub(crate) fn put_end(out: &mut Vec<u8>, stamp: Option<Stamp>) {
    if let Some(Stamp { cluster_id, revision }) = stamp {
        let value = format!("{:032x}:{revision:016x}", u128::from_be_bytes(cluster_id));
        out.push(opcode::PROPERTY);
        put_string(out, NAME);
        put_string(out, value.as_bytes());
    }
    out.push(opcode::END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_file_has_a_stamp() {
        let (cluster_id, revision) = (7_u128.to_be_bytes(), u64::MAX);
        let (stamp, mut file) = (Some(Stamp { cluster_id, revision }), Vec::new());
        put_end(&mut file, stamp);
        file.extend([0; CHECKSUM_BYTES]);
        assert_eq!(Stamp::from_tail(file.last_chunk().unwrap()), stamp);
        file.extend(b"\r\n");
        assert_eq!(Stamp::from_tail(file.last_chunk().unwrap()), None);
    }
}
