//! When the log's end mark is written and synced. The two delays bound how much of the log can vanish undetected after
//! a process crash and after a power failure. An idle node does neither.
//!
//! The periodic sync has its own thread, so that a batch waits for no sync but its own.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::storage::fs::Fs;
use crate::storage::{DiskError, Storage};

const WRITE_DELAY: Duration = Duration::from_millis(100);
const SYNC_DELAY: Duration = Duration::from_secs(2);

type SyncJob = Box<dyn FnOnce() -> Result<(), DiskError> + Send>;

#[derive(Debug)]
pub(super) struct MarkSchedule {
    write_at: Option<Instant>,
    sync_at: Option<Instant>,
    is_failing: bool,
    syncs: SyncSender<SyncJob>,
}

impl MarkSchedule {
    /// Starts the thread, which ends after the schedule is dropped.
    pub(super) fn start() -> io::Result<MarkSchedule> {
        let (syncs, queue) = sync_channel::<SyncJob>(1);
        thread::Builder::new().name("marks".into()).spawn(move || {
            let mut is_failing = false;
            queue.iter().for_each(|sync| note_result(&mut is_failing, sync()));
        })?;
        Ok(MarkSchedule {
            write_at: None,
            sync_at: None,
            is_failing: false,
            syncs,
        })
    }

    pub(super) fn on_append(&mut self) {
        self.write_at.get_or_insert_with(|| Instant::now() + WRITE_DELAY);
        self.sync_at.get_or_insert_with(|| Instant::now() + SYNC_DELAY);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.write_at.into_iter().chain(self.sync_at).min()
    }

    /// Writes the mark if it is due, and returns whether it was.
    pub(super) fn write_if_due<F: Fs>(&mut self, storage: &mut Storage<F>) -> bool {
        let now = Instant::now();
        let is_due = self.deadline().is_some_and(|at| at <= now);
        if is_due {
            self.write_at = None;
            let sync = self.sync_at.take_if(|at| *at <= now).is_some();
            self.write(storage, false);
            if sync
                && !self.is_failing
                && let Some(job) = storage.mark_sync()
            {
                // If the queue is full, the job in it has yet to start, and covers this write.
                let _ = self.syncs.try_send(Box::new(job));
            }
        }
        is_due
    }

    /// Writes and syncs the mark now.
    pub(super) fn flush<F: Fs>(&mut self, storage: &mut Storage<F>) {
        self.write(storage, true);
    }

    fn write<F: Fs>(&mut self, storage: &mut Storage<F>, sync: bool) {
        note_result(&mut self.is_failing, storage.mark_end(sync));
        if self.is_failing {
            self.sync_at = Some(Instant::now() + SYNC_DELAY);
        }
    }
}

/// No acknowledgement depends on the mark, so a series of failures is only logged, and only once.
fn note_result(is_failing: &mut bool, result: Result<(), DiskError>) {
    if !std::mem::replace(is_failing, result.is_err())
        && let Err(error) = result
    {
        tracing::warn!(%error, "failed to write the log's end mark; a lost log tail may go undetected");
    }
}
