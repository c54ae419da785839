//! A blank data directory stores no data: its node keeps the state in memory only, and writes no entry or snapshot.
//!
//! It is also [`volatile`](super::volatile), and has a second mark of the same kind. No node starts from it twice, so
//! whoever prepares a start must remove it. [`Storage::fill`] turns it into an ordinary directory. The mark goes last,
//! so a crash leaves a directory that is either blank or complete.

use std::path::Path;

use super::datadir::{BLANK_NAME, LOG_DIR_NAME, remove_files};
use super::fs::Fs;
use super::{Committed, DiskError, PersistError, Storage, volatile};
use crate::raft::Batch;

pub(crate) fn is_marked(dir: &Path) -> bool {
    dir.join(LOG_DIR_NAME).join(BLANK_NAME).exists()
}

/// Durably marks a directory that no node has opened yet.
pub(crate) fn mark(dir: &Path) -> Result<(), DiskError> {
    volatile::create_mark(dir, BLANK_NAME)?;
    volatile::mark_if_new(dir)
}

impl<F: Fs> Storage<F> {
    pub(crate) fn is_blank(&self) -> bool {
        self.is_blank
    }

    /// Makes the next snapshots real ones, for [`Storage::fill`].
    pub(crate) fn prepare_to_fill(&mut self) {
        self.snapshots.fsync.turn_on();
    }

    pub(crate) fn skip_snapshots(&mut self) {
        self.snapshots.fsync.turn_off();
    }

    /// Removes all snapshots, and skips the next ones.
    pub(crate) fn stay_blank(&mut self) -> Result<(), DiskError> {
        self.skip_snapshots();
        (self.newest, self.known) = (None, Vec::new());
        remove_files(&self.fs, &self.snapshots.dir, |_| true)
    }

    /// Replaces the log with one that holds `tail` after a real snapshot. [`Storage::start_syncing`] must follow, or
    /// [`Storage::stay_blank`] after an error.
    pub(crate) fn fill(&mut self, snapshot: Committed, tail: &Batch) -> Result<(), PersistError> {
        // The header of the new segment needs a term that is not below that of the snapshot.
        self.wal.append(&Batch {
            hard_state: tail.hard_state,
            ..Batch::default()
        })?;
        self.wal.rewrite(snapshot.last, tail)?;
        self.adopt_snapshot(snapshot);
        Ok(())
    }
}
