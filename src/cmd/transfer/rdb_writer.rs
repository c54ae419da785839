//! Writes records in Redis's serialization format, as a file or as payloads for `RESTORE`.
//!
//! A value starts with its number of elements, which only its last chunk reveals. Large values therefore wait in a
//! temporary file. Memory holds the consumers and the pending entries of one group of a stream.

use std::fs::File;
use std::io::{self, Seek, Write};

use anyhow::{Context, Result};
use bytes::Bytes;
use crc::{Digest, Table};

use super::file;
use super::library::Library;
use super::record::{FIELD_EXPIRY_MAX_MS, Record, quoted};
use super::stream::Part;
use crate::kv::rdb::{
    CRC, Dialect, Format, GroupWriter, NodeWriter, Stamp, opcode, put_end, put_length, put_scored,
    put_string, seal,
};
use crate::kv::{Score, StreamCounters, ValueType};

const SPOOL_MEMORY_BYTES: usize = 8 << 20;

/// Writes a file that Redis 7.4 loads.
pub(super) struct FileWriter<W> {
    out: Summed<W>,
    database: Option<u32>,
    value: Option<Value>,
    /// What precedes a large value, or all of a small key.
    buffer: Vec<u8>,
}

impl<W: Write> FileWriter<W> {
    pub(super) fn new(out: W) -> Result<FileWriter<W>> {
        let mut out = Summed(out, CRC.digest());
        // Redis does not compare a file's types with its version. With this one, Valkey also loads a file unless a hash
        // field has a TTL.
        out.write_all(Dialect::Redis72.header().as_bytes())?;
        Ok(FileWriter {
            out,
            database: None,
            value: None,
            buffer: Vec::new(),
        })
    }

    pub(super) fn write(&mut self, record: &Record) -> Result<()> {
        let out = &mut self.buffer;
        out.clear();
        if !record.more && self.database.replace(record.database) != Some(record.database) {
            out.push(opcode::DATABASE);
            put_length(out, record.database.into());
        }
        if self.value.is_none() && has_plain_encoding(record) {
            put_plain(out, record, Some(&record.key))?;
            return Ok(self.out.write_all(out)?);
        }
        let mut value = self
            .value
            .take()
            .unwrap_or_else(|| Value::new(record.kind, Dialect::Redis74));
        value.add(record)?;
        if record.more {
            self.value = Some(value);
            return Ok(());
        }
        put_start(out, record, value.format(), Some(&record.key));
        self.out.write_all(out)?;
        Ok(value.write_to(&mut self.out)?)
    }

    pub(super) fn finish(mut self, libraries: &[Library], stamp: Option<Stamp>) -> Result<()> {
        let mut tail = Vec::new();
        for library in libraries {
            tail.push(opcode::LIBRARY);
            put_string(&mut tail, &library.code);
        }
        put_end(&mut tail, stamp);
        self.out.write_all(&tail)?;
        let Summed(mut out, digest) = self.out;
        out.write_all(&digest.finalize().to_le_bytes())?;
        Ok(out.flush()?)
    }
}

/// Whether [`put_plain`] can write this first record of a key.
pub(super) fn has_plain_encoding(record: &Record) -> bool {
    !record.more && record.is_plain() && record.kind != ValueType::Stream
}

/// Appends a whole key that is [plain](Record::is_plain). A file has its name, but the values of `IMPORT KEYS` do not.
pub(super) fn put_plain(out: &mut Vec<u8>, record: &Record, name: Option<&[u8]>) -> Result<()> {
    let format = Format::new(record.kind, Dialect::Redis74, None);
    put_start(out, record, format, name);
    format.put_head(out, record.elements());
    put_items(out, record)
}

fn put_start(out: &mut Vec<u8>, record: &Record, format: Format, name: Option<&[u8]>) {
    if let Some(time) = record.expires_at_ms {
        out.push(opcode::EXPIRY);
        out.extend(i64::try_from(time).unwrap_or(i64::MAX).to_le_bytes());
    }
    out.push(format.type_byte);
    name.inspect(|name| put_string(out, name));
}

/// Omits the expiries of fields.
fn put_items(out: &mut Vec<u8>, record: &Record) -> Result<()> {
    if record.kind != ValueType::SortedSet {
        record.items.iter().for_each(|item| put_string(out, item));
        return Ok(());
    }
    for [member, score] in record.items.as_chunks::<2>().0 {
        let invalid = || format!("{} has the invalid score {}", quoted(&record.key), quoted(score));
        put_scored(out, member, Score::parse(score).with_context(invalid)?);
    }
    Ok(())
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
    /// The number of elements, or of a stream's groups.
    count: u64,
    body: Spool,
    /// A hash's fields in the format with expiries, which replace `body` once a field has one.
    expiring_body: Spool,
    has_expiries: bool,
    nodes: NodeWriter,
    counters: Option<StreamCounters>,
    /// A stream's current group, and those before it.
    group: Option<GroupWriter>,
    groups: Spool,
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
            nodes: NodeWriter::default(),
            counters: None,
            group: None,
            groups: Spool::default(),
        }
    }

    pub(super) fn add(&mut self, record: &Record) -> Result<()> {
        match self.kind {
            ValueType::String | ValueType::List | ValueType::Set | ValueType::SortedSet => {
                put_items(&mut self.body.buffer, record)?;
                self.count += record.elements();
            }
            ValueType::Hash => self.add_fields(record),
            ValueType::Stream => record.parts.iter().for_each(|part| self.add_part(part)),
        }
        [&mut self.body, &mut self.expiring_body, &mut self.groups]
            .into_iter()
            .try_for_each(Spool::spill)
    }

    fn add_fields(&mut self, record: &Record) {
        self.has_expiries |= self.dialect >= Dialect::Redis74 && !record.field_expiries.is_empty();
        let [plain, expiring] = [None, Some(0)].map(|base| Format::new(self.kind, self.dialect, base));
        for [name, value] in record.items.as_chunks::<2>().0 {
            self.count += 1;
            if !self.has_expiries {
                plain.put_field(&mut self.body.buffer, name, value, None);
            }
            if self.has_expiries || record.more {
                let expiry = record
                    .field_expiries
                    .get(name)
                    .map(|time| FIELD_EXPIRY_MAX_MS.min(*time));
                expiring.put_field(&mut self.expiring_body.buffer, name, value, expiry);
            }
        }
    }

    fn add_part(&mut self, part: &Part) {
        match (part, &mut self.group) {
            (Part::Entry(entry), _) => {
                let fields = || entry.fields.iter().map(|(name, value)| (&*name.0, &*value.0));
                self.nodes.push(&mut self.body.buffer, entry.id, fields);
            }
            (Part::Counters(part), _) => {
                self.counters = Some(StreamCounters {
                    last_id: part.last_id,
                    max_deleted_id: part.max_deleted_id.unwrap_or_default(),
                    entries_added: part.entries_added.unwrap_or(self.nodes.entries),
                });
            }
            (Part::Group(part), _) => {
                self.end_group();
                self.group = Some(GroupWriter::new(
                    &part.name.0,
                    part.last_delivered_id,
                    part.entries_read,
                ));
            }
            (Part::Consumer(part), Some(group)) => {
                group.add_consumer(&part.name.0, part.seen_at_ms, part.active_at_ms)
            }
            (Part::Pending(part), Some(group)) => {
                group.add_pending(part.id, &part.consumer.0, part.delivered_at_ms, part.deliveries);
            }
            (Part::Consumer(_) | Part::Pending(_), None) => {}
        }
    }

    fn end_group(&mut self) {
        if let Some(group) = self.group.take() {
            group.finish(&mut self.groups.buffer, self.dialect);
            self.count += 1;
        }
    }

    /// About the size of its payload so far.
    pub(super) fn bytes(&self) -> usize {
        let body = self.body.bytes().max(self.expiring_body.bytes());
        body + self.groups.bytes() + self.group.as_ref().map_or(0, GroupWriter::bytes)
    }

    fn format(&self) -> Format {
        Format::new(self.kind, self.dialect, self.has_expiries.then_some(0))
    }

    fn write_to(mut self, out: &mut impl Write) -> io::Result<()> {
        let (mut head, mut count) = (Vec::new(), self.count);
        if self.kind == ValueType::Stream {
            self.end_group();
            count = self.nodes.finish(&mut self.body.buffer);
            let counters = self
                .counters
                .ok_or_else(|| io::Error::other("a stream has no last ID"))?;
            self.nodes
                .put_counters(&mut self.body.buffer, self.dialect, counters, self.count);
        }
        self.format().put_head(&mut head, count);
        out.write_all(&head)?;
        match self.has_expiries {
            true => self.expiring_body.write_to(out)?,
            false => self.body.write_to(out)?,
        }
        self.groups.write_to(out)
    }

    pub(super) fn into_payload(self) -> Result<Bytes> {
        let (mut payload, version) = (vec![self.format().type_byte], self.dialect as u16);
        self.write_to(&mut payload)?;
        Ok(seal(payload, version))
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
