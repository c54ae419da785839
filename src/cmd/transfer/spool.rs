//! Temporary storage for what may not fit into memory: the chunks of keys, and the hashes of all keys.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasherDefault, Hasher};
use std::io::{BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes};

use super::file::temporary;
use super::jsonl::{self, Parsed};
use super::record::{Record, weight};
use super::stream::Part;
use crate::kv::ValueType;

/// The weight of the records that a [`Spool`] keeps in memory.
const SPOOL_BYTES: usize = 16 << 20;

/// The number of keys that [`Seen`] keeps in memory. Their table then takes 50 MiB.
const SEEN_KEYS: usize = 1_800_000;

pub(super) const BUFFER_BYTES: usize = 64 << 10;

pub(super) const CANNOT_USE: &str = "cannot use a temporary file; check the free space in TMPDIR";

/// The chunks of a key that may yet turn out to be incomplete.
#[derive(Default)]
pub(super) struct Spool {
    /// The chunks before those in `records`.
    file: Option<BufWriter<File>>,
    records: Vec<Record>,
    bytes: usize,
}

impl Spool {
    pub(super) fn push(&mut self, record: Record) -> Result<()> {
        if record.is_empty() {
            return Ok(());
        }
        if self.bytes >= SPOOL_BYTES {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(BufWriter::new(temporary()?)),
            };
            for record in self.records.drain(..) {
                write(&Record { more: true, ..record }, file)?;
            }
            self.bytes = 0;
        }
        self.bytes += weight(&record.items) + record.parts.iter().map(Part::weight).sum::<usize>();
        self.records.push(record);
        Ok(())
    }

    /// Passes on the chunks, of which all but the last have `more`.
    pub(super) fn replay(self, sink: &mut dyn FnMut(Record) -> Result<()>) -> Result<()> {
        if let Some(file) = self.file {
            read(&file.into_inner().context(CANNOT_USE)?, sink)?;
        }
        let count = self.records.len();
        for (record, number) in self.records.into_iter().zip(1..) {
            let more = number < count;
            sink(Record { more, ..record })?;
        }
        Ok(())
    }
}

/// In place of a type, it says that a line of JSON follows.
const JSON: u8 = u8::MAX;

/// Appends a record to a temporary file: its length and type, its other fields, and its key and items with their
/// lengths. One with more than items is JSON, which is much slower to read.
pub(super) fn write(record: &Record, file: &mut impl Write) -> Result<()> {
    let mut out = Vec::with_capacity(32 + record.key.len() + weight(&record.items));
    if record.parts.is_empty() && record.field_expiries.is_empty() {
        let flags = [record.leased, record.more, record.expires_at_ms.is_some()];
        out.put_u8(record.kind as u8);
        out.extend(flags.map(u8::from));
        out.put_u32(record.database);
        out.put_u64(record.expires_at_ms.unwrap_or(0));
        for string in std::iter::once(&record.key).chain(&record.items) {
            out.put_u32(string.len().try_into()?);
            out.extend_from_slice(string);
        }
    } else {
        out.put_u8(JSON);
        jsonl::write(record, &mut out)?;
    }
    let written = file.write_all(&(out.len() as u64).to_le_bytes());
    written.and_then(|()| file.write_all(&out)).context(CANNOT_USE)
}

/// Passes on all records that [`write`] has added to a file.
pub(super) fn read(mut file: &File, sink: &mut dyn FnMut(Record) -> Result<()>) -> Result<()> {
    file.rewind().context(CANNOT_USE)?;
    let (mut input, mut length) = (BufReader::with_capacity(BUFFER_BYTES, file), [0; 8]);
    while !input.fill_buf().context(CANNOT_USE)?.is_empty() {
        input.read_exact(&mut length).context(CANNOT_USE)?;
        let mut bytes = vec![0; u64::from_le_bytes(length).try_into()?];
        input.read_exact(&mut bytes).context(CANNOT_USE)?;
        sink(decode(bytes.into()).context(CANNOT_USE)?)?;
    }
    Ok(())
}

fn decode(mut bytes: Bytes) -> Option<Record> {
    let Some(&kind) = ValueType::ALL.get(usize::from(bytes.try_get_u8().ok()?)) else {
        return match jsonl::parse(&bytes).ok()? {
            Parsed::Record(record) => Some(record),
            Parsed::Library(_) => None,
        };
    };
    let [leased, more, expires] = [(); 3].map(|()| bytes.try_get_u8() == Ok(1));
    let (database, time) = (bytes.try_get_u32().ok()?, bytes.try_get_u64().ok()?);
    let mut strings = std::iter::from_fn(|| {
        let length = bytes.try_get_u32().ok()? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    });
    // A slice would keep the value alive.
    let key = Bytes::copy_from_slice(&strings.next()?);
    Some(Record {
        database,
        expires_at_ms: expires.then_some(time),
        leased,
        more,
        ..Record::new(key, kind, strings.collect())
    })
}

type KeyHash = [u8; 16];

/// A hash, and a position that is 0 if the slot is free.
const SLOT_BYTES: usize = 24;

/// The position at which each key first occurred, by the hash of the key.
pub(super) struct Seen {
    memory: HashMap<KeyHash, u64, BuildHasherDefault<FirstWord>>,
    memory_keys: usize,
    /// Each is four times as large as the one before it. Only the last one has free capacity.
    tables: Vec<Table>,
}

/// The hasher for a [`KeyHash`], which needs no further mixing.
#[derive(Default)]
struct FirstWord(u64);

impl Hasher for FirstWord {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A hash table with linear probing in a sparse file.
struct Table {
    file: File,
    len: u64,
    /// Half the number of slots.
    capacity: u64,
}

impl Default for Seen {
    fn default() -> Seen {
        Seen {
            memory: HashMap::default(),
            memory_keys: SEEN_KEYS,
            tables: Vec::new(),
        }
    }
}

impl Seen {
    /// Returns the earlier position if the key is known. `position` must not be 0.
    pub(super) fn insert(&mut self, hash: u128, position: u64) -> Result<Option<u64>> {
        let hash = hash.to_le_bytes();
        if let Some(first) = self.memory.get(&hash) {
            return Ok(Some(*first));
        }
        if self.memory.len() < self.memory_keys {
            return Ok(self.memory.insert(hash, position));
        }
        if self.tables.last().is_none_or(|table| table.len == table.capacity) {
            let capacity = (self.memory_keys as u64) << (2 * self.tables.len());
            let (file, len) = (temporary()?, 0);
            file.set_len(2 * capacity * SLOT_BYTES as u64)
                .context(CANNOT_USE)?;
            self.tables.push(Table { file, len, capacity });
        }
        for table in &mut self.tables {
            let (offset, first) = table.find(hash)?;
            if first != 0 {
                return Ok(Some(first));
            }
            if table.len < table.capacity {
                let slot = [hash.as_slice(), &position.to_le_bytes()].concat();
                table.file.write_all_at(&slot, offset).context(CANNOT_USE)?;
                table.len += 1;
            }
        }
        Ok(None)
    }
}

impl Table {
    /// Returns the offset of the slot for this hash, and the position in it.
    fn find(&self, hash: KeyHash) -> Result<(u64, u64)> {
        let (mut index, mut slot) = (
            u128::from_le_bytes(hash) as u64 % (2 * self.capacity),
            [0; SLOT_BYTES],
        );
        loop {
            let offset = index * SLOT_BYTES as u64;
            self.file.read_exact_at(&mut slot, offset).context(CANNOT_USE)?;
            let position = slot
                .last_chunk::<8>()
                .map_or(0, |bytes| u64::from_le_bytes(*bytes));
            if position == 0 || slot.starts_with(&hash) {
                return Ok((offset, position));
            }
            index = (index + 1) % (2 * self.capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_128;

    use super::*;

    #[test]
    fn every_field_of_a_record_returns_from_a_file() {
        let (mut file, mut records, mut found) = (temporary().unwrap(), Vec::new(), Vec::new());
        for (kind, number) in ValueType::ALL.into_iter().zip(0..) {
            records.push(Record {
                database: number,
                expires_at_ms: (number % 3 > 0).then_some(number.into()),
                leased: number % 2 == 0,
                more: number < 2,
                ..Record::new(Bytes::new(), kind, vec!["f".into(), Bytes::new()])
            });
        }
        let mut expiring = Record::new("k".into(), ValueType::Hash, vec!["f".into(), "v".into()]);
        expiring.field_expiries.insert("f".into(), 1 << 42);
        records.insert(1, expiring);
        records
            .iter()
            .for_each(|record| write(record, &mut file).unwrap());
        let mut sink = |record| {
            found.push(record);
            Ok(())
        };
        read(&file, &mut sink).unwrap();
        assert_eq!(found, records);
    }

    #[test]
    fn keys_beyond_the_memory_limit_are_still_recognized() {
        let mut seen = Seen {
            memory_keys: 10,
            ..Seen::default()
        };
        let hash = |n: u64| xxh3_128(&n.to_le_bytes());
        for n in 1..=500 {
            assert_eq!(seen.insert(hash(n), n).unwrap(), None);
            assert_eq!(
                seen.insert(hash(n.div_ceil(2)), 999).unwrap(),
                Some(n.div_ceil(2))
            );
        }
        assert_eq!((seen.memory.len(), seen.tables.len()), (10, 4));
    }

    #[test]
    fn chunks_return_from_the_file_in_order() {
        let chunk = |n: u8, more| Record {
            more,
            ..Record::new("k".into(), ValueType::List, vec![Bytes::from(vec![n, 0xff])])
        };
        let (mut spool, mut read) = (Spool::default(), Vec::new());
        for n in 0..5 {
            spool.bytes += usize::from(n % 2 == 1) * SPOOL_BYTES;
            spool.push(chunk(n, true)).unwrap();
        }
        assert_eq!(spool.records.len(), 2);
        let mut sink = |record| {
            read.push(record);
            Ok(())
        };
        spool.replay(&mut sink).unwrap();
        assert_eq!(read, [0, 1, 2, 3, 4].map(|n| chunk(n, n < 4)));
    }
}
