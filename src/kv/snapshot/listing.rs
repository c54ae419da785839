//! Decodes the keys of a snapshot as they arrive, for a reader that copies them elsewhere and builds no state.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::kv::keyspace::Lifetime;
use crate::kv::types::stream::PartDecoder;
use crate::kv::types::{Item, ValueType, decode_entry};
use crate::kv::{DbIndex, Score, Store};

/// A key is its `Start`, its items and an `End`. All times are Unix times.
#[derive(Debug)]
pub(crate) enum Content {
    Start {
        database: u16,
        key: Bytes,
        kind: ValueType,
        expires_at_ms: Option<u64>,
        is_leased: bool,
    },
    Item(Item<'static>),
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
    field: Option<(Vec<u8>, Vec<u8>)>,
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
            Some(ValueType::String) => self.add(Item::String(Vec::from(element).into())),
            Some(ValueType::List) => self.add(Item::ListElement(Vec::from(element).into())),
            Some(ValueType::Set) => self.add(Item::SetMember(decode_entry(&element)?.0.to_vec().into())),
            Some(ValueType::SortedSet) => {
                let (name, score) = decode_entry(&element)?;
                self.add(Item::ScoredMember(
                    name.to_vec().into(),
                    Score::from_bytes(score)?,
                ));
            }
            Some(ValueType::Hash) => {
                let (name, value) = decode_entry(&element)?;
                if let Some((name, field_value)) = self.field.take_if(|(last, _)| *last == name) {
                    let at_ms = u64::from_be_bytes(value.try_into().ok()?);
                    if at_ms > store.time_ms() {
                        self.add(Item::Field(name.into(), field_value.into(), Some(unix_ms(at_ms))));
                    }
                } else {
                    self.end_field();
                    self.field = Some((name.to_vec(), value.to_vec()));
                }
            }
            Some(ValueType::Stream) => {
                let items = self.stream.decode(&element, unix_ms)?;
                self.contents.extend(items.into_iter().map(Content::Item));
            }
        }
        Some(())
    }

    fn add(&mut self, item: Item<'static>) {
        self.contents.push(Content::Item(item));
    }

    fn end_field(&mut self) {
        if let Some((name, value)) = self.field.take() {
            self.add(Item::Field(name.into(), value.into(), None));
        }
    }

    pub(super) fn end(&mut self) {
        self.end_field();
        self.keys += 1;
        self.contents.extend(self.kind.take().map(|_| Content::End));
    }
}
