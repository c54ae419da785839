//! Lets a restart stream the applied part of the log instead of loading it: see `wal::applied_mark`.

use super::datadir::LOG_DIR_NAME;
use super::error::{DiskError, OpenError};
use super::fs::Fs;
use super::recovery::DataDir;
use super::wal::applied_mark;
use super::{Options, Recovered, Storage};
use crate::raft::{Entry, EntryId, Membership};

impl<F: Fs> Storage<F> {
    /// Like [`Storage::open_or_set_aside`], but [`Recovered::entries`] lacks those of [`Storage::read_applied`].
    pub(crate) fn open_without_applied(
        fs: F,
        options: &Options,
        new_incarnation: u64,
        has_others: impl FnOnce(Option<&Membership>) -> bool,
    ) -> Result<(Storage<F>, Recovered<F>), OpenError> {
        let mut data_dir = DataDir::lock(fs, options)?;
        data_dir.skips_applied = true;
        let (mut storage, mut recovered) = data_dir.open(new_incarnation, has_others)?;
        if storage.skipped.is_some_and(|mark| !storage.wal.holds(mark)) {
            // The log has lost its tail, so nothing in it is known to be committed.
            let mut entries = Vec::new();
            storage.read_applied(|entry| {
                entries.push(entry);
                Ok::<(), OpenError>(())
            })?;
            entries.append(&mut recovered.entries);
            (recovered.entries, storage.skipped) = (entries, None);
        }
        Ok((storage, recovered))
    }

    /// Passes the committed entries between the snapshot and [`Recovered::entries`] to `visit`, in order. Call it
    /// before the first write.
    pub(crate) fn read_applied<E: From<OpenError>>(
        &self,
        visit: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let (after, upto) = (self.newest.unwrap_or_default(), self.skipped.unwrap_or_default());
        self.wal.read_entries(after.index, upto.index, visit)
    }

    /// The entry that [`Storage::mark_committed`] has recorded, also before this start.
    pub(crate) fn commit_mark(&self) -> Option<EntryId> {
        let path = self
            .options
            .dir
            .join(LOG_DIR_NAME)
            .join(applied_mark::COMMIT_NAME);
        applied_mark::read(&self.fs, &path, self.identity.incarnation)
    }

    /// Records that this entry is committed, unless it is not in the log yet. [`Storage::mark_end`] syncs the record.
    /// Public for the simulator only.
    #[doc(hidden)]
    pub fn mark_applied(&mut self, id: EntryId) -> Result<(), DiskError> {
        if self.poisoned.is_some() || !self.wal.holds(id) {
            return Ok(());
        }
        self.wal.mark_applied(id, false)
    }
}
