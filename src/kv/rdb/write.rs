//! Writes values in the plainest encodings, which every version of Redis and Valkey converts to its own.
//!
//! A value is its type byte, a head and its elements. For a stream, `write_stream` supplies what follows the head.

use super::encoding;
use super::primitives::put_length;
use crate::kv::{Score, ValueType};

/// The formats that a server reads, by the release that introduced them. The number is the RDB version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dialect {
    /// The first with `DUMP`.
    Redis26 = 6,
    /// Adds the binary scores that sorted sets are written with.
    Redis4 = 8,
    /// Adds streams.
    Redis5 = 9,
    /// Adds the counters of streams and groups.
    Redis70 = 10,
    /// Adds the time at which a consumer was active.
    Redis72 = 11,
    /// Adds the expiries of hash fields.
    Redis74 = 12,
    /// Has another format for those.
    Valkey9 = 80,
}

impl Dialect {
    /// The first bytes of a file.
    pub(crate) fn header(self) -> String {
        match self {
            Dialect::Valkey9 => format!("VALKEY{:03}", self as u16),
            _ => format!("REDIS{:04}", self as u16),
        }
    }

    /// What data needs a file of this dialect.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Dialect::Redis26 | Dialect::Redis4 => "binary scores, from Redis 4",
            Dialect::Redis5 => "streams, from Redis 5",
            Dialect::Redis70 => "functions, from Redis 7.0",
            Dialect::Redis72 => "the times of consumers, from Redis 7.2",
            Dialect::Redis74 => "the TTLs of hash fields, from Redis 7.4",
            Dialect::Valkey9 => "the TTLs of hash fields, from Valkey 9",
        }
    }
}

/// Where values are written: a vector, or a file that takes them in chunks.
pub(crate) trait Output {
    /// For appending a bounded number of bytes.
    fn buffer(&mut self) -> &mut Vec<u8>;

    fn put(&mut self, bytes: &[u8]) {
        self.buffer().extend_from_slice(bytes);
    }

    fn put_string(&mut self, string: &[u8]) {
        self.put_parts(string.len(), || [string].into_iter());
    }

    /// Writes one string of `length` bytes. May call `parts` more than once.
    fn put_parts<'a, I: Iterator<Item = &'a [u8]>>(&mut self, length: usize, parts: impl Fn() -> I) {
        put_length(self.buffer(), length as u64);
        parts().for_each(|part| self.put(part));
    }
}

impl Output for Vec<u8> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self
    }
}

/// The encoding of one value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    pub(crate) type_byte: u8,
    expiry_base_ms: u64,
}

impl Format {
    /// A hash keeps the expiries of its fields if it has a base for them, which must not be later than any.
    pub(crate) fn new(kind: ValueType, dialect: Dialect, expiry_base_ms: Option<u64>) -> Format {
        let type_byte = match (kind, dialect) {
            (ValueType::String, _) => encoding::STRING,
            (ValueType::List, _) => encoding::LIST,
            (ValueType::Set, _) => encoding::SET,
            (ValueType::SortedSet, _) => encoding::ZSET,
            (ValueType::Hash, _) if expiry_base_ms.is_none() => encoding::HASH,
            (ValueType::Hash, Dialect::Valkey9) => encoding::VALKEY_HASH_EXPIRIES,
            (ValueType::Hash, _) => encoding::HASH_EXPIRIES,
            (ValueType::Stream, Dialect::Redis5) => encoding::STREAM,
            (ValueType::Stream, Dialect::Redis70) => encoding::STREAM_2,
            (ValueType::Stream, _) => encoding::STREAM_3,
        };
        Format {
            type_byte,
            expiry_base_ms: expiry_base_ms.unwrap_or(0),
        }
    }

    /// `count` is the number of elements, or of a stream's nodes.
    pub(crate) fn put_head(self, out: &mut Vec<u8>, count: u64) {
        if self.type_byte == encoding::HASH_EXPIRIES {
            out.extend(self.expiry_base_ms.to_le_bytes());
        }
        if self.type_byte != encoding::STRING {
            put_length(out, count);
        }
    }

    pub(crate) fn put_field(self, out: &mut impl Output, name: &[u8], value: &[u8], expiry_ms: Option<u64>) {
        if self.type_byte == encoding::HASH_EXPIRIES {
            put_length(
                out.buffer(),
                expiry_ms.map_or(0, |time| time - self.expiry_base_ms + 1),
            );
        }
        out.put_string(name);
        out.put_string(value);
        if self.type_byte == encoding::VALKEY_HASH_EXPIRIES {
            out.put(&expiry_ms.map_or(-1, u64::cast_signed).to_le_bytes());
        }
    }
}

pub(crate) fn put_scored(out: &mut impl Output, member: &[u8], score: Score) {
    out.put_string(member);
    out.put(&score.get().to_le_bytes());
}
