//! Writes a value as a payload.

use bytes::Bytes;

use super::dump_stream::put_stream;
use super::primitives::{BYTE_WORK, put_length, put_string};
use super::trailer::{TRAILER_BYTES, seal};
use super::{Clock, encoding};
use crate::kv::keyspace::Record;
use crate::kv::types::{Collection, Table};
use crate::kv::{Budget, Error, Text};

/// The version of Redis 2.6, which introduced `DUMP`.
const FIRST_VERSION: u16 = 6;

/// The version of Redis 4.
const BINARY_SCORES_VERSION: u16 = 8;

/// The version of Redis 7.4.
const FIELD_EXPIRY_VERSION: u16 = 12;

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
    let version = match record.collection() {
        Some(Collection::Hash(hash)) if hash.expiring_len() > 0 => {
            budget.lookups(hash.len())?;
            put_expiring_hash(&mut out, hash, clock)
        }
        Some(collection) => put_collection(&mut out, collection, clock),
        None => {
            out.push(encoding::STRING);
            put_string(&mut out, &record.string().map(Text::to_bytes).unwrap_or_default());
            FIRST_VERSION
        }
    };
    if let Some(excess) = (out.len() + TRAILER_BYTES).checked_sub(estimate) {
        budget.output(excess)?;
    }
    Ok(seal(out, version))
}

/// Leaves out the fields that are due. Returns the RDB version that it needs.
fn put_expiring_hash(out: &mut Vec<u8>, hash: &Table, clock: Clock) -> u16 {
    let unix_time = |at_ms: u64| clock.unix_ms(at_ms).unsigned_abs();
    let fields: Vec<_> = hash
        .iter()
        .map(|(name, value)| (name, value, hash.expiry(name)))
        .filter(|(.., at_ms)| at_ms.is_none_or(|at_ms| at_ms > clock.time_ms))
        .collect();
    let earliest = fields.iter().filter_map(|(.., at_ms)| at_ms.map(unix_time)).min();
    out.push(earliest.map_or(encoding::HASH, |_| encoding::HASH_EXPIRIES));
    out.extend(earliest.into_iter().flat_map(u64::to_le_bytes));
    put_length(out, fields.len() as u64);
    for (name, value, at_ms) in fields {
        if let Some(earliest) = earliest {
            put_length(out, at_ms.map_or(0, |at_ms| unix_time(at_ms) - earliest + 1));
        }
        put_string(out, name);
        put_string(out, value);
    }
    earliest.map_or(FIRST_VERSION, |_| FIELD_EXPIRY_VERSION)
}

/// Returns the RDB version that it needs.
fn put_collection(out: &mut Vec<u8>, collection: &Collection, clock: Clock) -> u16 {
    let len = collection.len();
    let mut begin = |type_byte| {
        out.push(type_byte);
        put_length(out, len as u64);
    };
    match collection {
        Collection::List(list) => {
            begin(encoding::LIST);
            list.range(0..len).for_each(|element| put_string(out, element));
            FIRST_VERSION
        }
        Collection::Set(set) => {
            begin(encoding::SET);
            set.iter().for_each(|(member, _)| put_string(out, member));
            FIRST_VERSION
        }
        Collection::Hash(hash) => {
            begin(encoding::HASH);
            for (name, value) in hash.iter() {
                put_string(out, name);
                put_string(out, value);
            }
            FIRST_VERSION
        }
        Collection::SortedSet(set) => {
            begin(encoding::ZSET);
            for (member, score) in set.range(0..len) {
                put_string(out, member);
                out.extend(score.get().to_le_bytes());
            }
            BINARY_SCORES_VERSION
        }
        Collection::Stream(stream) => put_stream(out, stream, clock),
    }
}
