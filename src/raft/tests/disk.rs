//! The disk of a server in `world`: a log, and snapshot files that become durable atomically. Also models the driver's
//! handling of snapshot chunks. Here a chunk holds the IDs of a few applied entries.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::{Batch, Entry, EntryId, HardState, Index, InstallSnapshot, SnapshotHeader, Term};

/// The durable state and the write in flight.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub hard_state: HardState,
    /// Whether previously acknowledged entries may have been lost.
    pub recovering: bool,
    /// The log begins after this entry.
    pub base: EntryId,
    pub entries: Vec<Entry>,
    /// At most the two newest snapshots.
    pub snapshots: BTreeMap<Index, Snapshot>,
    pub in_flight: Option<Batch>,
    /// Whether writes stay in flight until the test completes them.
    pub is_held: bool,
}

/// A snapshot whose state is the list of applied entry IDs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Snapshot {
    pub header: SnapshotHeader,
    pub applied: Vec<EntryId>,
}

/// Entry IDs per chunk.
const CHUNK_NAMES: usize = 4;

impl Snapshot {
    /// A chunk and whether it is the last one; `None` past the end.
    pub(crate) fn chunk(&self, number: u64) -> Option<(Bytes, bool)> {
        let chunks: Vec<&[EntryId]> = self.applied.chunks(CHUNK_NAMES).collect();
        let names = chunks.get(usize::try_from(number).ok()?)?;
        let text: String = names.iter().map(|name| format!("{name}\n")).collect();
        Some((text.into(), number + 1 == chunks.len() as u64))
    }

    fn read(header: SnapshotHeader, chunks: &[Bytes]) -> Snapshot {
        let name = |line: &str| {
            let (index, term) = line.split_once('@').expect("a name");
            EntryId {
                term: Term(term.parse().expect("a term")),
                index: Index(index.parse().expect("an index")),
            }
        };
        let text = |chunk: &Bytes| String::from_utf8(chunk.to_vec()).expect("text");
        let all: String = chunks.iter().map(text).collect();
        Snapshot {
            header,
            applied: all.lines().map(name).collect(),
        }
    }
}

/// A snapshot being received.
#[derive(Default)]
pub(crate) struct Receiving {
    header: SnapshotHeader,
    chunks: Vec<Bytes>,
    is_complete: bool,
}

impl Receiving {
    /// Stores the chunk if it is the next one. Returns the next expected chunk number and whether the snapshot is
    /// complete, or `None` (no response) while a different, complete snapshot is being read.
    pub(crate) fn take(&mut self, request: &InstallSnapshot) -> Option<(u64, bool)> {
        if self.header.last != request.header.last {
            if self.is_complete {
                return None;
            }
            *self = Receiving {
                header: request.header.clone(),
                ..Receiving::default()
            };
        }
        if !self.is_complete && request.chunk == self.chunks.len() as u64 {
            self.chunks.push(request.data.clone());
            self.is_complete = request.done;
        }
        Some((self.chunks.len() as u64, self.is_complete))
    }

    /// Returns the snapshot if it is complete, and resets the receiver.
    pub(crate) fn take_complete(&mut self) -> Option<Snapshot> {
        if !self.is_complete {
            return None;
        }
        let done = std::mem::take(self);
        Some(Snapshot::read(done.header, &done.chunks))
    }
}

impl Disk {
    /// Makes the whole batch durable.
    pub(crate) fn write(&mut self, batch: Batch) {
        if let Some(last) = batch.install {
            assert_eq!(
                self.snapshots
                    .get(&last.index)
                    .map(|snapshot| snapshot.header.last),
                Some(last),
                "what is installed is durable as a file"
            );
            self.restart_after(last);
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        if let Some(first) = batch.entries.first() {
            let kept = first.id.index.0.checked_sub(self.base.index.0 + 1);
            let kept = kept.expect("an entry that the snapshot covers is written") as usize;
            self.entries.truncate(kept);
            assert_eq!(self.entries.len(), kept, "a hole in the log");
        }
        self.entries.extend(batch.entries);
        let newest = self.entries.last().map_or(self.base.term, |entry| entry.id.term);
        assert!(
            newest <= self.hard_state.term,
            "an entry is durable before its term"
        );
    }

    /// Keeps the log if it holds `last`; otherwise resets it to begin after `last`.
    fn restart_after(&mut self, last: EntryId) {
        if self.holds(last) {
            return;
        }
        self.base = last;
        self.entries.clear();
        if self.hard_state.term < last.term {
            self.hard_state = HardState {
                term: last.term,
                vote: None,
            };
        }
    }

    /// Returns the startup state: the newest snapshot and the log after it.
    pub(crate) fn recover(&mut self) -> (Snapshot, Vec<Entry>) {
        let newest = self
            .snapshots
            .last_key_value()
            .map(|(_, snapshot)| snapshot.clone())
            .unwrap_or_default();
        let last = newest.header.last;
        self.restart_after(last);
        let after = self.entries.iter().filter(|entry| entry.id.index > last.index);
        (newest, after.cloned().collect())
    }

    /// Stores a snapshot durably.
    pub(crate) fn keep(&mut self, snapshot: Snapshot) {
        self.snapshots.insert(snapshot.header.last.index, snapshot);
        while self.snapshots.len() > 2 {
            self.snapshots.pop_first();
        }
    }

    /// Drops the log up to `upto`, as far as the newest snapshot covers it. Applied entries may not be written yet, so
    /// the disk may still hold a former leader's entries at their indexes.
    pub(crate) fn drop_head(&mut self, upto: Index) {
        let Some((_, newest)) = self.snapshots.last_key_value() else {
            return;
        };
        let covered = |entry: &&Entry| entry.id.index <= upto && newest.applied.contains(&entry.id);
        let dropped = self.entries.iter().take_while(covered).count();
        for entry in self.entries.drain(..dropped) {
            self.base = entry.id;
        }
    }

    /// Whether this entry is durable, in the log or in its compacted prefix.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        match id.index.0.checked_sub(self.base.index.0) {
            None => true,
            Some(0) => id == self.base,
            Some(offset) => self.entries.get(offset as usize - 1).is_some_and(|e| e.id == id),
        }
    }
}
