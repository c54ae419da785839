//! Reports Redis replicas that try to follow this node. They go on serving old data, and a Sentinel would promote them.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::lock;

/// A replica retries every second, so one that has been silent for this long is gone.
const SILENCE: Duration = Duration::from_secs(60);

const PROBLEM: &str = "a Redis replica has sent PSYNC or SYNC, which this node rejects. A replica keeps serving old \
    data, and a Sentinel may promote it: stop both, and add raftline nodes with RAFT ADD. For a dump, use raftline \
    export, or --rdb in redis-cli 6.2 or later";

/// When the last one tried.
#[derive(Debug, Default)]
pub(crate) struct Replicas(Mutex<Option<Instant>>);

impl Replicas {
    pub(crate) fn on_rejected(&self) {
        let last = lock(&self.0).replace(Instant::now());
        if !is_recent(last) {
            tracing::warn!("{PROBLEM}");
        }
    }

    pub(crate) fn problem(&self) -> Option<&'static str> {
        is_recent(*lock(&self.0)).then_some(PROBLEM)
    }
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < SILENCE)
}
