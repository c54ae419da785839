//! Reads and validates an input file in any of the supported formats.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::jsonl::Parsed;
use super::library::Library;
use super::record::{Record, quoted};
use super::spool::Seen;
use super::tally::Tally;
use super::{foreign, jsonl, rdb_reader, stream};
use crate::base::limits::VALUE_MAX_BYTES;
use crate::base::platform::memory_usage;
use crate::base::text::without_mark;
use crate::cmd::file_kind::FileKind;
use crate::kv::ValueType;

/// Enough for the largest field and value that one write can hold, even if JSON escapes every byte.
const LINE_MAX_BYTES: u64 = 8 * VALUE_MAX_BYTES as u64;
/// A longer line is read twice. An export has such lines only for single large values.
const UNMEASURED_MAX_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Jsonl,
    Etcd,
    Consul,
    Rdb,
}

/// Opens a file so that it can be read twice. Standard input (`-`) and pipes are copied to a temporary file.
pub(in crate::cmd) fn open(path: &Path) -> Result<File> {
    if path == Path::new("-") {
        return spool(io::stdin().lock());
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    ensure!(!metadata.is_dir(), "this is a directory");
    if metadata.is_file() { Ok(file) } else { spool(file) }
}

fn spool(mut input: impl Read) -> Result<File> {
    let mut file = temporary()?;
    io::copy(&mut input, &mut file)
        .with_context(|| format!("cannot copy it to {}", std::env::temp_dir().display()))?;
    Ok(file)
}

/// Creates a private file without a name in `TMPDIR`.
pub(in crate::cmd) fn temporary() -> Result<File> {
    tempfile::tempfile().with_context(|| {
        format!(
            "cannot create a temporary file in {}",
            std::env::temp_dir().display()
        )
    })
}

/// Passes every record to `sink`, from the start of the input. Stops at the first invalid one. Returns the
/// function libraries.
pub(super) fn read(
    mut input: impl Read + Seek,
    format: Option<Format>,
    tally: &mut Tally,
    mut sink: impl FnMut(Record) -> Result<()>,
) -> Result<Vec<Library>> {
    input.rewind()?;
    let mut input = BufReader::with_capacity(64 << 10, input);
    let head = input.fill_buf()?;
    let mark_bytes = head.len() - without_mark(head).len();
    input.consume(mark_bytes);
    ensure!(
        matches!(format, None | Some(Format::Jsonl)) || !input.fill_buf()?.is_empty(),
        "it is empty; check the command that wrote it"
    );
    let records = match format.unwrap_or(detect(input.fill_buf()?)?) {
        Format::Jsonl => return read_lines(input, tally, sink),
        Format::Rdb => return read_rdb(input, tally, sink),
        Format::Etcd => {
            foreign::etcd(input, format.is_some()).context("not valid output of `etcdctl get -w json`")?
        }
        Format::Consul => foreign::consul(input, tally).context(
            "a JSON array must be valid output of `consul kv export`; other records need one object per line",
        )?,
    };
    let mut checker = Checker::new("entry");
    for (record, number) in records.into_iter().zip(1..) {
        checker
            .check(&record, number, tally)
            .with_context(|| format!("entry {number}"))?;
        sink(record)?;
    }
    Ok(Vec::new())
}

fn detect(head: &[u8]) -> Result<Format> {
    match FileKind::of(head) {
        Some(FileKind::Rdb) => return Ok(Format::Rdb),
        None | Some(FileKind::Json) => {}
        Some(kind) => bail!(kind.describe()),
    }
    let first_field = head.split(|byte| *byte == b'"').nth(1);
    let has = |text: &[u8]| memchr::memmem::find(head, text).is_some();
    Ok(match (head.trim_ascii_start(), first_field) {
        (text, _) if !text.starts_with(b"{") && !text.starts_with(b"[") && has(b"\0") => {
            bail!("this binary file is neither a raftline backup, an RDB file nor UTF-8 text")
        }
        ([b'[', ..], Some(_)) if !has(b"\"flags\"") => bail!(
            "this JSON array has no \"flags\", so it is not from `consul kv export`; raftline's own format has \
             one object per line, as `jq -c '.[]'` writes"
        ),
        ([b'[', ..], _) => Format::Consul,
        ([b'{', ..], Some(b"header" | b"kvs" | b"count")) => Format::Etcd,
        _ => Format::Jsonl,
    })
}

fn read_rdb(
    mut input: impl BufRead,
    tally: &mut Tally,
    mut sink: impl FnMut(Record) -> Result<()>,
) -> Result<Vec<Library>> {
    /// `redis-cli --rdb -` leaves the mark that ends a diskless transfer.
    const MARK_BYTES: usize = 40;
    let mut seen = Seen::default();
    let contents = rdb_reader::read(&mut input, tally, |record| {
        ensure!(
            record.more || seen.insert(key_hash(&record), 1)?.is_none(),
            "the key {} occurs twice in database {}",
            quoted(&record.key),
            record.database
        );
        sink(record)
    })?;
    let mut rest = Vec::new();
    input.take(MARK_BYTES as u64 + 1).read_to_end(&mut rest)?;
    ensure!(
        !rest.starts_with(b"*"),
        "commands follow the RDB part, so {}",
        FileKind::Resp.describe()
    );
    let is_mark = rest.len() == MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
    ensure!(
        rest.is_empty() || is_mark,
        "other data follows the end of the RDB file; import one file at a time"
    );
    Ok(contents.libraries)
}

/// Reads the next line, which is empty at the end of the input. A long line is measured first, so that one that is
/// rejected takes no memory.
fn read_line(input: &mut (impl BufRead + Seek), number: u64) -> Result<Vec<u8>> {
    let mut buffer = Vec::new();
    let start = input
        .by_ref()
        .take(UNMEASURED_MAX_BYTES)
        .read_until(b'\n', &mut buffer)? as u64;
    if start < UNMEASURED_MAX_BYTES || buffer.ends_with(b"\n") {
        return Ok(buffer);
    }
    let rest = input.by_ref().take(LINE_MAX_BYTES).skip_until(b'\n')?;
    let length = start + rest as u64;
    ensure!(
        length <= LINE_MAX_BYTES,
        "line {number} is longer than {LINE_MAX_BYTES} bytes"
    );
    // The line and its parsed values are in memory together.
    ensure!(
        memory_usage().is_none_or(|memory| 2 * length <= memory.free + buffer.capacity() as u64),
        "line {number} has {length} bytes, and needs twice as much free memory"
    );
    input.seek_relative(-i64::try_from(rest)?)?;
    buffer.reserve_exact(rest);
    input.take(rest as u64).read_until(b'\n', &mut buffer)?;
    Ok(buffer)
}

fn read_lines(
    mut input: impl BufRead + Seek,
    tally: &mut Tally,
    mut sink: impl FnMut(Record) -> Result<()>,
) -> Result<Vec<Library>> {
    let mut checker = Checker::new("line");
    for number in 1.. {
        let whole = Bytes::from(read_line(&mut input, number)?);
        if whole.is_empty() {
            break;
        }
        let line = whole.slice_ref(without_mark(&whole).trim_ascii_end());
        ensure!(
            memchr::memchr(b'\r', &line).is_none(),
            "line {number} ends with CR; use LF or CR LF"
        );
        if !line.is_empty() {
            let location = || format!("line {number}");
            match jsonl::parse(&line).with_context(location)? {
                Parsed::Record(record) => {
                    checker.check(&record, number, tally).with_context(location)?;
                    sink(record)?;
                }
                Parsed::Library(library) => checker.add_library(library).with_context(location)?,
            }
        }
    }
    match checker.unfinished {
        Some((key, ..)) => bail!(
            "the input is truncated: the last line of {} has \"more\"",
            quoted(&key)
        ),
        None => Ok(checker.libraries.into_values().collect()),
    }
}

fn key_hash(record: &Record) -> u128 {
    xxh3_128_with_seed(&record.key, record.database.into())
}

/// Checks that records fit the limits, that keys are unique in their database, and that the chunks of a collection
/// belong together.
struct Checker {
    unit: &'static str,
    seen: Seen,
    unfinished: Option<(Bytes, u32, ValueType, Option<u64>, bool)>,
    stream: stream::Checker,
    libraries: BTreeMap<Bytes, Library>,
}

impl Checker {
    fn new(unit: &'static str) -> Checker {
        Checker {
            unit,
            seen: Seen::default(),
            unfinished: None,
            stream: stream::Checker::default(),
            libraries: BTreeMap::new(),
        }
    }

    fn add_library(&mut self, library: Library) -> Result<()> {
        match self.libraries.insert(library.name.clone(), library) {
            Some(first) => bail!("the library {} occurs twice", quoted(&first.name)),
            None => Ok(()),
        }
    }

    fn check(&mut self, record: &Record, position: u64, tally: &mut Tally) -> Result<()> {
        let fits = record.check_limits();
        tally.require(&record.key, "key or value outside the size limits", fits)?;
        let identity = || {
            let key = record.key.clone();
            (
                key,
                record.database,
                record.kind,
                record.expires_at_ms,
                record.leased,
            )
        };
        if let Some(expected) = &self.unfinished {
            ensure!(
                *expected == identity(),
                "expected more of {}, with the same database, type and expiry",
                quoted(&expected.0)
            );
        } else if let Some(first) = self.seen.insert(key_hash(record), position)? {
            bail!("the key {} is also in {} {first}", quoted(&record.key), self.unit);
        }
        record.parts.iter().try_for_each(|part| self.stream.check(part))?;
        if !record.more {
            self.stream = stream::Checker::default();
        }
        self.unfinished = record.more.then(identity);
        Ok(())
    }
}
