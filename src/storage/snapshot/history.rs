//! Feed history files: `feed-<index>.history` in the data directory belongs to the snapshot at that index.
//!
//! They use the snapshot container, so they are compressed, checksummed and renamed into place. Recovery does not
//! depend on them, and release 0.1.0 ignores them.

use std::io;
use std::path::{Path, PathBuf};

use super::{CHUNK_MAX_BYTES, SnapshotReader, Snapshots};
use crate::raft::{Index, SnapshotHeader};
use crate::storage::Options;
use crate::storage::error::{Damage, DiskError, OpenError};
use crate::storage::fs::Fs;

const TEMPORARY_NAME: &str = "feed-history.tmp";

/// The history files of one data directory. The caller must hold the directory's lock.
#[derive(Clone, Debug)]
pub(crate) struct HistoryFiles<F> {
    fs: F,
    dir: PathBuf,
    fsync: bool,
}

impl<F: Fs> HistoryFiles<F> {
    pub(crate) fn new(fs: F, options: &Options) -> HistoryFiles<F> {
        HistoryFiles {
            fs,
            dir: options.dir.clone(),
            fsync: options.fsync,
        }
    }

    pub(crate) fn free_space_bytes(&self) -> Result<u64, DiskError> {
        let free = self.fs.free_space_bytes(&self.dir);
        free.map_err(DiskError::with("measure the free space of", &self.dir))
    }

    /// Durably writes the file for a snapshot. A failure leaves no partial file.
    pub(crate) fn write(
        &self,
        header: &SnapshotHeader,
        content: impl Iterator<Item = Vec<u8>>,
    ) -> Result<(), DiskError> {
        let temporary = self.dir.join(TEMPORARY_NAME);
        let file = self
            .fs
            .create(&temporary)
            .map_err(DiskError::with("create", &temporary))?;
        let container = Snapshots::new(self.fs.clone(), self.dir.clone(), self.fsync, None);
        let mut writer = container.begin_in(file, temporary, header);
        for part in content {
            part.chunks(CHUNK_MAX_BYTES)
                .try_for_each(|chunk| writer.write_chunk(chunk))?;
        }
        writer.commit_as(&path(&self.dir, header.last.index)).map(drop)
    }

    /// Reads and verifies the file for the snapshot at `index`. Returns `None` if there is no such file.
    pub(crate) fn read(&self, index: Index, max_bytes: usize) -> Result<Option<Vec<u8>>, OpenError> {
        let path = path(&self.dir, index);
        if self
            .fs
            .open(&path)
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            return Ok(None);
        }
        let mut reader = SnapshotReader::open_file(&self.fs, path.clone())?;
        let mut content = Vec::new();
        while let Some(chunk) = reader.next_chunk()? {
            if content.len() + chunk.len() > max_bytes {
                return Err(Damage::new(&path, 0, "the file is too large for a feed history").into());
            }
            content.extend_from_slice(&chunk);
        }
        Ok(Some(content))
    }

    /// Removes all history files, including an unfinished one, except the file for the snapshot at `keep`.
    pub(crate) fn remove_except(&self, keep: Option<Index>) -> Result<(), DiskError> {
        for name in self
            .fs
            .list(&self.dir)
            .map_err(DiskError::with("list", &self.dir))?
        {
            if name == TEMPORARY_NAME || parse(&name).is_some_and(|index| Some(index) != keep) {
                let path = self.dir.join(name);
                self.fs.remove(&path).map_err(DiskError::with("remove", &path))?;
            }
        }
        Ok(())
    }
}

fn path(dir: &Path, index: Index) -> PathBuf {
    dir.join(format!("feed-{:020}.history", index.0))
}

fn parse(name: &str) -> Option<Index> {
    let digits = name.strip_prefix("feed-")?.strip_suffix(".history")?;
    digits.parse().ok().map(Index)
}
