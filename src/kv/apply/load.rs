//! Builds a state from Redis's files, without a log.
//!
//! A later command of an append-only file may extend an expiry that has passed by now. The store's time therefore
//! stays at 0 until [`Loader::finish`], and the caller must make all expiries absolute.

use std::num::NonZeroU64;

use crate::kv::keyspace::Lifetime;
use crate::kv::rdb::{Clock, ValueBuilder};
use crate::kv::types::value::Value;
use crate::kv::{
    Budget, DATABASES_DEFAULT, DATABASES_MAX, DbIndex, Error, FeatureLevel, Item, Mutation, Reply, Store,
    User, err,
};

/// How many keys expire before the journal forgets them.
const EXPIRY_BATCH: usize = 1024;

/// A state that is being built.
pub(crate) struct Loader {
    store: Store,
    now_ms: u64,
    db: DbIndex,
    /// What [`Loader::add`] has built since the last key.
    value: ValueBuilder,
}

impl Loader {
    /// Revisions start at `index`, which must not be 0.
    pub(crate) fn new(level: FeatureLevel, index: u64, now_ms: u64) -> Loader {
        let mut store = Store::new().rebased(index, None);
        store.settings.level = level;
        store.settings.added_databases = DATABASES_MAX - DATABASES_DEFAULT;
        Loader {
            store,
            now_ms,
            db: DbIndex::ZERO,
            value: ValueBuilder::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Selects the database of the following keys and commands.
    pub(crate) fn select(&mut self, number: impl TryInto<u16>) -> Result<(), Error> {
        self.db = DbIndex::new(number).ok_or_else(DbIndex::out_of_range)?;
        Ok(())
    }

    /// Adds a part of the next key's value.
    pub(crate) fn add(&mut self, item: Item<'_>) -> Result<(), Error> {
        self.value
            .add(&item, Clock::of(&self.store), &mut Budget::unlimited())
    }

    /// Stores that value under a new key. Like Redis, it drops an empty collection.
    pub(crate) fn insert(&mut self, key: &[u8], expiry_ms: Option<i64>) -> Result<(), Error> {
        let lifetime = Lifetime::until(expiry_ms.and_then(|at| NonZeroU64::new(at.max(1).cast_unsigned())));
        let (revision, mut db) = (self.store.applied, self.store.db_mut(self.db));
        let len = db.read().len();
        match self.value.take() {
            Some(Value::String(string)) => db.restore(key, &string, revision, lifetime),
            Some(Value::Collection(collection)) => db.restore_collection(key, collection, revision, lifetime),
            Some(Value::Rope(_)) | None => return Ok(()),
        }
        match db.read().len() > len {
            true => Ok(()),
            false => Err(err("the key occurs twice")),
        }
    }

    /// Runs a write, without a limit on its work.
    pub(crate) fn apply(&mut self, write: &Mutation) -> Result<(), Error> {
        self.next_entry();
        let reply = write
            .validation_error(self.store.size_limits())
            .unwrap_or_else(|| {
                write.execute(
                    &mut self.store.db_mut(self.db),
                    &mut Budget::unlimited(),
                    &User::ANONYMOUS,
                )
            });
        match reply {
            Reply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// The same for a write that records the time in a stream. The key has no expiry meanwhile.
    pub(crate) fn apply_now(&mut self, write: &Mutation) -> Result<(), Error> {
        let key = write.scope().keys().next().cloned().unwrap_or_default();
        let expiry = self
            .store
            .db(self.db)
            .stored(&key)
            .and_then(|record| record.lifetime().expiry);
        self.store.db_mut(self.db).set_expiry(&key, None);
        self.store.time_ms = self.now_ms;
        let applied = self.apply(write);
        self.store.time_ms = 0;
        self.store.db_mut(self.db).set_expiry(&key, expiry);
        applied
    }

    /// Removes what has expired, and returns the first state of a cluster. It has as many databases as its keys need.
    pub(crate) fn finish(mut self, cluster_id: [u8; 16]) -> Store {
        (self.store.time_ms, self.store.cluster_id) = (self.now_ms, Some(cluster_id));
        self.next_entry();
        while self.store.expire_due_keys(EXPIRY_BATCH) > 0 {
            self.next_entry();
        }
        let last = self.store.database_sizes().last().map_or(0, |size| size.db.get());
        for db in (last + 1..DATABASES_MAX).filter_map(DbIndex::new) {
            // A snapshot would list an empty database that has been swapped.
            if self.store.db(db).swapped_at() > 0 {
                self.store.db_mut(db).restore_swapped_at(0);
            }
        }
        self.store.settings.added_databases = (last + 1).saturating_sub(DATABASES_DEFAULT);
        self.store
    }

    fn next_entry(&mut self) {
        self.store.advance(self.store.applied + 1);
    }
}
