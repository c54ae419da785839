//! Notices that files were deleted or truncated under a running node, and writes them again.
//!
//! The identity, the lock and the marks come from the memory of the storage. The end mark has the term and the vote, so
//! they are safe from then on. The data must come from the node: a new snapshot, and the entries after it. A crash
//! before those are written leaves a directory that recovery finds corrupt, and never one that looks new or complete.
//!
//! A directory with another lock file or identity has replaced this one, as in a restore, and is left alone. So is
//! the place from which the directory was moved or unmounted: a start on the moved one would lack the later writes.
//!
//! A running node checks the name of its active segment after each batch, so it acknowledges no write into a deleted
//! file. It checks its other files every second. If a segment or the newest snapshot is gone, it takes a snapshot, and
//! replaces the log with one segment that starts from it.

use std::io;
use std::path::{Path, PathBuf};

use super::datadir::{self, BLANK_NAME, LOCK_NAME, LOG_DIR_NAME, VOLATILE_NAME, create_dir, flag, identity};
use super::error::{DiskError, OpenError, PersistError};
use super::fs::{File, Fs};
use super::{Committed, Storage, snapshot};
use crate::raft::{Batch, Entry, EntryId, Payload};

impl<F: Fs> Storage<F> {
    /// Records which directory the node runs in. [`Storage::mark_stopped`] should follow.
    pub(crate) fn mark_running(&mut self) -> Result<(), DiskError> {
        self.lock_file = self.fs.open(&self.options.dir.join(LOCK_NAME)).ok();
        self.mark_origin()
    }

    /// Says whether the node is its cluster's only member. Call it before [`Storage::mark_running`].
    pub(crate) fn set_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    fn mark_origin(&self) -> Result<(), DiskError> {
        match self.is_alone {
            true => datadir::origin::write(&self.fs, &self.options.dir),
            false => Ok(()),
        }
    }

    /// Removes the origin mark before a batch adds a member. A truncated log could not show that there is one.
    pub(super) fn unmark_before(&mut self, batch: &Batch) -> Result<(), DiskError> {
        let own = self.identity.node_id;
        let adds =
            |entry: &Entry| matches!(&entry.payload, Payload::Membership(members) if !members.has_only(own));
        if self.is_alone && (batch.install.is_some() || batch.entries.iter().any(adds)) {
            self.mark_stopped()?;
            datadir::sync_dir(&self.fs, &self.options.dir.join(LOG_DIR_NAME), true)?;
            self.is_alone = false;
        }
        Ok(())
    }

    /// Records that a copy of the directory is complete from now on.
    pub(crate) fn mark_stopped(&self) -> Result<(), DiskError> {
        datadir::origin::remove(&self.fs, &self.options.dir)
    }

    /// Fails if the active segment has lost its name or its length. It is cheap enough for each batch.
    pub(crate) fn check_active_segment(&self) -> Result<(), PersistError> {
        match self.wal.lost_active_segment() {
            None => Ok(()),
            Some(path) => Err(DiskError::with("find", path)(io::ErrorKind::NotFound.into()).into()),
        }
    }

    /// Returns one of the node's files that is missing, truncated or replaced.
    pub(crate) fn find_lost_file(&self) -> Option<PathBuf> {
        let (identity, flag) = (identity::path(&self.options.dir), flag::path(&self.options.dir));
        self.lost_data_file()
            .or_else(|| (self.is_flagged && !self.fs.exists(&flag)).then_some(flag))
            .or_else(|| (!self.fs.exists(&identity)).then_some(identity))
            .or_else(|| self.lost_lock_file())
            .or_else(|| self.wal.lost_mark())
    }

    fn lost_data_file(&self) -> Option<PathBuf> {
        let snapshot = self.newest.filter(|last| self.is_snapshot_lost(*last));
        let snapshot = snapshot.map(|last| snapshot::path(&self.snapshots.dir, last));
        self.wal.lost_segment().or(snapshot)
    }

    fn is_snapshot_lost(&self, last: EntryId) -> bool {
        match self.snapshots.open(last) {
            Ok(_) => false,
            Err(OpenError::Disk(error)) => error.is_missing(),
            Err(_) => true,
        }
    }

    fn lost_lock_file(&self) -> Option<PathBuf> {
        let path = self.options.dir.join(LOCK_NAME);
        (!self.lock_file.as_ref()?.is_at(&path)).then_some(path)
    }

    /// Writes everything but the log and the snapshots again. Returns whether those are complete; otherwise
    /// [`Storage::rewrite_log`] must follow. No error but a missing file may have preceded it.
    pub(crate) fn restore_directory(&mut self) -> Result<bool, OpenError> {
        let (fs, dir) = (self.fs.clone(), self.options.dir.clone());
        let found = identity::read(&fs, &dir)?.map(|(found, _)| found.incarnation);
        let lost_lock = self.lost_lock_file();
        if found.is_some_and(|found| found != self.identity.incarnation)
            || lost_lock.as_ref().is_some_and(|path| fs.exists(path))
        {
            let error = io::Error::other("another data directory has taken its place");
            return Err(DiskError::with("write", &dir)(error).into());
        }
        if lost_lock.is_some() && self.lock_file.as_ref().is_some_and(File::has_name) {
            let error = io::Error::other(
                "it was moved or unmounted; put it back, or restart the node where it is now",
            );
            return Err(DiskError::with("write", &dir)(error).into());
        }
        create_dir(&fs, &dir)?;
        if let Some(path) = lost_lock {
            self._lock = datadir::lock(&fs, &dir)?;
            self.lock_file = Some(fs.open(&path).map_err(DiskError::with("open", &path))?);
        }
        let log_dir = dir.join(LOG_DIR_NAME);
        create_dir(&fs, &log_dir)?;
        create_dir(&fs, &self.snapshots.dir)?;
        if self.is_blank {
            create_if_missing(&fs, &log_dir.join(BLANK_NAME))?;
        }
        if self.is_volatile {
            create_if_missing(&fs, &log_dir.join(VOLATILE_NAME))?;
        }
        if self.is_flagged {
            flag::write(&fs, &dir, true)?;
        }
        self.mark_origin()?;
        self.poisoned = None;
        self.wal.forget_lost_files();
        self.mark_end(true)?;
        if found.is_none() {
            identity::write(&fs, &dir, &self.identity)?;
        }
        Ok(self.lost_data_file().is_none())
    }

    /// Makes the snapshot that ends at `base` the newest. If the log has lost a segment, replaces it with one that
    /// starts there and holds `tail`, and returns `true`. After an error, the files still count as lost.
    pub(crate) fn rewrite_log(&mut self, base: EntryId, tail: &Batch) -> Result<bool, PersistError> {
        let file = self.snapshots.open(base);
        let size_bytes = file
            .map_err(|error| PersistError::Refused(error.to_string()))?
            .size_bytes();
        self.adopt_snapshot(Committed {
            last: base,
            size_bytes,
        });
        self.unmark_before(tail)?;
        let is_lost = self.wal.lost_segment().is_some();
        if is_lost {
            self.wal.rewrite(base, tail)?;
        }
        Ok(is_lost)
    }
}

fn create_if_missing<F: Fs>(fs: &F, path: &Path) -> Result<(), DiskError> {
    match fs.create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(DiskError::with("create", path)(error))
        }
        _ => Ok(()),
    }
}
