//! Applies, at startup, the part of the log that the previous process had applied and dropped from memory.
//!
//! Raft then starts as that process ran: with a gap between its snapshot and its log in memory.

use super::NodeError;
use super::startup::{Loaded, open_with};
use crate::kv::{History, LogEntry, Reply, Store};
use crate::node::engine::Shared;
use crate::node::replica::UnreadableEntry;
use crate::node::snapshot::Summary;
use crate::raft::{self, Entry, EntryId, Membership, Payload, Raft, Ticks};
use crate::storage::fs::Fs;
use crate::storage::{self, Deletion, Storage};

/// What remains of the entries that were applied at startup.
#[derive(Debug)]
pub(super) struct Replayed {
    /// The state before them.
    pub(super) snapshot: Summary,
    last: Option<EntryId>,
    bytes: u64,
    memberships: Vec<Entry>,
    commit_mark: Option<EntryId>,
    is_flagged: bool,
}

impl Replayed {
    /// Advances `store` and `history`, which must be those of the snapshot. Adds to the deletions, the journal
    /// and the recent messages in `shared`.
    pub(super) fn apply<F: Fs>(
        storage: &Storage<F>,
        store: &mut Store,
        history: &mut History,
        shared: &Shared,
    ) -> Result<Replayed, NodeError> {
        let mut replayed = Replayed {
            snapshot: Summary::of(store),
            last: None,
            bytes: 0,
            memberships: Vec::new(),
            commit_mark: storage.commit_mark(),
            is_flagged: storage.is_flagged(),
        };
        let journal = shared.links.journal();
        journal.skip_to(store.applied());
        shared.broker.skip_to(store.applied());
        storage.read_applied(|entry| {
            let index = entry.id.index;
            replayed.last = Some(entry.id);
            replayed.bytes += entry.size_bytes() as u64;
            let (mut command, mut recording, mut reply) = (None, None, Reply::Nil);
            match entry.payload {
                Payload::Command(bytes) => {
                    recording = LogEntry::note_of(&bytes)
                        .and_then(|(time_ms, note)| journal.begin(store, time_ms, note));
                    reply = store
                        .replay(index.0, bytes.clone())
                        .map_err(|error| UnreadableEntry {
                            index,
                            reason: error.to_string(),
                        })?;
                    command = Some(bytes);
                }
                Payload::Noop => store.advance(index.0),
                Payload::Membership(_) => {
                    store.advance(index.0);
                    replayed.memberships.push(entry);
                }
            }
            shared.broker.on_applied(store);
            journal.end(store, recording.zip(Some(&reply)));
            store.record_changes(history);
            if let Some(deletion) = store.take_garbage().and_then(|garbage| garbage.bulk_deletion()) {
                shared
                    .deletions
                    .add(Deletion::new(store, deletion, command.as_ref()));
            }
            Ok::<(), NodeError>(())
        })?;
        if let Some(last) = replayed.last {
            tracing::info!(%last, bytes = replayed.bytes, keys = store.len(), "log replayed");
        }
        Ok(replayed)
    }

    /// Starts the Raft core after these entries.
    pub(super) fn resume(&self, options: raft::Options, recovered: raft::Recovered, now: Ticks) -> Raft {
        let base = self.last.unwrap_or(recovered.snapshot);
        let mut raft = Raft::resume(options, recovered, (base, self.bytes), &self.memberships, now);
        raft.recall_committed(self.commit_mark.unwrap_or_default());
        if self.is_flagged {
            raft.begin_doubt();
        }
        raft
    }
}

impl<F: Fs> Loaded<F> {
    /// Loads a data directory and applies its log up to the applied mark, as a server does. Also returns the function
    /// that starts the Raft core after those entries. Public for the simulator only.
    pub fn replay(
        fs: F,
        options: &storage::Options,
        incarnation: u64,
        membership: Membership,
    ) -> Result<(Loaded<F>, Resume), NodeError> {
        let mut loaded = open_with(fs, options, incarnation, membership, true, None)?;
        let mut history = History::new(loaded.store.applied());
        let replayed = Replayed::apply(
            &loaded.storage,
            &mut loaded.store,
            &mut history,
            &Shared::default(),
        )?;
        let resume = move |options, recovered, now| replayed.resume(options, recovered, now);
        Ok((loaded, Box::new(resume)))
    }
}

type Resume = Box<dyn FnOnce(raft::Options, raft::Recovered, Ticks) -> Raft>;

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;
    use crate::kv::{Command, encode_entry};
    use crate::node::{persist_batch, write_snapshot};
    use crate::raft::{Batch, HardState, Index, NodeId, SnapshotHeader, Term};
    use crate::storage::Committed;
    use crate::storage::fs::{File, SimFs};

    const MARK: &str = "data/log/applied-mark.tmp";

    fn options() -> storage::Options {
        storage::Options {
            dir: "data".into(),
            node_id: NodeId(1),
            segment_size_bytes: 8 << 10,
            fsync: true,
        }
    }

    fn id(index: u64, term: u64) -> EntryId {
        let (index, term) = (Index(index), Term(term));
        EntryId { term, index }
    }

    fn members(count: u64) -> Membership {
        Membership {
            voters: (1..=count).map(NodeId).collect(),
            addresses: (1..=count)
                .map(|id| (NodeId(id), raft::Addresses::default()))
                .collect(),
            ..Membership::default()
        }
    }

    fn entry(id: EntryId) -> Entry {
        let pairs = vec![(id.to_string().into(), vec![7; 1000].into())];
        let payload = match id.index.0 {
            30 => members(2).into(),
            31 => Payload::Noop,
            index => Payload::Command(encode_entry(index, &Command::MultiSet { pairs })),
        };
        Entry { id, payload }
    }

    /// Entries up to 40 are of term 1, and later ones of term 2.
    fn state_at(last: u64) -> Store {
        let mut store = Store::new();
        for index in 1..=last {
            match entry(id(index, 1 + u64::from(index > 40))).payload {
                Payload::Command(bytes) => drop(store.replay(index, bytes).unwrap()),
                _ => store.advance(index),
            }
        }
        store
    }

    fn append(storage: &mut Storage<SimFs>, term: u64, indexes: RangeInclusive<u64>) {
        for index in indexes {
            let batch = Batch {
                install: None,
                hard_state: Some(HardState {
                    term: Term(term),
                    vote: None,
                }),
                entries: vec![entry(id(index, term))],
            };
            persist_batch(storage, &batch).unwrap();
        }
    }

    fn snapshot(storage: &Storage<SimFs>, last: EntryId) -> Committed {
        let header = SnapshotHeader {
            last,
            membership: members(1),
            membership_index: Index(0),
        };
        write_snapshot(
            &storage.snapshots(),
            &header,
            &state_at(last.index.0).view(),
            || true,
        )
        .unwrap()
    }

    /// A snapshot up to 10, and a log up to 100 in which entries 41 to 60 were replaced. Entry 80 is marked.
    fn directory() -> (SimFs, Storage<SimFs>) {
        let fs = SimFs::new();
        let (mut storage, _) = Storage::open(fs.clone(), &options(), 1).unwrap();
        append(&mut storage, 1, 1..=60);
        append(&mut storage, 2, 41..=100);
        storage.adopt_snapshot(snapshot(&storage, id(10, 1)));
        storage.drop_head(id(10, 1)).unwrap().remove().unwrap();
        storage.mark_applied(id(80, 2)).unwrap();
        storage.mark_applied(id(101, 2)).unwrap();
        storage.mark_end(true).unwrap();
        (fs, storage)
    }

    fn restart(fs: &SimFs) -> (Raft, Store, History) {
        fs.crash(1);
        let mut loaded = open_with(fs.clone(), &options(), 1, members(1), true, None).unwrap();
        let mut history = History::new(loaded.store.applied());
        let replayed = Replayed::apply(
            &loaded.storage,
            &mut loaded.store,
            &mut history,
            &Shared::default(),
        )
        .unwrap();
        let raft = replayed.resume(raft::Options::new(NodeId(1), 1), loaded.recovered, Ticks(0));
        (raft, loaded.store, history)
    }

    fn log_bytes(term: u64, indexes: RangeInclusive<u64>) -> usize {
        indexes.map(|index| entry(id(index, term)).size_bytes()).sum()
    }

    #[test]
    fn a_restart_keeps_only_the_entries_after_the_mark() {
        let fs = directory().0;
        let (raft, store, history) = restart(&fs);
        assert_eq!(raft.log_bytes(), log_bytes(2, 81..=100));
        assert_eq!((store.applied(), store.hash()), (80, state_at(80).hash()));
        assert_eq!(
            (raft.commit_index(), raft.snapshot().last),
            (Index(80), id(10, 1))
        );
        assert_eq!(
            raft.log_bytes_after_snapshot(),
            log_bytes(1, 11..=40) + log_bytes(2, 41..=80)
        );
        assert_eq!(raft.snapshot_header(Index(80)).unwrap().membership, members(2));
        assert!(history.newest() == 80 && history.cursor(Some(10)).is_ok());
    }

    #[test]
    fn a_mark_that_is_corrupt_or_not_in_the_log_is_ignored() {
        let record = |incarnation: u64, id: EntryId| {
            let fields = [incarnation, id.index.0, id.term.0].map(u64::to_le_bytes);
            let record = [b"raftapp\n", fields.as_flattened()].concat();
            [&record[..], &crc32c::crc32c(&record).to_le_bytes()].concat()
        };
        for (record, applied) in [
            (record(1, id(50, 2)), 50),
            (record(1, id(50, 1)), 10),
            (record(1, id(120, 2)), 10),
            (record(1, id(5, 1)), 10),
            (record(2, id(50, 2)), 10),
            (record(1, id(50, 2))[..24].to_vec(), 10),
        ] {
            let fs = directory().0;
            let mut file = fs.open(MARK.as_ref()).unwrap();
            file.write_durably_at(&record, 0).unwrap();
            let (raft, store, _) = restart(&fs);
            assert_eq!((store.applied(), raft.log().base().index.0), (applied, applied));
            assert_eq!(raft.log().entry(Index(55)), Some(&entry(id(55, 2))));
            assert_eq!(raft.log().last(), id(100, 2));
        }
    }

    #[test]
    fn a_snapshot_that_replaces_the_log_overrides_the_mark() {
        for last in [id(70, 3), id(120, 3)] {
            let (fs, storage) = directory();
            assert_eq!(snapshot(&storage, last).last, last);
            drop(storage);
            let (raft, store, _) = restart(&fs);
            assert_eq!((raft.log().last(), raft.log_bytes()), (last, 0));
            assert_eq!(store.applied(), last.index.0);
        }
    }
}
