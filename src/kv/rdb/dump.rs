//! Writes a value as a payload.

use bytes::Bytes;

use super::dump_stream::put_stream;
use super::primitives::{BYTE_WORK, put_length, put_string};
use super::trailer::{TRAILER_BYTES, seal};
use super::{Clock, encoding};
use crate::kv::keyspace::Record;
use crate::kv::types::Collection;
use crate::kv::{Budget, Error, Text};

/// The version of Redis 2.6, which introduced `DUMP`.
const FIRST_VERSION: u16 = 6;

/// The version of Redis 4.
const BINARY_SCORES_VERSION: u16 = 8;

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
