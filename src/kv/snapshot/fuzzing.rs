//! The fuzz target for snapshots.

use bytes::Bytes;

use super::restore::{Head, Restore};
use crate::base::fuzzing::parts;
use crate::kv::fuzzing::same_from_snapshot;
use crate::kv::{ExpireDue, FeatureLevel, LogEntry, Write};

/// Restores the parts as chunks, then checks that the state is usable. The head is synthesized, because a fuzzer cannot
/// guess its hashes.
pub fn chunks(data: &[u8]) {
    let mut restore = Restore::new();
    if let Some(first) = parts(data).next() {
        restore.push(Bytes::copy_from_slice(first)).ok();
    }
    for level in FeatureLevel::BASE.0..=FeatureLevel::LATEST.0 {
        chunks_at(FeatureLevel(level), data);
    }
}

fn chunks_at(level: FeatureLevel, data: &[u8]) {
    let mut restore = Restore::new();
    restore.store.settings.level = level;
    restore.store.applied = 1 << 20;
    restore.head = Some(Head {
        count: u64::MAX,
        bytes: 0,
        hash: 0,
    });
    let mut taken = Vec::new();
    for part in parts(data) {
        let chunk = Bytes::copy_from_slice(part);
        if let Ok(entry) = LogEntry::decode(chunk.clone()) {
            taken.push(entry);
        } else if restore.push(chunk).is_err() {
            return;
        }
    }
    restore.head = Some(Head {
        count: restore.len(),
        bytes: restore.store.bytes(),
        hash: restore.store.hash(),
    });
    let Ok(mut store) = restore.finish() else {
        return;
    };
    same_from_snapshot(&store);
    for (time_ms, entry) in taken {
        store.apply_entry(store.applied() + 1, time_ms, &entry);
    }
    let expire = Write::new(ExpireDue { limit: 1000 }.into(), None);
    store.apply_write(store.applied() + 1, u64::MAX >> 1, &expire);
    same_from_snapshot(&store);
}
