//! How the log, its spares and the snapshots share a disk that is running out of space.
//!
//! The log may use all of it. A snapshot may use most of the reserve, because it lets the log be dropped. A spare is
//! only an optimisation and never touches the reserve. Redundant files are given up as soon as space is tight.
//!
//! Freeing space needs space, because the log can be dropped only after a snapshot is written. These rules keep that
//! possible:
//!
//! - The history is deleted first.
//! - Spares never use the `storage.min_free_space` reserve, and snapshots leave a quarter of it for the log.
//! - When space is tight, the node keeps only the newest snapshot, the log after it, and one spare.
//! - The last 1/32 of a segment (at most 64 KiB) is used only if the next segment cannot be allocated.
//! - On a full disk, the node deletes `ballast` to write a small snapshot, the identity or a rebuilt log.
//! - A write that still cannot get a segment is retried every 250 ms.

use super::datadir::ballast;
use super::error::{DiskError, PersistError};
use super::fs::Fs;
use super::{Committed, ObsoleteFiles, Storage, snapshot};

/// A snapshot leaves a quarter of the reserve to the log, within these bounds.
const LOG_SHARE_MIN_BYTES: u64 = 1 << 20;
const LOG_SHARE_MAX_BYTES: u64 = 64 << 20;

impl<F: Fs> Storage<F> {
    /// Sets the free space below which the node rejects writes. Call it before [`Storage::snapshots`] and
    /// [`Storage::take_preparer`].
    pub(crate) fn set_reserve(&mut self, bytes: u64) {
        self.reserve_bytes = bytes;
        self.snapshots
            .leave_free((bytes / 4).clamp(LOG_SHARE_MIN_BYTES, LOG_SHARE_MAX_BYTES));
        if let Some(preparer) = &mut self.preparer {
            preparer.leave_free(bytes);
        }
    }

    /// Creates the ballast file if it is missing and there is space for it.
    pub(crate) fn ensure_ballast(&self) -> Result<(), DiskError> {
        ballast::ensure(&self.fs, &self.options.dir)
    }

    /// The number of the segment being written. Appends consume disk space only when it changes.
    pub(crate) fn active_segment(&self) -> u32 {
        self.wal.active_id()
    }

    /// The size of the data directory's file system, if it is known.
    pub(crate) fn disk_size_bytes(&self) -> Option<u64> {
        self.fs.disk_size_bytes(&self.options.dir)
    }

    /// Whether free space has fallen below the reserve.
    pub(crate) fn is_in_reserve(&self) -> bool {
        self.free_space_bytes()
            .is_ok_and(|free| free < self.reserve_bytes)
    }

    /// Whether the space above the reserve could not hold the current log and snapshots a second time.
    pub(crate) fn is_space_tight(&self) -> bool {
        self.free_space_bytes()
            .is_ok_and(|free| free.saturating_sub(self.reserve_bytes) < self.used_bytes())
    }

    /// The size of the log and the snapshots.
    pub(super) fn used_bytes(&self) -> u64 {
        let snapshots = self
            .known
            .iter()
            .filter_map(|last| self.snapshots.open(*last).ok());
        self.wal.size_bytes() + snapshots.map(|file| file.size_bytes()).sum::<u64>()
    }

    /// The free space below which the node rejects writes.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// Lets a leader's snapshot make other files redundant before it is installed. That is safe because a restart would
    /// already begin from it. It does not become `known`, so nothing removes it before the install.
    pub(crate) fn rely_on_snapshot(&mut self, committed: Committed) {
        if self
            .newest
            .is_none_or(|newest| newest.index < committed.last.index)
        {
            self.newest = Some(committed.last);
        }
    }

    /// Gives up everything that a restart does not need: the segments that the newest snapshot covers, older
    /// snapshots, and all spares but one.
    pub(crate) fn release_redundant(&mut self) -> Result<ObsoleteFiles<F>, PersistError> {
        let mut files = Vec::new();
        if let Some(newest) = self.newest {
            while self.drop_segment(newest)? {}
            let older = self.known.extract_if(.., |known| known.index < newest.index);
            files.extend(older.map(|last| snapshot::path(&self.snapshots.dir, last)));
        }
        files.extend(self.wal.take_obsolete());
        files.extend(self.wal.release_spares());
        Ok(self.obsolete(files))
    }

    /// Starts a new segment if the active one is large and the newest snapshot covers it, so that it can be released
    /// too. Returns whether it did.
    pub(crate) fn retire_covered_segment(&mut self) -> Result<bool, PersistError> {
        self.check_not_poisoned()?;
        match self.wal.retire_active(self.newest.unwrap_or_default().index) {
            Err(error) if error.is_retryable() => Ok(false),
            retired => self.remember_failure(retired.map_err(PersistError::from)),
        }
    }
}
