//! Redis's serialization format (RDB), in which `DUMP` and `RESTORE` carry a value, and files a whole server.
//!
//! ```text
//! payload    type u8 │ value │ RDB version u16 │ CRC-64 of all that precedes it
//! series     for each value: perhaps 252 and its expiry i64 │ type u8 │ value
//! ```
//!
//! A series is what `IMPORT KEYS` carries. It has no streams, TTLs of fields, containers or compressed strings.
//!
//! `primitives` has the lengths and strings, and `packed` the containers that Redis nests in a string. `read` turns
//! every encoding of a value into a series of items, from which `restore` computes its size or builds it. `read_file`
//! reads the values of a file in the same way, from bytes that its caller supplies. `write` encodes values, for `dump`
//! and for exports. `write_file` writes a whole state, which `stamp` identifies and `properties` describe.
//!
//! All input is untrusted. No count in it sizes an allocation, and a [`Budget`] is paid before each
//! step. Every replica decodes a logged payload, so what is accepted, and at what price, is part of the feature level.
//! The crates for this format and for LZF panic on bad input, or allocate whatever length it declares.

mod dump;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod lzf;
mod packed;
pub(super) mod primitives;
mod properties;
mod read;
mod read_file;
mod read_stream;
mod restore;
mod stamp;
pub(super) mod trailer;
mod write;
mod write_file;
mod write_stream;

use crate::kv::{Budget, Code, Error, Item, Store};

pub(super) use dump::dump;
pub(crate) use primitives::{put_length, put_string};
pub(crate) use properties::{PROPERTY_PREFIX, USERS_PROPERTY, state_properties};
pub(crate) use read_file::{FileEvent, file_version, read_file};
pub(super) use restore::{ValueBuilder, measure, measure_series, restore, restore_series};
pub(crate) use stamp::{Stamp, file_target, put_end};
pub(crate) use trailer::{CRC, VALKEY_VERSION, seal};
pub(crate) use write::{Dialect, Format, put_scored};
pub(crate) use write_file::{FileFormat, file_dialect, write_file};
pub(crate) use write_stream::{GroupWriter, NodeWriter};

/// The type bytes, each of which names a type and its encoding.
pub(crate) mod encoding {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET_TEXT_SCORES: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET: u8 = 5;
    pub(crate) const MODULE_PRERELEASE: u8 = 6;
    pub(crate) const MODULE: u8 = 7;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_3: u8 = 21;
    /// In Redis, this is a format of the release candidates of 7.4.
    pub(crate) const VALKEY_HASH_EXPIRIES: u8 = 22;
    pub(crate) const VALKEY_PATH_HASH: u8 = 23;
    pub(crate) const HASH_EXPIRIES: u8 = 24;
    pub(crate) const HASH_LISTPACK_EXPIRIES: u8 = 25;
    pub(crate) const STREAM_4: u8 = 26;
    pub(crate) const STREAM_5: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    pub(crate) const HASH_TEMPLATE_LISTPACK: u8 = 30;
    pub(crate) const HASH_TEMPLATE: u8 = 32;
    pub(crate) const BITMAP: u8 = 33;
    pub(crate) const SET_LISTPACK_EXPIRIES: u8 = 34;
    pub(crate) const SET_EXPIRIES: u8 = 35;
}

/// The bytes that start the parts of a file other than keys.
pub(crate) mod opcode {
    pub(crate) const NO_EVICTION: u8 = 241;
    pub(crate) const HASH_TEMPLATE: u8 = 242;
    /// In Valkey, this is the state of a slot migration.
    pub(crate) const KEY_MODULE_DATA: u8 = 243;
    pub(crate) const SLOT_SIZES: u8 = 244;
    pub(crate) const LIBRARY: u8 = 245;
    pub(crate) const LIBRARY_PRERELEASE: u8 = 246;
    pub(crate) const MODULE_DATA: u8 = 247;
    pub(crate) const IDLE_TIME: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    pub(crate) const PROPERTY: u8 = 250;
    pub(crate) const DATABASE_SIZES: u8 = 251;
    pub(crate) const EXPIRY: u8 = 252;
    pub(crate) const EXPIRY_SECONDS: u8 = 253;
    pub(crate) const DATABASE: u8 = 254;
    pub(crate) const END: u8 = 255;
}

/// Converts between the log time of a store and the Unix time of a payload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// The store's log time.
    time_ms: u64,
    offset_ms: i64,
}

impl Clock {
    pub(super) fn of(store: &Store) -> Clock {
        let (time_ms, offset_ms) = (store.time_ms(), store.clock_offset_ms());
        Clock { time_ms, offset_ms }
    }

    fn log_ms(self, unix_ms: i64) -> u64 {
        unix_ms.saturating_sub(self.offset_ms).max(0).cast_unsigned()
    }

    fn unix_ms(self, log_ms: u64) -> i64 {
        self.offset_ms.saturating_add_unsigned(log_ms).max(0)
    }
}

/// Receives the items of a value in order, and pays for them.
type Sink<'a> = &'a mut dyn FnMut(Item<'_>, &mut Budget) -> Result<(), Error>;

/// The error for a malformed value. It starts like that of Redis.
fn bad(reason: &str) -> Error {
    Error::new(Code::Err, format!("Bad data format: {reason}"))
}

fn ensure(holds: bool, reason: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(bad(reason)) }
}
