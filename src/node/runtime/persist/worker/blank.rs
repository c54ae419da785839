//! What the disk thread does while its data directory is blank: see `storage::blank`.
//!
//! It reports each batch as persisted, and keeps only the term and the vote. To start syncing, it requests a snapshot
//! and the entries after it, as it does for lost files. Writes continue meanwhile, because nothing is promised yet.

use tokio::sync::watch;

use super::{Done, Job, Stamp, Worker, Write};
use crate::raft::{Batch, Entry, EntryId, HardState};
use crate::storage::fs::Fs;
use crate::storage::{Committed, ObsoleteFiles, PersistError};

/// What the directory lacks, other than the data.
#[derive(Default)]
pub(super) struct Blank {
    hard_state: Option<HardState>,
    cluster_id: Option<[u8; 16]>,
    /// The channel of a pending [`Job::StartSyncing`]. Dropping it reports a failure.
    request: Option<watch::Sender<bool>>,
    /// The snapshot that was written for that job.
    snapshot: Option<Committed>,
}

impl<F: Fs, R: Fn(ObsoleteFiles<F>)> Worker<F, R> {
    pub(super) fn accept_while_blank(&mut self, job: Job) -> Result<(), PersistError> {
        let Some(blank) = &mut self.blank else {
            return self.accept(job);
        };
        match job {
            Job::Persist(batch) => {
                blank.hard_state = batch.hard_state.or(blank.hard_state);
                let (began, ended) = (Stamp::now(), Stamp::now());
                self.report(Done::Persisted { began, ended });
            }
            Job::SetClusterId(id) => blank.cluster_id = Some(id),
            Job::Adopt(committed, _) => {
                // One that was skipped has no size.
                blank.snapshot = Some(committed).filter(|committed| committed.size_bytes > 0);
                self.report(Done::Adopted(committed.last));
            }
            Job::StartSyncing(request) => {
                blank.request = Some(request);
                self.storage.prepare_to_fill();
                self.check_files();
            }
            Job::RewriteLog(base, entries) => return self.fill(base, entries),
            // Free space is not reported, so only a failed snapshot causes this job.
            Job::ReleaseSpares => self.stay_blank(),
            other => return self.accept(other),
        }
        Ok(())
    }

    /// Writes lost files again, none of which has data. Repeats the request for a snapshot, because the one that was in
    /// flight may have been skipped.
    pub(super) fn check_blank_files(&mut self) {
        let lost = self
            .storage
            .find_lost_file()
            .or_else(|| self.small_files.find_lost());
        let restored = lost.map(|_| self.restore_directory()).transpose();
        let is_requested = self.blank.as_ref().is_some_and(|blank| blank.request.is_some());
        match restored {
            Ok(_) if is_requested => self.report(Done::NeedsSnapshot),
            Ok(_) => self.small_files.refresh(),
            Err(error) if is_requested => {
                tracing::error!(%error, "failed to write the data directory again");
                // It may be another node's, so no file is removed.
                self.storage.skip_snapshots();
                self.blank.iter_mut().for_each(|blank| blank.request = None);
            }
            Err(_) => {}
        }
    }

    /// Abandons any request to start syncing.
    pub(super) fn stay_blank(&mut self) {
        let Some(blank) = &mut self.blank else { return };
        if let Err(error) = self.storage.stay_blank() {
            tracing::warn!(%error, "failed to remove a snapshot");
        }
        blank.snapshot = None;
        if blank.request.take().is_some() {
            tracing::error!("persistence stays off, because the data could not be written");
        }
    }

    /// `entries` are all that this thread has been given after `base`.
    fn fill(&mut self, base: EntryId, entries: Vec<Entry>) -> Result<(), PersistError> {
        let Some(blank) = self.blank.as_ref().filter(|blank| blank.request.is_some()) else {
            return Ok(());
        };
        let Some(snapshot) = blank.snapshot.filter(|snapshot| snapshot.last == base) else {
            return Ok(());
        };
        let tail = Batch {
            hard_state: blank.hard_state,
            entries,
            install: None,
        };
        if let Err(error) = self.storage.fill(snapshot, &tail) {
            tracing::error!(%error, "failed to write the log");
            self.stay_blank();
            return Ok(());
        }
        let blank = self.blank.take().unwrap_or_default();
        self.writes.extend(blank.cluster_id.map(Write::ClusterId));
        self.write_pending()?;
        self.report_free_space();
        blank
            .request
            .map_or(Ok(()), |request| self.accept(Job::StartSyncing(request)))
    }
}
