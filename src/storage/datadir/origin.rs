//! The origin mark, which tells a copy of a running node's directory from the original.
//!
//! It exists while a node runs as the only member, and holds the time at which the log's directory was created, or else
//! its inode number. Tools that copy files preserve neither. The mark is not synced: without it, recovery is only
//! stricter. Its name ends in `.tmp`, so each recovery deletes it.

use std::io;
use std::path::{Path, PathBuf};

use super::LOG_DIR_NAME;
use crate::storage::error::DiskError;
use crate::storage::fs::{File, Fs};

fn path(dir: &Path) -> PathBuf {
    dir.join(LOG_DIR_NAME).join("running.tmp")
}

/// Marks the data directory `dir`, unless it has a mark.
pub(crate) fn write<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    let path = path(dir);
    let Some(birth) = fs.birth(&dir.join(LOG_DIR_NAME)).filter(|_| !fs.exists(&path)) else {
        return Ok(());
    };
    let written = fs
        .create(&path)
        .and_then(|mut file| file.write_at(&birth.to_le_bytes(), 0));
    written.map_err(DiskError::with("write", &path))
}

pub(crate) fn remove<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    let path = path(dir);
    match fs.remove(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(DiskError::with("remove", &path)),
    }
}

/// Whether `dir` is a copy of a directory whose node had not stopped.
pub(crate) fn is_copy<F: Fs>(fs: &F, dir: &Path) -> bool {
    let mut record = [0; size_of::<u128>()];
    let is_read = fs
        .open(&path(dir))
        .and_then(|file| file.read_at(&mut record, 0))
        .is_ok();
    // A power failure can leave zeroes.
    let marked = Some(u128::from_le_bytes(record)).filter(|marked| is_read && *marked != 0);
    marked.is_some_and(|marked| {
        fs.birth(&dir.join(LOG_DIR_NAME))
            .is_some_and(|birth| birth != marked)
    })
}
