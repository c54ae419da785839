//! The change feed: what has become of the keys, in the order of the log, as far back as is kept.
//!
//! The keyspace notes each change as it is made ([`Changes`]), whatever command made it; [`Store::record_changes`]
//! moves them into a [`History`] after each entry. All events of one entry carry its index as their revision.
//! Readers have a [`Cursor`] each and take what their prefix asks for, in pieces.
//!
//! **Where a reader may resume.** A revision is complete for a reader when a later one or its mark has been seen: a
//! mark follows the last event of a revision that has more than one event for this reader. Whoever resumes from the
//! last complete revision misses nothing and sees only the events of the one after it again.
//!
//! **Bounds.** The oldest revisions go when those after them have [`EVENTS_MAX`] events or [`HISTORY_MAX_BYTES`]: so a
//! large one is there for a while too, or no reader could be quick enough for it. One entry can write 64 MiB. A value
//! of 64 KiB or more is a slice of the entry that it came in, as in the map, and may keep up to 16 times its size
//! alive. A FLUSHALL of more keys than fit is not kept: the history begins anew behind it.

mod pages;
mod saved;

use std::fmt;

use bytes::Bytes;

use super::keyspace::key::Key;
use super::keyspace::{COPY_BELOW_BYTES, Record};
use super::{Code, Error, Store};
use crate::base::tree::Tree;
use pages::{Kind, Pages, Recorded};

/// So many events are kept, and the oldest revision beside them.
pub const EVENTS_MAX: usize = 100_000;

/// So many bytes of keys, values and what is around them are kept, and the oldest revision beside them.
pub const HISTORY_MAX_BYTES: usize = 16 << 20;

/// So many events are looked at in one piece: less than 100 µs.
const PIECE_EVENTS: usize = 4096;

/// A piece ends when it shows so many events, or so many bytes of keys and values.
const BATCH_EVENTS: usize = 512;
const BATCH_BYTES: usize = 64 << 10;

/// Room for so many changes of an entry is kept from one entry to the next.
const KEPT_CAPACITY: usize = 1024;

/// What entries have done to the keys since it was last taken, in order. Bounded by what one entry can do.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    list: Vec<Change>,
    /// The small values among them, one behind the other. To share one with the map would cost an allocation.
    values: Vec<u8>,
}

#[derive(Clone, Debug)]
enum Change {
    /// The next so many bytes of `values` are the value.
    Set(Key, usize),
    SetLarge(Key, Bytes),
    Collection(Key),
    Delete(Key),
    Expire(Key),
    /// FLUSHALL: these keys are gone.
    Clear(Tree<Key, Record>),
}

impl Changes {
    pub(super) fn set(&mut self, key: Key, value: &Bytes) {
        self.set_sharing(key, value, COPY_BELOW_BYTES);
    }

    /// The key has its value still. One that is no trifle is shared, for a transaction may do this a hundred thousand
    /// times.
    pub(super) fn keep(&mut self, key: Key, value: &Bytes) {
        const SHARED_FROM_BYTES: usize = 256;
        self.set_sharing(key, value, SHARED_FROM_BYTES);
    }

    fn set_sharing(&mut self, key: Key, value: &Bytes, from_bytes: usize) {
        let change = if value.len() < from_bytes {
            self.values.extend_from_slice(value);
            Change::Set(key, value.len())
        } else {
            Change::SetLarge(key, value.clone())
        };
        self.list.push(change);
    }

    /// The key holds a collection that was created or changed. The elements are not recorded.
    pub(super) fn collection(&mut self, key: Key) {
        self.list.push(Change::Collection(key));
    }

    pub(super) fn delete(&mut self, key: Key) {
        self.list.push(Change::Delete(key));
    }

    pub(super) fn expire(&mut self, key: Key) {
        self.list.push(Change::Expire(key));
    }

    pub(super) fn clear(&mut self, keys: Tree<Key, Record>) {
        self.list.push(Change::Clear(keys));
    }

    /// What was not taken is forgotten.
    pub(super) fn forget(&mut self) {
        self.list.clear();
        self.list.shrink_to(KEPT_CAPACITY);
        self.values.clear();
        self.values.shrink_to(COPY_BELOW_BYTES);
    }
}

impl Store {
    /// Moves the changes of the last entry into the history. To be called after each entry, and before what it left to
    /// be dropped is taken.
    pub fn record_changes(&mut self, history: &mut History) {
        history.extend(self.applied, self.keys.changes());
        self.keys.changes().forget();
    }
}

/// What a reader of a feed is shown.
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
    /// Says that everything up to this revision has been shown.
    pub fn mark(revision: u64) -> Event {
        let what = What::Mark;
        Event { revision, what }
    }

    /// The index of the entry that made the change; of a mark, that up to which all has been shown.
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

    /// The key; none of a mark.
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
        let words = self.key().into_iter().chain(self.value().map(Bytes::as_ref));
        words
            .into_iter()
            .try_for_each(|word| write!(f, " {}", word.escape_ascii()))
    }
}

/// The last changes of a state: all of the revisions above `oldest` up to `newest`. A clone shares the events.
#[derive(Clone, Debug)]
pub struct History {
    events: Pages,
    oldest: u64,
    newest: u64,
}

/// How far a reader has read.
#[derive(Clone, Copy, Debug)]
pub struct Cursor {
    /// The next event to be looked at.
    sequence: u64,
    /// Everything up to this revision has been shown, or was not asked for.
    complete: u64,
    /// The revision being read, and how many events of it were shown.
    revision: u64,
    shown: usize,
}

impl Cursor {
    /// Everything up to this revision has been shown: where to resume.
    pub fn complete(&self) -> u64 {
        self.complete
    }

    /// Nothing that this reader asks for lies before the event with this number and revision.
    pub fn skip_to(&mut self, sequence: u64, revision: u64) {
        self.sequence = self.sequence.max(sequence);
        self.complete = self.complete.max(revision.saturating_sub(1));
    }

    /// The events of the revision that was being read have all been shown.
    fn finish_revision(&mut self, out: &mut Vec<Event>) {
        if self.shown > 1 {
            out.push(Event::mark(self.revision));
        }
        self.shown = 0;
    }
}

impl History {
    /// The history of a state that has applied this index, which is its beginning.
    pub fn new(applied: u64) -> History {
        History {
            events: Pages::default(),
            oldest: applied,
            newest: applied,
        }
    }

    /// The smallest revision that a reader may have read up to.
    pub fn oldest(&self) -> u64 {
        self.oldest
    }

    /// The index of the last entry whose changes are here.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// The sequence number of the next event.
    pub fn end(&self) -> u64 {
        self.events.end()
    }

    /// The state jumps to this index, and nobody knows what lies between.
    pub fn jump(&mut self, index: u64) {
        self.begin_anew(index);
        self.newest = index;
    }

    fn extend(&mut self, revision: u64, changes: &Changes) {
        self.newest = revision;
        let mut values = changes.values.as_slice();
        for change in &changes.list {
            let (key, kind) = match change {
                Change::Set(key, length) => {
                    let (value, rest) = values.split_at_checked(*length).unwrap_or_default();
                    values = rest;
                    (key, Kind::Set(value))
                }
                Change::SetLarge(key, value) => (key, Kind::SetLarge(value)),
                Change::Collection(key) => (key, Kind::Collection),
                Change::Delete(key) => (key, Kind::Delete),
                Change::Expire(key) => (key, Kind::Expire),
                Change::Clear(keys) => {
                    self.clear(revision, keys);
                    continue;
                }
            };
            self.push(revision, key, kind);
        }
        while let Some(gone) = self.events.drop_first(EVENTS_MAX, HISTORY_MAX_BYTES) {
            self.oldest = gone;
        }
    }

    fn push(&mut self, revision: u64, key: &Key, kind: Kind<'_>) {
        let key = key.as_slice();
        self.events.push(Recorded { revision, key, kind });
    }

    fn clear(&mut self, revision: u64, keys: &Tree<Key, Record>) {
        let lengths = keys.iter().map(|(key, _)| key.as_slice().len());
        if keys.len() > EVENTS_MAX || lengths.sum::<usize>() > HISTORY_MAX_BYTES {
            return self.begin_anew(revision);
        }
        for (key, _) in keys {
            self.push(revision, key, Kind::Delete);
        }
    }

    fn begin_anew(&mut self, index: u64) {
        self.events.begin_anew();
        self.oldest = index;
    }

    /// The events from this number on as far as they are kept, each with its own.
    pub fn since(&self, sequence: u64) -> impl Iterator<Item = (u64, Recorded<'_>)> {
        self.events.since(sequence)
    }

    /// A cursor behind this revision; `None` begins now.
    ///
    /// # Errors
    /// COMPACTED; ERR where it is still to come.
    pub fn cursor(&self, from: Option<u64>) -> Result<Cursor, Error> {
        let complete = from.unwrap_or(self.newest);
        if complete > self.newest {
            let text = format!(
                "there is no revision {complete} yet (the latest is {}): it may belong to another cluster",
                self.newest
            );
            let (code, text) = (Code::Err, text.into());
            return Err(Error { code, text });
        }
        if complete < self.oldest {
            return Err(self.compacted(complete));
        }
        Ok(Cursor {
            sequence: self.events.after(complete),
            complete,
            revision: 0,
            shown: 0,
        })
    }

    /// Appends the next events for a reader whose keys begin with `prefix`; whether there is more to be read now.
    ///
    /// # Errors
    /// COMPACTED: what comes next is no longer here. Nothing is appended then.
    pub fn read(&self, cursor: &mut Cursor, prefix: &[u8], out: &mut Vec<Event>) -> Result<bool, Error> {
        let first = self.events.first();
        if cursor.sequence < first && cursor.complete < self.oldest {
            return Err(self.compacted(cursor.complete));
        }
        // Numbers may have been left out.
        cursor.skip_to(first, 0);
        let (mut bytes, full) = (0, out.len() + BATCH_EVENTS);
        for (sequence, event) in self.since(cursor.sequence).take(PIECE_EVENTS) {
            if out.len() >= full || bytes >= BATCH_BYTES {
                break;
            }
            if event.revision != cursor.revision {
                cursor.finish_revision(out);
                cursor.revision = event.revision;
            }
            cursor.skip_to(sequence + 1, event.revision);
            if event.key.starts_with(prefix) {
                bytes += event.bytes();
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
