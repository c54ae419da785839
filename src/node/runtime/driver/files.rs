//! The driver's part in keeping the data directory complete and quick to load.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_util::sync::CancellationToken;

use super::{Driver, Inputs, NodeError};
use crate::node::runtime::persist::Job;

/// How long a stop waits for a disk that may hang, for the flag of commits in memory, for a snapshot that shortens the
/// next start, and for lost files while no snapshot is being written for them.
const CHECK_MAX: Duration = Duration::from_millis(250);
const FLAG_MAX: Duration = Duration::from_secs(1);
const SNAPSHOT_MAX: Duration = Duration::from_secs(1);
const RESTORE_MAX: Duration = Duration::from_secs(3);

/// How often it looks whether they are done.
const SLICE: Duration = Duration::from_millis(2);

impl Driver {
    /// Before a stop, keeps the event loop running until the data directory is complete and quick to load.
    pub(super) async fn settle_files(&mut self, inputs: &mut Inputs) -> Result<(), NodeError> {
        let (mut began, (sender, mut checked)) = (Instant::now(), oneshot::channel());
        self.io.disk.submit(Job::CheckFiles(sender));
        loop {
            // Before the slice, which delivers what the check has reported.
            let is_checked = checked.try_recv() != Err(TryRecvError::Empty);
            let wants_snapshot = self.engine.snapshot_before_stop();
            let is_flagged = self.engine.end_receipts();
            self.run_slice(inputs).await?;
            let is_restoring = self.engine.replica().is_restoring_files();
            if is_restoring {
                self.queue.process.has_delayed_stop.store(true, Ordering::Relaxed);
            }
            if is_restoring && self.engine.replica().is_writing_snapshot() {
                began = Instant::now();
            }
            let limit = match (is_restoring, is_checked, wants_snapshot) {
                (true, _, _) => RESTORE_MAX,
                (false, false, _) => CHECK_MAX,
                (false, true, true) => SNAPSHOT_MAX,
                (false, true, false) => Duration::ZERO,
            };
            let limit = if is_flagged { limit.max(FLAG_MAX) } else { limit };
            if began.elapsed() >= limit {
                let incomplete = || NodeError::Disk("the lost files could not be written again".into());
                return if is_restoring { Err(incomplete()) } else { Ok(()) };
            }
        }
    }

    async fn run_slice(&mut self, inputs: &mut Inputs) -> Result<(), NodeError> {
        let end = CancellationToken::new();
        let timer = async {
            tokio::time::sleep(SLICE).await;
            end.cancel();
        };
        tokio::join!(self.event_loop(inputs, end.clone()), timer).0
    }
}
