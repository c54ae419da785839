//! What the disk thread does when files are deleted under it: see `storage::lost`.
//!
//! It checks the active segment after each batch, and all files once a second. Writes wait until the files are complete
//! again, as they would for a slow disk.

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::{Done, RETRY_INTERVAL, Stamp, Worker, Write};
use crate::raft::{Batch, Entry, EntryId};
use crate::storage::ObsoleteFiles;
use crate::storage::fs::Fs;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    Whole,
    /// Some are lost, and the directory is not known to be this node's.
    Lost,
    /// The directory is this node's, but lacks a snapshot or a segment.
    WithoutData,
}

impl<F: Fs, R: Fn(ObsoleteFiles<F>)> Worker<F, R> {
    pub(super) fn on_lost(&mut self, path: PathBuf) {
        if self.files != Files::Whole {
            return;
        }
        // The delay lets `rm -r` finish, which would fail on a new file.
        (self.files, self.check_at, self.retry_at) = (Files::Lost, Instant::now() + RETRY_INTERVAL, None);
        self.report(Done::FilesLost(path));
        for dropping in std::mem::take(&mut self.dropping) {
            self.report(Done::Adopted(dropping.snapshot));
        }
    }

    pub(super) fn check_files(&mut self) {
        self.check_at = Instant::now() + CHECK_INTERVAL;
        if self.blank.is_some() {
            return self.check_blank_files();
        }
        if self.files == Files::Whole {
            let lost = self.storage.find_lost_file();
            match lost.or_else(|| self.small_files.find_lost()) {
                Some(path) => self.on_lost(path),
                None => self.small_files.refresh(),
            }
            return;
        }
        match self.restore_directory() {
            Ok(true) => self.on_restored(),
            Ok(false) => {
                self.files = Files::WithoutData;
                self.report(Done::NeedsSnapshot);
            }
            Err(error) => {
                self.files = Files::Lost;
                self.report(Done::DirectoryGone(error.to_string()));
            }
        }
    }

    /// Returns whether the log and the snapshots are complete.
    pub(super) fn restore_directory(&mut self) -> Result<bool, Box<dyn Error>> {
        let has_data = self.storage.restore_directory()?;
        self.small_files.restore()?;
        Ok(has_data)
    }

    /// `entries` include those of a batch that is waiting, so a new log completes that batch.
    pub(super) fn rewrite_log(&mut self, base: EntryId, entries: Vec<Entry>) {
        if self.files != Files::WithoutData {
            return;
        }
        let waiting = self
            .writes
            .iter()
            .enumerate()
            .find_map(|(position, write)| match write {
                Write::Batch(batch) => Some((position, batch.hard_state)),
                _ => None,
            });
        let tail = Batch {
            // A later term has come with the leader's snapshot otherwise.
            hard_state: waiting
                .and_then(|(_, state)| state)
                .filter(|state| state.term >= base.term),
            entries,
            install: None,
        };
        let began = Stamp::now();
        match self.storage.rewrite_log(base, &tail) {
            Ok(is_new) => {
                if let Some((position, _)) = waiting.filter(|_| is_new) {
                    self.writes.remove(position);
                    let ended = Stamp::now();
                    self.report(Done::Persisted { began, ended });
                }
                // Files may have been deleted again meanwhile.
                self.check_files();
            }
            Err(error) => {
                if error.is_retryable() {
                    self.release_history();
                }
                self.report(Done::DirectoryGone(error.to_string()));
            }
        }
    }

    fn on_restored(&mut self) {
        self.files = Files::Whole;
        self.report(Done::FilesRestored);
        self.trim_history();
        self.restore_ballast();
        self.report_free_space();
    }
}
