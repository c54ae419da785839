//! The end mark: a record, outside the segments, of how far the log is known to be durable.
//!
//! A log whose tail was zeroed looks like one that was never written further. The mark tells them apart. It only ever
//! names batches that are already durable, so an outdated or missing mark weakens the check but cannot fail it. It
//! counts batches because their numbers only grow, whereas entry indexes go back when a conflict is truncated.
//!
//! ```text
//! | "raftend\n" | incarnation u64 | next batch u64 | last index u64 | term u64 | vote u64 | crc32c u32 |
//! ```
//!
//! Numbers are little-endian. The record lies within one sector and is overwritten in place.
//!
//! The file's name ends in `.tmp` so that a release that does not maintain it deletes it, and a rollback leaves no
//! stale mark.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use super::segment::{self, Segment};
use crate::raft::{HardState, Index, NodeId, Term};
use crate::storage::datadir;
use crate::storage::error::{Damage, DiskError, END_MARK_NAME, LOST_TAIL};
use crate::storage::fs::{File, Fs, parent_of};

/// The file's name in the log directory. The extension makes release 0.1.0 delete it at start-up. That release does not
/// maintain the mark and may replace the log, so a mark that survived a rollback could describe a different log.
pub(crate) const NAME: &str = END_MARK_NAME;

const MAGIC: &[u8; 8] = b"raftend\n";
const RECORD_BYTES: usize = 52;

/// The end of the log at some moment when all of it was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndMark {
    pub(crate) incarnation: u64,
    pub(crate) next_batch: u64,
    pub(crate) last_index: Index,
    /// Lets a node that lost its tail remember the term and vote that were in it.
    pub(crate) hard_state: HardState,
}

impl EndMark {
    /// Reads the mark of the log in `dir`. Returns `None` if it is missing, invalid or from another data directory.
    pub(crate) fn read<F: Fs>(fs: &F, dir: &Path, incarnation: u64) -> Result<Option<EndMark>, DiskError> {
        let path = dir.join(NAME);
        let mut record = [0; RECORD_BYTES];
        match fs.open(&path).and_then(|file| file.read_at(&mut record, 0)) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                return Ok(None);
            }
            read => read.map_err(DiskError::with("read", &path))?,
        }
        let mark = EndMark::decode(&record).filter(|mark| mark.incarnation == incarnation);
        if mark.is_none() {
            tracing::warn!(file = %path.display(), "ignoring an invalid end mark; cannot verify where the log ends");
        }
        Ok(mark)
    }

    /// Fails if a log that ends in `segment`, before batch `next_batch`, is shorter than the mark says.
    pub(crate) fn check<F: File>(
        &self,
        segment: &Segment<F>,
        next_batch: u64,
        last: Index,
    ) -> Result<(), Damage> {
        if next_batch >= self.next_batch {
            return Ok(());
        }
        let found = format!(
            "{LOST_TAIL} at entry {last} (batch {}), but was durable up to entry {} (batch {})",
            next_batch.saturating_sub(1),
            self.last_index,
            self.next_batch - 1,
        );
        Err(Damage::new(&segment.path, segment::offset(segment.next), found))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut record = MAGIC.to_vec();
        record.put_u64_le(self.incarnation);
        record.put_u64_le(self.next_batch);
        record.put_u64_le(self.last_index.0);
        record.put_u64_le(self.hard_state.term.0);
        record.put_u64_le(self.hard_state.vote.map_or(0, |id| id.0));
        record.put_u32_le(crc32c::crc32c(&record));
        record
    }

    fn decode(record: &[u8; RECORD_BYTES]) -> Option<EndMark> {
        let (checked, crc) = record.split_last_chunk()?;
        let mut fields = checked.strip_prefix(MAGIC)?;
        (u32::from_le_bytes(*crc) == crc32c::crc32c(checked)).then(|| EndMark {
            incarnation: fields.get_u64_le(),
            next_batch: fields.get_u64_le(),
            last_index: Index(fields.get_u64_le()),
            hard_state: HardState {
                term: Term(fields.get_u64_le()),
                vote: Some(NodeId(fields.get_u64_le())).filter(|id| id.0 != 0),
            },
        })
    }
}

/// Writes a mark. The file is opened, or created, on first use.
pub(crate) struct MarkWriter<F: Fs> {
    path: PathBuf,
    file: Option<F::File>,
}

impl<F: Fs> MarkWriter<F> {
    pub(crate) fn new(path: PathBuf) -> MarkWriter<F> {
        MarkWriter { path, file: None }
    }

    /// The mark's path, if that no longer names the open file.
    pub(crate) fn lost_file(&self) -> Option<PathBuf> {
        (!self.file.as_ref()?.is_at(&self.path)).then(|| self.path.clone())
    }

    /// Makes the next write open the file again.
    pub(crate) fn close(&mut self) {
        self.file = None;
    }

    pub(crate) fn write(&mut self, fs: &F, record: &[u8], sync: bool) -> Result<(), DiskError> {
        let file = match &mut self.file {
            Some(file) => file,
            closed => {
                closed.insert(open_or_create(fs, &self.path).map_err(DiskError::with("open", &self.path))?)
            }
        };
        file.write_at(record, 0)
            .map_err(DiskError::with("write", &self.path))?;
        datadir::sync(file, &self.path, sync)
    }
}

fn open_or_create<F: Fs>(fs: &F, path: &Path) -> io::Result<F::File> {
    let file = match fs.open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => fs.create(path),
        opened => opened,
    }?;
    fs.sync_dir(parent_of(path))?;
    Ok(file)
}
