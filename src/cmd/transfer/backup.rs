//! A backup as a source: a file, or the reply to `RAFT BACKUP`.
//!
//! Records leave as the chunks arrive, so memory holds one chunk or one string, the pending entries of one consumer
//! group, and the bounded tables of leases, sessions and scripts.

use std::fs::File;
use std::mem::take;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use bytes::Bytes;

use super::held;
use super::jsonl::Binary;
use super::library::Library;
use super::record::{CHUNK_BYTES, Record, weight};
use super::stream::{Consumer, Counters, Entry, Group, Part, Pending};
use crate::base::words::counted;
use crate::cmd::file_kind::FileKind;
use crate::cmd::{backup_error, warn};
use crate::kv::{Content, Import, Restore, Store, StreamItem};
use crate::storage::fs::FrozenFs;
use crate::storage::{SnapshotReader, open_backup};

/// What a backup holds besides its keys.
#[derive(Debug)]
pub(super) struct Summary {
    pub libraries: Vec<Library>,
    /// Descriptions of what neither a record nor a library can carry.
    pub left_behind: Vec<String>,
    is_importing: bool,
}

impl Summary {
    fn new(store: &Store) -> Summary {
        let counts = [
            ("lease", store.leases_len()),
            ("session", store.sessions_len()),
            ("ONCE token", store.tokens_len()),
            ("unconfirmed pop", store.revocable_pops()),
            ("cached script", store.script_counts().scripts),
            ("user", store.users().iter().count()),
        ];
        let tables = counts.into_iter().filter(|(_, count)| *count > 0);
        let tables = tables.map(|(name, count)| counted(count, name));
        let settings = store.changed_settings().map(|name| format!("the setting {name}"));
        let libraries = store.libraries().map(|library| Library {
            name: library.name.clone(),
            code: library.code.clone(),
        });
        Summary {
            libraries: libraries.collect(),
            left_behind: tables.chain(settings).collect(),
            is_importing: store.import().is_some(),
        }
    }

    pub(super) fn report_left_behind(&self) {
        if self.is_importing {
            warn(held::UNFINISHED);
        }
        if !self.left_behind.is_empty() {
            warn(format_args!("not copied: {}", self.left_behind.join(", ")));
        }
    }
}

/// Opens a file again as a backup, if it starts like one. A pipe has been copied to a file without a name.
pub(super) fn open(file: &File, path: &Path) -> Result<Option<SnapshotReader<FrozenFs>>> {
    let mut magic = [0; 8];
    if file.read_exact_at(&mut magic, 0).is_err() || FileKind::of(&magic) != Some(FileKind::Backup) {
        return Ok(None);
    }
    let unnamed = format!("/dev/fd/{}", file.as_raw_fd());
    let has_name = path != Path::new("-") && path.is_file();
    let reader = open_backup(if has_name { path } else { Path::new(&unnamed) });
    reader.map(Some).map_err(|error| backup_error(error.into()))
}

/// Passes every key to `sink`, from the start of the file. Only the end proves that the file is complete.
pub(super) fn read_file(
    reader: &mut SnapshotReader<FrozenFs>,
    sink: &mut dyn FnMut(Record) -> Result<()>,
) -> Result<Summary> {
    reader.rewind().map_err(|error| backup_error(error.into()))?;
    read(
        || reader.next_chunk().map_err(|error| backup_error(error.into())),
        sink,
    )
}

/// Passes every key in the chunks of a backup to `sink`.
pub(super) fn read(
    mut next_chunk: impl FnMut() -> Result<Option<Bytes>>,
    sink: &mut dyn FnMut(Record) -> Result<()>,
) -> Result<Summary> {
    let mut restore = Restore::listing();
    let mut decoder = Decoder {
        sink,
        record: None,
        bytes: 0,
        stream: StreamOrder::default(),
        is_importing: false,
    };
    while let Some(chunk) = next_chunk()? {
        decoder.is_importing |= Import::in_chunk(&chunk).is_some();
        restore.push(chunk)?;
        for content in restore.take_contents() {
            decoder.add(content)?;
        }
    }
    Ok(Summary::new(&restore.finish()?))
}

/// Turns the contents of a snapshot into records.
struct Decoder<'a> {
    sink: &'a mut dyn FnMut(Record) -> Result<()>,
    /// The chunk of the current key that is being filled, and its weight.
    record: Option<Record>,
    bytes: usize,
    stream: StreamOrder,
    /// Whether the expiries are [`held`].
    is_importing: bool,
}

/// A snapshot has a stream's counters first and its pending entries by consumer. Records have another order.
#[derive(Default)]
struct StreamOrder {
    counters: Option<Counters>,
    group: Bytes,
    consumer: Bytes,
    pending: Vec<Pending>,
}

impl Decoder<'_> {
    fn add(&mut self, content: Content) -> Result<()> {
        let release = if self.is_importing {
            held::original
        } else {
            std::convert::identity
        };
        match content {
            Content::Start {
                database,
                key,
                kind,
                expires_at_ms,
                is_leased,
            } => {
                self.bytes = 0;
                self.record = Some(Record {
                    database: database.into(),
                    expires_at_ms: expires_at_ms.map(release),
                    leased: is_leased,
                    ..Record::new(key, kind, Vec::new())
                });
            }
            Content::Item(item) => self
                .reserve(weight(std::slice::from_ref(&item)))?
                .items
                .push(item),
            Content::Pair(name, value, expiry) => {
                let pair = [name.clone(), value];
                let record = self.reserve(weight(&pair))?;
                record.items.extend(pair);
                record
                    .field_expiries
                    .extend(expiry.map(|time| (name, release(time))));
            }
            Content::Stream(item) => self.add_stream_item(item)?,
            Content::End => {
                self.release_parts()?;
                // All fields of a hash may have expired.
                if let Some(record) = self.record.take().filter(|record| !record.is_empty()) {
                    (self.sink)(record)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the record for an element of this weight, after passing on a full one.
    fn reserve(&mut self, bytes: usize) -> Result<&mut Record> {
        let record = self.record.as_mut().context("an element has no key")?;
        if self.bytes > 0 && self.bytes + bytes > CHUNK_BYTES {
            (self.sink)(record.take_chunk())?;
            self.bytes = 0;
        }
        self.bytes += bytes;
        Ok(record)
    }

    fn add_part(&mut self, part: Part) -> Result<()> {
        self.reserve(part.weight())?.parts.push(part);
        Ok(())
    }

    /// Adds the parts that were held back until the end of the entries or of a group.
    fn release_parts(&mut self) -> Result<()> {
        let mut pending = take(&mut self.stream.pending);
        pending.sort_unstable_by_key(|entry| entry.id);
        let counters = self.stream.counters.take().map(Part::Counters);
        let mut parts = counters.into_iter().chain(pending.into_iter().map(Part::Pending));
        parts.try_for_each(|part| self.add_part(part))
    }

    fn add_stream_item(&mut self, item: StreamItem) -> Result<()> {
        match item {
            StreamItem::Counters(last_id, max_deleted_id, entries_added) => {
                let counters = Counters {
                    last_id: last_id.into(),
                    entries_added: Some(entries_added),
                    max_deleted_id: Some(max_deleted_id.into()),
                };
                if self.stream.counters.replace(counters).is_some() {
                    bail!("a stream has two sets of counters");
                }
            }
            StreamItem::Entry(entry, fields) => {
                let fields = fields
                    .into_iter()
                    .map(|(name, value)| (Binary(name), Binary(value)));
                self.add_part(Part::Entry(Entry {
                    id: entry.into(),
                    fields: fields.collect(),
                }))?;
            }
            StreamItem::Group(name, last_id, entries_read) => {
                self.release_parts()?;
                self.stream.group = name.clone();
                self.add_part(Part::Group(Group {
                    name: Binary(name),
                    last_delivered_id: last_id.into(),
                    entries_read,
                }))?;
            }
            StreamItem::Consumer(name, seen_at_ms, active_at_ms) => {
                self.stream.consumer = name.clone();
                self.add_part(Part::Consumer(Consumer {
                    group: Binary(self.stream.group.clone()),
                    name: Binary(name),
                    seen_at_ms,
                    active_at_ms,
                }))?;
            }
            StreamItem::Delivery(entry, delivered_at_ms, deliveries) => self.stream.pending.push(Pending {
                group: Binary(self.stream.group.clone()),
                id: entry.into(),
                consumer: Binary(self.stream.consumer.clone()),
                delivered_at_ms,
                deliveries,
            }),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::read_snapshot;

    #[test]
    fn the_backups_of_all_releases_yield_their_keys() {
        for release in ["0.1.0", "0.1.1", "0.1.2"] {
            let path = format!("{}/tests/releases/{release}/backup", env!("CARGO_MANIFEST_DIR"));
            let open = || open_backup(Path::new(&path)).unwrap();
            let (store, mut keys) = (read_snapshot(open()).unwrap(), BTreeSet::new());
            let mut sink = |record: Record| {
                assert!(!record.is_empty() && (record.more || keys.insert((record.database, record.key))));
                Ok(())
            };
            read_file(&mut open(), &mut sink).unwrap();
            assert_eq!(keys.len(), store.len());
        }
    }
}
