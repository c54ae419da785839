//! Writes records in Redis's serialization format, as a file or as payloads for `RESTORE`.
//!
//! A value starts with its number of elements, which only its last chunk reveals. Large values therefore wait in a
//! temporary file. Memory holds the consumers and the pending entries of one group of a stream.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::mem::take;

use anyhow::{Context, Result};
use bytes::Bytes;
use crc::{Digest, Table};

use super::file;
use super::library::Library;
use super::record::{FIELD_EXPIRY_MAX_MS, Record, quoted};
use super::stream::{Counters, Part};
use crate::kv::rdb::{CRC, NodeWriter, encoding, opcode, put_id, put_length, put_string, raw_id, seal};
use crate::kv::{Score, StreamId, ValueType};

const SPOOL_MEMORY_BYTES: usize = 8 << 20;

/// Redis does not compare a file's types with its version. With that of Redis 7.2, Valkey also loads a file unless a
/// hash field has a TTL.
const HEADER: &[u8] = b"REDIS0011";

/// The formats that a server reads, by the release that introduced them. The number is the RDB version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dialect {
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

/// Writes a file that Redis 7.4 loads.
pub(super) struct FileWriter<W> {
    out: Summed<W>,
    database: Option<u32>,
    value: Option<Value>,
}

impl<W: Write> FileWriter<W> {
    pub(super) fn new(out: W) -> Result<FileWriter<W>> {
        let mut out = Summed(out, CRC.digest());
        out.write_all(HEADER)?;
        Ok(FileWriter {
            out,
            database: None,
            value: None,
        })
    }

    pub(super) fn write(&mut self, record: &Record) -> Result<()> {
        let mut value = self
            .value
            .take()
            .unwrap_or_else(|| Value::new(record.kind, Dialect::Redis74));
        value.add(record)?;
        if record.more {
            self.value = Some(value);
            return Ok(());
        }
        let mut head = Vec::new();
        if self.database.replace(record.database) != Some(record.database) {
            head.push(opcode::DATABASE);
            put_length(&mut head, record.database.into());
        }
        if let Some(time) = record.expires_at_ms {
            head.push(opcode::EXPIRY);
            head.extend(i64::try_from(time).unwrap_or(i64::MAX).to_le_bytes());
        }
        head.push(value.type_byte());
        put_string(&mut head, &record.key);
        self.out.write_all(&head)?;
        Ok(value.write_to(&mut self.out)?)
    }

    pub(super) fn finish(mut self, libraries: &[Library]) -> Result<()> {
        let mut tail = Vec::new();
        for library in libraries {
            tail.push(opcode::LIBRARY);
            put_string(&mut tail, &library.code);
        }
        tail.push(opcode::END);
        self.out.write_all(&tail)?;
        let Summed(mut out, digest) = self.out;
        out.write_all(&digest.finalize().to_le_bytes())?;
        Ok(out.flush()?)
    }
}

/// Computes the checksum of what it writes.
struct Summed<W>(W, Digest<'static, u64, Table<16>>);

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(bytes)?;
        self.1.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// The value of one key, encoded from its chunks.
pub(super) struct Value {
    kind: ValueType,
    dialect: Dialect,
    /// The number of elements, or of a stream's nodes.
    count: u64,
    body: Spool,
    /// A hash's fields in the format with expiries, which replace `body` once a field has one.
    expiring_body: Spool,
    has_expiries: bool,
    stream: Stream,
}

impl Value {
    pub(super) fn new(kind: ValueType, dialect: Dialect) -> Value {
        Value {
            kind,
            dialect,
            count: 0,
            body: Spool::default(),
            expiring_body: Spool::default(),
            has_expiries: false,
            stream: Stream::default(),
        }
    }

    pub(super) fn add(&mut self, record: &Record) -> Result<()> {
        let out = &mut self.body.buffer;
        match self.kind {
            ValueType::String | ValueType::List | ValueType::Set => {
                record.items.iter().for_each(|item| put_string(out, item));
                self.count += record.items.len() as u64;
            }
            ValueType::SortedSet => {
                for [member, score] in record.items.as_chunks::<2>().0 {
                    let invalid =
                        || format!("{} has the invalid score {}", quoted(&record.key), quoted(score));
                    put_string(out, member);
                    out.extend(Score::parse(score).with_context(invalid)?.get().to_le_bytes());
                    self.count += 1;
                }
            }
            ValueType::Hash => self.add_fields(record),
            ValueType::Stream => record.parts.iter().for_each(|part| self.add_part(part)),
        }
        [&mut self.body, &mut self.expiring_body, &mut self.stream.groups]
            .into_iter()
            .try_for_each(Spool::spill)
    }

    fn add_fields(&mut self, record: &Record) {
        self.has_expiries |= self.dialect >= Dialect::Redis74 && !record.field_expiries.is_empty();
        for [name, value] in record.items.as_chunks::<2>().0 {
            self.count += 1;
            if !self.has_expiries {
                put_string(&mut self.body.buffer, name);
                put_string(&mut self.body.buffer, value);
            }
            if self.has_expiries || record.more {
                let (out, expiry) = (&mut self.expiring_body.buffer, record.field_expiries.get(name));
                let expiry = expiry.map(|time| FIELD_EXPIRY_MAX_MS.min(*time));
                if self.dialect != Dialect::Valkey9 {
                    put_length(out, expiry.map_or(0, |time| time + 1));
                }
                put_string(out, name);
                put_string(out, value);
                if self.dialect == Dialect::Valkey9 {
                    out.extend(expiry.map_or(-1, u64::cast_signed).to_le_bytes());
                }
            }
        }
    }

    fn add_part(&mut self, part: &Part) {
        let stream = &mut self.stream;
        match part {
            Part::Entry(entry) => {
                let fields = || entry.fields.iter().map(|(name, value)| (&*name.0, &*value.0));
                let node = stream.node.get_or_insert_with(NodeWriter::default);
                node.push(entry.id, fields);
                let is_full = node.is_full();
                stream.first_id.get_or_insert(entry.id);
                stream.len += 1;
                if is_full {
                    self.end_node();
                }
            }
            Part::Counters(counters) => stream.counters = Some(counters.clone()),
            Part::Group(group) => {
                stream.end_group(self.dialect);
                let out = &mut stream.groups.buffer;
                put_string(out, &group.name.0);
                put_id(out, group.last_delivered_id);
                if self.dialect >= Dialect::Redis70 {
                    put_length(out, group.entries_read.unwrap_or(u64::MAX));
                }
                stream.group_count += 1;
            }
            Part::Consumer(part) => {
                let consumer = stream.consumers.entry(part.name.0.clone()).or_default();
                (consumer.seen_at_ms, consumer.active_at_ms) = (part.seen_at_ms, part.active_at_ms);
            }
            Part::Pending(pending) => {
                stream.pending.extend(raw_id(pending.id));
                stream.pending.extend(pending.delivered_at_ms.to_le_bytes());
                put_length(&mut stream.pending, pending.deliveries);
                let consumer = stream.consumers.entry(pending.consumer.0.clone()).or_default();
                consumer.pending.push(pending.id);
            }
        }
    }

    fn end_node(&mut self) {
        if let Some(node) = self.stream.node.take() {
            node.finish(&mut self.body.buffer);
            self.count += 1;
        }
    }

    /// About the size of its payload so far.
    pub(super) fn bytes(&self) -> usize {
        let body = self.body.bytes().max(self.expiring_body.bytes());
        body + self.stream.groups.bytes() + 2 * self.stream.pending.len()
    }

    fn type_byte(&self) -> u8 {
        match (self.kind, self.dialect) {
            (ValueType::String, _) => encoding::STRING,
            (ValueType::List, _) => encoding::LIST,
            (ValueType::Set, _) => encoding::SET,
            (ValueType::SortedSet, _) => encoding::ZSET,
            (ValueType::Hash, _) if !self.has_expiries => encoding::HASH,
            (ValueType::Hash, Dialect::Valkey9) => encoding::VALKEY_HASH_EXPIRIES,
            (ValueType::Hash, _) => encoding::HASH_EXPIRIES,
            (ValueType::Stream, Dialect::Redis5) => encoding::STREAM,
            (ValueType::Stream, Dialect::Redis70) => encoding::STREAM_2,
            (ValueType::Stream, _) => encoding::STREAM_3,
        }
    }

    fn write_to(mut self, out: &mut impl Write) -> io::Result<()> {
        self.end_node();
        let mut head = Vec::new();
        if self.type_byte() == encoding::HASH_EXPIRIES {
            // The time to which the expiries are relative.
            head.extend(0_u64.to_le_bytes());
        }
        if self.kind != ValueType::String {
            put_length(&mut head, self.count);
        }
        out.write_all(&head)?;
        match self.has_expiries {
            true => self.expiring_body.write_to(out)?,
            false => self.body.write_to(out)?,
        }
        match self.kind {
            ValueType::Stream => self.stream.write_to(self.dialect, out),
            _ => Ok(()),
        }
    }

    pub(super) fn into_payload(self) -> Result<Bytes> {
        let (mut payload, version) = (vec![self.type_byte()], self.dialect as u16);
        self.write_to(&mut payload)?;
        Ok(seal(payload, version))
    }
}

/// What follows the nodes of a stream.
#[derive(Default)]
struct Stream {
    node: Option<NodeWriter>,
    len: u64,
    first_id: Option<StreamId>,
    counters: Option<Counters>,
    group_count: u64,
    groups: Spool,
    /// These two belong to the last group.
    pending: Vec<u8>,
    consumers: BTreeMap<Bytes, Consumer>,
}

#[derive(Default)]
struct Consumer {
    seen_at_ms: u64,
    active_at_ms: Option<u64>,
    pending: Vec<StreamId>,
}

impl Stream {
    fn end_group(&mut self, dialect: Dialect) {
        if self.group_count == 0 {
            return;
        }
        let (out, consumers) = (&mut self.groups.buffer, take(&mut self.consumers));
        put_length(
            out,
            consumers
                .values()
                .map(|consumer| consumer.pending.len() as u64)
                .sum(),
        );
        out.append(&mut self.pending);
        put_length(out, consumers.len() as u64);
        for (name, consumer) in consumers {
            put_string(out, &name);
            out.extend(consumer.seen_at_ms.to_le_bytes());
            if dialect >= Dialect::Redis72 {
                out.extend(consumer.active_at_ms.map_or(-1, u64::cast_signed).to_le_bytes());
            }
            put_length(out, consumer.pending.len() as u64);
            out.extend(consumer.pending.into_iter().flat_map(|id| raw_id(id)));
        }
    }

    fn write_to(mut self, dialect: Dialect, out: &mut impl Write) -> io::Result<()> {
        self.end_group(dialect);
        let counters = self
            .counters
            .ok_or_else(|| io::Error::other("a stream has no last ID"))?;
        let mut head = Vec::new();
        put_length(&mut head, self.len);
        put_id(&mut head, counters.last_id);
        if dialect >= Dialect::Redis70 {
            put_id(&mut head, self.first_id.unwrap_or_default());
            put_id(&mut head, counters.max_deleted_id.unwrap_or_default());
            put_length(&mut head, counters.entries_added.unwrap_or(self.len));
        }
        put_length(&mut head, self.group_count);
        out.write_all(&head)?;
        self.groups.write_to(out)
    }
}

/// Bytes, of which all but the latest are in a temporary file.
#[derive(Default)]
struct Spool {
    file: Option<File>,
    file_bytes: usize,
    buffer: Vec<u8>,
}

impl Spool {
    fn bytes(&self) -> usize {
        self.file_bytes + self.buffer.len()
    }

    fn spill(&mut self) -> Result<()> {
        if self.buffer.len() > SPOOL_MEMORY_BYTES {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(file::temporary()?),
            };
            file.write_all(&self.buffer)
                .context("cannot write a large key to a temporary file; see TMPDIR")?;
            self.file_bytes += self.buffer.len();
            self.buffer.clear();
        }
        Ok(())
    }

    fn write_to(self, out: &mut impl Write) -> io::Result<()> {
        if let Some(mut file) = self.file {
            file.rewind()?;
            io::copy(&mut file, out)?;
        }
        out.write_all(&self.buffer)
    }
}
