//! The flag of commits in memory: an empty file that exists while the log may lack entries that the node has vouched
//! for. It lies beside the identity, so it outlasts a quarantine of the log.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::{ballast, sync_dir};
use crate::storage::error::DiskError;
use crate::storage::fs::{File, Fs};

pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join("commits-in-memory")
}

/// A file that cannot be opened counts as set.
pub(crate) fn is_set<F: Fs>(fs: &F, dir: &Path) -> bool {
    fs.exists(&path(dir))
}

/// Sets or clears the flag durably. Idempotent.
pub(crate) fn write<F: Fs>(fs: &F, dir: &Path, is_set: bool) -> Result<(), DiskError> {
    let path = path(dir);
    if is_set {
        let create = || {
            let file = fs.open(&path).or_else(|_| fs.create(&path));
            file.map_err(DiskError::with("create", &path))
        };
        let mut file = ballast::spend_on(fs, dir, create).map_err(DiskError::retryable_if_full)?;
        file.sync_data().map_err(DiskError::with("sync", &path))?;
    } else if let Err(error) = fs.remove(&path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(DiskError::with("remove", &path)(error));
    }
    sync_dir(fs, dir, true)
}
