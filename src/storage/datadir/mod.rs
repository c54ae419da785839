//! What the log and the snapshots share: the layout of the data directory, its identity and its reserved space.

pub(super) mod ballast;
pub(super) mod flag;
pub(super) mod identity;
pub(super) mod join_record;
pub(super) mod origin;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::error::{DiskError, OpenError};
use super::fs::{File, Fs};

pub(super) const LOCK_NAME: &str = "lock";
pub(super) const LOG_DIR_NAME: &str = "log";
pub(super) const SNAPSHOTS_DIR_NAME: &str = "snapshots";
pub(super) const HISTORY_DIR_NAME: &str = "history";
/// In the log's directory: see `storage::volatile`.
pub(super) const VOLATILE_NAME: &str = "volatile.tmp";
/// In the log's directory: see `storage::blank`.
pub(super) const BLANK_NAME: &str = "blank.tmp";
/// The files of a node that runs as `redis-server`. Higher layers read and write them.
pub(crate) const REDIS_EVICTION_NAME: &str = "redis-eviction";
pub(crate) const REDIS_RECORD_NAME: &str = "redis-record";

/// The disk format version, in every segment header and in the identity file.
pub(super) const VERSION: u32 = 3;

/// The oldest readable version.
pub(super) const VERSION_MIN: u32 = 1;

/// Whether writes are synced. The threads that write to one directory share it, so that it can be turned on for all.
#[derive(Clone, Debug)]
pub(super) struct Fsync(Arc<AtomicBool>);

impl Fsync {
    pub(super) fn new(is_on: bool) -> Fsync {
        Fsync(Arc::new(is_on.into()))
    }

    pub(super) fn is_on(&self) -> bool {
        self.0.load(SeqCst)
    }

    pub(super) fn turn_on(&self) {
        self.0.store(true, SeqCst);
    }

    pub(super) fn turn_off(&self) {
        self.0.store(false, SeqCst);
    }
}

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

/// Creates a directory and its parents, durably.
pub(super) fn create_dir<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    fs.create_dir_all(dir).map_err(DiskError::with("create", dir))
}

/// Takes the lock of a data directory.
pub(super) fn lock<F: Fs>(fs: &F, dir: &Path) -> Result<Arc<F::Lock>, OpenError> {
    let path = dir.join(LOCK_NAME);
    let lock = fs.lock(&path).map_err(DiskError::with("lock", &path))?;
    Ok(Arc::new(
        lock.ok_or_else(|| OpenError::Locked { dir: dir.into() })?,
    ))
}

/// Removes the files whose names match. Does not sync the directory.
pub(super) fn remove_files<F: Fs>(fs: &F, dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), DiskError> {
    for name in list(fs, dir)?.iter().filter(|name| which(name)) {
        let path = dir.join(name);
        fs.remove(&path).map_err(DiskError::with("remove", &path))?;
    }
    Ok(())
}

/// Whether the file can be opened and has this length.
pub(super) fn has_size<F: Fs>(fs: &F, path: &Path, size_bytes: u64) -> bool {
    let size = fs.open(path).and_then(|file| file.size_bytes());
    size.is_ok_and(|size| size == size_bytes)
}

/// Whether `bytes` are free. Trying to write without them would needlessly fill a shared disk.
pub(super) fn has_space<F: Fs>(fs: &F, dir: &Path, bytes: u64) -> bool {
    fs.free_space_bytes(dir).is_ok_and(|free| free >= bytes)
}
