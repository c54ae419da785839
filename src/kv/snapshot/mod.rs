//! Encodes a state as a stream of chunks, and restores it (Raft 7).
//!
//! ```text
//! head      1 │ 1 │ applied │ time │ 0, or 1 and the cluster id │ count │ bytes │ hash u64 │ check u64
//! chunk     1 │ kind │ the rest of a value │ item │ item │ ... │ item, perhaps without the end of its value
//! items     4: lease │ 5: session │ 6: cached reply │ 7: token │ 2 or 3: record
//! lease     number │ ttl │ deadline
//! session   number │ ttl │ deadline
//! cached    session id │ sequence number │ fingerprint u64 │ reply
//! token     token │ deadline │ fingerprint u64 │ reply
//! record    key │ revision │ expiry, 0 for none │ in chunks of kind 3: lease, 0 for none │ value
//! ```
//!
//! A chunk's first byte is the format version. The head comes first, then the items in the listed order, each kind
//! sorted by its first fields. Only a value or a reply can span chunks. Records are of kind 3 if there is any lease,
//! otherwise of kind 2. Numbers are varints, byte strings are length-prefixed, and `u64` is little-endian. `count` is
//! the number of keys. `hash` is [`Store::hash`], which omits the applied index; `check` hashes the preceding bytes of
//! the head, which include it.
//!
//! **Feature levels.** The layout above is that of the base level. From level 2 on, the head starts with
//! `2 │ 1 │ level │ clock offset │ event filter` instead of `1 │ 1`, and a lease ends with a flag: whether its grace
//! period is used. Each lease, session and token then starts with its owner, encoded like the user of a write.
//! Cached scripts follow the tokens, in chunks of kind 20: `rank │ source`.
//!
//! **Collections.** If there is any, all records are of kind 8, which is kind 3 with a type byte before the value. In
//! place of its value, a collection has the number of its elements. Each element then follows as an item of its own.
//!
//! **Validation.** [`Restore`] checks each chunk on arrival and the whole state at the end. It allocates for the bytes
//! received, never for a declared length.
//!
//! **Memory.** Chunks are generated lazily from a [`View`], which keeps overwritten data alive until it is dropped.

mod collections;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;

use std::iter::Peekable;
use std::num::NonZeroU64;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::keyspace::key::Key;
use super::keyspace::{Lifetime, Record};
use super::{FeatureLevel, KEY_MAX_BYTES, Store, User, VALUE_MAX_BYTES, View, decode_reply};
use crate::kv::apply::encoding::entry::level;
use crate::kv::apply::encoding::write::{put_user, read_user};
use crate::kv::codec::Field;
use crate::kv::codec::fields::{Malformed, Reader, put_bytes, put_number, put_signed};
use crate::kv::state::dedup::cached_reply::CachedReply;
use crate::kv::state::dedup::once::{TOKEN_MAX_BYTES, Token, TokenId};
use crate::kv::state::dedup::session::{SESSIONS_MAX, Session};
use crate::kv::state::lease::{LEASES_MAX, Lease};
use crate::kv::state::script_cache::{CachedScript, SOURCE_MAX_BYTES};
use crate::kv::state::timed::Ledger;
use crate::kv::state::user::NAME_MAX_BYTES;
use crate::kv::types::Collection;
use crate::kv::types::value::Value;
use collections::PartialCollection;

const VERSION: u8 = 1;
/// The version of a head that states the feature level.
const VERSION_WITH_LEVEL: u8 = 2;
const HEAD: u8 = 1;
const RECORDS: u8 = 2;
const RECORDS_AND_LEASES: u8 = 3;
const LEASES: u8 = 4;
const SESSIONS: u8 = 5;
const CACHED_REPLIES: u8 = 6;
const TOKENS: u8 = 7;
const TYPED_RECORDS: u8 = 8;
const SCRIPTS: u8 = 20;

/// The target size of a chunk. It may be exceeded by one record without its value.
const CHUNK_BYTES: usize = 128 << 10;

/// The longest record without its value: a key and its length, and at most four numbers.
const RECORD_HEAD_MAX_BYTES: usize = KEY_MAX_BYTES + 50;

/// The maximum length of a chunk.
pub const CHUNK_MAX_BYTES: usize = CHUNK_BYTES + RECORD_HEAD_MAX_BYTES;

/// Why a restore failed. The [`Restore`] must then be discarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A chunk is invalid or out of order.
    #[error("chunk {chunk} of the snapshot is {malformed}")]
    Malformed {
        /// Its number; the first is 1.
        chunk: u64,
        /// What is wrong with it.
        malformed: Malformed,
    },

    /// The stream ended too early.
    #[error("the snapshot ends after {found} of {expected} keys")]
    Incomplete {
        /// The number of complete keys received.
        found: u64,
        /// The number that the head declares, or 0 without a head.
        expected: u64,
    },

    /// The restored state does not match the head's hash.
    #[error("snapshot hash mismatch: the keys hash to {found:016x}, but the header records {expected:016x}")]
    Hash {
        /// The hash of the restored state.
        found: u64,
        /// The hash in the head.
        expected: u64,
    },
}

impl View {
    /// Lazily encodes the state in one or more chunks of about 128 KiB. Equal states yield equal chunks.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> + Send + use<'_> {
        self.chunks_of(CHUNK_BYTES)
    }

    /// Like [`View::chunks`], with a target size from 3 bytes to 128 KiB.
    pub fn chunks_of(&self, bytes: usize) -> impl Iterator<Item = Bytes> + Send + use<'_> {
        let kind = if self.has_collections {
            TYPED_RECORDS
        } else if self.leases.is_empty() {
            RECORDS
        } else {
            RECORDS_AND_LEASES
        };
        let leases = self.leases.iter().map(|(id, lease)| Item::Lease(*id, lease));
        let records = self.all().flat_map(move |(key, record)| {
            let elements = record
                .value
                .collection()
                .into_iter()
                .flat_map(Collection::encoded);
            std::iter::once(Item::Record(kind, key, record)).chain(elements.map(Item::Element))
        });
        let sessions = &self.sessions;
        let replies = sessions.iter().flat_map(|(id, session)| {
            let replies = session.replies().iter();
            replies.map(|(n, cached)| Item::CachedReply(*id, *n, cached))
        });
        let sessions = sessions.iter().map(|(id, session)| Item::Session(*id, session));
        let tokens = self.tokens.iter().map(|(id, token)| Item::Token(id, token));
        let scripts = self.scripts().map(Item::Script);
        let tables = leases.chain(sessions).chain(replies).chain(tokens).chain(scripts);
        Chunks {
            head: Some(head(self)),
            level: self.level(),
            items: tables.chain(records).peekable(),
            kind,
            value: &[],
            full_bytes: bytes.clamp(3, CHUNK_BYTES),
        }
    }
}

fn head(view: &View) -> Bytes {
    let mut out = Vec::new();
    if view.level() == FeatureLevel::BASE {
        out.extend([VERSION, HEAD]);
    } else {
        out.extend([VERSION_WITH_LEVEL, HEAD]);
        put_number(&mut out, view.level().0.into());
        put_signed(&mut out, view.clock_offset_ms());
        put_number(&mut out, view.event_filter().bits());
    }
    put_number(&mut out, view.applied());
    put_number(&mut out, view.time_ms());
    view.cluster_id().encode(&mut out);
    put_number(&mut out, view.len() as u64);
    put_number(&mut out, view.bytes());
    out.extend_from_slice(&view.hash().to_le_bytes());
    let check = xxh3_64(&out);
    out.extend_from_slice(&check.to_le_bytes());
    out.into()
}

/// An item of a chunk.
enum Item<'a> {
    Lease(NonZeroU64, &'a Lease),
    Session(u64, &'a Session),
    CachedReply(u64, u64, &'a CachedReply),
    Token(&'a TokenId, &'a Token),
    Script(&'a CachedScript),
    /// With the kind of its chunk.
    Record(u8, &'a Key, &'a Record),
    Element(&'a [u8]),
}

impl<'a> Item<'a> {
    /// The kind of chunk that holds it.
    fn kind(&self) -> u8 {
        match self {
            Item::Lease(..) => LEASES,
            Item::Session(..) => SESSIONS,
            Item::CachedReply(..) => CACHED_REPLIES,
            Item::Token(..) => TOKENS,
            Item::Script(_) => SCRIPTS,
            Item::Record(kind, ..) => *kind,
            Item::Element(_) => TYPED_RECORDS,
        }
    }

    fn owner(&self) -> Option<&'a User> {
        match self {
            Item::Lease(_, lease) => Some(&lease.owner),
            Item::Session(_, session) => Some(&session.owner),
            Item::Token(id, _) => Some(&id.owner),
            Item::CachedReply(..) | Item::Script(_) | Item::Record(..) | Item::Element(_) => None,
        }
    }

    /// Encodes everything before the value's bytes, and returns those.
    fn put(&self, out: &mut Vec<u8>, level: FeatureLevel) -> &'a [u8] {
        if let Some(owner) = self.owner().filter(|_| level >= FeatureLevel::V2) {
            put_user(out, owner);
        }
        match self {
            Item::Lease(id, lease) => {
                put_numbers(out, [id.get(), lease.ttl_ms, lease.deadline_ms]);
                if level >= FeatureLevel::V2 {
                    out.push(lease.grace_used.into());
                }
                &[]
            }
            Item::Session(id, session) => {
                put_numbers(out, [*id, session.ttl_ms, session.deadline_ms]);
                &[]
            }
            Item::CachedReply(session, n, cached) => {
                put_numbers(out, [*session, *n]);
                put_cached_reply(out, cached)
            }
            Item::Token(id, token) => {
                put_bytes(out, id.token.as_slice());
                put_number(out, token.deadline_ms);
                put_cached_reply(out, &token.cached)
            }
            Item::Script(script) => {
                put_numbers(out, [script.rank, script.source.len() as u64]);
                &script.source
            }
            Item::Record(kind, key, record) => {
                put_bytes(out, key.as_slice());
                put_number(out, record.revision);
                put_number(out, record.lifetime.expiry.map_or(0, NonZeroU64::get));
                if *kind != RECORDS {
                    put_number(out, record.lifetime.lease.map_or(0, NonZeroU64::get));
                }
                if *kind == TYPED_RECORDS {
                    out.push(record.value.kind() as u8);
                }
                let (length, bytes): (_, &[u8]) = match &record.value {
                    Value::String(string) => (string.len(), string),
                    Value::Collection(collection) => (collection.len(), &[]),
                };
                put_number(out, length as u64);
                bytes
            }
            Item::Element(element) => {
                put_number(out, element.len() as u64);
                element
            }
        }
    }
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| put_number(out, number));
}

fn put_cached_reply<'a>(out: &mut Vec<u8>, cached: &'a CachedReply) -> &'a [u8] {
    out.extend_from_slice(&cached.fingerprint.to_le_bytes());
    put_number(out, cached.reply.len() as u64);
    &cached.reply
}

struct Chunks<'a, I: Iterator> {
    head: Option<Bytes>,
    level: FeatureLevel,
    items: Peekable<I>,
    /// The kind of the last chunk.
    kind: u8,
    /// The part of a value that did not fit in it.
    value: &'a [u8],
    /// The target size of a chunk.
    full_bytes: usize,
}

impl<'a, I: Iterator<Item = Item<'a>>> Iterator for Chunks<'a, I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(head);
        }
        if self.value.is_empty() {
            self.kind = self.items.peek()?.kind();
        }
        let mut out = Vec::with_capacity(self.full_bytes + RECORD_HEAD_MAX_BYTES);
        out.extend_from_slice(&[VERSION, self.kind]);
        loop {
            let free_bytes = self.full_bytes.saturating_sub(out.len());
            let (part, rest) = self.value.split_at(self.value.len().min(free_bytes));
            out.extend_from_slice(part);
            self.value = rest;
            if out.len() >= self.full_bytes {
                break;
            }
            let Some(item) = self.items.next_if(|item| item.kind() == self.kind) else {
                break;
            };
            self.value = item.put(&mut out, self.level);
        }
        Some(out.into())
    }
}

/// A state being built from its chunks.
#[derive(Debug, Default)]
pub struct Restore {
    head: Option<Head>,
    store: Store,
    /// The last key read.
    last_key: Bytes,
    /// Every second key of the chunk that is being read, see [`Restore::insert`].
    later: Vec<(Bytes, Bytes, u64, Lifetime)>,
    is_later: bool,
    partial: Option<Partial>,
    collection: Option<PartialCollection>,
    chunks: u64,
}

#[derive(Debug)]
struct Head {
    count: u64,
    bytes: u64,
    hash: u64,
}

/// An item whose value is incomplete.
#[derive(Debug)]
struct Partial {
    start: Start,
    value: Vec<u8>,
    /// The number of missing bytes.
    rest: usize,
}

/// What comes before the value of an item.
#[derive(Debug)]
enum Start {
    Element,
    CachedReply {
        session: u64,
        n: u64,
        fingerprint: u64,
    },
    Token {
        token: TokenId,
        deadline_ms: u64,
        fingerprint: u64,
    },
    Script {
        rank: u64,
    },
    Record {
        kind: u8,
        key: Bytes,
        revision: u64,
        lifetime: Lifetime,
    },
}

impl Start {
    /// The kind of chunk in which the value continues.
    fn kind(&self) -> u8 {
        match self {
            Start::CachedReply { .. } => CACHED_REPLIES,
            Start::Token { .. } => TOKENS,
            Start::Script { .. } => SCRIPTS,
            Start::Record { kind, .. } => *kind,
            Start::Element => TYPED_RECORDS,
        }
    }
}

impl Restore {
    /// Starts a restore.
    pub fn new() -> Restore {
        Restore::default()
    }

    /// Adds the next chunk. Values are copied out of it.
    ///
    /// # Errors
    /// [`RestoreError::Malformed`].
    pub fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError> {
        self.chunks += 1;
        self.read(chunk).map_err(|malformed| RestoreError::Malformed {
            chunk: self.chunks,
            malformed,
        })
    }

    /// The number of complete keys received.
    pub fn len(&self) -> u64 {
        (self.store.len() + self.later.len()) as u64
    }

    /// Whether no complete key has been received.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Verifies and returns the state.
    ///
    /// # Errors
    /// [`RestoreError::Incomplete`], [`RestoreError::Hash`].
    pub fn finish(self) -> Result<Store, RestoreError> {
        let found = self.len();
        let Some(head) = self.head else {
            return Err(RestoreError::Incomplete { found, expected: 0 });
        };
        if found != head.count || self.partial.is_some() || self.collection.is_some() {
            let expected = head.count;
            return Err(RestoreError::Incomplete { found, expected });
        }
        let hash = self.store.hash();
        if hash != head.hash || self.store.bytes() != head.bytes {
            return Err(RestoreError::Hash {
                found: hash,
                expected: head.hash,
            });
        }
        Ok(self.store)
    }

    fn read(&mut self, chunk: Bytes) -> Result<(), Malformed> {
        let mut reader = Reader::new(chunk.clone());
        let has_level = chunk.starts_with(&[VERSION_WITH_LEVEL, HEAD]);
        reader.version(if has_level { VERSION_WITH_LEVEL } else { VERSION })?;
        match (reader.byte()?, &self.head) {
            (HEAD, None) => self.read_head(&chunk, has_level, &mut reader),
            (HEAD, Some(_)) => Err(reader.malformed("duplicate header")),
            (_, None) => Err(reader.malformed("chunk before the header")),
            (TYPED_RECORDS, _) if self.store.level() < FeatureLevel::V2 => {
                Err(reader.malformed("collections at the base feature level"))
            }
            (kind @ (RECORDS..=TYPED_RECORDS | SCRIPTS), Some(head)) => {
                let keys_max = head.count;
                self.read_items(&mut reader, kind, keys_max)
            }
            _ => Err(reader.malformed("unknown chunk kind")),
        }
    }

    fn read_head(&mut self, chunk: &[u8], has_level: bool, reader: &mut Reader) -> Result<(), Malformed> {
        let (bytes, check) = chunk
            .split_last_chunk::<8>()
            .ok_or_else(|| reader.malformed("truncated"))?;
        if *check != xxh3_64(bytes).to_le_bytes() {
            return Err(reader.malformed("header checksum mismatch"));
        }
        if has_level {
            self.store.settings.level = level(reader)?;
            if self.store.level() == FeatureLevel::BASE {
                return Err(reader.malformed("version 2 header at the base feature level"));
            }
            self.store.settings.clock_offset_ms = reader.signed()?;
            self.store.settings.events = reader.field()?;
        }
        self.store.applied = reader.number()?;
        self.store.time_ms = reader.number()?;
        self.store.cluster_id = match reader.byte()? {
            0 => None,
            1 => Some(reader.array()?),
            _ => return Err(reader.malformed("invalid cluster id field")),
        };
        let head = Head {
            count: reader.number()?,
            bytes: reader.number()?,
            hash: u64::from_le_bytes(reader.array()?),
        };
        reader.array::<8>()?;
        reader.end()?;
        self.head = Some(head);
        Ok(())
    }

    fn read_items(&mut self, reader: &mut Reader, kind: u8, keys_max: u64) -> Result<(), Malformed> {
        if reader.is_empty() {
            return Err(reader.malformed("empty chunk"));
        }
        if let Some(partial) = self.partial.take() {
            if partial.start.kind() != kind {
                return Err(reader.malformed("wrong chunk kind for the continuation of a value"));
            }
            self.take_value(partial, reader)?;
        }
        while !reader.is_empty() {
            let start = match kind {
                TYPED_RECORDS if self.collection.is_some() => Start::Element,
                _ if self.collection.is_some() => return Err(reader.malformed("incomplete collection")),
                LEASES => {
                    self.read_lease(reader)?;
                    continue;
                }
                SESSIONS => {
                    self.read_session(reader)?;
                    continue;
                }
                CACHED_REPLIES => self.start_of_cached_reply(reader)?,
                TOKENS => self.start_of_token(reader)?,
                SCRIPTS => Start::Script {
                    rank: reader.number()?,
                },
                _ if self.len() >= keys_max => {
                    return Err(reader.malformed("more keys than the header declares"));
                }
                _ => match self.start_of_record(reader, kind)? {
                    Some(start) => start,
                    None => continue,
                },
            };
            let rest = usize::try_from(reader.number()?).unwrap_or(usize::MAX);
            if rest > VALUE_MAX_BYTES && matches!(start, Start::Record { .. }) {
                return Err(reader.malformed("value too long"));
            }
            if rest > SOURCE_MAX_BYTES && kind == SCRIPTS {
                return Err(reader.malformed("script too long"));
            }
            if rest > Collection::ENCODED_MAX_BYTES && matches!(start, Start::Element) {
                return Err(reader.malformed("element too long"));
            }
            let value = Vec::new();
            self.take_value(Partial { start, value, rest }, reader)?;
        }
        for (key, value, revision, lifetime) in self.later.drain(..) {
            self.store.keys.restore(&key, &value, revision, lifetime);
        }
        // A slice would keep the chunk alive.
        self.last_key = Bytes::copy_from_slice(&self.last_key);
        Ok(())
    }

    /// Inserting in order would leave every tree node half empty after its split. Every second key is therefore
    /// deferred to the end of its chunk, where it fills those nodes.
    fn insert(&mut self, key: Bytes, value: Bytes, revision: u64, lifetime: Lifetime) {
        if self.is_later {
            self.later.push((key, value, revision, lifetime));
        } else {
            self.store.keys.restore(&key, &value, revision, lifetime);
        }
        self.is_later = !self.is_later;
    }

    fn read_owner(&self, reader: &mut Reader, ledger: &Ledger) -> Result<User, Malformed> {
        if self.store.level() < FeatureLevel::V2 {
            return Ok(User::ANONYMOUS);
        }
        let owner = read_user(reader)?;
        if owner.name().is_some_and(|name| name.len() > NAME_MAX_BYTES) {
            return Err(reader.malformed("a user name that is too long"));
        }
        Ok(ledger.intern(&owner))
    }

    fn read_lease(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        let owner = self.read_owner(reader, self.store.leases.ledger())?;
        let last = self.store.leases.last().map_or(0, |id| id.get());
        let id = self.next_number(reader, last)?;
        if self.store.leases.len() >= LEASES_MAX {
            return Err(reader.malformed("too many leases"));
        }
        let lease = Lease {
            ttl_ms: reader.number()?,
            deadline_ms: reader.number()?,
            grace_used: self.store.level() >= FeatureLevel::V2 && reader.flag()?,
            owner,
        };
        self.store.leases.put(id, lease);
        Ok(())
    }

    fn read_session(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        let owner = self.read_owner(reader, self.store.sessions.ledger())?;
        let last = self.store.sessions.last().copied().unwrap_or(0);
        let id = self.next_number(reader, last)?;
        if self.store.sessions.len() >= SESSIONS_MAX {
            return Err(reader.malformed("too many sessions"));
        }
        let session = Session::new(reader.number()?, reader.number()?, owner);
        self.store.sessions.put(id.get(), session);
        Ok(())
    }

    /// Reads the id of a lease or session, which must be an applied index above `last`.
    fn next_number(&self, reader: &mut Reader, last: u64) -> Result<NonZeroU64, Malformed> {
        let number = reader.number()?;
        let is_next = last < number && number <= self.store.applied;
        NonZeroU64::new(number)
            .filter(|_| is_next)
            .ok_or_else(|| reader.malformed("id outside the log or out of order"))
    }

    fn start_of_cached_reply(&self, reader: &mut Reader) -> Result<Start, Malformed> {
        let (session, n) = (reader.number()?, reader.number()?);
        let known = self.store.sessions.get(&session);
        let newest = known.map(|known| known.replies().last().map_or(0, |(n, _)| *n));
        if newest.is_none_or(|newest| n <= newest) {
            return Err(reader.malformed("cached reply without a session or out of order"));
        }
        let fingerprint = u64::from_le_bytes(reader.array()?);
        Ok(Start::CachedReply {
            session,
            n,
            fingerprint,
        })
    }

    fn start_of_token(&self, reader: &mut Reader) -> Result<Start, Malformed> {
        let owner = self.read_owner(reader, self.store.tokens.ledger())?;
        let token = reader.bytes()?;
        if !(1..=TOKEN_MAX_BYTES).contains(&token.len()) {
            return Err(reader.malformed("token empty or too long"));
        }
        let token = TokenId {
            token: Key::new(&token),
            owner,
        };
        if self.store.tokens.last().is_some_and(|last| token <= *last) {
            return Err(reader.malformed("token out of order"));
        }
        Ok(Start::Token {
            token,
            deadline_ms: reader.number()?,
            fingerprint: u64::from_le_bytes(reader.array()?),
        })
    }

    /// Returns `None` for a collection, whose elements are the next items.
    fn start_of_record(&mut self, reader: &mut Reader, kind: u8) -> Result<Option<Start>, Malformed> {
        let key = reader.bytes()?;
        if key.len() > KEY_MAX_BYTES {
            return Err(reader.malformed("key too long"));
        }
        if key <= self.last_key {
            return Err(reader.malformed("key out of order"));
        }
        let revision = reader.number()?;
        if revision == 0 || revision > self.store.applied {
            return Err(reader.malformed("a revision outside the log"));
        }
        let expiry = NonZeroU64::new(reader.number()?);
        let lease = match kind {
            RECORDS => None,
            _ => NonZeroU64::new(reader.number()?),
        };
        if lease.is_some_and(|id| self.store.leases.get(&id).is_none()) {
            return Err(reader.malformed("key attached to an unknown lease"));
        }
        let lifetime = Lifetime { expiry, lease };
        if kind == TYPED_RECORDS
            && let Some(collection) = PartialCollection::read(reader, &key, revision, lifetime)?
        {
            (self.collection, self.last_key) = (Some(collection), key);
            return Ok(None);
        }
        Ok(Some(Start::Record {
            kind,
            key,
            revision,
            lifetime,
        }))
    }

    /// Reads the part of the value that is in this chunk.
    fn take_value(&mut self, mut partial: Partial, reader: &mut Reader) -> Result<(), Malformed> {
        let part = reader.up_to(partial.rest);
        partial.rest -= part.len();
        let value = if partial.rest > 0 {
            partial.value.extend_from_slice(&part);
            if let Start::Record { key, .. } = &mut partial.start {
                *key = Bytes::copy_from_slice(key);
                self.last_key = key.clone();
            }
            self.partial = Some(partial);
            return Ok(());
        } else if partial.value.is_empty() {
            part
        } else {
            partial.value.extend_from_slice(&part);
            // The value is stored, so drop its spare capacity.
            partial.value.into_boxed_slice().into()
        };
        self.take_item(partial.start, value, reader)
    }

    fn take_item(&mut self, start: Start, value: Bytes, reader: &Reader) -> Result<(), Malformed> {
        let cached_reply = |fingerprint| {
            decode_reply(value.clone()).map_err(|_| reader.malformed("invalid cached reply"))?;
            // A slice would keep the chunk alive.
            let reply = Bytes::copy_from_slice(&value);
            Ok(CachedReply { fingerprint, reply })
        };
        match start {
            Start::CachedReply {
                session,
                n,
                fingerprint,
            } => {
                let cached = cached_reply(fingerprint)?;
                let sessions = &mut self.store.sessions;
                sessions.update(&session, |session| session.cache(n, cached));
            }
            Start::Token {
                token,
                deadline_ms,
                fingerprint,
            } => {
                let cached = cached_reply(fingerprint)?;
                self.store.tokens.put(token, Token { deadline_ms, cached });
            }
            Start::Element => {
                if let Some(collection) = self.collection.take() {
                    self.collection = collection.push(&value, &mut self.store.keys, reader)?;
                }
            }
            Start::Script { rank } => self.store.put_script(&value, rank),
            Start::Record {
                key,
                revision,
                lifetime,
                ..
            } => {
                self.last_key = key.clone();
                self.insert(key, value, revision, lifetime);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::rng::Rng;
    use crate::kv::Command;
    use crate::kv::tests::reference_model::any_command;

    fn any_store(seed: u64, steps: u64) -> Store {
        let mut rng = Rng::new(seed);
        let mut store = Store::new();
        for index in 1..=steps {
            let time_ms = 1000 + index;
            store.apply(index, time_ms, &any_command(&mut rng, time_ms));
        }
        store
    }

    fn with(pairs: &[(&str, usize)]) -> Store {
        let mut store = Store::new();
        for (key, length) in pairs {
            let bytes: Vec<u8> = (0..*length).map(|n| (n / 7) as u8).collect();
            let pairs = vec![(Bytes::copy_from_slice(key.as_bytes()), bytes.into())];
            store.apply(store.applied() + 1, 5, &Command::MultiSet { pairs });
        }
        store
    }

    fn chunks(store: &Store) -> Vec<Bytes> {
        store.view().chunks().collect()
    }

    fn restore(chunks: &[Bytes]) -> Result<Store, RestoreError> {
        let mut restore = Restore::new();
        for chunk in chunks {
            restore.push(chunk.clone())?;
        }
        restore.finish()
    }

    #[test]
    fn an_unsupported_level_asks_for_an_upgrade() {
        let mut store = with(&[("k", 1)]);
        store.settings.level = FeatureLevel(FeatureLevel::LATEST.0 + 1);
        let error = restore(&chunks(&store)).unwrap_err().to_string();
        assert!(error.ends_with("upgrade raftline"), "{error}");
    }

    fn assert_equal(store: &Store, again: &Store) {
        assert_eq!(
            (again.hash(), again.applied(), again.time_ms(), again.cluster_id()),
            (store.hash(), store.applied(), store.time_ms(), store.cluster_id())
        );
        assert_eq!(
            (
                again.len(),
                again.bytes(),
                again.next_expiry(),
                again.expiring_len()
            ),
            (
                store.len(),
                store.bytes(),
                store.next_expiry(),
                store.expiring_len()
            )
        );
        assert_eq!(again.view().recompute_hash(), store.hash());
        again.keys.check();
        again.leases.check();
        again.sessions.check();
        again.tokens.check();
        let counts = |store: &Store| (store.leases_len(), store.sessions_len(), store.tokens_len());
        assert_eq!(counts(again), counts(store));
    }

    proptest! {
        #[test]
        fn a_restored_store_behaves_like_the_original(seed: u64, steps in 0u64..400) {
            let mut store = any_store(seed, steps);
            let mut again = restore(&chunks(&store)).unwrap();
            assert_equal(&store, &again);
            prop_assert_eq!(chunks(&again), chunks(&store));
            let mut rng = Rng::new(seed ^ 1);
            for index in steps + 1..steps + 50 {
                let command = any_command(&mut rng, index);
                prop_assert_eq!(again.apply(index, index, &command), store.apply(index, index, &command));
                prop_assert_eq!(again.hash(), store.hash());
            }
        }

        #[test]
        fn any_bytes_are_restored_or_rejected(mut bytes: Vec<u8>) {
            let mut restore = Restore::new();
            restore.push(chunks(&with(&[("a", 9)]))[0].clone()).unwrap();
            bytes.splice(0..0, [VERSION, RECORDS]);
            let _ = restore.push(bytes.clone().into());
            bytes[1] = HEAD;
            let _ = Restore::new().push(bytes.into());
        }
    }

    #[test]
    fn every_flipped_byte_and_every_truncation_is_detected() {
        // The head, leases, sessions, their cached replies, tokens, records.
        let mut wholes = (0..).map(|seed| chunks(&any_store(seed, 60)));
        let whole = wholes.find(|whole| whole.len() == 6).unwrap();
        for (at, chunk) in whole.iter().enumerate() {
            for offset in 0..chunk.len() {
                for bits in [1, 0x10, 0x80, 0xff] {
                    let mut bytes = chunk.to_vec();
                    bytes[offset] ^= bits;
                    let mut broken = whole.clone();
                    broken[at] = bytes.into();
                    assert!(restore(&broken).is_err(), "chunk {at}, byte {offset}");
                }
                let mut broken = whole.clone();
                broken[at] = chunk.slice(..offset);
                assert!(restore(&broken).is_err(), "chunk {at} cut at {offset}");
            }
        }
    }

    #[test]
    fn large_values_span_chunks_and_chunks_keep_their_size() {
        let store = with(&[
            ("a", 10),
            ("b", 600_000),
            ("c", 0),
            ("d", VALUE_MAX_BYTES),
            ("e", 131_000),
        ]);
        let whole = chunks(&store);
        let (last, full) = whole[1..].split_last().unwrap();
        assert!(full.len() > 30);
        for chunk in full {
            assert!((CHUNK_BYTES..CHUNK_BYTES + RECORD_HEAD_MAX_BYTES).contains(&chunk.len()));
        }
        assert!(last.len() <= CHUNK_BYTES + RECORD_HEAD_MAX_BYTES);
        assert_equal(&store, &restore(&whole).unwrap());
        for missing in 0..whole.len() {
            let mut broken = whole.clone();
            broken.remove(missing);
            assert!(restore(&broken).is_err(), "without chunk {missing}");
            let mut broken = whole.clone();
            broken.insert(missing, whole[missing].clone());
            assert!(restore(&broken).is_err(), "chunk {missing} twice");
            assert!(restore(&whole[..missing]).is_err(), "only {missing} chunks");
        }
    }

    #[test]
    fn a_restored_value_does_not_keep_its_chunk_alive() {
        let chunks = chunks(&with(&[("a", 10), ("b", 100_000)]));
        let mut restore = Restore::new();
        for chunk in &chunks {
            restore.push(chunk.clone()).unwrap();
        }
        let store = restore.finish().unwrap();
        assert!(chunks.iter().all(Bytes::is_unique));
        assert_eq!(store.len(), 2);
    }

    #[test]
    fn an_announced_length_is_not_preallocated() {
        let mut restore = Restore::new();
        restore
            .push(chunks(&with(&[("a", VALUE_MAX_BYTES)]))[0].clone())
            .unwrap();
        let mut chunk = vec![VERSION, RECORDS];
        put_bytes(&mut chunk, b"a");
        chunk.extend_from_slice(&[1, 0]);
        put_number(&mut chunk, VALUE_MAX_BYTES as u64);
        chunk.push(b'x');
        restore.push(chunk.into()).unwrap();
        assert!(restore.partial.as_ref().unwrap().value.capacity() < 100);
        let end = restore.finish().unwrap_err();
        assert_eq!(end.to_string(), "the snapshot ends after 0 of 1 keys");
    }

    /// If this fails, old snapshots are no longer readable: add a version, and leave these.
    #[test]
    fn golden() {
        let mut store = with(&[("a", 3), ("b", 0)]);
        let cluster_id = *b"0123456789abcdef";
        store.apply(3, 300, &Command::Bootstrap { cluster_id });
        store.apply(
            4,
            300,
            &Command::Expire {
                key: Bytes::from("b"),
                at: crate::kv::Moment::At(1000),
                condition: crate::kv::ExpireCondition::Always,
            },
        );
        let [head, records] = &chunks(&store)[..] else {
            panic!("two chunks");
        };
        assert_eq!(
            head[..],
            b"\x01\x01\x04\xac\x02\x010123456789abcdef\x02\x05\
              \x57\x0f\x19\x82\x4f\xba\x60\x09\x76\xd8\xa3\xd5\x72\x5f\x72\x40"[..]
        );
        assert_eq!(
            records[..],
            b"\x01\x02\x01a\x01\0\x03\0\0\0\x01b\x04\xe8\x07\0"[..]
        );
    }

    /// The same for the later chunk kinds.
    #[test]
    fn golden_with_leases() {
        let mut store = with(&[("a", 3)]);
        store.apply(2, 300, &Command::GrantLease { ttl_ms: 30_000 });
        let set = Command::Set {
            key: Bytes::from("b"),
            value: Bytes::new(),
            condition: crate::kv::Condition::Always,
            expiry: crate::kv::SetExpiry::Lease(2),
            answer: crate::kv::SetAnswer::Status,
        };
        store.apply(3, 300, &set);
        let chunks = chunks(&store);
        assert_eq!(chunks[0].len(), 24);
        assert_eq!(chunks[1][..], b"\x01\x04\x02\xb0\xea\x01\xdc\xec\x01"[..]);
        assert_eq!(
            chunks[2][..],
            b"\x01\x03\x01a\x01\0\0\x03\0\0\0\x01b\x03\0\x02\0"[..]
        );
        assert_eq!(store.hash(), 8_829_790_302_892_935_858);
        assert_equal(&store, &restore(&chunks).unwrap());
    }

    #[test]
    fn golden_with_cached_replies() {
        let mut store = Store::new();
        let get_set = |value: Bytes| Command::Set {
            key: Bytes::from("k"),
            value,
            condition: crate::kv::Condition::Always,
            expiry: crate::kv::SetExpiry::Clear,
            answer: crate::kv::SetAnswer::OldValue,
        };
        store.apply(1, 300, &Command::OpenSession { life_ms: 1000 });
        let seq = |n, value| Command::Seq {
            session: 1,
            n,
            command: Box::new(get_set(value)),
        };
        store.apply(2, 300, &seq(2, Bytes::from("v")));
        let once = Command::Once {
            token: Bytes::from("t"),
            window_ms: 500,
            command: Box::new(get_set(Bytes::new())),
        };
        store.apply(3, 300, &once);
        let whole = chunks(&store);
        assert_eq!(whole[1][..], b"\x01\x05\x01\xe8\x07\x94\x0a"[..]);
        assert_eq!(
            whole[2][..],
            b"\x01\x06\x01\x02\x9b\xa8\x26\x15\x9e\x08\x14\xe1\x02\x01\x05"[..]
        );
        assert_eq!(
            whole[3][..],
            b"\x01\x07\x01t\xa0\x06\x08\x06\xcc\x1c\x9d\x0a\x97\x23\x04\x01\x04\x01v"[..]
        );
        assert_eq!(whole[4][..], b"\x01\x02\x01k\x03\0\0"[..]);
        assert_eq!(store.hash(), 2_146_748_682_210_663_808);
        assert_equal(&store, &restore(&whole).unwrap());

        // A reply that spans chunks must continue in chunks of the same kind.
        store.apply(4, 300, &seq(3, Bytes::from(vec![7; 300_000])));
        store.apply(5, 300, &seq(4, Bytes::new()));
        let whole = chunks(&store);
        assert_eq!(whole.len(), 7);
        assert_equal(&store, &restore(&whole).unwrap());
        let mut broken = whole.clone();
        broken.swap(3, 5);
        assert!(restore(&broken).is_err());
        for missing in 0..whole.len() {
            let mut broken = whole.clone();
            broken.remove(missing);
            assert!(restore(&broken).is_err(), "without chunk {missing}");
        }
    }
}
