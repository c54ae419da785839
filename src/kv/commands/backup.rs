//! The time of the last backup. Only the tool knows that its file is complete, so it sends this entry.

use super::prelude::*;
use crate::kv::Store;

operations! {
    writes {
        175 => V9("RAFT BACKUP DONE") RecordBackup {} in Scope::Internal, ONLY_REMOVES;
    }
    reads {}
}

impl WriteOp for RecordBackup {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        store.settings.last_backup_ms = store.unix_ms(store.time_ms());
        Ok(Reply::Ok)
    }
}

impl Store {
    /// The Unix time at which the last backup was complete.
    pub(crate) fn last_backup_ms(&self) -> Option<u64> {
        Some(self.settings.last_backup_ms).filter(|ms| *ms > 0)
    }

    /// For a new cluster, which has had no backup.
    pub(crate) fn without_last_backup(mut self) -> Store {
        self.settings.last_backup_ms = 0;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{FeatureLevel, Restore, Write};

    #[test]
    fn the_time_of_a_backup_is_hashed_and_kept_in_snapshots() {
        let (mut store, mut restore) = (Store::at_level(FeatureLevel::V9), Restore::new());
        let sum = store.sum();
        assert_eq!(store.last_backup_ms(), None);
        assert_eq!(
            store.apply_write(1, 5000, &Write::new(RecordBackup {}.into(), None)),
            Reply::Ok
        );
        assert_ne!(store.sum(), sum);
        store
            .view()
            .chunks()
            .for_each(|chunk| restore.push(chunk).unwrap());
        assert_eq!(restore.finish().unwrap().last_backup_ms(), Some(5000));
        assert_eq!(store.without_last_backup().sum(), sum);
    }
}
