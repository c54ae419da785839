//! What the log and the snapshots share: the layout of the data directory, its identity and its reserved space.

pub(super) mod ballast;
pub(super) mod identity;

use std::io;
use std::path::Path;

use super::error::DiskError;
use super::fs::{File, Fs};

pub(super) const LOCK_NAME: &str = "lock";
pub(super) const LOG_DIR_NAME: &str = "log";
pub(super) const SNAPSHOTS_DIR_NAME: &str = "snapshots";

/// The disk format version, in every segment header and in the identity file.
pub(super) const VERSION: u32 = 3;

/// The oldest readable version.
pub(super) const VERSION_MIN: u32 = 1;

/// Makes what was written durable, unless the node runs without fsync.
pub(super) fn sync<F: File>(file: &mut F, path: &Path, fsync: bool) -> Result<(), DiskError> {
    if fsync {
        file.sync_data().map_err(DiskError::with("sync", path))?;
    }
    Ok(())
}

/// Like [`sync`], for directory entries.
pub(super) fn sync_dir<F: Fs>(fs: &F, dir: &Path, fsync: bool) -> Result<(), DiskError> {
    if fsync {
        fs.sync_dir(dir).map_err(DiskError::with("sync", dir))?;
    }
    Ok(())
}

pub(super) fn list<F: Fs>(fs: &F, dir: &Path) -> Result<Vec<String>, DiskError> {
    match fs.list(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other.map_err(DiskError::with("list", dir)),
    }
}
