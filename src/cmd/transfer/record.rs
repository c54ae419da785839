//! A key in transit, independent of any file format.

use std::time::SystemTime;

use anyhow::{Result, ensure};
use bytes::Bytes;

use crate::base::escape::excerpt;
use crate::kv::{KEY_MAX_BYTES, SizeLimits, ValueType};

/// The size of a line or request, unless a single element is larger.
const CHUNK_BYTES: usize = 128 << 10;
/// Added to each item's length, so that a size limit also bounds the number of items.
const ITEM_OVERHEAD: usize = 64;

/// A key, or one chunk of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub database: u32,
    pub key: Bytes,
    pub kind: ValueType,
    /// The string, the elements, alternating fields and values, or alternating members and scores.
    pub items: Vec<Bytes>,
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
            expires_at_ms: None,
            leased: false,
            more: false,
        }
    }

    pub(super) fn check_limits(&self, limits: &SizeLimits) -> Result<()> {
        let (length, key_min, value_max) = (self.key.len(), limits.key_min_bytes, limits.value_bytes);
        ensure!(
            (key_min..=KEY_MAX_BYTES).contains(&length),
            "a key must have {key_min} to {KEY_MAX_BYTES} bytes, not {length}"
        );
        let longest = self.items.iter().map(Bytes::len).max().unwrap_or(0);
        ensure!(
            longest <= value_max,
            "{} has a value of {longest} bytes; the limit is {value_max}",
            quoted(&self.key)
        );
        Ok(())
    }

    /// Splits this record into one or more of about `CHUNK_BYTES`.
    pub(super) fn into_chunks(mut self) -> Vec<Record> {
        let width = 1 + usize::from(matches!(self.kind, ValueType::Hash | ValueType::SortedSet));
        let (mut chunks, mut size) = (Vec::new(), 0);
        for element in std::mem::take(&mut self.items).chunks(width) {
            if size > 0 && size + weight(element) > CHUNK_BYTES {
                let items = std::mem::take(&mut self.items);
                chunks.push(Record {
                    items,
                    more: true,
                    ..self.clone()
                });
                size = 0;
            }
            size += weight(element);
            self.items.extend_from_slice(element);
        }
        chunks.push(self);
        chunks
    }

    /// Like `into_chunks`, but also splits a long string unless it fits into `max_request` with a batch before it. A
    /// string that is over the limit stays whole, to be rejected.
    pub(super) fn into_requests(self, max_request: usize, limits: &SizeLimits) -> Vec<Record> {
        let fits = self.request_bytes() + 4 * CHUNK_BYTES <= max_request;
        match (self.kind, self.items.as_slice()) {
            (ValueType::String, [value])
                if !fits && (CHUNK_BYTES..=limits.value_bytes).contains(&value.len()) =>
            {
                let items = value
                    .chunks(CHUNK_BYTES)
                    .map(|part| value.slice_ref(part))
                    .collect();
                Record { items, ..self }.into_chunks()
            }
            _ => self.into_chunks(),
        }
    }

    /// An upper bound on the size of the request that writes this record.
    pub(super) fn request_bytes(&self) -> usize {
        self.key.len() + weight(&self.items) + 2 * ITEM_OVERHEAD
    }
}

pub(super) fn weight(items: &[Bytes]) -> usize {
    items.iter().map(|item| item.len() + ITEM_OVERHEAD).sum()
}

/// A key or other input, for a message.
pub(super) fn quoted(bytes: &[u8]) -> String {
    format!("'{}'", excerpt(bytes, 80))
}

pub(super) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |time| time.as_millis() as u64)
}
