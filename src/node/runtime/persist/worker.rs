//! The disk thread's loop. Writes complete in order. One that finds the disk full waits and is retried, while the jobs
//! that measure or free space overtake it.

mod blank;
mod lost;
mod small_files;

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;

use self::blank::Blank;
use self::lost::Files;
pub(crate) use self::small_files::SmallFiles;
use super::mark_schedule::MarkSchedule;
use super::{Done, Job, Stamp, persist_batch};
use crate::base::platform::unix_time;
use crate::raft::{Batch, EntryId};
use crate::storage::fs::Fs;
use crate::storage::{Committed, ObsoleteFiles, PersistError, Storage};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A job that needs disk space.
enum Write {
    Batch(Batch),
    ClusterId([u8; 16]),
    KeepContradicted,
    MarkRebuild,
    ClearRecovering,
    Flag(bool),
}

/// An adopted snapshot, and the entry up to which the log is being dropped for it.
#[derive(Clone, Copy)]
struct Dropping {
    snapshot: EntryId,
    upto: EntryId,
}

pub(super) struct Worker<F: Fs, R> {
    storage: Storage<F>,
    done: UnboundedSender<Done>,
    /// Removes files on another thread.
    remove: R,
    /// At most one batch and a few changes to the identity.
    writes: VecDeque<Write>,
    /// Set while the first of `writes` is waiting for space.
    retry_at: Option<Instant>,
    /// A change of the flag that has found no space. No write depends on it, so it is repeated behind the next batch.
    postponed_flag: Option<Write>,
    /// At most two: a snapshot of this node's own state, and one from a leader that the log overtook.
    dropping: VecDeque<Dropping>,
    /// The latest snapshot from a leader. The batch that installs it may be queued behind one that is waiting.
    received: Option<Committed>,
    mark: MarkSchedule,
    files: Files,
    /// Set while the data directory is blank.
    blank: Option<Blank>,
    small_files: SmallFiles,
    /// When the files are checked next, or written again if they are lost.
    check_at: Instant,
}

impl<F: Fs, R: Fn(ObsoleteFiles<F>)> Worker<F, R> {
    pub(super) fn new(storage: Storage<F>, done: UnboundedSender<Done>, remove: R) -> std::io::Result<Self> {
        Ok(Worker {
            blank: storage.is_blank().then(Blank::default),
            storage,
            done,
            remove,
            writes: VecDeque::new(),
            retry_at: None,
            postponed_flag: None,
            dropping: VecDeque::new(),
            mark: MarkSchedule::start()?,
            received: None,
            files: Files::Whole,
            small_files: SmallFiles::default(),
            check_at: Instant::now(),
        })
    }

    /// Works until the queue is closed. A write still waiting for space then was never acknowledged, and is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Job>) -> Result<(), PersistError> {
        if let Err(error) = self.storage.mark_running() {
            tracing::warn!(%error, "failed to mark the node as running; a copy of its directory may not start");
        }
        // A load has left an empty snapshot, for its header.
        self.stay_blank();
        self.mark.flush(&mut self.storage);
        self.storage.open_history();
        self.trim_history();
        loop {
            let job = match self.next_job(queue) {
                Err(RecvTimeoutError::Disconnected) => break,
                job => job.ok(),
            };
            match self.step(job) {
                // The process must not exit: it may hold the last copy of the state.
                Err(PersistError::Disk(error)) if error.is_missing() => self.on_lost(error.path),
                stepped => stepped?,
            }
        }
        self.mark.flush(&mut self.storage);
        if self.files != Files::Lost
            && let Err(error) = self.storage.mark_stopped()
        {
            tracing::debug!(%error, "failed to mark the node as stopped");
        }
        Ok(())
    }

    fn step(&mut self, job: Option<Job>) -> Result<(), PersistError> {
        job.map_or(Ok(()), |job| self.accept_while_blank(job))?;
        if self.check_at <= Instant::now() {
            self.check_files();
        }
        self.write_pending()?;
        self.drop_one_segment()?;
        self.read_one_history_file();
        if self.mark.write_if_due(&mut self.storage) {
            self.report_free_space();
        }
        Ok(())
    }

    fn next_job(&self, queue: &Receiver<Job>) -> Result<Job, RecvTimeoutError> {
        if !self.dropping.is_empty() || self.storage.has_unread_history() {
            return queue.recv_timeout(Duration::ZERO);
        }
        let deadlines = self.mark.deadline().into_iter().chain(self.retry_at);
        queue.recv_timeout(
            deadlines
                .fold(self.check_at, Instant::min)
                .saturating_duration_since(Instant::now()),
        )
    }

    fn accept(&mut self, job: Job) -> Result<(), PersistError> {
        match job {
            Job::Persist(batch) => {
                self.writes.push_back(Write::Batch(batch));
                self.writes.extend(self.postponed_flag.take());
            }
            Job::SetClusterId(id) => self.writes.push_back(Write::ClusterId(id)),
            Job::KeepContradicted => self.writes.push_back(Write::KeepContradicted),
            Job::MarkRebuild => self.writes.push_back(Write::MarkRebuild),
            Job::ClearRecovering => self.writes.push_back(Write::ClearRecovering),
            Job::WriteFlag(is_set) => self.writes.push_back(Write::Flag(is_set)),
            Job::StartSyncing(done) => {
                self.storage.start_syncing()?;
                self.mark.flush(&mut self.storage);
                tracing::info!("persistence is on: each write is synced from now on, also after a restart");
                done.send_replace(true);
            }
            Job::Adopt(committed, upto) => self.adopt(committed, upto),
            Job::Received(committed) => self.received = Some(committed),
            Job::Watch(files) => self.small_files = files,
            Job::CheckFiles(_checked) => self.check_files(),
            Job::RewriteLog(base, entries) => self.rewrite_log(base, entries),
            Job::BoundHistory(bound) => self.storage.bound_history(bound),
            // The directory may be another node's now.
            _ if self.files == Files::Lost => {}
            Job::MarkApplied(last) => {
                // An outdated mark only makes the next start use more memory.
                if let Err(error) = self.storage.mark_applied(last) {
                    tracing::debug!(%error, "failed to write the log's applied mark");
                }
            }
            Job::MarkCommitted(last) => {
                // An outdated mark only makes the history end earlier.
                if let Err(error) = self.storage.mark_committed(last) {
                    tracing::debug!(%error, "failed to write the log's commit mark");
                }
            }
            Job::ReleaseHistory => {
                self.release_history();
                self.trim_history();
            }
            Job::ReleaseSpares => {
                let spares = self.storage.release_spares();
                self.reclaim(spares)?;
            }
            Job::MeasureFreeSpace => {
                self.trim_history();
                self.restore_ballast();
                if let Some(bytes) = self.storage.disk_size_bytes() {
                    self.report(Done::DiskSize(bytes));
                }
                self.report_free_space();
            }
        }
        Ok(())
    }

    fn adopt(&mut self, committed: Committed, upto: EntryId) {
        self.storage.adopt_snapshot(committed);
        let snapshot = committed.last;
        if self.files != Files::Whole {
            return self.report(Done::Adopted(snapshot));
        }
        let upto = if self.storage.is_space_tight() {
            snapshot
        } else {
            upto
        };
        self.dropping.push_back(Dropping { snapshot, upto });
    }

    fn write_pending(&mut self) -> Result<(), PersistError> {
        while self.files == Files::Whole
            && self.retry_at.is_none_or(|at| at <= Instant::now())
            && let Some(mut write) = self.writes.pop_front()
        {
            match self.write(&mut write) {
                Ok(()) if self.retry_at.is_some() => {
                    tracing::info!("disk space is available again; the pending write has completed");
                    self.retry_at = None;
                    self.report_free_space();
                }
                Err(error) if error.is_retryable() && matches!(write, Write::Flag(_)) => {
                    self.postponed_flag = Some(write);
                }
                Err(error) if error.is_retryable() && self.release_history() => self.writes.push_front(write),
                Err(error) if error.is_retryable() => {
                    if self.retry_at.replace(Instant::now() + RETRY_INTERVAL).is_none() {
                        tracing::error!(%error, "the disk is full; a write is waiting until space is freed");
                    }
                    self.writes.push_front(write);
                    if let Some(received) = self.received.take() {
                        self.storage.rely_on_snapshot(received);
                    }
                    let spares = self.storage.release_spares();
                    return self.reclaim(spares);
                }
                Err(error) => {
                    // It is repeated if the cause is a lost file.
                    self.writes.push_front(write);
                    return Err(error);
                }
                Ok(()) => {}
            }
        }
        Ok(())
    }

    fn write(&mut self, write: &mut Write) -> Result<(), PersistError> {
        match write {
            Write::Batch(batch) => self.persist(batch),
            Write::ClusterId(id) => self.storage.set_cluster_id(*id),
            Write::KeepContradicted => self.storage.keep_contradicted(),
            Write::MarkRebuild => self
                .storage
                .mark_recovering()
                .map(|()| self.report(Done::MarkedRebuild)),
            Write::ClearRecovering => self.storage.clear_recovering(),
            Write::Flag(is_set) => self
                .storage
                .write_flag(*is_set)
                .map(|()| self.report(Done::FlagWritten)),
        }
    }

    fn persist(&mut self, batch: &mut Batch) -> Result<(), PersistError> {
        let (began, segment) = (Stamp::now(), self.storage.active_segment());
        if batch.install.is_some() {
            // A step of its own: it frees space for the entries, and must not be repeated if they have to wait.
            let install = Batch {
                install: batch.install,
                ..Batch::default()
            };
            if let Some(obsolete) = persist_batch(&mut self.storage, &install)? {
                self.reclaim(obsolete)?;
            }
            batch.install = None;
        }
        self.storage.persist(batch)?;
        // A batch that could never be read back is not durable.
        self.storage.check_active_segment()?;
        let ended = Stamp::now();
        // Before the node admits the next batch: a new segment takes space, and so may others while the log is idle.
        if segment != self.storage.active_segment() || self.mark.deadline().is_none() {
            self.report_free_space();
        }
        self.report(Done::Persisted { began, ended });
        self.mark.on_append();
        if segment != self.storage.active_segment() {
            self.trim_history();
        }
        Ok(())
    }

    /// One segment per iteration, so that no batch has to wait for all of them.
    fn drop_one_segment(&mut self) -> Result<(), PersistError> {
        if let Some(Dropping { snapshot, upto }) = self.dropping.front().copied()
            && !self.storage.drop_segment(upto)?
        {
            // In this order: the next snapshot may have the name of one that is being removed.
            let obsolete = self.storage.drop_head(upto)?;
            self.reclaim(obsolete)?;
            // If `reclaim` has found files lost, it has reported all snapshots.
            if self.dropping.pop_front().is_some() {
                self.report(Done::Adopted(snapshot));
            }
        }
        Ok(())
    }

    fn read_one_history_file(&mut self) {
        if self.storage.has_unread_history() {
            self.storage.read_history_file();
            if !self.storage.has_unread_history() {
                self.trim_history();
            }
        }
    }

    /// Removes the history that is too old or too large, and reports the extent of the rest.
    fn trim_history(&mut self) {
        if self.files == Files::Lost {
            return;
        }
        self.release_history_if_in_reserve();
        let now_ms = u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX);
        let (files, extent) = self.storage.trim_history(now_ms);
        if !files.is_empty() {
            (self.remove)(files);
        }
        if let Some(extent) = extent {
            self.report(Done::History(extent));
        }
        // A quota does not show in the measurement.
        if self.retry_at.is_some() {
            self.release_history();
        }
    }

    /// Gives up the whole history, because writes depend on the space. Returns whether some is free already.
    fn release_history(&mut self) -> bool {
        let Some(files) = self.storage.release_history() else {
            return false;
        };
        tracing::warn!("removing the history to free disk space");
        (self.remove)(files);
        true
    }

    /// Removes history until the reserve is free. Returns whether there was any.
    fn release_history_if_in_reserve(&mut self) -> bool {
        let mut has_released = false;
        while self.storage.is_in_reserve() && self.release_history() {
            has_released = true;
        }
        has_released
    }

    /// Removes these files and, if space is tight, all redundant ones. Then reports the free space.
    fn reclaim(&mut self, obsolete: ObsoleteFiles<F>) -> Result<(), PersistError> {
        if self.files != Files::Whole {
            (self.remove)(obsolete);
            return Ok(());
        }
        self.trim_history();
        let is_urgent = self.retry_at.is_some() || self.storage.is_in_reserve();
        let is_tight = is_urgent || self.storage.is_space_tight();
        self.discard(obsolete, is_urgent);
        if is_tight {
            let redundant = self.storage.release_redundant()?;
            self.discard(redundant, is_urgent);
        }
        if is_urgent && self.storage.retire_covered_segment()? {
            let redundant = self.storage.release_redundant()?;
            self.discard(redundant, is_urgent);
        }
        self.restore_ballast();
        self.report_free_space();
        Ok(())
    }

    /// Removing a large file would delay the next batch, so this thread only does it when writes depend on the space.
    fn discard(&self, files: ObsoleteFiles<F>, is_urgent: bool) {
        if !is_urgent {
            (self.remove)(files);
        } else if let Err(error) = files.remove() {
            tracing::warn!(%error, "failed to remove obsolete file");
        }
    }

    fn restore_ballast(&self) {
        if self.retry_at.is_none()
            && let Err(error) = self.storage.ensure_ballast()
        {
            tracing::debug!(%error, "failed to create the ballast file");
        }
    }

    fn report_free_space(&mut self) {
        match self.storage.free_space_bytes() {
            _ if self.files == Files::Lost || self.blank.is_some() => {}
            // A quota, or a lack of inodes, does not show in the measurement.
            Ok(_) if self.retry_at.is_some() => self.report(Done::FreeSpace(0)),
            Ok(bytes) if bytes < self.storage.reserve_bytes() => {
                if self.release_history_if_in_reserve() {
                    self.trim_history();
                }
                // Also if another thread has just removed the last files.
                self.report(Done::FreeSpace(self.storage.free_space_bytes().unwrap_or(bytes)));
            }
            Ok(bytes) => self.report(Done::FreeSpace(bytes)),
            Err(error) if error.is_missing() => self.on_lost(error.path),
            Err(error) => tracing::warn!(%error, "failed to measure free disk space"),
        }
    }

    fn report(&self, done: Done) {
        // The driver stops listening only when the node shuts down.
        let _ = self.done.send(done);
    }
}
