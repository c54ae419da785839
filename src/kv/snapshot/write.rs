//! Encodes a view in chunks.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::num::NonZeroU64;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    CACHE, CACHED_REPLIES, CHUNK_BYTES, CONFIGURED_CACHE, DATABASE, DATABASE_COUNT, DELIVERY, EVICTION, HEAD,
    IMPORT, LAST_BACKUP, LAST_GAP, LEASES, LIBRARIES, POPS, READ_LEASE, RECORD_HEAD_MAX_BYTES, RECORDS,
    RECORDS_AND_LEASES, REDELIVER_KEYS, ROPE, ROSTER, SCRIPTS, SESSIONS, SHARD, SPLIT, STREAM_NODE_ENTRIES,
    TOKENS, TYPED_RECORDS, USERS, VERSION, VERSION_WITH_LEVEL, WAITERS,
};
use crate::kv::apply::encoding::write::put_user;
use crate::kv::codec::Field;
use crate::kv::codec::fields::{put_bytes, put_number, put_signed};
use crate::kv::keyspace::Record;
use crate::kv::keyspace::key::Key;
use crate::kv::state::cache::Eviction;
use crate::kv::state::dedup::cached_reply::CachedReply;
use crate::kv::state::dedup::once::{Token, TokenId};
use crate::kv::state::dedup::session::Session;
use crate::kv::state::lease::Lease;
use crate::kv::state::script_cache::CachedScript;
use crate::kv::state::unconfirmed::{Pop, PopId, split_pop_id};
use crate::kv::state::view::Database;
use crate::kv::types::stream::Part;
use crate::kv::types::{Collection, put_short_entry, short_entry_bytes};
use crate::kv::{DbIndex, DbSet, FeatureLevel, Import, KEY_MAX_BYTES, Library, Shard, Text, User, View};

impl View {
    /// Lazily encodes the state in one or more chunks of about 128 KiB. Equal states yield equal chunks.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> + Send + use<'_> {
        self.chunks_of(CHUNK_BYTES)
    }

    /// The settings that precede the records, unless they have their defaults.
    fn setting_items(&self) -> impl Iterator<Item = Item<'_>> + Send {
        let added = self.added_databases();
        let items = [
            self.stream_node_entries().map(Item::StreamNodeEntries),
            self.import().map(Item::Import),
            self.cache().map(Item::Cache),
            self.configured_cache().map(Item::ConfiguredCache),
            self.eviction().map(Item::Eviction),
            self.read_lease_hold_ms().map(Item::ReadLease),
            self.last_backup_ms().map(Item::LastBackup),
            self.last_gap().map(Item::LastGap),
            (added > 0).then_some(Item::DatabaseCount(added)),
        ];
        items.into_iter().flatten()
    }

    /// Like [`View::chunks`], with a target size from 3 bytes to 128 KiB.
    pub fn chunks_of(&self, bytes: usize) -> impl Iterator<Item = Bytes> + Send + use<'_> {
        let kind = if self.has_structured_values {
            TYPED_RECORDS
        } else if self.leases.is_empty() {
            RECORDS
        } else {
            RECORDS_AND_LEASES
        };
        let leases = self.leases.iter().map(|(id, lease)| Item::Lease(*id, lease));
        let records = self.databases().iter().flat_map(move |db| database(db, kind));
        let sessions = &self.sessions;
        let replies = sessions.iter().flat_map(|(id, session)| {
            let replies = session.replies().iter();
            replies.map(|(n, cached)| Item::CachedReply(*id, *n, cached))
        });
        let sessions = sessions.iter().map(|(id, session)| Item::Session(*id, session));
        let tokens = self.tokens.iter().map(|(id, token)| Item::Token(id, token));
        let scripts = self.scripts().map(Item::Script);
        let code = scripts.chain(self.libraries.iter().map(Item::Library));
        let tables = leases.chain(sessions).chain(replies).chain(tokens).chain(code);
        let patterns = self
            .redeliver_keys
            .iter()
            .map(|own| Item::RedeliverKeys(&own.text));
        let pops = self.pops.iter().map(|(id, pop)| Item::Pop(id, pop));
        let shard = self.shard().map(|shard| Item::Shard((shard, self.id_offset())));
        Chunks {
            head: Some(head(self)),
            level: self.level(),
            items: shard
                .into_iter()
                .chain((!self.roster.is_empty()).then_some(Item::Roster(&self.roster)))
                .chain((!self.split.is_empty()).then_some(Item::Split(&self.split)))
                .chain(tables)
                .chain(self.users().encoded().map(Item::User))
                .chain(
                    patterns
                        .chain(self.delivery.encoded().map(Item::Delivery))
                        .chain(pops),
                )
                .chain(self.waiters.encoded().map(Item::Waiter))
                .chain(self.setting_items())
                .chain(records)
                .peekable(),
            elements: VecDeque::new(),
            kind,
            value: Cow::default(),
            written: 0,
            full_bytes: bytes.clamp(3, CHUNK_BYTES),
        }
    }
}

/// The items of one database. `kind` is that of the chunks with records.
fn database(db: &Database, kind: u8) -> impl Iterator<Item = Item<'_>> + Send {
    let start = (db.index != DbIndex::ZERO || db.swapped_at > 0).then_some(Item::Database(db));
    let records = db.map.iter().flat_map(move |(key, record)| {
        let packed = record.collection().filter(|collection| collection.is_packed());
        let mut first = [Some(Item::Record(kind, key, record)), packed.map(Item::Packed)].into_iter();
        let mut rest = if packed.is_some() { None } else { contents(record) };
        std::iter::from_fn(move || first.next().flatten().or_else(|| rest.as_mut()?.next()))
    });
    start.into_iter().chain(records)
}

/// The items that follow a record. They are boxed, because these iterators take kilobytes, which every key would move.
fn contents(record: &Record) -> Option<Box<dyn Iterator<Item = Item<'_>> + Send + Sync + '_>> {
    Some(match (record.collection(), record.string()) {
        (Some(Collection::Stream(stream)), _) => Box::new(stream.parts().map(Item::Part)),
        (Some(collection), _) => Box::new(collection.encoded().map(Item::Element)),
        (None, Some(Text::Rope(rope))) => Box::new(rope.blocks().map(Item::Block)),
        (None, _) => return None,
    })
}

/// A setting has no value after its fields.
fn put_setting(out: &mut Vec<u8>, setting: &impl Field) -> &'static [u8] {
    setting.encode(out);
    &[]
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
    Library(&'a Library),
    User(&'a [u8]),
    RedeliverKeys(&'a [u8]),
    Delivery(Vec<u8>),
    Pop(&'a PopId, &'a Pop),
    Waiter(&'a [u8]),
    StreamNodeEntries(u8),
    Import(Import),
    Cache(&'a DbSet),
    ConfiguredCache(u64),
    Eviction(Eviction),
    ReadLease(u64),
    LastBackup(u64),
    LastGap(u64),
    Shard((Shard, u64)),
    Roster(&'a [u8]),
    Split(&'a [u8]),
    DatabaseCount(u16),
    Database(&'a Database),
    /// With the kind of its chunk.
    Record(u8, &'a Key, &'a Record),
    Element(Cow<'a, [u8]>),
    /// All elements of a packed collection.
    Packed(&'a Collection),
    /// An element of a stream.
    Part(Part<'a>),
    /// The next bytes of the last record's value.
    Block(&'a [u8]),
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
            Item::Library(_) => LIBRARIES,
            Item::User(_) => USERS,
            Item::RedeliverKeys(_) => REDELIVER_KEYS,
            Item::Delivery(_) => DELIVERY,
            Item::Pop(..) => POPS,
            Item::Waiter(_) => WAITERS,
            Item::StreamNodeEntries(_) => STREAM_NODE_ENTRIES,
            Item::Import(_) => IMPORT,
            Item::Cache(_) => CACHE,
            Item::ConfiguredCache(_) => CONFIGURED_CACHE,
            Item::Eviction(_) => EVICTION,
            Item::ReadLease(_) => READ_LEASE,
            Item::LastBackup(_) => LAST_BACKUP,
            Item::LastGap(_) => LAST_GAP,
            Item::Shard(_) => SHARD,
            Item::Roster(_) => ROSTER,
            Item::Split(_) => SPLIT,
            Item::DatabaseCount(_) => DATABASE_COUNT,
            Item::Database(_) => DATABASE,
            Item::Record(kind, ..) => *kind,
            Item::Element(_) | Item::Packed(_) | Item::Part(_) | Item::Block(_) => TYPED_RECORDS,
        }
    }

    /// Whether a chunk of this length stays within its maximum with this item. A key cannot span chunks.
    fn fits_after(&self, bytes: usize) -> bool {
        const { assert!(crate::base::limits::KEY_MAX_BYTES < CHUNK_BYTES) }
        match self {
            Item::Record(_, key, _) => bytes + key.as_slice().len() <= CHUNK_BYTES + KEY_MAX_BYTES,
            _ => true,
        }
    }

    fn owner(&self) -> Option<&'a User> {
        match self {
            Item::Lease(_, lease) => Some(&lease.owner),
            Item::Session(_, session) => Some(&session.owner),
            Item::Token(id, _) => Some(&id.owner),
            _ => None,
        }
    }

    /// Encodes everything before the value's bytes, and returns those. An element may own its bytes, so the caller
    /// takes them from the item.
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
            Item::Library(library) => {
                put_number(out, library.bytes() as u64);
                &library.encoded
            }
            Item::Pop(id, pop) => put_pop(out, **id, pop, level),
            Item::Record(kind, key, record) => put_record(out, *kind, key, record),
            Item::StreamNodeEntries(count) => put_setting(out, &u64::from(*count)),
            Item::Cache(databases) => put_setting(out, *databases),
            Item::Eviction(eviction) => put_setting(out, eviction),
            Item::ReadLease(n) | Item::ConfiguredCache(n) | Item::LastBackup(n) | Item::LastGap(n) => {
                put_setting(out, n)
            }
            Item::Shard(shard) => put_setting(out, shard),
            Item::Import(import) => put_setting(out, import),
            Item::DatabaseCount(added) => put_setting(out, &u64::from(*added)),
            Item::Database(db) => put_setting(out, &(u64::from(db.index.get()), db.swapped_at)),
            Item::Block(block) => block,
            Item::Element(element) => put_setting(out, &(element.len() as u64)),
            Item::Packed(collection) => put_packed(out, collection),
            Item::Delivery(bytes) => put_setting(out, &(bytes.len() as u64)),
            Item::Roster(bytes)
            | Item::Split(bytes)
            | Item::User(bytes)
            | Item::RedeliverKeys(bytes)
            | Item::Waiter(bytes) => {
                put_number(out, bytes.len() as u64);
                bytes
            }
            Item::Part(part) => part.put(out),
        }
    }
}

fn put_record<'a>(out: &mut Vec<u8>, kind: u8, key: &Key, record: &'a Record) -> &'a [u8] {
    put_bytes(out, key.as_slice());
    put_number(out, record.revision());
    put_number(out, record.lifetime().expiry.map_or(0, NonZeroU64::get));
    if kind != RECORDS {
        put_number(out, record.lifetime().lease.map_or(0, NonZeroU64::get));
    }
    if kind == TYPED_RECORDS {
        let is_rope = matches!(record.string(), Some(Text::Rope(_)));
        out.push(if is_rope { ROPE } else { record.kind() as u8 });
    }
    let bytes = record.string().and_then(Text::flat).unwrap_or_default();
    let length = record
        .collection()
        .map_or(record.bytes(), Collection::encoded_len);
    put_number(out, length as u64);
    bytes
}

/// Writes what an [`Item::Element`] for each element would, and at most [`Collection::bytes`].
fn put_packed(out: &mut Vec<u8>, collection: &Collection) -> &'static [u8] {
    let table = match collection {
        Collection::Hash(table) | Collection::Set(table) => table,
        Collection::SortedSet(set) => set.table(),
        Collection::List(_) | Collection::Stream(_) => {
            collection.encoded().for_each(|element| put_bytes(out, &element));
            return &[];
        }
    };
    for entry in table.iter() {
        put_number(out, short_entry_bytes(entry) as u64);
        put_short_entry(out, entry);
    }
    &[]
}

fn put_pop<'a>(out: &mut Vec<u8>, id: PopId, pop: &'a Pop, level: FeatureLevel) -> &'a [u8] {
    let (index, position) = split_pop_id(id);
    put_numbers(out, [index, position, pop.db.get().into(), pop.deadline_ms]);
    if level >= FeatureLevel::V9 {
        pop.fate.encode(out);
    }
    put_numbers(out, [pop.count.into(), pop.encoded.len() as u64]);
    &pop.encoded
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
    /// The rest of a packed collection that may not fit into one chunk.
    elements: VecDeque<Cow<'a, [u8]>>,
    /// The kind of the last chunk.
    kind: u8,
    /// The last value, and how much of it fitted.
    value: Cow<'a, [u8]>,
    written: usize,
    /// The target size of a chunk.
    full_bytes: usize,
}

impl<'a, I: Iterator<Item = Item<'a>>> Iterator for Chunks<'a, I> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(head);
        }
        if self.written == self.value.len() && self.elements.is_empty() {
            self.kind = self.items.peek()?.kind();
        }
        let mut out = Vec::with_capacity(self.full_bytes + RECORD_HEAD_MAX_BYTES);
        out.extend_from_slice(&[VERSION, self.kind]);
        loop {
            let free_bytes = self.full_bytes.saturating_sub(out.len());
            let end = self.value.len().min(self.written + free_bytes);
            out.extend_from_slice(self.value.get(self.written..end).unwrap_or_default());
            self.written = end;
            if out.len() >= self.full_bytes {
                break;
            }
            let fits = |item: &Item<'_>| item.kind() == self.kind && item.fits_after(out.len());
            let element = self.elements.pop_front().map(Item::Element);
            let Some(item) = element.or_else(|| self.items.next_if(fits)) else {
                break;
            };
            if let Item::Packed(collection) = item
                && out.len() + collection.bytes() > self.full_bytes
            {
                self.elements.extend(collection.encoded());
                continue;
            }
            let value = item.put(&mut out, self.level);
            self.value = match item {
                Item::Element(element) => element,
                Item::Delivery(bytes) => bytes.into(),
                _ => value.into(),
            };
            self.written = 0;
        }
        Some(out.into())
    }
}
