//! A volatile data directory has never synced a write, so nothing in it was promised to survive a power failure.
//!
//! An empty file marks it. Opening the directory with `fsync` removes the mark for good. So do
//! [`Storage::start_syncing`], and any start of a release that does not know the mark, because its name ends in
//! `.tmp`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::datadir::{
    BLANK_NAME, LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, VOLATILE_NAME, create_dir, sync, sync_dir,
};
use super::fs::{File, Fs, RealFs};
use super::{DiskError, Identity, OpenError, PersistError, Storage, has_node_data, open_frozen};

fn path(dir: &Path) -> PathBuf {
    dir.join(LOG_DIR_NAME).join(VOLATILE_NAME)
}

pub(crate) fn is_marked(dir: &Path) -> bool {
    path(dir).exists()
}

/// Durably marks a directory that no node has opened yet. Does nothing to any other.
pub(crate) fn mark_if_new(dir: &Path) -> Result<(), DiskError> {
    if is_marked(dir) || has_node_data(dir) {
        return Ok(());
    }
    create_mark(dir, VOLATILE_NAME)
}

pub(super) fn create_mark(dir: &Path, name: &str) -> Result<(), DiskError> {
    let log_dir = dir.join(LOG_DIR_NAME);
    let path = log_dir.join(name);
    create_dir(&RealFs, &log_dir)?;
    let mut file = RealFs.create(&path).map_err(DiskError::with("create", &path))?;
    sync(&mut file, &path, true)?;
    sync_dir(&RealFs, &log_dir, true)
}

/// Makes the writes so far durable, while the node runs.
pub(crate) fn sync_if_marked(dir: &Path) -> Result<(), DiskError> {
    if is_marked(dir) {
        sync_files(&RealFs, dir)
    } else {
        Ok(())
    }
}

fn sync_files<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    // A segment that is deleted meanwhile is in a snapshot, so those come last.
    for dir in [LOG_DIR_NAME, SNAPSHOTS_DIR_NAME].map(|name| dir.join(name)) {
        for name in fs.list(&dir).map_err(DiskError::with("list", &dir))? {
            let path = dir.join(name);
            match fs.open(&path).and_then(|mut file| file.sync_data()) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                synced => synced.map_err(DiskError::with("sync", &path))?,
            }
        }
        sync_dir(fs, &dir, true)?;
    }
    sync_dir(fs, dir, true)
}

/// Verifies a marked directory without changing it. Returns what is corrupt, if anything.
pub(crate) fn find_corruption(dir: &Path) -> Result<Option<String>, OpenError> {
    if !is_marked(dir) {
        return Ok(None);
    }
    match open_frozen(dir) {
        Ok(_) => Ok(None),
        Err(OpenError::Damage(damage) | OpenError::Senseless(damage)) => Ok(Some(damage.to_string())),
        Err(OpenError::Disk(error)) if error.error.kind() == ErrorKind::UnexpectedEof => {
            Ok(Some(error.to_string()))
        }
        Err(error) => Err(error),
    }
}

impl<F: Fs> Storage<F> {
    /// Makes the writes so far durable, and syncs all later ones. After an error, the process must exit.
    pub(crate) fn start_syncing(&mut self) -> Result<(), PersistError> {
        self.check_not_poisoned()?;
        // First, so that other threads sync what they write meanwhile.
        self.snapshots.fsync.turn_on();
        self.options.fsync = true;
        let synced = sync_files(&self.fs, &self.options.dir);
        self.remember_failure(synced.map_err(PersistError::from))?;
        match self.end_volatility() {
            // On a full disk, the identity keeps `fsync_was_off`, which only makes recovery more cautious.
            Err(error) if error.is_retryable() => Ok(()),
            ended => ended,
        }
    }

    /// Removes the marks if writes are synced from now on. Every file must be synced. Recovery has verified them, and
    /// no other node has relied on them, so the directory is as reliable as any.
    pub(super) fn end_volatility(&mut self) -> Result<(), PersistError> {
        if !self.is_volatile || !self.options.fsync {
            return Ok(());
        }
        let log_dir = self.options.dir.join(LOG_DIR_NAME);
        for name in self
            .is_blank
            .then_some(BLANK_NAME)
            .into_iter()
            .chain([VOLATILE_NAME])
        {
            let path = log_dir.join(name);
            self.fs.remove(&path).map_err(DiskError::with("remove", &path))?;
            sync_dir(&self.fs, &log_dir, true)?;
        }
        (self.is_volatile, self.is_blank) = (false, false);
        self.replace_identity(Identity {
            fsync_was_off: false,
            ..self.identity.clone()
        })
    }
}
