//! Writes a state as a file, in chunks. Beyond one chunk, memory holds at most a node of a stream.

use std::num::NonZeroU64;

use crc::{Digest, Table};

use super::dump::ValueWriter;
use super::write::Output;
use super::{CRC, Clock, Dialect, opcode, put_length};
use crate::kv::Store;
use crate::kv::keyspace::Record;
use crate::kv::state::timed::Timed;

/// Redis does not compare a file's types with its version. With that of Redis 7.2, Valkey also loads a file unless a
/// hash field has a TTL.
pub(crate) const HEADER: &[u8] = b"REDIS0011";
/// Valkey reads its own format for those TTLs only after this header, which Redis rejects.
const VALKEY_HEADER: &[u8] = b"VALKEY080";

const CHUNK_BYTES: usize = 64 << 10;

type Sink<'a, E> = &'a mut dyn FnMut(&[u8]) -> Result<(), E>;

/// Passes the keys and the functions to `sink`. `dialect` matters only if a hash field has a TTL. A key with a lease
/// expires when the lease would.
pub(crate) fn write_file<E>(store: &Store, dialect: Dialect, sink: Sink<'_, E>) -> Result<(), E> {
    let (view, clock) = (store.view(), Clock::of(store));
    let out = &mut Chunks {
        buffer: Vec::new(),
        checksum: CRC.digest(),
        sink,
        error: None,
    };
    let mut records = view.databases().iter().flat_map(|db| &db.map);
    let is_valkey = dialect == Dialect::Valkey9
        && records.any(|(_, record)| record.hash().is_some_and(|hash| hash.expiring_len() > 0));
    out.put(if is_valkey { VALKEY_HEADER } else { HEADER });
    for library in store.libraries() {
        out.put(&[opcode::LIBRARY]);
        out.put_string(&library.code);
    }
    for db in view.databases().iter().filter(|db| !db.map.is_empty()) {
        out.put(&[opcode::DATABASE]);
        put_length(out.buffer(), db.index.get().into());
        for (key, record) in db
            .map
            .iter()
            .filter(|(_, record)| !record.is_expired(clock.time_ms))
        {
            if let Some(at_ms) = expiry(store, record) {
                out.put(&[opcode::EXPIRY]);
                out.put(&clock.unix_ms(at_ms).to_le_bytes());
            }
            let key = Some(key.as_slice());
            ValueWriter { out, key, clock }.put(record, dialect);
            out.error.take().map_or(Ok(()), Err)?;
        }
    }
    out.put(&[opcode::END]);
    out.flush();
    out.error.take().map_or(Ok(()), Err)?;
    (out.sink)(&out.checksum.clone().finalize().to_le_bytes())
}

fn expiry(store: &Store, record: &Record) -> Option<u64> {
    let lifetime = record.lifetime();
    let lease = lifetime.lease.and_then(|id| store.leases.get(&id));
    let ends = [
        lifetime.expiry.map(NonZeroU64::get),
        lease.map(Timed::deadline_ms),
    ];
    ends.into_iter().flatten().min()
}

struct Chunks<'a, E> {
    buffer: Vec<u8>,
    checksum: Digest<'static, u64, Table<16>>,
    sink: Sink<'a, E>,
    /// After an error, the rest of the current value is dropped.
    error: Option<E>,
}

impl<E> Chunks<'_, E> {
    fn flush(&mut self) {
        if self.error.is_none() {
            self.checksum.update(&self.buffer);
            self.error = (self.sink)(&self.buffer).err();
        }
        self.buffer.clear();
    }
}

impl<E> Output for Chunks<'_, E> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush();
        }
        &mut self.buffer
    }

    fn put(&mut self, bytes: &[u8]) {
        bytes
            .chunks(CHUNK_BYTES)
            .for_each(|chunk| self.buffer().extend_from_slice(chunk));
    }
}
