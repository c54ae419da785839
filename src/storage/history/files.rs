//! The files that a [`HistoryReader`](super::reader::HistoryReader) on another machine may list and read.
//!
//! A file has only a name, and each read looks it up again. So a read follows a file that moves to the history, fails
//! for one that was removed or recycled, and keeps no disk space in use. A name never becomes a path unless it parses.

use std::io;
use std::path::{Path, PathBuf};

use super::DIR_NAME;
use crate::storage::datadir::{LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, identity};
use crate::storage::fs::{File, FrozenFs, Fs};
use crate::storage::recovery::is_data_file;
use crate::storage::snapshot;
use crate::storage::wal::applied_mark;
use crate::storage::wal::segment::Name;

/// The most that one read returns.
pub(crate) const PART_MAX_BYTES: usize = 64 << 10;

fn is_mark(name: &str) -> bool {
    [applied_mark::NAME, applied_mark::COMMIT_NAME].contains(&name)
}

/// The segments and snapshots in a subdirectory of the data directory.
pub(crate) fn list(dir: &Path, subdirectory: &str) -> io::Result<Vec<String>> {
    if ![LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, DIR_NAME].contains(&subdirectory) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut names = FrozenFs.list(&dir.join(subdirectory))?;
    names.retain(|name| is_data_file(name));
    Ok(names)
}

/// Where the file may be, in the order in which it moves.
fn places(dir: &Path, name: &str) -> Vec<PathBuf> {
    if let Some(Name::Segment(id)) = Name::parse(name) {
        let place = |subdirectory| Name::segment(&dir.join(subdirectory), id);
        vec![place(LOG_DIR_NAME), place(DIR_NAME)]
    } else if let Some(last) = snapshot::parse(name) {
        let place = |subdirectory| snapshot::path(&dir.join(subdirectory), last);
        vec![place(SNAPSHOTS_DIR_NAME), place(DIR_NAME)]
    } else if is_mark(name) {
        vec![dir.join(LOG_DIR_NAME).join(name)]
    } else if name == identity::NAME {
        vec![dir.join(name)]
    } else {
        Vec::new()
    }
}

/// Returns the size of a file, and up to `length` bytes from `offset` on.
pub(crate) fn read(dir: &Path, name: &str, offset: u64, length: usize) -> io::Result<(u64, Vec<u8>)> {
    for path in places(dir, name) {
        let file = match FrozenFs.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let size_bytes = file.size_bytes()?;
        let length = size_bytes.saturating_sub(offset).min(length as u64);
        let mut part = vec![0; (length as usize).min(PART_MAX_BYTES)];
        file.read_at(&mut part, offset.min(size_bytes))?;
        return Ok((size_bytes, part));
    }
    Err(io::ErrorKind::NotFound.into())
}
