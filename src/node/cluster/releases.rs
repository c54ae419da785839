//! Shrinks a crowded journal. The leader logs the acknowledgements of clients that have stopped writing, because the
//! other nodes cannot know them otherwise.

use crate::kv::FeatureLevel;
use crate::node::context::OpenLog;
use crate::raft::{Index, Ticks};

/// The pause after a release if the next shares its sync with another entry, and otherwise.
const PAUSE_MS: u64 = 10;
const PAUSE_ALONE_MS: u64 = 100;

/// The clients in one release, which has about 20 bytes for each.
const CLIENTS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Releases {
    last_at: Ticks,
    /// The end of the log when its entries last went to the disk.
    flushed: Index,
}

impl Releases {
    /// Call it on every node just before the new entries go to the disk, with the log unless a script runs.
    #[inline]
    pub(crate) fn before_flush(&mut self, log: Option<OpenLog>) {
        let Some(mut log) = log else { return };
        if log.links.journal().is_crowded() {
            self.shrink(&mut log);
        }
        self.flushed = log.raft.log().last().index;
    }

    #[cold]
    fn shrink(&mut self, log: &mut OpenLog) {
        let has_company = log.raft.log().last().index > self.flushed;
        if log.now.ticks.since(self.last_at) < if has_company { PAUSE_MS } else { PAUSE_ALONE_MS } {
            return;
        }
        self.last_at = log.now.ticks;
        log.links.journal().expire(log.time_ms());
        if log.raft.has_committed_in_term() && log.accepts_streams() && log.store.level() >= FeatureLevel::V9
        {
            let clients = log.links.journal().take_releasable(CLIENTS_MAX);
            if !clients.is_empty() {
                // After a failure, the records expire.
                let _ = log.propose_release(&clients);
            }
        }
    }
}
