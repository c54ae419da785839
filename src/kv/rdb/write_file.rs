//! Writes a state as a file, in chunks. Beyond one chunk, memory holds at most a node of a stream, and
//! [`HELD_MAX_BYTES`] of a compressed string.

use std::num::NonZeroU64;

use bytes::Bytes;
use crc::{Digest, Table};

use super::dump::{ValueWriter, stream_dialect};
use super::lzf::{BLOCK_MAX_BYTES, Compressor};
use super::stamp::put_target;
use super::write::Output;
use super::{CRC, Clock, Dialect, Stamp, VALKEY_VERSION, opcode, put_end, put_length, put_string};
use crate::kv::Store;
use crate::kv::keyspace::Record;
use crate::kv::state::timed::Timed;
use crate::kv::types::Collection;

const CHUNK_BYTES: usize = 64 << 10;

/// As in Redis, shorter strings are not compressed.
const COMPRESSED_MIN_BYTES: usize = 21;
/// The size of a compressed string precedes it, so its blocks wait in memory. Beyond this, they are compressed twice.
const HELD_MAX_BYTES: usize = 4 << 20;
/// Precedes the two lengths of a compressed string.
const COMPRESSED: u8 = 0xc3;

type Sink<'a, E> = &'a mut dyn FnMut(&[u8]) -> Result<(), E>;

/// How to write a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileFormat<'a> {
    /// From [`file_dialect`].
    pub dialect: Dialect,
    /// The version that was passed to that.
    pub target: Option<u16>,
    pub compresses: bool,
    /// Names and values. Redis skips those that it does not know.
    pub properties: &'a [(String, Bytes)],
}

/// The dialect for a server that has written files of `version`, or the oldest later one that holds the data. Without
/// a version, streams also keep the counters and times that an old server would not have.
///
/// The versions after 11 differ only in the TTLs of hash fields. A file without those gets 11, which both Redis and
/// Valkey load. `is_valkey` selects Valkey's format for them whatever the version.
pub(crate) fn file_dialect(store: &Store, version: Option<u16>, is_valkey: bool) -> Dialect {
    let least = match version {
        _ if store.libraries().next().is_some() && version < Some(10) => Dialect::Redis70,
        Some(..=8) => Dialect::Redis4,
        None | Some(9) => Dialect::Redis5,
        Some(10) => Dialect::Redis70,
        Some(11..) => Dialect::Redis72,
    };
    let needed = |collection: &Collection| match collection {
        Collection::Hash(hash) if hash.expiring_len() == 0 => least,
        Collection::Hash(_) if is_valkey || version >= Some(VALKEY_VERSION) => Dialect::Valkey9,
        Collection::Hash(_) => Dialect::Redis74,
        Collection::Stream(stream) if version.is_none() => stream_dialect(stream),
        Collection::Stream(_) => Dialect::Redis5,
        _ => least,
    };
    let view = store.view();
    let records = view.databases().iter().flat_map(|db| &db.map);
    let collections = records.filter_map(|(_, record)| record.collection());
    collections.map(needed).fold(least, Dialect::max)
}

/// Passes the keys and the functions to `sink`. A key with a lease expires when the lease would.
pub(crate) fn write_file<E>(store: &Store, format: FileFormat, sink: Sink<'_, E>) -> Result<(), E> {
    let FileFormat {
        dialect,
        target,
        compresses,
        properties,
    } = format;
    let (view, clock) = (store.view(), Clock::of(store));
    let out = &mut Chunks {
        buffer: Vec::new(),
        checksum: CRC.digest(),
        compressor: compresses.then(|| (Compressor::new(), Vec::new())),
        sink,
        error: None,
    };
    out.put(dialect.header().as_bytes());
    put_target(out.buffer(), target);
    for (name, value) in properties {
        out.put(&[opcode::PROPERTY]);
        put_string(out.buffer(), name.as_bytes());
        put_string(out.buffer(), value);
    }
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
    put_end(out.buffer(), Stamp::of(store));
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
    /// With its output for one string.
    compressor: Option<(Compressor, Vec<u8>)>,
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

    /// Writes a string in compressed form if that is shorter, and returns whether it has.
    fn put_compressed<'b, I: Iterator<Item = &'b [u8]>>(
        &mut self,
        (compressor, held): &mut (Compressor, Vec<u8>),
        length: usize,
        parts: impl Fn() -> I,
    ) -> bool {
        let blocks = || parts().flat_map(|part| part.chunks(BLOCK_MAX_BYTES));
        let (mut rest, mut held_blocks) = (blocks(), 0);
        held.clear();
        while held.len() < HELD_MAX_BYTES
            && let Some(plain) = rest.next()
        {
            compressor.compress(plain, held);
            held_blocks += 1;
        }
        let (mut twin, mut block, mut size) = (None, Vec::new(), held.len());
        for plain in rest {
            twin.get_or_insert_with(|| compressor.clone())
                .compress(plain, &mut block);
            size += block.len();
            block.clear();
        }
        if size + 4 >= length {
            return false;
        }
        self.put(&[COMPRESSED]);
        put_length(self.buffer(), size as u64);
        put_length(self.buffer(), length as u64);
        self.put(held);
        for plain in blocks().skip(held_blocks) {
            compressor.compress(plain, &mut block);
            self.put(&block);
            block.clear();
        }
        true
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

    fn put_parts<'b, I: Iterator<Item = &'b [u8]>>(&mut self, length: usize, parts: impl Fn() -> I) {
        if let Some(mut compressor) = self.compressor.take_if(|_| length >= COMPRESSED_MIN_BYTES) {
            let is_written = self.put_compressed(&mut compressor, length, &parts);
            self.compressor = Some(compressor);
            if is_written {
                return;
            }
        }
        put_length(self.buffer(), length as u64);
        parts().for_each(|part| self.put(part));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Budget;
    use crate::kv::rdb::primitives::Reader;

    #[test]
    fn a_string_reads_back_whether_or_not_all_its_blocks_are_held() {
        let mut block = vec![0; BLOCK_MAX_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut block[8000..]);
        for count in [1, 2, HELD_MAX_BYTES / 50_000] {
            let (string, mut file) = (block.repeat(count), Vec::new());
            let mut out = Chunks {
                buffer: Vec::new(),
                checksum: CRC.digest(),
                compressor: Some((Compressor::new(), Vec::new())),
                sink: &mut |bytes| std::io::Write::write_all(&mut file, bytes),
                error: None,
            };
            out.put_string(&string);
            out.flush();
            assert!(out.compressor.unwrap().1.len() < HELD_MAX_BYTES + BLOCK_MAX_BYTES);
            assert!(file.len() < string.len());
            assert!(Reader::new(&file, &mut Budget::unlimited()).string().unwrap() == string);
        }
    }
}
