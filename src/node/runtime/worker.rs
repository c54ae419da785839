//! The thread for scripts that are too slow for the event loop.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::{io, thread};

/// The replica waits for one script at a time. Any others have been cancelled and are about to end.
const QUEUE_MAX: usize = 16;

/// The thread exits when this is dropped.
pub struct ScriptWorker(SyncSender<Box<dyn FnOnce() + Send>>);

impl ScriptWorker {
    pub fn start() -> io::Result<ScriptWorker> {
        let (sender, jobs) = sync_channel::<Box<dyn FnOnce() + Send>>(QUEUE_MAX);
        let run_all = move || jobs.into_iter().for_each(|job| job());
        thread::Builder::new().name("scripts".into()).spawn(run_all)?;
        Ok(ScriptWorker(sender))
    }

    pub fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        if self.0.try_send(job).is_err() {
            tracing::warn!("the script thread is not responding; the script will time out");
        }
    }
}
