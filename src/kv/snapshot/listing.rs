//! Decodes the keys of a snapshot as they arrive, for a reader that copies them elsewhere and builds no state.

use std::num::NonZeroU64;

use bytes::{Buf, Bytes};

use crate::kv::keyspace::Lifetime;
use crate::kv::types::stream::PartDecoder;
use crate::kv::types::{Item, ValueType, decode_entry};
use crate::kv::{DbIndex, Score, Store};

/// A key is its `Start`, its content and an `End`. All times are Unix times. The strings are slices of a chunk.
#[derive(Debug)]
pub(crate) enum Content {
    Start {
        database: u16,
        key: Bytes,
        kind: ValueType,
        expires_at_ms: Option<u64>,
        is_leased: bool,
    },
    /// A string, an element of a list or a member of a set.
    Element(Bytes),
    /// A name, a value and an expiry.
    Field(Bytes, Bytes, Option<u64>),
    ScoredMember(Bytes, Score),
    /// A part of a stream. Few keys have any, and it is large.
    Item(Box<Item<'static>>),
    End,
}

/// Omits the keys and fields that had expired when the snapshot was taken.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) contents: Vec<Content>,
    /// The number of complete keys, including the expired ones.
    pub(super) keys: u64,
    /// The type of the current key, unless it has expired.
    kind: Option<ValueType>,
    /// The last field of a hash, whose expiry may be the next element.
    field: Option<(Bytes, Bytes)>,
    stream: PartDecoder,
}

impl Listing {
    pub(super) fn start(&mut self, store: &Store, db: DbIndex, key: Bytes, kind: ValueType, life: Lifetime) {
        let expiry = life.expiry.map(NonZeroU64::get);
        self.kind = expiry.is_none_or(|at_ms| at_ms > store.time_ms()).then_some(kind);
        if self.kind.is_some() {
            self.contents.push(Content::Start {
                database: db.get(),
                key,
                kind,
                expires_at_ms: expiry.map(|at_ms| store.unix_ms(at_ms)),
                is_leased: life.lease.is_some(),
            });
        }
    }

    /// Adds a string's value or a collection's element. Returns `None` if it is malformed.
    pub(super) fn push(&mut self, store: &Store, element: Bytes) -> Option<()> {
        let unix_ms = |time_ms| i64::try_from(store.unix_ms(time_ms)).unwrap_or(i64::MAX);
        match self.kind {
            None => {}
            Some(ValueType::String | ValueType::List) => self.contents.push(Content::Element(element)),
            Some(ValueType::Set) => self.contents.push(Content::Element(split_entry(element)?.0)),
            Some(ValueType::SortedSet) => {
                let (name, score) = split_entry(element)?;
                self.contents
                    .push(Content::ScoredMember(name, Score::from_bytes(&score)?));
            }
            Some(ValueType::Hash) => {
                let (name, value) = split_entry(element)?;
                if let Some((name, field_value)) = self.field.take_if(|(last, _)| *last == name) {
                    let at_ms = u64::from_be_bytes((*value).try_into().ok()?);
                    if at_ms > store.time_ms() {
                        let expiry = Some(unix_ms(at_ms).unsigned_abs());
                        self.contents.push(Content::Field(name, field_value, expiry));
                    }
                } else {
                    self.end_field();
                    self.field = Some((name, value));
                }
            }
            Some(ValueType::Stream) => {
                let items = self.stream.decode(&element, unix_ms)?;
                self.contents
                    .extend(items.into_iter().map(|item| Content::Item(item.into())));
            }
        }
        Some(())
    }

    fn end_field(&mut self) {
        if let Some((name, value)) = self.field.take() {
            self.contents.push(Content::Field(name, value, None));
        }
    }

    pub(super) fn end(&mut self) {
        self.end_field();
        self.keys += 1;
        self.contents.extend(self.kind.take().map(|_| Content::End));
    }
}

/// See [`decode_entry`].
fn split_entry(mut entry: Bytes) -> Option<(Bytes, Bytes)> {
    let (name_bytes, value_bytes) = decode_entry(&entry).map(|(name, value)| (name.len(), value.len()))?;
    entry.advance(entry.len() - name_bytes - value_bytes);
    Some((entry.split_to(name_bytes), entry))
}
