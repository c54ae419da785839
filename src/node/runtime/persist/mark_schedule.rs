//! When the log's end mark is written and synced. The two delays bound how much of the log can vanish undetected after
//! a process crash and after a power failure. An idle node does neither.

use std::time::{Duration, Instant};

use crate::storage::Storage;
use crate::storage::fs::Fs;

const WRITE_DELAY: Duration = Duration::from_millis(100);
const SYNC_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct MarkSchedule {
    write_at: Option<Instant>,
    sync_at: Option<Instant>,
    is_failing: bool,
}

impl MarkSchedule {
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
            self.write(storage, sync);
        }
        is_due
    }

    /// Writes and syncs the mark now.
    pub(super) fn flush<F: Fs>(&mut self, storage: &mut Storage<F>) {
        self.write(storage, true);
    }

    /// No acknowledgement depends on the mark, so a failure is logged once and retried.
    fn write<F: Fs>(&mut self, storage: &mut Storage<F>, sync: bool) {
        let written = storage.mark_end(sync);
        if let Err(error) = &written {
            self.sync_at = Some(Instant::now() + SYNC_DELAY);
            if !self.is_failing {
                tracing::warn!(%error, "failed to write the log's end mark; a lost log tail may go undetected");
            }
        }
        self.is_failing = written.is_err();
    }
}
