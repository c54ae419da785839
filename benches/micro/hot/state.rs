//! Committed entries to the state.

use bytes::Bytes;
use raftline::base::rng::Rng;
use raftline::kv::{LogEntry, Reply, Store};

use super::{BATCH, Round, entries};

/// How many keys there are; each is written over now and then.
const KEYS: u64 = 10_000;

pub fn apply() -> Round {
    let mut store = Store::new();
    let all = entries(KEYS);
    for entry in &all {
        apply_to(&mut store, entry);
    }
    let mut rng = Rng::new(1);
    Box::new(move || {
        for _ in 0..BATCH {
            apply_to(&mut store, &all[rng.below(KEYS) as usize]);
        }
    })
}

fn apply_to(store: &mut Store, entry: &Bytes) {
    let (time_ms, entry) = LogEntry::decode(entry.clone()).unwrap();
    assert_eq!(store.apply_entry(store.applied() + 1, time_ms, &entry), Reply::Ok);
}
