//! The applied mark: an entry that is known to be committed, and that the running node no longer kept in memory.
//!
//! A restart applies the log up to it while reading, and so keeps no more entries in memory than that node did. A
//! committed entry stays committed, so an outdated or missing mark only costs memory.
//!
//! ```text
//! | "raftapp\n" | incarnation u64 | index u64 | term u64 | crc32c u32 |
//! ```
//!
//! Numbers are little-endian. The record lies within one sector and is overwritten in place.
//!
//! The commit mark has the same format. It names a recent committed entry, for readers of the history, and so that a
//! restarted node notices a leader that contradicts it.

use std::path::Path;

use bytes::{Buf, BufMut};

use crate::raft::{EntryId, Index, Term};
use crate::storage::fs::{File, Fs};

/// The file's name in the log directory. The extension makes releases that do not know the mark delete it at startup.
pub(crate) const NAME: &str = "applied-mark.tmp";

/// The name of the commit mark, with the same extension.
pub(crate) const COMMIT_NAME: &str = "commit-mark.tmp";

const MAGIC: &[u8; 8] = b"raftapp\n";
const RECORD_BYTES: usize = 36;

/// Reads a mark. Returns `None` if it is missing, unreadable or from another data directory.
pub(crate) fn read<F: Fs>(fs: &F, path: &Path, incarnation: u64) -> Option<EntryId> {
    let mut record = [0; RECORD_BYTES];
    fs.open(path).ok()?.read_at(&mut record, 0).ok()?;
    let mut fields = record.get(MAGIC.len() + size_of::<u64>()..)?;
    let id = EntryId {
        index: Index(fields.get_u64_le()),
        term: Term(fields.get_u64_le()),
    };
    (encode(incarnation, id) == record).then_some(id)
}

pub(crate) fn encode(incarnation: u64, id: EntryId) -> Vec<u8> {
    let mut record = MAGIC.to_vec();
    record.put_u64_le(incarnation);
    record.put_u64_le(id.index.0);
    record.put_u64_le(id.term.0);
    record.put_u32_le(crc32c::crc32c(&record));
    record
}
