//! Writes a stored value as a payload, in the oldest dialect that keeps all of it.

use bytes::Bytes;

use super::primitives::{BYTE_WORK, put_string};
use super::trailer::{TRAILER_BYTES, seal};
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
    let mut out = Vec::with_capacity(estimate);
    let dialect = match record.collection() {
        Some(Collection::Hash(hash)) if hash.expiring_len() > 0 => {
            budget.lookups(hash.len())?;
            put_expiring_hash(&mut out, hash, clock)
        }
        Some(collection) => put_collection(&mut out, collection, clock),
        None => {
            begin(
                &mut out,
                Format::new(ValueType::String, Dialect::Redis26, None),
                1,
            );
            put_string(&mut out, &record.string().map(Text::to_bytes).unwrap_or_default());
            Dialect::Redis26
        }
    };
    if let Some(excess) = (out.len() + TRAILER_BYTES).checked_sub(estimate) {
        budget.output(excess)?;
    }
    Ok(seal(out, dialect as u16))
}

fn begin(out: &mut Vec<u8>, format: Format, count: u64) -> Format {
    out.push(format.type_byte);
    format.put_head(out, count);
    format
}

/// Leaves out the fields that are due.
fn put_expiring_hash(out: &mut Vec<u8>, hash: &Table, clock: Clock) -> Dialect {
    let unix_time = |at_ms: u64| clock.unix_ms(at_ms).unsigned_abs();
    let fields: Vec<_> = hash
        .iter()
        .map(|(name, value)| (name, value, hash.expiry(&name)))
        .filter(|(.., at_ms)| at_ms.is_none_or(|at_ms| at_ms > clock.time_ms))
        .collect();
    let earliest = fields.iter().filter_map(|(.., at_ms)| at_ms.map(unix_time)).min();
    let dialect = earliest.map_or(Dialect::Redis26, |_| Dialect::Redis74);
    let format = begin(
        out,
        Format::new(ValueType::Hash, dialect, earliest),
        fields.len() as u64,
    );
    for (name, value, at_ms) in fields {
        format.put_field(out, &name, &value, at_ms.map(unix_time));
    }
    dialect
}

fn put_collection(out: &mut Vec<u8>, collection: &Collection, clock: Clock) -> Dialect {
    let dialect = match collection {
        Collection::Stream(stream) => return put_stream(out, stream, clock),
        Collection::SortedSet(_) => Dialect::Redis4,
        _ => Dialect::Redis26,
    };
    let len = collection.len();
    let format = begin(out, Format::new(collection.kind(), dialect, None), len as u64);
    match collection {
        Collection::List(list) => list.range(0..len).for_each(|element| put_string(out, &element)),
        Collection::Set(set) => set.iter().for_each(|(member, _)| put_string(out, &member)),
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

fn put_stream(out: &mut Vec<u8>, stream: &Stream, clock: Clock) -> Dialect {
    let mut consumers = stream.groups().flat_map(|(_, group)| group.consumers());
    let counters = stream.counters();
    let dialect = if consumers.any(|(_, consumer)| consumer.active_ms != Some(consumer.seen_ms)) {
        Dialect::Redis72
    } else if stream.groups().len() > 0
        || counters.max_deleted_id != StreamId::ZERO
        || counters.entries_added != stream.len() as u64
    {
        Dialect::Redis70
    } else {
        Dialect::Redis5
    };
    let (mut writer, mut nodes) = (NodeWriter::default(), Vec::new());
    stream
        .range(ALL)
        .for_each(|entry| writer.push(&mut nodes, entry.id, || entry.fields()));
    begin(
        out,
        Format::new(ValueType::Stream, dialect, None),
        writer.finish(&mut nodes),
    );
    out.append(&mut nodes);
    writer.put_counters(out, dialect, counters, stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        put_group(out, dialect, name, group, |time_ms| clock.unix_ms(time_ms));
    }
    dialect
}
