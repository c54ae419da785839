//! Keeps the feed history across restarts.
//!
//! Replaying the log restores the events after the newest snapshot. The events before it are saved in a file of their
//! own. That file is written before its snapshot and the previous one is removed afterwards, so a crash at any point
//! leaves the newest snapshot with its history.
//!
//! The file is expendable: any failure is logged and only shortens the history after the next restart.

use crate::kv::{History, Store, View};
use crate::raft::{Index, SnapshotHeader};
use crate::storage::fs::{Fs, RealFs};
use crate::storage::{self, DiskError, HistoryFiles, OpenError};

/// Saves and loads the history. Its methods block on the disk.
#[derive(Clone, Debug)]
pub(crate) struct Archive<F = RealFs> {
    files: HistoryFiles<F>,
    min_free_space_bytes: u64,
    /// Nothing is saved.
    pub(crate) is_off: bool,
}

impl<F: Fs> Archive<F> {
    pub(crate) fn new(fs: F, storage: &storage::Options, min_free_space_bytes: u64) -> Archive<F> {
        Archive {
            files: HistoryFiles::new(fs, storage),
            min_free_space_bytes,
            is_off: false,
        }
    }

    /// Returns the history that leads to `store`, the state of the newest snapshot, and removes all other files.
    pub(crate) fn load(&self, store: &Store) -> History {
        let history = self.read(store).unwrap_or_else(|reason| {
            tracing::warn!(
                reason,
                "ignoring the saved feed history; the history starts at the last snapshot"
            );
            None
        });
        self.remove_except(history.as_ref().map(|history| Index(history.newest())));
        history.unwrap_or_else(|| History::new(store.applied()))
    }

    fn read(&self, store: &Store) -> Result<Option<History>, String> {
        let encoded = match self.files.read(Index(store.applied()), History::SAVED_MAX_BYTES) {
            Ok(encoded) => encoded,
            // The full message would say that the node cannot start.
            Err(OpenError::Damage(damage)) => return Err(format!("{} is corrupt", damage.path.display())),
            Err(error) => return Err(error.to_string()),
        };
        let decoded = encoded.map(|encoded| History::decode(encoded.into(), store));
        decoded.transpose().map_err(|error| error.to_string())
    }

    /// Saves the history of a snapshot that is about to be written, if the disk has space for both.
    pub(crate) fn save(&self, header: &SnapshotHeader, view: &View, history: History) {
        if !self.is_off
            && let Err(error) = self.write(header, view, history)
        {
            tracing::warn!(%error, "failed to save the feed history; a restart will shorten it");
        }
    }

    fn write(&self, header: &SnapshotHeader, view: &View, mut history: History) -> Result<(), DiskError> {
        let needed = history.trim_for_saving() as u64 + view.bytes();
        if self.files.free_space_bytes()? < needed.saturating_add(self.min_free_space_bytes) {
            tracing::info!("disk space is low, so the feed history is not saved; a restart will shorten it");
            return self.files.remove_except(None);
        }
        self.files.write(header, history.encode(view.hash()))
    }

    /// Removes every saved history except that of the snapshot at `keep`.
    pub(crate) fn remove_except(&self, keep: Option<Index>) {
        if let Err(error) = self.files.remove_except(keep) {
            tracing::warn!(%error, "failed to remove an obsolete feed history file");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::kv::{Command, Event, Moment, VALUE_MAX_BYTES};
    use crate::raft::NodeId;
    use crate::storage::fs::{File, SimFs};

    const RESERVE: u64 = 1 << 20;

    struct Fixture {
        fs: SimFs,
        archive: Archive<SimFs>,
        store: Store,
        history: History,
    }

    impl Fixture {
        /// A saved history with every kind of event.
        fn new(value: &[u8]) -> Fixture {
            let fs = SimFs::new();
            let options = storage::Options {
                dir: "data".into(),
                node_id: NodeId(1),
                segment_size_bytes: 8 << 10,
                fsync: true,
            };
            fs.create_dir_all(&options.dir).unwrap();
            let mut fixture = Fixture {
                archive: Archive::new(fs.clone(), &options, RESERVE),
                fs,
                store: Store::new(),
                history: History::new(0),
            };
            let pairs = vec![
                ("a".into(), value.to_vec().into()),
                ("b".into(), "".into()),
                ("c".into(), "3".into()),
            ];
            fixture.apply(&Command::MultiSet { pairs });
            fixture.apply(&Command::Delete {
                keys: vec!["b".into()],
            });
            fixture.apply(&Command::GetExpire {
                key: "c".into(),
                at: Some(Moment::At(4)),
            });
            fixture.apply(&Command::ExpireDue { limit: 9 });
            fixture.save();
            fixture
        }

        fn apply(&mut self, command: &Command) {
            let index = self.store.applied() + 1;
            self.store.apply(index, index, command);
            self.store.record_changes(&mut self.history);
        }

        fn save(&self) {
            let mut header = SnapshotHeader::default();
            header.last.index = Index(self.store.applied());
            header.last.term.0 = 1;
            header.membership.voters.insert(NodeId(1));
            self.archive
                .save(&header, &self.store.view(), self.history.clone());
        }

        fn files(&self) -> Vec<PathBuf> {
            let dir = Path::new("data");
            self.fs
                .list(dir)
                .unwrap()
                .iter()
                .map(|name| dir.join(name))
                .collect()
        }

        fn assert_no_history_for(&self, store: &Store) {
            let loaded = self.archive.load(store);
            assert_eq!((loaded.oldest(), events(&loaded)), (store.applied(), vec![]));
            assert!(self.files().is_empty());
        }
    }

    fn events(history: &History) -> Vec<Event> {
        let (mut cursor, mut events) = (history.cursor(Some(history.oldest())).unwrap(), Vec::new());
        while history.read(&mut cursor, b"", &mut events).unwrap() {}
        events
    }

    #[test]
    fn every_kind_of_event_survives() {
        let fixture = Fixture::new(&vec![7; VALUE_MAX_BYTES]);
        fixture.fs.crash(1);
        let loaded = events(&fixture.archive.load(&fixture.store));
        let kinds: Vec<_> = loaded.iter().map(Event::kind).collect();
        assert_eq!(kinds, ["set", "set", "set", "mark", "del", "set", "expire"]);
        assert!(loaded == events(&fixture.history));
    }

    #[test]
    fn a_crash_before_the_next_snapshot_keeps_the_previous_history() {
        for step in 1..8 {
            let mut fixture = Fixture::new(b"1");
            let (snapshot, history) = (fixture.store.clone(), fixture.history.clone());
            fixture.apply(&Command::FlushAll);
            fixture.fs.power_fails_at(step);
            fixture.save();
            fixture.fs.crash(step);
            assert_eq!(events(&fixture.archive.load(&snapshot)), events(&history));
            assert_eq!(fixture.files().len(), 1);
        }
    }

    #[test]
    fn a_corrupt_or_truncated_file_is_ignored() {
        let fixture = Fixture::new(b"1");
        let path = &fixture.files()[0];
        for offset in 0..fixture.fs.open(path).unwrap().size_bytes().unwrap() as usize {
            assert!(fixture.fs.flip(path, offset, 1));
            fixture.assert_no_history_for(&fixture.store);
            fixture.save();
            assert!(fixture.fs.truncate(path, offset));
            fixture.assert_no_history_for(&fixture.store);
            fixture.save();
        }
    }

    #[test]
    fn a_foreign_or_stale_file_is_ignored() {
        Fixture::new(b"1").assert_no_history_for(&Fixture::new(b"2").store);
        let mut stale = Fixture::new(b"1");
        stale.apply(&Command::FlushAll);
        stale.assert_no_history_for(&stale.store);
    }

    #[test]
    fn a_nearly_full_disk_gets_its_space_back() {
        let fixture = Fixture::new(b"1");
        fixture.fs.set_free_space_bytes(Some(RESERVE));
        fixture.save();
        assert!(fixture.files().is_empty());
    }

    #[test]
    fn an_oversized_revision_is_left_out() {
        let mut fixture = Fixture::new(b"1");
        let pairs = vec![("a".into(), vec![0; VALUE_MAX_BYTES].into()); 9];
        fixture.apply(&Command::MultiSet { pairs });
        fixture.apply(&Command::FlushAll);
        fixture.save();
        let loaded = fixture.archive.load(&fixture.store);
        assert_eq!(
            (loaded.oldest(), format!("{:?}", events(&loaded))),
            (5, "[6 del a]".into())
        );
    }
}
