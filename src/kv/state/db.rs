//! The handles through which commands reach the keys of a database.
//!
//! They hide how records are stored, treat an expired key as absent, and give each write the entry's revision.

use std::num::NonZeroU64;

use bytes::Bytes;
use triomphe::Arc;

use crate::base::rope::{Rope, WRITE_OVERHEAD_BYTES};
use crate::kv::keyspace::key::Key;
use crate::kv::keyspace::notify::EventClass;
use crate::kv::keyspace::{Keyspace, KeyspaceMut, Lifetime, Record};
use crate::kv::legacy::rules;
use crate::kv::types::Collection;
use crate::kv::types::value::{Text, Value};
use crate::kv::{DbIndex, Error, Message, Store, ValueType};

/// From level 3, a partial write that leaves a string longer than this makes it a rope. It affects the state hash.
pub(in crate::kv) const FLAT_MAX_BYTES: usize = 8 << 10;

/// Reads one database.
#[derive(Clone, Copy)]
pub(crate) struct Db<'a> {
    store: &'a Store,
    index: DbIndex,
    pub(super) keys: &'a Keyspace,
}

/// Writes one database as part of the current entry.
pub(crate) struct DbMut<'a> {
    store: &'a mut Store,
    index: DbIndex,
}

impl Store {
    #[inline]
    pub(crate) fn db(&self, index: DbIndex) -> Db<'_> {
        Db {
            store: self,
            index,
            keys: self.databases.get(index),
        }
    }

    #[inline]
    pub(in crate::kv) fn db_mut(&mut self, index: DbIndex) -> DbMut<'_> {
        DbMut { store: self, index }
    }
}

impl<'a> Db<'a> {
    /// The state that belongs to no database: settings, leases, sessions and scripts.
    pub(crate) fn store(self) -> &'a Store {
        self.store
    }

    pub(in crate::kv) fn time_ms(self) -> u64 {
        self.store.time_ms
    }

    pub(in crate::kv) fn index(self) -> DbIndex {
        self.index
    }

    /// The index of the last `SWAPDB` of this database, or 0. It counts as a write of every key.
    pub(in crate::kv) fn swapped_at(self) -> u64 {
        self.keys.swapped_at
    }

    /// The total size of the keys and values.
    pub(in crate::kv) fn bytes(self) -> u64 {
        self.keys.bytes()
    }

    /// The number of keys; expired ones count until they are removed.
    pub(in crate::kv) fn len(self) -> usize {
        self.keys.len()
    }

    /// Returns the record of a key that has not expired.
    #[inline]
    pub(in crate::kv) fn get(self, key: &[u8]) -> Option<&'a Record> {
        self.stored(key)
            .filter(|record| !record.is_expired(self.time_ms()))
    }

    /// Returns the key's record even if it has expired.
    #[inline]
    pub(in crate::kv) fn stored(self, key: &[u8]) -> Option<&'a Record> {
        self.keys.get(key)
    }

    /// The records whose keys start with the prefix, in byte order, including expired ones.
    pub(in crate::kv) fn with_prefix(self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a Record)> {
        self.with_prefix_from(prefix, prefix)
    }

    /// The same, without the keys below `from`.
    pub(in crate::kv) fn with_prefix_from(
        self,
        prefix: &'a [u8],
        from: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Record)> {
        let records = self.keys.map().iter_from(&Key::new(prefix.max(from)));
        records
            .map(|(key, record)| (key.as_slice(), record))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Whether events of this class cause notifications.
    pub(in crate::kv) fn reports(self, class: EventClass) -> bool {
        self.store().journal.outbox.reports(class)
    }

    /// The record that a write is certain to replace. `is_next` says that no other write is applied before it.
    #[inline]
    pub(in crate::kv) fn overwritten(self, key: &[u8], is_next: bool) -> Option<&'a Record> {
        if is_next { self.stored(key) } else { None }
    }

    /// The maximum growth from writing a value of this length.
    #[inline]
    pub(in crate::kv) fn put_growth(self, key: &[u8], length: usize, is_next: bool) -> usize {
        let old = self.overwritten(key, is_next);
        (key.len() + length).saturating_sub(old.map_or(0, |old| key.len() + old.bytes()))
    }

    /// The size of a value of any type.
    pub(in crate::kv) fn size(self, key: &[u8]) -> usize {
        self.get(key).map_or(0, Record::bytes)
    }

    /// The length of a string; 0 for other types.
    pub(in crate::kv) fn length(self, key: &[u8]) -> usize {
        self.get(key).and_then(Record::string).map_or(0, Text::len)
    }

    /// The bytes that [`DbMut::write_range`] processes if the key's string is a rope.
    pub(in crate::kv) fn rope_write_bytes(self, key: &[u8], offset: usize, length: usize) -> Option<usize> {
        match self.get(key)?.string()? {
            Text::Rope(rope) => Some(offset.saturating_sub(rope.len()) + length + WRITE_OVERHEAD_BYTES),
            Text::Flat(_) => None,
        }
    }

    /// The bytes that [`DbMut::write_parts`] processes for whole blocks that leave a string of this length.
    pub(in crate::kv) fn blocks_write_bytes(self, key: &[u8], length: usize, blocks: usize) -> usize {
        match self.get(key).and_then(Record::string) {
            Some(Text::Rope(rope)) => length - rope.len() + blocks * WRITE_OVERHEAD_BYTES,
            _ => length,
        }
    }

    /// The index of the key's last write, or 0 if it is absent.
    pub(crate) fn revision(self, key: &[u8]) -> u64 {
        self.get(key)
            .map_or(0, |record| record.revision().max(self.swapped_at()))
    }
}

impl DbMut<'_> {
    #[inline]
    pub(in crate::kv) fn read(&self) -> Db<'_> {
        self.store.db(self.index)
    }

    /// See [`Db::store`].
    pub(in crate::kv) fn store_mut(&mut self) -> &mut Store {
        self.store
    }

    /// Switches this handle to another database, for the rest of a transaction or of a script's effects.
    pub(in crate::kv) fn select(&mut self, index: DbIndex) -> Result<(), Error> {
        self.store.check_database(index)?;
        self.index = index;
        Ok(())
    }

    /// A handle to another database, for a command that writes two.
    pub(in crate::kv) fn other(&mut self, index: DbIndex) -> Result<DbMut<'_>, Error> {
        self.store.check_database(index)?;
        Ok(self.store.db_mut(index))
    }

    #[inline]
    pub(super) fn keys(&mut self) -> KeyspaceMut<'_> {
        self.store.journal.changes.enter(self.index);
        KeyspaceMut {
            db: self.index,
            keys: self.store.databases.get_mut(self.index),
            journal: &mut self.store.journal,
        }
    }

    /// See [`Db::get`].
    pub(in crate::kv) fn get(&self, key: &[u8]) -> Option<&Record> {
        self.read().get(key)
    }

    /// Returns the key's record, after removing the key if it has expired.
    pub(in crate::kv) fn get_for_write(&mut self, key: &[u8]) -> Option<&Record> {
        let (db, time_ms) = (self.read(), self.store.time_ms);
        // Usually no key is due, which saves a lookup.
        if db.keys.next_expiry().is_some_and(|at| at <= time_ms) && db.stored(key)?.is_expired(time_ms) {
            self.expire(key);
        }
        self.read().stored(key)
    }

    /// The key's string, and the expiry and lease that a change keeps. Returns `None` if the key holds another type.
    pub(in crate::kv) fn string_for_write(&mut self, key: &[u8]) -> Option<(Option<Text<'_>>, Lifetime)> {
        match self.get_for_write(key) {
            Some(record) => Some((Some(record.string()?), record.lifetime())),
            None => Some((None, Lifetime::default())),
        }
    }

    /// Inserts or overwrites a key with a string.
    #[inline]
    pub(in crate::kv) fn put(&mut self, key: &[u8], value: &Bytes, lifetime: Lifetime) {
        let revision = self.store.applied;
        self.keys().put(key, value, revision, lifetime);
    }

    /// The same for a string that was built for this key, which saves a copy.
    pub(in crate::kv) fn put_built(&mut self, key: &[u8], string: Vec<u8>, lifetime: Lifetime) {
        let (revision, string) = (
            self.store.applied,
            Value::String(string.into_boxed_slice().into()),
        );
        self.keys().put_value(key, string, revision, lifetime);
    }

    /// The same for a value of any type.
    pub(in crate::kv) fn put_value(&mut self, key: &[u8], value: Value, lifetime: Lifetime) {
        let revision = self.store.applied;
        self.keys().put_value(key, value, revision, lifetime);
        let is_stream = |record: &Record| record.kind() == ValueType::Stream;
        if !self.store.waiters.is_empty() && self.read().get(key).is_some_and(is_stream) {
            self.note_new_groups();
        }
    }

    /// Makes the consumers that wait for the entry's keys join their groups again.
    pub(in crate::kv) fn note_new_groups(&mut self) {
        self.store.journal.has_new_groups = true;
    }

    /// Overwrites or extends part of a string, padding it with zeros. Returns the new length. It must follow a
    /// successful [`DbMut::string_for_write`].
    pub(in crate::kv) fn write_range(&mut self, key: &[u8], offset: usize, data: &Bytes) -> usize {
        self.write_parts(key, &[(offset, data.clone())])
    }

    /// The same for several parts with their offsets, as one change.
    pub(in crate::kv) fn write_parts(&mut self, key: &[u8], parts: &[(usize, Bytes)]) -> usize {
        let record = self.get(key);
        let (old, kept) = (record.and_then(Record::string), record.map(Record::lifetime));
        let ends = parts.iter().map(|(offset, data)| offset + data.len());
        let length = ends.fold(old.map_or(0, Text::len), usize::max);
        if let [(_, data)] = parts
            && data.len() == length
        {
            self.put(key, data, kept.unwrap_or_default());
        } else if length > FLAT_MAX_BYTES && rules::stores_ropes(self.store.level()) {
            let revision = self.store.applied;
            self.keys().write_rope(key, parts, revision);
        } else {
            let mut whole = Vec::with_capacity(length);
            whole.extend_from_slice(old.and_then(Text::flat).unwrap_or_default());
            whole.resize(length, 0);
            for (offset, data) in parts {
                if let Some(part) = whole.get_mut(*offset..offset + data.len()) {
                    part.copy_from_slice(data);
                }
            }
            self.put_built(key, whole, kept.unwrap_or_default());
        }
        length
    }

    /// Lets the string that was just written replace a recent version from this entry in the change history.
    ///
    /// Returns whether it has freed an earlier version. From level 4, that affects an entry's allocation limit.
    pub(in crate::kv) fn merge_last_change(&mut self) -> bool {
        let before = self.read().store().changes().len();
        self.store.journal.changes.merge_last();
        self.read().store().changes().len() < before
    }

    /// See [`KeyspaceMut::edit_collection`].
    pub(in crate::kv) fn edit_collection(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Collection) -> usize,
    ) -> Option<(usize, bool)> {
        let revision = self.store.applied;
        self.keys().edit_collection(key, Some(revision), edit)
    }

    /// The same for an edit that does not count as a write of the key.
    pub(in crate::kv) fn touch_collection(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut Collection) -> usize,
    ) {
        self.keys().edit_collection(key, None, edit);
    }

    /// Sets the expiry of an existing key, keeping its lease.
    pub(in crate::kv) fn set_expiry(&mut self, key: &[u8], expiry: Option<NonZeroU64>) {
        let revision = self.store.applied;
        self.keys().set_expiry(key, revision, expiry);
    }

    /// Removes a key without a notification.
    pub(in crate::kv) fn remove(&mut self, key: &[u8]) {
        self.keys().remove(key);
    }

    /// Allocates the records for this many changes, and for their database, at once.
    pub(in crate::kv) fn reserve_changes(&mut self, count: usize) {
        self.store.journal.changes.list.reserve(count + 1);
    }

    /// Removes a key, if it exists, and reports `del`.
    pub(in crate::kv) fn delete(&mut self, key: &[u8]) {
        if self.keys().remove(key).is_some() {
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Removes a key, if it exists, and reports `expired`.
    pub(in crate::kv) fn expire(&mut self, key: &[u8]) {
        let time_ms = self.store.time_ms;
        self.keys().expire(key, time_ms);
    }

    /// See [`KeyspaceMut::expire_fields`].
    pub(in crate::kv) fn expire_fields(&mut self, key: &[u8], names: impl Iterator<Item = impl AsRef<[u8]>>) {
        let (revision, time_ms) = (self.store.applied, self.store.time_ms);
        self.keys().expire_fields(key, names, revision, time_ms);
    }

    /// Removes all keys.
    pub(in crate::kv) fn flush(&mut self) {
        let keys = self.keys().clear();
        self.store.discard(keys);
        self.store.unconfirmed.flush(self.index);
        self.store.waiters.flush(Some(self.index));
    }

    /// Removes all keys of all databases.
    pub(in crate::kv) fn flush_all(&mut self) {
        self.store.journal.flushes += 1;
        self.store.unconfirmed.flush_all();
        self.store.waiters.flush(None);
        let used: Vec<DbIndex> = self.store.databases.iter().map(|(db, _)| db).collect();
        if used.is_empty() {
            // Tracking clients are told of every flush.
            self.store.db_mut(DbIndex::ZERO).flush();
        }
        used.into_iter().for_each(|db| self.store.db_mut(db).flush());
    }

    /// Exchanges the keys with those of another database, without visiting them.
    pub(in crate::kv) fn swap(&mut self, other: DbIndex) -> Result<(), Error> {
        self.store.check_database(other)?;
        if other == self.index {
            return Ok(());
        }
        self.note_new_groups();
        let own = self.keys().clear();
        let others = self.store.db_mut(other).keys().clear();
        for (db, mut keys) in [(self.index, others), (other, own)] {
            keys.swapped_at = if keys.len() > 0 { self.store.applied } else { 0 };
            let mut db = self.store.db_mut(db);
            let target = db.keys();
            target.journal.changes.fill(keys.map().clone());
            *target.keys = keys;
        }
        Ok(())
    }

    /// Sets [`Db::swapped_at`] from a snapshot.
    pub(in crate::kv) fn restore_swapped_at(&mut self, index: u64) {
        self.keys().keys.swapped_at = index;
    }

    /// Inserts a string from a snapshot.
    pub(in crate::kv) fn restore(&mut self, key: &[u8], value: &Bytes, revision: u64, lifetime: Lifetime) {
        self.keys().restore(key, value, revision, lifetime);
    }

    /// Inserts a string from a snapshot as a rope.
    pub(in crate::kv) fn restore_rope(
        &mut self,
        key: &[u8],
        value: &Bytes,
        revision: u64,
        lifetime: Lifetime,
    ) {
        self.keys()
            .insert_rope(key, Arc::new(Rope::new(value)), revision, lifetime);
    }

    /// Inserts a collection from a snapshot.
    pub(in crate::kv) fn restore_collection(
        &mut self,
        key: &[u8],
        collection: Collection,
        revision: u64,
        lifetime: Lifetime,
    ) {
        self.keys().insert_collection(key, collection, revision, lifetime);
    }

    /// Reports a change to a key under Redis's name for the event, if its class is enabled.
    #[inline]
    pub(in crate::kv) fn notify(&mut self, class: EventClass, event: &'static str, key: &[u8]) {
        self.store.journal.outbox.notify(self.index, class, event, key);
    }

    pub(in crate::kv) fn publish(&mut self, message: Message) {
        self.store.journal.outbox.publish(message);
    }

    /// Adds work other than writing strings to [`Store::written_bytes`].
    pub(in crate::kv) fn count_work(&mut self, bytes: u64) {
        self.store.journal.written_bytes += bytes;
    }
}
