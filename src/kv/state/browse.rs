//! Summarizes a page of keys for the console of `raftline dev`. The work does not depend on the size of the values.

use serde::Serialize;

use crate::base::escape::excerpt;
use crate::kv::codec::line::{Line, STRING_MAX_BYTES};
use crate::kv::keyspace::Record;
use crate::kv::state::lease;
use crate::kv::types::Collection;
use crate::kv::{Db, StreamId, Text};

const PAGE_KEYS: usize = 20;
const KEY_SHOWN_BYTES: usize = 512;
/// More than fit into a [`Line`]. It bounds the expired fields of a hash that are skipped.
const FIELDS_MAX: usize = 1024;

#[derive(Debug, Serialize)]
pub(crate) struct KeyPage {
    /// The number and the key count of each database that has keys.
    databases: Vec<(u16, u64)>,
    keys: Vec<KeySummary>,
    /// The first key of the next page.
    next: Option<Vec<u8>>,
}

#[derive(Debug, Serialize)]
struct KeySummary {
    /// Escaped and truncated, like `value`.
    key: String,
    kind: &'static str,
    value: String,
    bytes: usize,
    /// `None` for a string.
    elements: Option<usize>,
    revision: u64,
    ttl_ms: Option<u64>,
    lease: Option<LeaseSummary>,
}

#[derive(Debug, Serialize)]
struct LeaseSummary {
    id: u64,
    ttl_ms: u64,
    remaining_ms: u64,
    keys: usize,
}

impl Db<'_> {
    /// The keys that start with `prefix` and are not below `from`. TTLs are as of `now_ms`, in log time.
    pub(crate) fn browse(self, prefix: &[u8], from: &[u8], now_ms: u64) -> KeyPage {
        let mut records = self.with_prefix_from(prefix, from);
        let page = records.by_ref().take(PAGE_KEYS);
        let keys = page
            .filter(|(_, record)| !record.is_expired(self.time_ms()))
            .map(|(key, record)| self.summarize(key, record, now_ms))
            .collect();
        let sizes = self.store().database_sizes();
        KeyPage {
            databases: sizes.iter().map(|size| (size.db.get(), size.keys)).collect(),
            keys,
            next: records.next().map(|(key, _)| key.to_vec()),
        }
    }

    fn summarize(self, key: &[u8], record: &Record, now_ms: u64) -> KeySummary {
        let (store, lifetime) = (self.store(), record.lifetime());
        let lease = lifetime.lease.and_then(|id| lease::find(&store.leases, id.get()));
        let (value, elements) = match (record.string(), record.collection()) {
            (_, Some(collection)) => {
                let (value, length) = elements(collection, self.time_ms());
                (value, Some(length))
            }
            (Some(Text::Rope(rope)), _) => {
                let start = rope.copy(0..STRING_MAX_BYTES + 1);
                (excerpt(&start, STRING_MAX_BYTES), None)
            }
            (string, _) => {
                let bytes = string.and_then(Text::flat).unwrap_or_default();
                (excerpt(bytes, STRING_MAX_BYTES), None)
            }
        };
        KeySummary {
            key: excerpt(key, KEY_SHOWN_BYTES),
            kind: record.kind().name(),
            value,
            bytes: record.bytes(),
            elements,
            revision: self.revision(key),
            ttl_ms: lifetime.expiry.map(|at| at.get().saturating_sub(now_ms)),
            lease: lease.map(|(id, lease)| LeaseSummary {
                id: id.get(),
                ttl_ms: lease.ttl_ms,
                remaining_ms: lease.deadline_ms.saturating_sub(now_ms),
                keys: store.leased_len(id),
            }),
        }
    }
}

/// The first elements of a collection, and the number of all.
fn elements(collection: &Collection, time_ms: u64) -> (String, usize) {
    let mut line = Line::default();
    let length = match collection {
        Collection::Hash(hash) => {
            let fields = hash.iter().take(FIELDS_MAX);
            let live = fields.filter(|(name, _)| !hash.is_due(name, time_ms));
            line.strings(live.flat_map(|(name, value)| [name, value]));
            hash.len() - hash.due_len(time_ms)
        }
        Collection::List(list) => {
            line.strings(list.range(0..list.len()));
            list.len()
        }
        Collection::Set(set) => {
            line.strings(set.iter().map(|(member, _)| member));
            set.len()
        }
        Collection::SortedSet(set) => {
            line.each(set.range(0..set.len()), |line, (member, score)| {
                line.string(&member).word(score.get())
            });
            set.len()
        }
        Collection::Stream(stream) => {
            let entries = stream.range(StreamId::default()..=StreamId::MAX);
            line.each(entries, |line, entry| {
                line.word(entry.id)
                    .strings(entry.fields().flat_map(|(name, value)| [name, value]))
            });
            stream.len()
        }
    };
    (line.finish(), length)
}
