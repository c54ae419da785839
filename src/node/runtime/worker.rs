//! A thread for the scripts or the entries that are too slow for the event loop.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::{io, iter, thread};

use crate::base::platform::next_job;

/// The replica waits for one job at a time. Any others have been cancelled and are about to end.
const QUEUE_MAX: usize = 16;

/// The thread exits when this is dropped.
pub(crate) struct Worker {
    name: &'static str,
    jobs: SyncSender<Box<dyn FnOnce() + Send>>,
}

impl Worker {
    pub(crate) fn start(name: &'static str) -> io::Result<Worker> {
        let (jobs, queue) = sync_channel::<Box<dyn FnOnce() + Send>>(QUEUE_MAX);
        let run_all = move || iter::from_fn(|| next_job(&queue)).for_each(|job| job());
        thread::Builder::new().name(name.into()).spawn(run_all)?;
        Ok(Worker { name, jobs })
    }

    pub(crate) fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        if self.jobs.try_send(job).is_err() {
            tracing::warn!(
                thread = self.name,
                "a worker thread is not responding; dropping its job"
            );
        }
    }
}
