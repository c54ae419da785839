//! A key in transit, independent of any file format.

use std::collections::BTreeMap;
use std::mem::take;

use anyhow::{Result, ensure};
use bytes::Bytes;

use super::chunker::Chunker;
use super::stream::Part;
use crate::base::escape::excerpt;
use crate::base::platform::unix_time;
use crate::kv::{SizeLimits, ValueType};

/// The size of a line or request, unless a single element is larger.
pub(super) const CHUNK_BYTES: usize = 128 << 10;
/// Added to each item's length, so that a size limit also bounds the number of items.
const ITEM_OVERHEAD: usize = 64;
/// The weight of the command that gives a field its expiry.
const EXPIRY_OVERHEAD: usize = 6 * ITEM_OVERHEAD;
/// The latest expiry of a field that a command accepts, in the year 4199. Valkey can exceed it.
pub(super) const FIELD_EXPIRY_MAX_MS: u64 = (1 << 46) - 1;

/// A key, or one chunk of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cmd) struct Record {
    pub database: u32,
    pub key: Bytes,
    pub kind: ValueType,
    /// The string, the elements, alternating fields and values, or alternating members and scores.
    pub items: Vec<Bytes>,
    /// The Unix times at which fields of a hash expire.
    pub field_expiries: BTreeMap<Bytes, u64>,
    /// The content of a stream, which has no items.
    pub(super) parts: Vec<Part>,
    pub expires_at_ms: Option<u64>,
    /// Whether the key was attached to a lease.
    pub leased: bool,
    /// Whether the next record continues this collection.
    pub more: bool,
}

impl Record {
    pub(super) fn new(key: Bytes, kind: ValueType, items: Vec<Bytes>) -> Record {
        Record {
            database: 0,
            key,
            kind,
            items,
            field_expiries: BTreeMap::new(),
            parts: Vec::new(),
            expires_at_ms: None,
            leased: false,
            more: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.parts.is_empty()
    }

    /// Whether it has only items, and no more than one chunk holds.
    pub(super) fn is_plain(&self) -> bool {
        self.parts.is_empty() && self.field_expiries.is_empty() && weight(&self.items) <= CHUNK_BYTES
    }

    /// The number of items for each element.
    pub(in crate::cmd) fn width(&self) -> usize {
        1 + usize::from(matches!(self.kind, ValueType::Hash | ValueType::SortedSet))
    }

    /// A string has one element, and a stream its entries.
    pub(in crate::cmd) fn elements(&self) -> u64 {
        let entries = self.parts.iter().filter(|part| matches!(part, Part::Entry(_)));
        (self.items.len() / self.width() + entries.count()) as u64
    }

    pub(super) fn check_limits(&self) -> Result<()> {
        let limits = SizeLimits::LATEST;
        let (key_min, key_max) = (limits.key_min_bytes, limits.key_max_bytes);
        let (length, value_max) = (self.key.len(), limits.value_bytes);
        ensure!(
            (key_min..=key_max).contains(&length),
            "a key must have {key_min} to {key_max} bytes, not {length}"
        );
        let lengths = self.items.iter().map(Bytes::len);
        let longest = lengths
            .chain(self.parts.iter().map(Part::longest))
            .max()
            .unwrap_or(0);
        ensure!(
            longest <= value_max,
            "{} has a value of {longest} bytes; the limit is {value_max}",
            quoted(&self.key)
        );
        Ok(())
    }

    /// Moves the expiries of the key and its fields to a clock that is ahead by this much.
    pub(super) fn shift_expiries(&mut self, offset_ms: i64) {
        self.map_expiries(|time| time.saturating_add_signed(offset_ms));
    }

    /// Changes the expiries of the key and of its fields.
    pub(super) fn map_expiries(&mut self, change: impl Fn(u64) -> u64) {
        for time in self
            .expires_at_ms
            .iter_mut()
            .chain(self.field_expiries.values_mut())
        {
            *time = change(*time);
        }
    }

    /// Moves the content into a record that this one continues.
    pub(super) fn take_chunk(&mut self) -> Record {
        Record {
            items: take(&mut self.items),
            field_expiries: take(&mut self.field_expiries),
            parts: take(&mut self.parts),
            more: true,
            ..self.clone()
        }
    }

    /// Splits this record into one or more of about `CHUNK_BYTES`.
    pub(super) fn into_chunks(self) -> impl Iterator<Item = Record> {
        let (whole, chunks) = match self.is_plain() {
            true => (Some(self), Vec::new()),
            false => (None, self.split()),
        };
        whole.into_iter().chain(chunks)
    }

    fn split(mut self) -> Vec<Record> {
        let width = self.width();
        let (items, expiries, parts) = (
            take(&mut self.items),
            take(&mut self.field_expiries),
            take(&mut self.parts),
        );
        let (mut chunks, mut chunker) = (Vec::new(), Chunker::new(self));
        for element in items.chunks(width) {
            let expiry = element.first().and_then(|name| expiries.get(name)).copied();
            let overhead = expiry.map_or(0, |_| EXPIRY_OVERHEAD + chunker.key_weight());
            chunks.extend(chunker.add_element(element.to_vec(), expiry, overhead));
        }
        chunks.extend(parts.into_iter().filter_map(|part| chunker.add_part(part)));
        chunks.push(chunker.record);
        chunks
    }

    /// Like `into_chunks`, but also splits a long string unless it fits into `max_request` with a batch before it. A
    /// string that is over the limit stays whole, to be rejected.
    pub(super) fn into_requests(mut self, max_request: usize) -> impl Iterator<Item = Record> {
        if let (ValueType::String, [value]) = (self.kind, self.items.as_slice())
            && (CHUNK_BYTES..=SizeLimits::LATEST.value_bytes).contains(&value.len())
            && self.request_bytes() + 4 * CHUNK_BYTES > max_request
        {
            let parts = value.chunks(CHUNK_BYTES);
            self.items = parts.map(|part| value.slice_ref(part)).collect();
        }
        self.into_chunks()
    }

    /// An upper bound on the size of each request that writes this record.
    pub(super) fn request_bytes(&self) -> usize {
        let largest_part = self.parts.iter().map(Part::weight).max().unwrap_or(0);
        self.key.len() + weight(&self.items) + largest_part + 2 * ITEM_OVERHEAD
    }
}

pub(super) fn weight(items: &[Bytes]) -> usize {
    items.iter().map(|item| item.len() + ITEM_OVERHEAD).sum()
}

/// A key or other input, for a message.
pub(in crate::cmd) fn quoted(bytes: &[u8]) -> String {
    format!("'{}'", excerpt(bytes, 80))
}

pub(in crate::cmd) fn unix_ms() -> u64 {
    unix_time().as_millis() as u64
}
