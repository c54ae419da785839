//! The encoding of a history that is saved with a snapshot.
//!
//! ```text
//! history   | version u8 | state hash | newest revision | oldest revision | event count | event ... |
//! event     | revision | kind u8 | key | database, if the kind has bit 7 set | value, for a set |
//! ```
//!
//! Numbers and byte strings are encoded as in log entries. The state hash, which covers the cluster ID, and the newest
//! revision tie the history to the state that it leads to. Checksums are left to the storage layer.

use bytes::Bytes;

use super::pages::{Kind, Recorded};
use super::{HISTORY_MAX_BYTES, History};
use crate::kv::codec::Field;
use crate::kv::codec::fields::{Reader, put_bytes, put_number};
use crate::kv::keyspace::SHARE_FROM_BYTES;
use crate::kv::{DbIndex, Malformed, Store};

const VERSION: u8 = 1;

const SET: u8 = 0;
const DELETE: u8 = 1;
const EXPIRE: u8 = 2;
const COLLECTION: u8 = 3;

/// Added to the kind of an event outside database 0.
const HAS_DATABASE: u8 = 0x80;

/// A chunk ends with the event that takes it past this size.
const CHUNK_BYTES: usize = 128 << 10;

impl History {
    /// The maximum size of a saved history. Only a very large oldest revision can exceed it, and is then left out.
    pub(crate) const SAVED_MAX_BYTES: usize = 2 * HISTORY_MAX_BYTES;

    /// Drops what is too large to save. Returns an upper bound of the encoded size.
    pub(crate) fn trim_for_saving(&mut self) -> usize {
        const HEADER_MAX_BYTES: usize = 64;
        while self.events.bytes() + HEADER_MAX_BYTES > History::SAVED_MAX_BYTES
            && let Some(dropped) = self.events.drop_first(0, 0)
        {
            self.oldest = dropped;
        }
        self.events.bytes() + HEADER_MAX_BYTES
    }

    /// Encodes the history of the state with this hash, one chunk at a time.
    pub(crate) fn encode(&self, state_hash: u64) -> impl Iterator<Item = Vec<u8>> {
        let first = self.events.after(self.oldest);
        let mut chunk = vec![VERSION];
        for number in [state_hash, self.newest, self.oldest, self.end() - first] {
            put_number(&mut chunk, number);
        }
        let mut events = self.since(first);
        std::iter::from_fn(move || {
            while chunk.len() < CHUNK_BYTES
                && let Some((_, event)) = events.next()
            {
                put_event(&mut chunk, event);
            }
            (!chunk.is_empty()).then(|| std::mem::take(&mut chunk))
        })
    }

    /// Decodes the concatenated chunks. Fails unless they are the complete history of `store`.
    pub(crate) fn decode(encoded: Bytes, store: &Store) -> Result<History, Malformed> {
        let mut reader = Reader::new(encoded);
        reader.version(VERSION)?;
        if (reader.number()?, reader.number()?) != (store.hash(), store.applied()) {
            return Err(reader.malformed("the history belongs to a different state"));
        }
        let mut history = History::new(reader.number()?);
        for _ in 0..reader.number()? {
            history.read_event(&mut reader)?;
        }
        reader.end()?;
        if history.newest > store.applied() {
            return Err(reader.malformed("the history is ahead of the state"));
        }
        history.newest = store.applied();
        Ok(history)
    }

    fn read_event(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        let (revision, tag, key) = (reader.number()?, reader.byte()?, &reader.bytes()?);
        if revision <= self.oldest || revision < self.newest {
            return Err(reader.malformed("revisions are out of order"));
        }
        let db = if tag & HAS_DATABASE == 0 {
            DbIndex::ZERO
        } else {
            reader.field()?
        };
        let mut value;
        let kind = match tag & !HAS_DATABASE {
            SET => {
                value = reader.bytes()?;
                if value.len() < SHARE_FROM_BYTES {
                    Kind::Set(&value)
                } else {
                    // Readers share a large value instead of copying it. It must not keep the whole input alive.
                    value = Bytes::copy_from_slice(&value);
                    Kind::SetLarge(&value)
                }
            }
            COLLECTION => Kind::Collection,
            DELETE => Kind::Delete,
            EXPIRE => Kind::Expire,
            _ => return Err(reader.malformed("unknown event kind")),
        };
        self.newest = revision;
        self.events.push(Recorded {
            revision,
            db,
            key,
            kind,
        });
        Ok(())
    }
}

fn put_event(out: &mut Vec<u8>, event: Recorded<'_>) {
    let whole;
    let (tag, value) = match event.kind {
        Kind::Set(value) => (SET, Some(value)),
        Kind::SetLarge(value) => (SET, Some(value.as_ref())),
        Kind::SetRope(rope, _) => {
            whole = rope.to_bytes();
            (SET, Some(whole.as_ref()))
        }
        Kind::Collection => (COLLECTION, None),
        Kind::Delete => (DELETE, None),
        Kind::Expire => (EXPIRE, None),
    };
    put_number(out, event.revision);
    let has_database = event.db != DbIndex::ZERO;
    out.push(if has_database { tag | HAS_DATABASE } else { tag });
    put_bytes(out, event.key);
    if has_database {
        event.db.encode(out);
    }
    if let Some(value) = value {
        put_bytes(out, value);
    }
}
