//! Benchmarks applying committed entries to the store.

use bytes::Bytes;
use raftline::kv::{LogEntry, Reply, Store};
use raftline::unstable::base::rng::Rng;

use super::{BATCH, Round, entries};

/// The number of keys. Each round overwrites random ones.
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
