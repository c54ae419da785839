//! What the driver needs from the replica to keep the data directory complete and small.

use std::path::PathBuf;

use super::Replica;
use crate::kv::{DbIndex, Policy};
use crate::raft::{Entry, EntryId};

/// The history of a cache takes up to this many times `maxmemory`, which spans a few snapshots.
const HISTORY_PER_CACHE_BYTE: u64 = 3;
const CACHE_HISTORY_MIN_BYTES: u64 = 96 << 20;

impl<C> Replica<C> {
    pub(in crate::node) fn on_files_lost(&mut self, path: PathBuf) {
        self.space.on_files_lost(path, self.cx.now.ticks);
    }

    pub(in crate::node) fn on_snapshot_needed(&mut self) {
        let conditions = self.conditions();
        self.compaction.replace_snapshot(&mut self.cx, conditions);
    }

    pub(in crate::node) fn on_rewrite_failed(&mut self, reason: &str) {
        if !self.space.is_gone() {
            tracing::error!(reason, "failed to write the lost files again");
        }
        self.on_folder_gone();
    }

    pub(in crate::node) fn on_files_restored(&mut self) {
        self.space.on_files_restored(self.cx.now.ticks);
        self.health.review_now();
    }

    /// Whether lost files are being written again, and nothing has failed.
    pub(in crate::node) fn is_restoring_files(&self) -> bool {
        self.space.lacks_files() && !self.space.is_gone()
    }

    /// What must replace the log, if files are lost or it `is_requested`. Call it when a snapshot has just been
    /// adopted.
    pub(in crate::node) fn log_to_rewrite(&self, is_requested: bool) -> Option<(EntryId, Vec<Entry>)> {
        (is_requested || self.space.lacks_files()).then(|| self.cx.raft.submitted_after_snapshot())?
    }

    pub(in crate::node) fn on_flag_written(&mut self) {
        self.cx.raft.flag_written();
    }

    /// Returns whether the flag is still to be cleared. Only a leader could end a doubt, so that is not awaited.
    pub(in crate::node) fn end_receipts(&mut self) -> bool {
        self.cx.raft.allow_receipts(false);
        self.cx.raft.is_flagged() && !self.cx.raft.is_doubting()
    }

    /// Starts a snapshot if it would shorten the next start by much. Returns whether one is still wanted.
    pub(in crate::node) fn snapshot_before_stop(&mut self) -> bool {
        let conditions = self.conditions();
        self.compaction.hurry(&self.cx, conditions)
    }

    /// The most for the history, if `maxmemory` and the eviction policy declare every database a cache. It does not
    /// follow the data, which a flush empties.
    pub(in crate::node) fn cache_history_bytes(&self) -> Option<u64> {
        let (store, max_bytes) = (&self.cx.store, self.cx.max_memory().bytes);
        let evicts = |db| DbIndex::new(db).is_some_and(|db| store.policies().of(db) != Policy::NoEviction);
        let is_cache = max_bytes > 0 && (0..store.databases()).all(evicts);
        is_cache.then(|| {
            max_bytes
                .saturating_mul(HISTORY_PER_CACHE_BYTE)
                .max(CACHE_HISTORY_MIN_BYTES)
        })
    }
}
