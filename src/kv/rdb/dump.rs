//! Writes a stored value as a payload or in a file, in the oldest dialect that keeps all of it.

use bytes::Bytes;

use super::primitives::BYTE_WORK;
use super::trailer::{TRAILER_BYTES, seal};
use super::write::Output;
use super::write_stream::{ALL, put_group};
use super::{Clock, Dialect, Format, NodeWriter, put_scored};
use crate::kv::keyspace::Record;
use crate::kv::types::stream::{Stream, StreamId};
use crate::kv::types::{Collection, Table};
use crate::kv::{Budget, Error, Text, ValueType};

/// The work of writing an element besides its content.
const ELEMENT_WORK: usize = 64;

/// The type byte, a length and the trailer.
const FRAME_BYTES: usize = 6 + TRAILER_BYTES;

/// Pays for the payload as a reply, and for most of it before writing anything.
pub(in crate::kv) fn dump(record: &Record, clock: Clock, budget: &mut Budget) -> Result<Bytes, Error> {
    let estimate = FRAME_BYTES + record.bytes();
    budget.output(estimate)?;
    budget.spend(estimate * BYTE_WORK + record.elements() * ELEMENT_WORK)?;
    if let Some(hash) = record.hash().filter(|hash| hash.expiring_len() > 0) {
        budget.lookups(hash.len())?;
    }
    let mut out = Vec::with_capacity(estimate);
    let mut writer = ValueWriter {
        out: &mut out,
        key: None,
        clock,
    };
    let dialect = writer.put(record, Dialect::Redis74);
    if let Some(excess) = (out.len() + TRAILER_BYTES).checked_sub(estimate) {
        budget.output(excess)?;
    }
    Ok(seal(out, dialect as u16))
}

pub(super) struct ValueWriter<'a, O> {
    pub(super) out: &'a mut O,
    /// In a file, it follows the type byte.
    pub(super) key: Option<&'a [u8]>,
    pub(super) clock: Clock,
}

impl<O: Output> ValueWriter<'_, O> {
    /// Returns the dialect that it has used, which for the expiries of hash fields is `latest`. A stream omits the
    /// counters and times that `latest` lacks.
    pub(super) fn put(&mut self, record: &Record, latest: Dialect) -> Dialect {
        match record.collection() {
            Some(Collection::Hash(hash)) if hash.expiring_len() > 0 => self.put_expiring_hash(hash, latest),
            Some(Collection::Stream(stream)) => self.put_stream(stream, stream_dialect(stream).min(latest)),
            Some(collection) => self.put_collection(collection),
            None => {
                self.begin(Format::new(ValueType::String, Dialect::Redis26, None), 1);
                match record.string() {
                    Some(Text::Rope(rope)) => self.out.put_parts(rope.len(), || rope.blocks()),
                    text => self.out.put_string(text.and_then(Text::flat).unwrap_or_default()),
                }
                Dialect::Redis26
            }
        }
    }

    fn begin(&mut self, format: Format, count: u64) -> Format {
        self.out.put(&[format.type_byte]);
        if let Some(key) = self.key {
            self.out.put_string(key);
        }
        format.put_head(self.out.buffer(), count);
        format
    }

    /// Leaves out the fields that are due.
    fn put_expiring_hash(&mut self, hash: &Table, latest: Dialect) -> Dialect {
        let clock = self.clock;
        let unix_time = |at_ms: u64| clock.unix_ms(at_ms).unsigned_abs();
        let fields = || {
            hash.iter()
                .map(|(name, value)| (name, value, hash.expiry(&name)))
                .filter(|(.., at_ms)| at_ms.is_none_or(|at_ms| at_ms > clock.time_ms))
        };
        let mut count = 0;
        let earliest = fields()
            .inspect(|_| count += 1)
            .filter_map(|(.., at_ms)| at_ms.map(unix_time))
            .min();
        let dialect = earliest.map_or(Dialect::Redis26, |_| latest);
        let format = self.begin(Format::new(ValueType::Hash, dialect, earliest), count);
        for (name, value, at_ms) in fields() {
            format.put_field(self.out, &name, &value, at_ms.map(unix_time));
        }
        dialect
    }

    fn put_collection(&mut self, collection: &Collection) -> Dialect {
        let dialect = match collection {
            Collection::SortedSet(_) => Dialect::Redis4,
            _ => Dialect::Redis26,
        };
        let len = collection.len();
        let format = self.begin(Format::new(collection.kind(), dialect, None), len as u64);
        let out = &mut *self.out;
        match collection {
            Collection::List(list) => list.range(0..len).for_each(|element| out.put_string(&element)),
            Collection::Set(set) => set.iter().for_each(|(member, _)| out.put_string(&member)),
            Collection::Hash(hash) => hash
                .iter()
                .for_each(|(name, value)| format.put_field(out, &name, &value, None)),
            Collection::SortedSet(set) => set
                .range(0..len)
                .for_each(|(member, score)| put_scored(out, &member, score)),
            Collection::Stream(_) => {}
        }
        dialect
    }

    fn put_stream(&mut self, stream: &Stream, dialect: Dialect) -> Dialect {
        let counters = stream.counters();
        // The number of nodes precedes them. A file encodes them twice, so that they need not wait in memory.
        let (format, mut nodes) = (Format::new(ValueType::Stream, dialect, None), Vec::new());
        let writer = if self.key.is_some() {
            self.begin(format, put_nodes(&mut Discarded(nodes), stream).1);
            put_nodes(self.out, stream).0
        } else {
            let (writer, count) = put_nodes(&mut nodes, stream);
            self.begin(format, count);
            self.out.put(&nodes);
            writer
        };
        writer.put_counters(self.out.buffer(), dialect, counters, stream.groups().len() as u64);
        for (name, group) in stream.groups() {
            put_group(self.out, dialect, name, group, |time_ms| {
                self.clock.unix_ms(time_ms)
            });
        }
        dialect
    }
}

/// The oldest dialect that keeps all counters and times of a stream.
pub(super) fn stream_dialect(stream: &Stream) -> Dialect {
    let mut consumers = stream.groups().flat_map(|(_, group)| group.consumers());
    let counters = stream.counters();
    if consumers.any(|(_, consumer)| consumer.active_ms != Some(consumer.seen_ms)) {
        Dialect::Redis72
    } else if stream.groups().len() > 0
        || counters.max_deleted_id != StreamId::ZERO
        || counters.entries_added != stream.len() as u64
    {
        Dialect::Redis70
    } else {
        Dialect::Redis5
    }
}

/// Also returns the number of nodes.
fn put_nodes(out: &mut impl Output, stream: &Stream) -> (NodeWriter, u64) {
    let mut writer = NodeWriter::default();
    for entry in stream.range(ALL) {
        writer.push(out, entry.id, || entry.fields());
    }
    let count = writer.finish(out);
    (writer, count)
}

struct Discarded(Vec<u8>);

impl Output for Discarded {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self.0.clear();
        &mut self.0
    }
}
