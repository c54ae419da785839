//! Reads an RDB file, from a disk or a replication link, as records.

use std::collections::BTreeMap;
use std::io::{BufRead, ErrorKind};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;

use super::chunker::{Chunker, time};
use super::library::Library;
use super::record::{Record, quoted};
use super::stream::{self, NUMBER_MAX, Part};
use super::tally::Tally;
use crate::kv::rdb::{FileEvent, read_file};
use crate::kv::{Code, Error, Item, ValueType};
use crate::script::library_name;

/// Redis writes about ten properties, and one more for each cached script in a replica's file.
const PROPERTIES_MAX: usize = 64;

const AOF_BASE: &str =
    "this is only the base of an append-only file, and lacks the writes since its last rewrite";

/// What a file has besides keys.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub libraries: Vec<Library>,
    /// Properties such as `redis-ver` and `repl-stream-db`.
    pub aux: BTreeMap<Bytes, Bytes>,
}

/// Consumes exactly one file. `sink` gets all keys and fields, also expired ones, before the checksum is verified.
pub(super) fn read(
    mut input: impl BufRead,
    tally: &mut Tally,
    mut sink: impl FnMut(Record) -> Result<()>,
) -> Result<Contents> {
    // These carry the errors of the input and the sink past the parser, which has its own type.
    let (mut input_error, mut sink_error, mut offset) = (None, None, 0);
    let stop = || Error::new(Code::Err, "stopped");
    let mut assembler = Assembler {
        chunker: Chunker::new(Record::new(Bytes::new(), ValueType::List, Vec::new())),
        is_in_key: false,
        database: 0,
        stream: stream::Checker::default(),
        contents: Contents::default(),
        tally,
        sink: &mut sink,
    };
    let result = read_file(
        &mut |buffer| match input.read_exact(buffer) {
            Ok(()) => {
                offset += buffer.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                Err(Error::new(Code::Err, "the file is truncated"))
            }
            Err(error) => {
                input_error = Some(anyhow::Error::from(error));
                Err(stop())
            }
        },
        &mut |event| {
            sink_error = assembler.receive(event).err();
            sink_error.as_ref().map_or(Ok(()), |_| Err(stop()))
        },
    );
    match (input_error.or(sink_error), result) {
        (Some(error), _) => Err(error),
        (None, Ok(())) => Ok(assembler.contents),
        (None, Err(error)) => {
            let key = match assembler.is_in_key {
                true => format!(", in the key {}", quoted(&assembler.chunker.record.key)),
                false => String::new(),
            };
            let reason = error.text.trim_start_matches("Bad data format: ");
            Err(anyhow!(
                "cannot read the RDB file at byte {offset}{key}: {reason}"
            ))
        }
    }
}

/// Collects the items of a key into chunks.
struct Assembler<'a> {
    chunker: Chunker,
    is_in_key: bool,
    database: u32,
    stream: stream::Checker,
    contents: Contents,
    tally: &'a mut Tally,
    sink: &'a mut dyn FnMut(Record) -> Result<()>,
}

impl Assembler<'_> {
    fn receive(&mut self, event: FileEvent<'_>) -> Result<()> {
        let contents = &mut self.contents;
        match event {
            FileEvent::Property(name, value) => {
                if matches!(name, b"aof-base" | b"aof-preamble") && value == b"1" {
                    self.tally.note(AOF_BASE.into());
                }
                if contents.aux.len() < PROPERTIES_MAX {
                    contents.aux.insert(copy(name), copy(value));
                }
            }
            FileEvent::Library(code) => match library_name(code) {
                Ok(name) => contents.libraries.push(Library {
                    name,
                    code: copy(code),
                }),
                Err(error) => {
                    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    let (line, reason) = (quoted(line), error.text);
                    self.tally
                        .note(format!("skipped the function library {line} ({reason})"));
                    self.tally.mark_incomplete();
                }
            },
            FileEvent::ModuleData(name) => self.tally.note(format!("skipped the data of the module {name}")),
            FileEvent::Database(number) => {
                self.database = number.try_into().context("invalid database number")?
            }
            FileEvent::Key(key, expiry) => {
                self.chunker = Chunker::new(Record {
                    database: self.database,
                    expires_at_ms: expiry.map(time),
                    // An empty collection has no item to give its type.
                    ..Record::new(copy(key), ValueType::List, Vec::new())
                });
                (self.is_in_key, self.stream) = (true, stream::Checker::default());
            }
            FileEvent::Item(item) => self.add(item)?,
            FileEvent::End(attached) => {
                for what in attached {
                    self.tally
                        .flag(&self.chunker.record.key, &format!("{what} is not imported"));
                }
                self.is_in_key = false;
                let last = self.chunker.record.take_chunk();
                (self.sink)(Record { more: false, ..last })?;
            }
            FileEvent::Skipped(reason) => {
                self.is_in_key = false;
                self.tally.skip(&self.chunker.record.key, reason);
            }
        }
        Ok(())
    }

    fn add(&mut self, item: Item<'_>) -> Result<()> {
        let record = &mut self.chunker.record;
        record.kind = item.kind();
        let full = match item {
            Item::Producers => {
                self.tally.flag(&record.key, stream::NO_PRODUCERS);
                None
            }
            // The parser has checked the pending entries, which a file orders by consumer.
            Item::Pending(group, consumer, id, (time, count)) => {
                self.chunker
                    .add(Item::Pending(group, consumer, id, (time, count.min(NUMBER_MAX))))
            }
            _ if record.kind == ValueType::Stream => {
                let Some(part) = Part::new(item) else {
                    return Ok(());
                };
                let context = || format!("the stream {} is invalid", quoted(&record.key));
                self.stream.check(&part).with_context(context)?;
                self.chunker.add_part(part)
            }
            _ => self.chunker.add(item),
        };
        full.map_or(Ok(()), &mut self.sink)
    }
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
