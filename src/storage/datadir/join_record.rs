//! The file in which a node that started empty with `cluster.auto_join` records how it became a member.
//!
//! It holds little-endian 64-bit numbers (the incarnation, the flags and the founders), followed by their crc32c. It
//! is replaced atomically.

use std::io;
use std::path::Path;

use crate::storage::error::DiskError;
use crate::storage::fs::{File, Fs, durable_replace};

const NAME: &str = "auto-join";
const TEMPORARY_NAME: &str = "auto-join.tmp";
const SIZE_MAX_BYTES: u64 = 4096;
const IS_MEMBER: u64 = 1;
const HAS_SEEN_CLUSTER: u64 = 2;

/// How far a data directory has come in founding or joining a cluster. Public for the simulator only.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinRecord {
    /// The directory that this describes. A restore creates another in the same place.
    pub(crate) incarnation: u64,
    /// A committed membership has had this incarnation, so the node never asks to join again.
    pub(crate) is_member: bool,
    /// Another node has named a cluster id, so this directory never founds a cluster.
    pub(crate) has_seen_cluster: bool,
    /// The incarnations of the initial members, by id, if this node is one of these founders.
    pub(crate) founders: Vec<u64>,
}

impl JoinRecord {
    /// Returns `None` if the file is missing or corrupt. A node with data then neither founds nor joins a cluster.
    pub(crate) fn read(fs: &impl Fs, dir: &Path) -> Result<Option<JoinRecord>, DiskError> {
        let path = dir.join(NAME);
        let read = fs.open(&path).and_then(|file| {
            let mut bytes = vec![0; file.size_bytes()?.min(SIZE_MAX_BYTES) as usize];
            file.read_at(&mut bytes, 0).map(|()| bytes)
        });
        let record = match read {
            Ok(bytes) => JoinRecord::decode(&bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DiskError::with("read", &path)(error)),
        };
        if record.is_none() {
            tracing::warn!(file = %path.display(), "the file is corrupt and is ignored; check the disk");
        }
        Ok(record)
    }

    /// Replaces the file durably.
    pub(crate) fn write(&self, fs: &impl Fs, dir: &Path) -> Result<(), DiskError> {
        let (temporary, path) = (dir.join(TEMPORARY_NAME), dir.join(NAME));
        durable_replace(fs, &temporary, &path, &self.encode()).map_err(DiskError::with("write", &path))
    }

    fn encode(&self) -> Vec<u8> {
        let flags =
            u64::from(self.is_member) * IS_MEMBER + u64::from(self.has_seen_cluster) * HAS_SEEN_CLUSTER;
        let head = [self.incarnation, flags];
        let numbers = head.iter().chain(&self.founders);
        let mut bytes: Vec<u8> = numbers.flat_map(|number| number.to_le_bytes()).collect();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<JoinRecord> {
        let (body, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let mut numbers = body.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let (incarnation, flags) = (numbers.next()?, numbers.next()?);
        Some(JoinRecord {
            incarnation,
            is_member: flags & IS_MEMBER != 0,
            has_seen_cluster: flags & HAS_SEEN_CLUSTER != 0,
            founders: numbers.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::fs::SimFs;

    #[test]
    fn the_record_is_replaced_and_corruption_is_detected() {
        let (fs, dir) = (SimFs::new(), Path::new("data"));
        fs.create_dir_all(dir).unwrap();
        assert_eq!(JoinRecord::read(&fs, dir).unwrap(), None);
        let founder = JoinRecord {
            incarnation: 22,
            is_member: true,
            has_seen_cluster: false,
            founders: vec![11, 22, 33],
        };
        let waiting = JoinRecord {
            has_seen_cluster: true,
            ..JoinRecord::default()
        };
        for record in [founder, waiting] {
            record.write(&fs, dir).unwrap();
            assert_eq!(JoinRecord::read(&fs, dir).unwrap(), Some(record));
        }
        fs.open(&dir.join(NAME)).unwrap().write_at(&[1], 8).unwrap();
        assert_eq!(JoinRecord::read(&fs, dir).unwrap(), None);
    }
}
