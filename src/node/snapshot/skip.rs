//! Moves a restored cluster's revisions above those of every cluster before it.
//!
//! Revisions and lease IDs are log indexes, and all that separate restores share is the time. A restored cluster
//! therefore continues at an index that follows the clock, which no earlier cluster has reached unless it averaged
//! 200,000 entries a second. The nodes are restored at different times, so they start from the same low index, and
//! take the time from the entry that commits the cluster's id. Each then writes that state as a snapshot at the new
//! index, and installs it: see `raft::skip`. Only then does it record the id and accept writes.

use crate::kv::{History, Store};
use crate::node::context::{Context, Host, Received};
use crate::raft::{Index, SKIP_DISTANCE_MIN, SnapshotHeader, Ticks};
use crate::storage::Committed;

/// The clock's index is 0 at the start of 2026. At this rate it has at most 14 digits until 2041, which is all that
/// Lua's `tostring` and `cjson` preserve.
const EPOCH_MS: u64 = 1_767_225_600_000;
const INDEXES_PER_MS: u64 = 200;
/// Only a skip or a load of Redis's files leads to indexes above this, the clock's index in October 2026.
const CLOCK_INDEX_MIN: u64 = 5_000_000_000_000;
/// Keeps revisions exact in a double, whatever the clock says.
const CLOCK_INDEX_MAX: u64 = (1 << 53) - (1 << 48);
/// How far quick restores can lead the clock, each by [`SKIP_DISTANCE_MIN`].
const LEAD_MAX: u64 = 100 * SKIP_DISTANCE_MIN;
const RETRY_MS: u64 = 5000;

fn clock_index(store: &Store) -> u64 {
    index_at(store.unix_ms(store.time_ms()))
}

/// The clock's index at this time.
pub(crate) fn index_at(unix_ms: u64) -> u64 {
    let elapsed_ms = unix_ms.saturating_sub(EPOCH_MS);
    elapsed_ms.saturating_mul(INDEXES_PER_MS).min(CLOCK_INDEX_MAX)
}

/// The state that all nodes restored from `backup` start with. It has no cluster id, because the first leader generates
/// one, so that two restores of one backup are different clusters.
pub(crate) fn seed_state(backup: Store, generation: u32) -> Store {
    // The fixed gap would put such a state ahead of the clock, and so ahead of the next restore.
    let follows_clock = (CLOCK_INDEX_MIN..=clock_index(&backup) + LEAD_MAX).contains(&backup.applied());
    let index = match follows_clock {
        true => backup.applied() + u64::from(generation),
        false => backup.clone().for_new_cluster(generation).applied(),
    };
    backup.without_last_backup().rebased(index, None)
}

/// Whether only a restored or loaded cluster can have reached this index.
pub(crate) fn has_skipped(index: u64) -> bool {
    index >= CLOCK_INDEX_MIN
}

fn first_index(store: &Store) -> u64 {
    clock_index(store).max(store.applied().saturating_add(SKIP_DISTANCE_MIN))
}

/// The snapshot at the new index, until it is durable.
#[derive(Debug)]
pub(crate) struct Skip {
    /// The entry with the cluster's id.
    from: Index,
    header: SnapshotHeader,
    store: Store,
    /// `None` while the snapshot is being written.
    retry_at: Option<Ticks>,
}

impl Skip {
    /// Starts from the entry that was just applied, and stops the delivery of later ones.
    pub(crate) fn begin(cx: &mut Context, host: &mut impl Host) -> Option<Skip> {
        let (from, to) = (Index(cx.store.applied()), first_index(&cx.store));
        let mut header = cx.raft.snapshot_header(from)?;
        header.last.index = Index(to);
        let mut store = cx.store.clone().rebased(to, cx.store.cluster_id());
        store.skip_ids();
        tracing::info!(
            revision = to,
            "writing the first snapshot of the restored cluster"
        );
        cx.raft.hold_committed(true);
        host.take_snapshot(header.clone(), store.view(), History::new(to));
        Some(Skip {
            from,
            header,
            store,
            retry_at: None,
        })
    }

    pub(crate) fn is_writing(&self, header: &SnapshotHeader) -> bool {
        self.retry_at.is_none() && self.header.last == header.last
    }

    pub(crate) fn on_failed(&mut self, cx: &Context) {
        self.retry_at = Some(cx.now.ticks.after(RETRY_MS));
    }

    /// Repeats a failed write when that is due. Returns `false` if the leader's snapshot has made it unnecessary.
    pub(crate) fn retry(&mut self, cx: &Context, host: &mut impl Host) -> bool {
        if cx.founding.is_done() {
            return self.retry_at.is_none();
        }
        if self.retry_at.take_if(|at| *at <= cx.now.ticks).is_some() {
            host.take_snapshot(
                self.header.clone(),
                self.store.view(),
                History::new(self.store.applied()),
            );
        }
        true
    }

    /// Returns the snapshot, which the caller must install at once.
    pub(crate) fn finish(self, cx: &mut Context, committed: Committed) -> Received {
        if !cx.founding.is_done() {
            cx.raft.end_log_at(self.from);
        }
        Received {
            header: self.header,
            committed,
            store: self.store,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Command;

    const NOW_MS: u64 = 1_800_000_000_000;

    /// The state of a cluster that is restored from `backup` and founded at this time.
    fn founded(backup: &Store, generation: u32, time_ms: u64) -> Store {
        let mut store = seed_state(backup.clone(), generation);
        let cluster_id = [1; 16];
        store.apply(store.applied() + 1, time_ms, &Command::Bootstrap { cluster_id });
        let index = first_index(&store);
        store.rebased(index, Some(cluster_id))
    }

    #[test]
    fn a_restore_of_any_earlier_state_starts_at_the_clock() {
        let mut states = vec![Store::new()];
        for (second, (backup, generation)) in (0..).zip([(0, 1), (1, 1), (2, 7), (0, 2), (1, 1), (0, 1)]) {
            let time_ms = NOW_MS + second * 1000;
            let state = founded(&states[backup], generation, time_ms);
            assert_eq!(state.applied(), 6_554_880_000_000 + second * 200_000);
            states.push(state);
        }
    }

    #[test]
    fn revisions_fit_the_14_digits_that_lua_prints_until_2041() {
        assert!(founded(&Store::new(), 1, 2_240_611_200_000).applied() < 100_000_000_000_000);
    }

    #[test]
    fn revisions_beyond_the_clock_keep_the_gap_of_each_generation() {
        let ahead = founded(&Store::new(), 2_000_000, NOW_MS);
        assert!(ahead.applied() > 2_000_000 * 1_000_000_000);
        assert!(founded(&ahead, 2, NOW_MS).applied() > ahead.applied() + 2_000_000_000);
    }

    #[test]
    fn a_wrong_clock_neither_lowers_revisions_nor_makes_them_inexact() {
        let backup = founded(&Store::new(), 1, NOW_MS);
        assert!(founded(&backup, 1, 0).applied() > backup.applied());
        assert!(founded(&backup, 1, 100 * NOW_MS).applied() < 1 << 53);
    }
}
