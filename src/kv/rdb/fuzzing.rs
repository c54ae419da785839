//! The fuzz target for payloads.

use super::{Clock, dump, measure, measure_series, restore, restore_series, trailer};
use crate::kv::fuzzing::same_from_snapshot;
use crate::kv::keyspace::Lifetime;
use crate::kv::types::value::string_digest;
use crate::kv::{Budget, DbIndex, FeatureLevel, Store};

/// Enough for 8,000 elements.
const WORK: usize = 8 << 20;

/// The input is a version of one byte and a value, to which this adds the checksum. A value that is accepted must be
/// no larger than was measured, and survive a dump and a snapshot.
pub fn payloads(data: &[u8]) {
    let Some((&version, body)) = data.split_first() else {
        return;
    };
    series(body);
    let payload = trailer::seal(body.to_vec(), version.into());
    let size = measure(&payload, &mut Budget::new(WORK, 0, 0));
    let Some(store) = restored(&payload, &mut Budget::new(WORK, 0, 0)) else {
        return;
    };
    let db = store.db(DbIndex::ZERO);
    assert!(size.is_ok_and(|size| size >= db.size(b"k")));
    let dumped = db
        .get(b"k")
        .and_then(|record| dump(record, Clock::of(&store), &mut Budget::unlimited()).ok());
    let again = dumped.and_then(|payload| restored(&payload, &mut Budget::unlimited()));
    assert_eq!(
        again.and_then(|again| content_digest(&again, b"k")),
        content_digest(&store, b"k")
    );
    same_from_snapshot(&store);
}

/// A series that the parser accepts has the values that were measured.
fn series(bytes: &[u8]) {
    let (clock, mut budget) = (Clock::of(&Store::new()), Budget::new(WORK, 0, 0));
    let restored = restore_series(&bytes.to_vec().into(), clock, &mut budget);
    if !budget.is_exceeded() {
        let measured = measure_series(bytes).map(|size| size.values);
        assert_eq!(restored.map(|values| values.len()).ok(), measured.ok());
    }
}

fn restored(payload: &[u8], budget: &mut Budget) -> Option<Store> {
    let mut store = Store::new();
    let value = restore(payload, false, Clock::of(&store), budget).ok()?;
    store.settings.level = FeatureLevel::LATEST;
    store.begin_entry(1, 0);
    store
        .db_mut(DbIndex::ZERO)
        .put_value(b"k", value, Lifetime::default());
    Some(store)
}

/// A digest of a key's value that does not depend on the key.
pub(in crate::kv) fn content_digest(store: &Store, key: &[u8]) -> Option<u64> {
    let record = store.db(DbIndex::ZERO).get(key)?;
    match record.collection() {
        Some(collection) => Some(collection.digest(b"")),
        None => Some(string_digest(b"", &record.string()?.to_bytes())),
    }
}
