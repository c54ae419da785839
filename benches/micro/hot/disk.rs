//! Benchmarks log appends. The file is never synced, so this measures the program rather than the disk.

use bytes::Bytes;
use raftline::raft::{Batch, Entry, EntryId, HardState, Index, NodeId, Payload, Term};
use raftline::storage::fs::RealFs;
use raftline::storage::{Options, Storage};
use tempfile::TempDir;

use super::{BATCH, Round, entries};

/// The directory is recreated after this many rounds, before it fills the disk.
const ROUNDS_MAX: u64 = 4096;

const TERM_1: HardState = HardState {
    term: Term(1),
    vote: None,
};

pub fn append() -> Round {
    let payloads = entries(BATCH);
    let mut log = Log::new();
    let mut rounds = 0;
    Box::new(move || {
        rounds += 1;
        if rounds % ROUNDS_MAX == 0 {
            log = Log::new();
        }
        log.append(&payloads);
    })
}

struct Log {
    storage: Storage,
    last: Index,
    _folder: TempDir,
}

impl Log {
    fn new() -> Log {
        let folder = tempfile::tempdir().unwrap();
        let options = Options {
            dir: folder.path().join("node"),
            node_id: NodeId(1),
            segment_size_bytes: 64 << 20,
            fsync: false,
        };
        let (storage, _) = Storage::open(RealFs, &options, 1).unwrap();
        Log {
            storage,
            last: Index(0),
            _folder: folder,
        }
    }

    fn append(&mut self, payloads: &[Bytes]) {
        let entry = |(number, payload): (u64, &Bytes)| Entry {
            id: EntryId {
                term: Term(1),
                index: Index(self.last.0 + number),
            },
            payload: Payload::Command(payload.clone()),
        };
        let entries = (1..).zip(payloads).map(entry).collect();
        self.last = Index(self.last.0 + BATCH);
        let batch = Batch {
            // Only in the first batch, because the hard state never changes.
            hard_state: (self.last == Index(BATCH)).then_some(TERM_1),
            entries,
            ..Batch::default()
        };
        self.storage.persist(&batch).unwrap();
    }
}
