//! Builds a state from chunks, and validates them.

use std::num::NonZeroU64;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::collections::PartialCollection;
use super::listing::{Content, Listing};
use super::part::{Part, destination};
use super::{
    CACHE, CACHED_REPLIES, CONFIGURED_CACHE, DATABASE, DATABASE_COUNT, DELIVERY, EVICTION, HEAD, IMPORT,
    LAST_BACKUP, LAST_GAP, LEASES, LIBRARIES, POPS, READ_LEASE, RECORDS, REDELIVER_KEYS, ROPE, ROSTER,
    SCRIPTS, SESSIONS, SHARD, SPLIT, STREAM_NODE_ENTRIES, TOKENS, TYPED_RECORDS, USERS, VERSION,
    VERSION_WITH_LEVEL, WAITERS,
};
use crate::base::slot::SlotRange;
use crate::kv::apply::encoding::entry::level;
use crate::kv::apply::encoding::write::read_user;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::keyspace::Lifetime;
use crate::kv::keyspace::key::Key;
use crate::kv::state::dedup::cached_reply::CachedReply;
use crate::kv::state::dedup::once::{TOKEN_MAX_BYTES, Token, TokenId};
use crate::kv::state::dedup::session::{SESSIONS_MAX, Session};
use crate::kv::state::delivery::Delivery;
use crate::kv::state::lease::{LEASES_MAX, Lease};
use crate::kv::state::library::LIBRARY_MAX_BYTES;
use crate::kv::state::script_cache::SOURCE_MAX_BYTES;
use crate::kv::state::store::footprint;
use crate::kv::state::stored_users::USER_MAX_BYTES;
use crate::kv::state::timed::Ledger;
use crate::kv::state::unconfirmed::{Pop, PopFate, PopId, pop_id};
use crate::kv::state::user::NAME_MAX_BYTES;
use crate::kv::types::{Collection, ValueType};
use crate::kv::{
    DATABASES_DEFAULT, DATABASES_MAX, DbIndex, FeatureLevel, Import, Library, LoadPolicy, Shard, Store, User,
    decode_reply,
};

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

/// A state being built from its chunks.
#[derive(Debug, Default)]
pub struct Restore {
    pub(super) head: Option<Head>,
    pub(super) store: Store,
    /// The database of the next records.
    db: DbIndex,
    /// The last key read in it.
    last_key: Bytes,
    pub(super) partial: Option<Partial>,
    collection: Option<PartialCollection>,
    chunks: u64,
    /// If present, it receives the keys instead of `store`.
    listing: Option<Listing>,
    /// If present, it receives the keys of other slots.
    part: Option<Box<Part>>,
}

#[derive(Debug)]
pub(super) struct Head {
    pub(super) count: u64,
    pub(super) bytes: u64,
    pub(super) hash: u64,
}

/// An item whose value is incomplete.
#[derive(Debug)]
pub(super) struct Partial {
    start: Start,
    pub(super) value: Vec<u8>,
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
    Library,
    User,
    RedeliverKeys,
    Delivery,
    Roster,
    Split,
    /// Without its content.
    Pop(PopId, Pop),
    Waiter,
    Record {
        kind: u8,
        is_rope: bool,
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
            Start::Library => LIBRARIES,
            Start::User => USERS,
            Start::RedeliverKeys => REDELIVER_KEYS,
            Start::Delivery => DELIVERY,
            Start::Roster => ROSTER,
            Start::Split => SPLIT,
            Start::Pop(..) => POPS,
            Start::Waiter => WAITERS,
            Start::Record { kind, .. } => *kind,
            Start::Element => TYPED_RECORDS,
        }
    }
}

impl Import {
    /// The import that this chunk of a snapshot records.
    pub(crate) fn in_chunk(chunk: &[u8]) -> Option<Import> {
        let fields = chunk.strip_prefix(&[VERSION, IMPORT])?;
        Reader::new(Bytes::copy_from_slice(fields)).field().ok()
    }
}

impl Shard {
    /// The slots that this chunk of a snapshot records. Only the second chunk can have them.
    pub(crate) fn in_chunk(chunk: &[u8]) -> Option<Shard> {
        let fields = chunk.strip_prefix(&[VERSION, SHARD])?;
        Reader::new(Bytes::copy_from_slice(fields)).field().ok()
    }
}

impl Restore {
    /// Starts a restore.
    pub fn new() -> Restore {
        Restore::default()
    }

    /// Starts a restore that keeps no keys: the caller takes them with [`Restore::take_contents`] after each chunk.
    /// The resulting state has everything else. Its hash cannot be verified.
    pub(crate) fn listing() -> Restore {
        Restore {
            listing: Some(Listing::default()),
            ..Restore::default()
        }
    }

    /// Starts a restore that keeps only the keys of these slots. It still verifies the whole state.
    pub(crate) fn of_slots(slots: SlotRange) -> Restore {
        Restore {
            part: Some(Box::new(Part::new(slots))),
            ..Restore::default()
        }
    }

    /// Roughly the memory that the state takes so far.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.store.memory_bytes()
    }

    pub(crate) fn take_contents(&mut self) -> impl Iterator<Item = Content> {
        self.listing
            .iter_mut()
            .flat_map(|listing| listing.contents.drain(..))
    }

    /// The cluster ID and the number of keys that the first chunk declares.
    pub(crate) fn origin(&self) -> Option<(Option<[u8; 16]>, u64)> {
        Some((self.store.cluster_id, self.head.as_ref()?.count))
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
        match &self.listing {
            Some(listing) => listing.keys,
            None => self.store.len() as u64 + self.part.as_ref().map_or(0, |part| part.omitted_keys),
        }
    }

    /// Whether no complete key has been received.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The cluster time of a state, given its first chunk.
    pub(crate) fn time_in_head(chunk: Bytes) -> Option<u64> {
        let mut restore = Restore::new();
        restore.push(chunk).ok()?;
        let store = restore.store;
        Some(store.unix_ms(store.time_ms))
    }

    /// Roughly the memory of a state's keys, given its first chunk.
    pub(crate) fn footprint_in_head(chunk: Bytes) -> Option<u64> {
        let mut restore = Restore::new();
        restore.push(chunk).ok()?;
        restore.head.map(|head| footprint(head.count, head.bytes))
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
        let (hash, omitted_bytes) = match &self.part {
            Some(part) => (self.store.hash_with(&part.omitted_weights), part.omitted_bytes),
            None => (self.store.hash(), 0),
        };
        if self.listing.is_none() && (hash != head.hash || self.store.bytes() + omitted_bytes != head.bytes) {
            return Err(RestoreError::Hash {
                found: hash,
                expected: head.hash,
            });
        }
        Ok(self.store)
    }

    fn read_setting(&mut self, kind: u8, reader: &mut Reader) -> Result<(), Malformed> {
        let settings = &mut self.store.settings;
        match kind {
            IMPORT => settings.import = Some(reader.field()?),
            SHARD => (settings.shard, settings.id_offset) = (Some(reader.field()?), reader.field()?),
            EVICTION => settings.eviction = reader.field()?,
            CONFIGURED_CACHE => settings.configured_cache = reader.number()?,
            READ_LEASE => settings.read_lease_hold_ms = reader.number()?,
            LAST_BACKUP => settings.last_backup_ms = reader.number()?,
            LAST_GAP => settings.last_gap = reader.number()?,
            _ => self.store.set_cache(reader.field()?),
        }
        reader.end()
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
            (DATABASE_COUNT | DATABASE, _) if self.store.level() < FeatureLevel::V3 => {
                Err(reader.malformed("databases below feature level 3"))
            }
            (DATABASE_COUNT | DATABASE, _) if self.partial.is_some() || self.collection.is_some() => {
                Err(reader.malformed("incomplete value"))
            }
            (STREAM_NODE_ENTRIES, _) if self.store.level() >= FeatureLevel::V3 => {
                match self.store.set_stream_node_entries(reader.number()?) {
                    true => reader.end(),
                    false => Err(reader.malformed("invalid number of entries per node")),
                }
            }
            (kind, _) if level_of_setting(kind).is_some_and(|level| self.store.level() >= level) => {
                self.read_setting(kind, &mut reader)
            }
            (kind @ (ROSTER | SPLIT), _) if self.store.level() >= FeatureLevel::V5 => {
                self.read_items(&mut reader, kind, 0)
            }
            (LIBRARIES, _) if self.store.level() < FeatureLevel::V3 => {
                Err(reader.malformed("libraries below feature level 3"))
            }
            (USERS, _) if self.store.level() < FeatureLevel::V3 => {
                Err(reader.malformed("users below feature level 3"))
            }
            (REDELIVER_KEYS | POPS, _) if self.store.level() < FeatureLevel::V3 => {
                Err(reader.malformed("redelivery below feature level 3"))
            }
            (WAITERS, _) if self.store.level() >= FeatureLevel::V4 => {
                self.read_items(&mut reader, WAITERS, 0)
            }
            (DELIVERY, _) if self.store.level() >= FeatureLevel::V7 => {
                self.read_items(&mut reader, DELIVERY, 0)
            }
            (DATABASE_COUNT, _) => self.read_database_count(&mut reader),
            (DATABASE, _) => self.read_databases(&mut reader),
            (
                kind @ (RECORDS..=TYPED_RECORDS | SCRIPTS | LIBRARIES | USERS | REDELIVER_KEYS | POPS),
                Some(head),
            ) => {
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

    fn read_database_count(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        let added = u16::try_from(reader.number()?).unwrap_or(u16::MAX);
        if added <= self.store.settings.added_databases || added > DATABASES_MAX - DATABASES_DEFAULT {
            return Err(reader.malformed("invalid number of databases"));
        }
        self.store.settings.added_databases = added;
        reader.end()
    }

    /// Reads the start of a database, and of any before it that have no keys.
    fn read_databases(&mut self, reader: &mut Reader) -> Result<(), Malformed> {
        loop {
            let (db, swapped_at): (DbIndex, _) = (reader.field()?, reader.number()?);
            let is_next = db > self.db || db == self.db && self.is_empty();
            if !is_next || self.store.check_database(db).is_err() {
                return Err(reader.malformed("database unknown or out of order"));
            }
            if swapped_at > self.store.applied {
                return Err(reader.malformed("a revision outside the log"));
            }
            (self.db, self.last_key) = (db, Default::default());
            self.store.db_mut(db).restore_swapped_at(swapped_at);
            if reader.is_empty() {
                return Ok(());
            }
        }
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
                SCRIPTS => reader.number().map(|rank| Start::Script { rank })?,
                LIBRARIES => Start::Library,
                USERS => Start::User,
                REDELIVER_KEYS => Start::RedeliverKeys,
                DELIVERY => Start::Delivery,
                ROSTER => Start::Roster,
                SPLIT => Start::Split,
                POPS => self.start_of_pop(reader)?,
                WAITERS => Start::Waiter,
                _ if self.len() >= keys_max => {
                    return Err(reader.malformed("more keys than the header declares"));
                }
                _ => match self.start_of_record(reader, kind)? {
                    Some(start) => start,
                    None => continue,
                },
            };
            let rest = usize::try_from(reader.number()?).unwrap_or(usize::MAX);
            if rest > self.store.size_limits().value_bytes && matches!(start, Start::Record { .. }) {
                return Err(reader.malformed("value too long"));
            }
            if rest > SOURCE_MAX_BYTES && kind == SCRIPTS || rest > LIBRARY_MAX_BYTES && kind == LIBRARIES {
                return Err(reader.malformed("script too long"));
            }
            if rest > USER_MAX_BYTES && kind == USERS {
                return Err(reader.malformed("user too long"));
            }
            if rest > Collection::ENCODED_MAX_BYTES && matches!(start, Start::Element) {
                return Err(reader.malformed("element too long"));
            }
            let value = Vec::new();
            self.take_value(Partial { start, value, rest }, reader)?;
        }
        // A slice would keep the chunk alive.
        self.last_key = Bytes::copy_from_slice(&self.last_key);
        Ok(())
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

    /// Reads the id of a lease or session, which must have been issued, and be above `last`.
    fn next_number(&self, reader: &mut Reader, last: u64) -> Result<NonZeroU64, Malformed> {
        let number = reader.number()?;
        let is_next = last < number && number <= self.store.last_id();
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

    fn start_of_pop(&self, reader: &mut Reader) -> Result<Start, Malformed> {
        let (index, position): (u64, u32) = reader.field()?;
        let id = pop_id(index, position.into());
        if index > self.store.applied || self.store.unconfirmed.pops().last() >= Some(&id) {
            return Err(reader.malformed("pop outside the log or out of order"));
        }
        let pop = Pop {
            db: reader.field()?,
            deadline_ms: reader.number()?,
            fate: match self.store.level() >= FeatureLevel::V9 {
                true => reader.field()?,
                false => PopFate::Open,
            },
            count: reader.field()?,
            encoded: Bytes::new(),
        };
        Ok(Start::Pop(id, pop))
    }

    /// Returns `None` for a collection, whose elements are the next items.
    fn start_of_record(&mut self, reader: &mut Reader, kind: u8) -> Result<Option<Start>, Malformed> {
        let key = reader.bytes()?;
        if key.len() > self.store.size_limits().key_max_bytes {
            return Err(reader.malformed("key too long"));
        }
        let is_first = || self.last_key.is_empty() && self.store.db(self.db).len() == 0;
        if key <= self.last_key && !(is_first() && key.len() >= self.store.size_limits().key_min_bytes) {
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
        if let Some(part) = &mut self.part {
            part.begin_key(&key);
        }
        let lifetime = Lifetime { expiry, lease };
        let type_byte = (kind == TYPED_RECORDS).then(|| reader.byte()).transpose()?;
        if type_byte == Some(ValueType::Stream as u8) && self.store.level() < FeatureLevel::V3 {
            return Err(reader.malformed("stream below feature level 3"));
        }
        let is_rope = type_byte == Some(ROPE) && self.store.level() >= FeatureLevel::V3;
        if let Some(type_byte) = type_byte.filter(|_| !is_rope)
            && let Some(collection) = PartialCollection::read(reader, type_byte, &key, revision, lifetime)?
        {
            if let Some(listing) = &mut self.listing {
                listing.start(&self.store, self.db, key.clone(), collection.kind(), lifetime);
            }
            (self.collection, self.last_key) = (Some(collection), key);
            return Ok(None);
        }
        Ok(Some(Start::Record {
            kind,
            is_rope,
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

    fn add_library(&mut self, encoded: &[u8]) -> Result<(), &'static str> {
        let library = Library::from_encoded(encoded)?.into();
        let added = self.store.add_libraries(&[library], LoadPolicy::Append);
        added.map_err(|_| "duplicate functions or too many libraries")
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
            Start::Element => self.add_element(value, reader)?,
            Start::Script { rank } => self.store.put_script(&value, rank),
            Start::RedeliverKeys if self.store.unconfirmed.set_patterns(&value) => {}
            Start::RedeliverKeys => return Err(reader.malformed("redeliver-keys too long")),
            Start::Delivery => self.store.unconfirmed.set_delivery(Delivery::decode(value)?),
            Start::Roster => self.store.roster = owned(value),
            Start::Split => self.store.split = owned(value),
            Start::Pop(id, pop) => {
                let encoded = owned(value);
                self.store.unconfirmed.insert(id, Pop { encoded, ..pop });
            }
            Start::Waiter => self.store.waiters.put_encoded(owned(value))?,
            Start::User => self
                .store
                .put_user(&value)
                .map_err(|problem| reader.malformed(problem))?,
            Start::Library => self
                .add_library(&value)
                .map_err(|problem| reader.malformed(problem))?,
            Start::Record {
                key,
                revision,
                lifetime,
                is_rope,
                ..
            } => self.add_string(key, value, revision, lifetime, is_rope),
        }
        Ok(())
    }

    fn add_element(&mut self, element: Bytes, reader: &Reader) -> Result<(), Malformed> {
        if let Some(collection) = self.collection.take() {
            self.collection = match &mut self.listing {
                Some(listing) => collection.list(element, listing, &self.store, reader)?,
                None => {
                    let mut db = destination(self.part.as_deref_mut(), &mut self.store, self.db);
                    collection.push(&element, &mut db, reader)?
                }
            };
            if let (None, Some(part)) = (&self.collection, &mut self.part) {
                part.end_key(self.db, &self.last_key);
            }
        }
        Ok(())
    }

    fn add_string(&mut self, key: Bytes, value: Bytes, revision: u64, lifetime: Lifetime, is_rope: bool) {
        if let Some(listing) = &mut self.listing {
            listing.start(&self.store, self.db, key.clone(), ValueType::String, lifetime);
            listing.push(&self.store, value);
            listing.end();
        } else if is_rope {
            let mut db = destination(self.part.as_deref_mut(), &mut self.store, self.db);
            db.restore_rope(&key, &owned(value), revision, lifetime);
        } else {
            let mut db = destination(self.part.as_deref_mut(), &mut self.store, self.db);
            db.restore(&key, &value, revision, lifetime);
        }
        if let Some(part) = &mut self.part {
            part.end_key(self.db, &key);
        }
        self.last_key = key;
    }
}

/// Copies a slice, which would keep its chunk alive.
fn owned(value: Bytes) -> Bytes {
    match value.is_unique() {
        true => value,
        false => Bytes::copy_from_slice(&value),
    }
}

/// The feature level from which a snapshot can have a chunk of this kind, if `read_setting` reads it.
fn level_of_setting(kind: u8) -> Option<FeatureLevel> {
    match kind {
        IMPORT | CACHE | SHARD => Some(FeatureLevel::V4),
        EVICTION => Some(FeatureLevel::V5),
        READ_LEASE => Some(FeatureLevel::V7),
        CONFIGURED_CACHE => Some(FeatureLevel::V8),
        LAST_BACKUP | LAST_GAP => Some(FeatureLevel::V9),
        _ => None,
    }
}
