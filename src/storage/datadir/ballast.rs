//! The ballast: a file of zeroes that is deleted when a small, essential write finds the disk full.
//!
//! Freeing space takes space: the log can only be dropped after a snapshot is written. The ballast pays for the
//! snapshot of an emptied store, for the identity file and for the first segment of a rebuilt log.

use std::path::Path;

use super::{has_size, has_space};
use crate::storage::error::DiskError;
use crate::storage::fs::{File, Fs};

const NAME: &str = "ballast";
const SIZE_BYTES: u64 = 320 * 1024;

/// Creates the ballast in a data directory, unless it exists or would take space that it has just released.
pub(crate) fn ensure<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    let path = dir.join(NAME);
    if has_size(fs, &path, SIZE_BYTES) || !has_space(fs, dir, 4 * SIZE_BYTES) {
        return Ok(());
    }
    let file = fs.open(&path).or_else(|_| fs.create(&path));
    // Not synced: a file that a power failure cuts short is completed after the restart.
    file.and_then(|mut file| file.write_at(&vec![0; SIZE_BYTES as usize], 0))
        .map_err(DiskError::with("write", &path))
}

/// Runs `write`. If the disk is full, deletes the ballast of the data directory `dir` and runs it once more.
pub(crate) fn spend_on<F: Fs, T>(
    fs: &F,
    dir: &Path,
    mut write: impl FnMut() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    match write() {
        Err(error) if error.is_full() && fs.remove(&dir.join(NAME)).is_ok() => write(),
        done => done,
    }
}
