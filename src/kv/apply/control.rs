//! Log entries that only a leader proposes.

use crate::kv::legacy::rules;
use crate::kv::ops::budget::LOOKUP_BYTES;
use crate::kv::reply::integer;
use crate::kv::state::lease;
use crate::kv::{Code, DbIndex, Error, FeatureLevel, Reply, Store};

/// A log entry that a leader proposes itself. It has no encoding as a request, so it cannot be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Control {
    /// Raises the feature level for all later entries. Has no effect if the level is already as high.
    RaiseLevel(FeatureLevel),
    /// Sets Unix time minus log time, in milliseconds. Deadlines are in log time, so remaining TTLs do not change.
    SetClockOffset(i64),
    /// Compensates leases for a period without a leader. No lease gets more than its full TTL from now.
    ExtendLeases {
        /// Added to every deadline.
        outage_ms: u64,
        /// The minimum remaining TTL afterwards. A lease benefits from it at most once between two renewals.
        grace_ms: u64,
    },
    /// Records how long a new leader must wait for the read leases of its predecessors. Needs feature level 7.
    SetReadLease {
        /// 0 if no node may hold such a lease.
        hold_ms: u64,
    },
    /// Follows a crash of all voters that may have lost committed entries. No-ops fill their indexes, so a client may
    /// have seen another state at any earlier index. Needs feature level 9.
    Gap,
}

impl Control {
    /// The lowest feature level at which it has an effect.
    fn level(&self) -> FeatureLevel {
        match self {
            Control::RaiseLevel(_) => FeatureLevel::BASE,
            Control::SetClockOffset(_) | Control::ExtendLeases { .. } => FeatureLevel::V2,
            Control::SetReadLease { .. } => FeatureLevel::V7,
            Control::Gap => FeatureLevel::V9,
        }
    }
}

impl Store {
    /// Applies a control entry. `index` and `time_ms` are as for [`Store::apply_entry`].
    pub fn apply_control(&mut self, index: u64, time_ms: u64, control: &Control) -> Reply {
        self.begin_entry(index, time_ms);
        match *control {
            Control::RaiseLevel(level) if level > FeatureLevel::LATEST => {
                let text = format!("this release does not support feature level {level}; nothing was done");
                Reply::error(Code::Err, text)
            }
            Control::RaiseLevel(level) => {
                self.settings.level = self.level().max(level);
                if rules::serves_in_order(self.level()) {
                    self.replace_reservations();
                }
                Reply::Ok
            }
            _ if self.level() < control.level() => level_too_low(control.level()),
            Control::SetReadLease { hold_ms } => {
                self.settings.read_lease_hold_ms = hold_ms;
                Reply::Ok
            }
            Control::Gap => {
                self.settings.last_gap = index;
                Reply::Ok
            }
            Control::SetClockOffset(offset_ms) => {
                self.settings.clock_offset_ms = offset_ms;
                Reply::Ok
            }
            Control::ExtendLeases { outage_ms, grace_ms } => {
                lease::extend_all(&mut self.leases, self.time_ms, outage_ms, grace_ms);
                let work = self.leases.len() as u64 * LOOKUP_BYTES;
                self.db_mut(DbIndex::ZERO).count_work(work);
                integer(self.leases.len())
            }
        }
    }
}

/// The reply to an entry that precedes the level it needs. A correct leader never proposes one.
pub(in crate::kv) fn level_too_low(needed: FeatureLevel) -> Reply {
    let text = format!("this command {} {needed}; nothing was done", Error::NEEDS_LEVEL);
    Reply::error(Code::Err, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{History, Restore};

    #[test]
    fn a_gap_ends_the_history_and_is_hashed_and_kept_in_snapshots() {
        let (mut store, mut history) = (Store::at_level(FeatureLevel::V9), History::new(0));
        store.advance(1);
        store.record_changes(&mut history);
        let (hash, mut cursor) = (store.hash(), history.cursor(Some(1)).unwrap());
        assert_eq!(store.apply_control(2, 0, &Control::Gap), Reply::Ok);
        store.record_changes(&mut history);
        assert_ne!(store.hash(), hash);
        let error = history.read(&mut cursor, b"", &mut Vec::new()).unwrap_err();
        assert_eq!(error.code, Code::Compacted);
        store.advance(3);
        store.record_changes(&mut history);
        assert!(history.cursor(Some(1)).is_err() && history.cursor(Some(2)).is_ok());

        let mut restore = Restore::new();
        store
            .view()
            .chunks()
            .for_each(|chunk| restore.push(chunk).unwrap());
        assert_eq!(restore.finish().unwrap().last_gap(), Some(2));
    }
}
