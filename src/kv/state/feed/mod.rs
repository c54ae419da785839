//! The change feed: a bounded history of key changes, in log order.
//!
//! The keyspace records each change in [`Changes`], and [`Store::record_changes`] moves them into a [`History`] after
//! each entry. An event's revision is its entry's index. Each reader has a [`Cursor`] and reads in batches.
//!
//! **Resuming.** A revision is complete once the reader has seen its mark or a later revision. A mark follows each
//! revision with several events for that reader. Resuming from the last complete revision misses nothing, and repeats
//! only events of the next one.
//!
//! **Bounds.** A revision is dropped when the later ones reach [`EVENTS_MAX`] or [`HISTORY_MAX_BYTES`], so readers also
//! have time to read a large one. The part of values beyond 1 MiB has a separate bound. A value of 64 KiB or more is a
//! slice of its entry, and may keep 16 times its size alive. Flushing or swapping more keys than fit resets the
//! history. A node with little memory sets a lower bound on all bytes.
//!
//! All databases share the history. A cursor reads the events of one.

mod pages;
mod saved;

use std::fmt;

use bytes::Bytes;

pub use crate::base::limits::{EVENTS_MAX, HISTORY_MAX_BYTES};
use crate::base::tree::Tree;
use crate::kv::DbIndex;
use crate::kv::keyspace::Record;
use crate::kv::keyspace::SHARE_FROM_BYTES;
use crate::kv::keyspace::changes::{Change, Changes};
use crate::kv::keyspace::key::Key;
use crate::kv::types::value::Flat;
use crate::kv::{Code, Error, Store, Text};
use pages::{Kind, Pages, Recorded};

/// The maximum number of events scanned per batch, which takes less than 100 µs.
const SCAN_EVENTS: usize = 4096;

/// A batch ends at this number of events, or of key and value bytes.
const BATCH_EVENTS: usize = 512;
const BATCH_BYTES: usize = 64 << 10;

impl Store {
    /// Moves the last entry's changes into the history. Call it after each entry, before [`Store::take_garbage`].
    pub fn record_changes(&mut self, history: &mut History) {
        // After a gap, a reader may have received changes that are lost.
        match self.journal.changes.are_oversized() || self.last_gap() == Some(self.applied) {
            true => history.jump(self.applied),
            false => history.extend(self.applied, &self.journal.changes),
        }
        let changes = self
            .changes()
            .iter()
            .filter(|change| !matches!(change, Change::Database(_)));
        self.journal.recorded_changes += changes.count() as u64;
        self.journal.changes.forget();
    }
}

/// An event of a feed.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    revision: u64,
    what: What,
}

#[derive(Clone, PartialEq, Eq)]
enum What {
    Set(Key, Bytes),
    Collection(Key),
    Delete(Key),
    Expire(Key),
    Mark,
}

impl Event {
    /// An event that marks this revision as complete.
    pub fn mark(revision: u64) -> Event {
        let what = What::Mark;
        Event { revision, what }
    }

    /// The index of the entry that made the change, or the revision that a mark completes.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// `set`, `change` (of a collection), `del`, `expire` or `mark`.
    pub fn kind(&self) -> &'static str {
        match self.what {
            What::Set(..) => "set",
            What::Collection(_) => "change",
            What::Delete(_) => "del",
            What::Expire(_) => "expire",
            What::Mark => "mark",
        }
    }

    /// The key, or `None` for a mark.
    pub fn key(&self) -> Option<&[u8]> {
        match &self.what {
            What::Set(key, _) | What::Collection(key) | What::Delete(key) | What::Expire(key) => {
                Some(key.as_slice())
            }
            What::Mark => None,
        }
    }

    /// The key's new value, where it has one.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.what {
            What::Set(_, value) => Some(value),
            What::Collection(_) | What::Delete(_) | What::Expire(_) | What::Mark => None,
        }
    }
}

impl From<Recorded<'_>> for Event {
    fn from(recorded: Recorded<'_>) -> Event {
        let key = Key::new(recorded.key);
        let what = match recorded.kind {
            Kind::Set(value) => What::Set(key, Bytes::copy_from_slice(value)),
            Kind::SetLarge(value) => What::Set(key, value.clone()),
            Kind::SetRope(rope, _) => What::Set(key, rope.to_bytes()),
            Kind::Collection => What::Collection(key),
            Kind::Delete => What::Delete(key),
            Kind::Expire => What::Expire(key),
        };
        Event {
            revision: recorded.revision,
            what,
        }
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.revision, self.kind())?;
        let mut fields = self.key().into_iter().chain(self.value().map(Bytes::as_ref));
        fields.try_for_each(|field| write!(f, " {}", field.escape_ascii()))
    }
}

/// The last changes of a state: all of the revisions above `oldest` up to `newest`. A clone shares the events.
#[derive(Clone, Debug)]
pub struct History {
    events: Pages,
    oldest: u64,
    newest: u64,
    clearings: u64,
    /// The share of the process's memory for all but the oldest page.
    budget_bytes: usize,
}

/// How far a reader has read.
#[derive(Clone, Copy, Debug)]
pub struct Cursor {
    db: DbIndex,
    /// The sequence number of the next event to scan.
    sequence: u64,
    /// All matching events up to this revision have been returned.
    complete: u64,
    /// The revision being read, and the number of its events returned so far.
    revision: u64,
    shown: usize,
}

impl Cursor {
    /// The same position, for the events of this database.
    pub(crate) fn in_database(self, db: DbIndex) -> Cursor {
        Cursor { db, ..self }
    }

    pub(crate) fn database(&self) -> DbIndex {
        self.db
    }

    /// The last complete revision, from which a reader can resume.
    pub fn complete(&self) -> u64 {
        self.complete
    }

    /// Skips to this event. The caller must know that no earlier event matches.
    pub fn skip_to(&mut self, sequence: u64, revision: u64) {
        self.sequence = self.sequence.max(sequence);
        self.complete = self.complete.max(revision.saturating_sub(1));
    }

    /// Completes the revision being read.
    fn finish_revision(&mut self, out: &mut Vec<Event>) {
        if self.shown > 1 {
            out.push(Event::mark(self.revision));
        }
        self.shown = 0;
    }
}

impl History {
    /// An empty history that starts at this applied index.
    pub fn new(applied: u64) -> History {
        History {
            events: Pages::default(),
            oldest: applied,
            newest: applied,
            clearings: 0,
            budget_bytes: usize::MAX,
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.events.memory_bytes().0
    }

    /// Lowers the bounds on bytes, from the next entry on.
    pub(crate) fn set_budget(&mut self, bytes: usize) {
        self.budget_bytes = bytes;
    }

    /// Drops all that exceeds the budget now, even a large revision that readers have had no time to read.
    pub(crate) fn release(&mut self) {
        self.drop_beyond_budget(|events| events.memory_bytes().0);
    }

    #[inline]
    fn drop_beyond_budget(&mut self, bytes: impl Fn(&Pages) -> usize) {
        while bytes(&self.events) > self.budget_bytes
            && let Some(gone) = self.events.drop_first(0, 0)
        {
            self.oldest = gone;
        }
    }

    /// The oldest revision from which a reader can resume.
    pub fn oldest(&self) -> u64 {
        self.oldest
    }

    /// The index of the last recorded entry.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// The sequence number of the next event.
    pub fn end(&self) -> u64 {
        self.events.end()
    }

    /// The sequence number of the first retained event after this revision.
    pub(crate) fn after(&self, revision: u64) -> u64 {
        self.events.after(revision)
    }

    /// How often a whole database was flushed, swapped or replaced by a snapshot.
    pub(crate) fn clearings(&self) -> u64 {
        self.clearings
    }

    /// Resets the history to this index, because the changes before it are unknown.
    pub fn jump(&mut self, index: u64) {
        self.reset(index);
        self.newest = index;
        self.clearings += 1;
    }

    fn extend(&mut self, revision: u64, changes: &Changes) {
        self.newest = revision;
        let (mut values, mut db) = (changes.values.as_slice(), DbIndex::ZERO);
        let mut allowance = (EVENTS_MAX, HISTORY_MAX_BYTES);

        /// The event for a key that arrives with this record.
        fn written(record: &Record) -> Kind<'_> {
            match record.string() {
                Some(Text::Rope(rope)) => Kind::SetRope(rope, rope.len()),
                Some(Text::Flat(Flat::Long(value))) if value.len() >= SHARE_FROM_BYTES => {
                    Kind::SetLarge(value)
                }
                Some(Text::Flat(value)) => Kind::Set(value.as_slice()),
                None => Kind::Collection,
            }
        }
        for change in &changes.list {
            let (key, kind) = match change {
                Change::Set(key, length) => {
                    let (value, rest) = values.split_at_checked(*length).unwrap_or_default();
                    values = rest;
                    (key, Kind::Set(value))
                }
                Change::SetLarge(key, value) => (key, Kind::SetLarge(value)),
                Change::SetRope(key, rope, new_bytes) => (key, Kind::SetRope(rope, *new_bytes)),
                Change::Collection(key) => (key, Kind::Collection),
                Change::Delete(key) => (key, Kind::Delete),
                Change::Expire(key) => (key, Kind::Expire),
                Change::Clear(keys) => {
                    self.clearings += 1;
                    self.push_all(revision, db, keys, &mut allowance, |_| Kind::Delete);
                    continue;
                }
                Change::Fill(keys) => {
                    self.push_all(revision, db, keys, &mut allowance, written);
                    continue;
                }
                Change::Database(next) => {
                    db = *next;
                    continue;
                }
            };
            self.push(revision, db, key, kind);
        }
        while let Some(gone) = self.events.drop_first(EVENTS_MAX, HISTORY_MAX_BYTES) {
            self.oldest = gone;
        }
        self.drop_beyond_budget(|events| events.memory_bytes().1);
    }

    fn push(&mut self, revision: u64, db: DbIndex, key: &Key, kind: Kind<'_>) {
        let key = key.as_slice();
        self.events.push(Recorded {
            revision,
            db,
            key,
            kind,
        });
    }

    /// Records an event for each key, or resets the history if that exceeds the events and bytes that the entry has
    /// left for whole databases.
    fn push_all(
        &mut self,
        revision: u64,
        db: DbIndex,
        keys: &Tree<Key, Record>,
        allowance: &mut (usize, usize),
        kind: fn(&Record) -> Kind<'_>,
    ) {
        let bytes = keys
            .iter()
            .map(|(key, record)| key.as_slice().len() + kind(record).value_len());
        let events_left = allowance.0.checked_sub(keys.len());
        let Some(left) = events_left.and_then(|events| Some((events, allowance.1.checked_sub(bytes.sum())?)))
        else {
            *allowance = (0, 0);
            return self.reset(revision);
        };
        *allowance = left;
        for (key, record) in keys {
            self.push(revision, db, key, kind(record));
        }
    }

    fn reset(&mut self, index: u64) {
        self.events.reset();
        self.oldest = index;
    }

    /// The retained events from this sequence number on, with their numbers.
    pub fn since(&self, sequence: u64) -> impl Iterator<Item = (u64, Recorded<'_>)> {
        self.events.since(sequence)
    }

    /// A cursor for database 0 after this revision, or after the newest one for `None`.
    ///
    /// # Errors
    /// COMPACTED if the revision is too old, ERR if it is in the future.
    pub fn cursor(&self, from: Option<u64>) -> Result<Cursor, Error> {
        let complete = from.unwrap_or(self.newest);
        if complete > self.newest {
            let text = format!(
                "there is no revision {complete} yet (the latest is {}): it may belong to another cluster",
                self.newest
            );
            return Err(Error::new(Code::Err, text));
        }
        if complete < self.oldest {
            return Err(self.compacted(complete));
        }
        Ok(Cursor {
            db: DbIndex::ZERO,
            sequence: self.events.after(complete),
            complete,
            revision: 0,
            shown: 0,
        })
    }

    /// Appends the next batch of events for keys with this prefix. Returns whether more are available.
    ///
    /// # Errors
    /// COMPACTED if the next event was dropped. Nothing is appended then.
    pub fn read(&self, cursor: &mut Cursor, prefix: &[u8], out: &mut Vec<Event>) -> Result<bool, Error> {
        let first = self.events.first();
        if cursor.sequence < first && cursor.complete < self.oldest {
            return Err(self.compacted(cursor.complete));
        }
        // Sequence numbers can have gaps.
        cursor.skip_to(first, 0);
        let (mut bytes, full) = (0, out.len() + BATCH_EVENTS);
        for (sequence, event) in self.since(cursor.sequence).take(SCAN_EVENTS) {
            if out.len() >= full || bytes >= BATCH_BYTES {
                break;
            }
            if event.revision != cursor.revision {
                cursor.finish_revision(out);
                cursor.revision = event.revision;
            }
            cursor.skip_to(sequence + 1, event.revision);
            if event.db == cursor.db && event.key.starts_with(prefix) {
                bytes += event.read_bytes();
                cursor.shown += 1;
                out.push(event.into());
            }
        }
        if cursor.sequence < self.end() {
            return Ok(true);
        }
        cursor.finish_revision(out);
        cursor.skip_to(self.end(), self.newest + 1);
        Ok(false)
    }

    fn compacted(&self, complete: u64) -> Error {
        let text = format!(
            "the changes after revision {complete} are no longer kept on this node: the oldest revision to \
             start FROM is {}; start a new feed, read the keys again, and continue from there",
            self.oldest
        );
        Error::new(Code::Compacted, text)
    }
}

#[cfg(test)]
mod tests;
