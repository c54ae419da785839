//! A backup as a source: a file, or the reply to `RAFT BACKUP`.
//!
//! Records leave as the chunks arrive, so memory holds one chunk or one string, the pending entries of one consumer
//! group, and the bounded tables of leases, sessions and scripts.

use std::borrow::Cow;
use std::fs::File;
use std::mem::take;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::chunker::Chunker;
use super::held;
use super::library::Library;
use super::record::Record;
use crate::base::words::counted;
use crate::cmd::file_kind::FileKind;
use crate::cmd::{backup_error, warn};
use crate::kv::rdb::Stamp;
use crate::kv::{Content, Import, Item, Restore, Shard, Store, StreamId};
use crate::storage::fs::FrozenFs;
use crate::storage::{SnapshotReader, open_backup};

/// What a backup holds besides its keys.
#[derive(Debug)]
pub(super) struct Summary {
    pub libraries: Vec<Library>,
    /// Descriptions of what neither a record nor a library can carry.
    pub left_behind: Vec<String>,
    pub shard: Option<Shard>,
    pub stamp: Option<Stamp>,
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
            shard: store.shard(),
            stamp: Stamp::of(store),
            is_importing: store.import().is_some(),
        }
    }

    pub(super) fn report_other_shards(&self) {
        if let Some(Shard { slots, .. }) = self.shard {
            warn(format_args!(
                "these are only the keys of the shard {slots}; repeat this for each other shard"
            ));
        }
    }

    pub(super) fn report_import(&self) {
        if self.is_importing {
            warn(held::UNFINISHED);
        }
    }

    pub(super) fn report_left_behind(&self) {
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
        chunker: None,
        counters: None,
        pending: Vec::new(),
        owners: Vec::new(),
        is_importing: false,
    };
    while let Some(chunk) = next_chunk()? {
        decoder.is_importing |= Import::in_chunk(&chunk).is_some();
        restore.push(chunk)?;
        for content in restore.take_contents() {
            decoder.receive(content)?;
        }
    }
    Ok(Summary::new(&restore.finish()?))
}

/// Turns the contents of a snapshot into records.
struct Decoder<'a> {
    sink: &'a mut dyn FnMut(Record) -> Result<()>,
    /// The current key.
    chunker: Option<Chunker>,
    /// A snapshot has a stream's counters first and its pending entries by consumer. Records have another order, so
    /// these wait for the end of the entries or of the group.
    counters: Option<Item<'static>>,
    pending: Vec<(StreamId, usize, (i64, u64))>,
    /// The group and the consumer at the index that a pending entry has. Entries share them, as names may be long.
    owners: Vec<[Cow<'static, [u8]>; 2]>,
    /// Whether the expiries are [`held`].
    is_importing: bool,
}

impl Decoder<'_> {
    fn receive(&mut self, content: Content) -> Result<()> {
        match content {
            Content::Start {
                database,
                key,
                kind,
                expires_at_ms,
                is_leased,
            } => {
                self.chunker = Some(Chunker::new(Record {
                    database: database.into(),
                    expires_at_ms,
                    leased: is_leased,
                    ..Record::new(key, kind, Vec::new())
                }));
            }
            Content::Element(element) => self.add(|chunker| chunker.add_element([element], None, 0))?,
            Content::Field(name, value, expiry) => {
                self.add(|chunker| chunker.add_element([name, value], expiry, 0))?
            }
            Content::ScoredMember(member, score) => self.add(|chunker| chunker.add_scored(member, score))?,
            Content::Item(item) => self.add_part(*item)?,
            Content::End => {
                self.add_waiting()?;
                let last = self.chunker.take().map(|chunker| chunker.record);
                // All fields of a hash may have expired.
                self.emit(last.filter(|record| !record.is_empty()))?;
            }
        }
        Ok(())
    }

    fn add_part(&mut self, item: Item<'static>) -> Result<()> {
        match item {
            Item::Counters(_) => {
                ensure!(
                    self.counters.replace(item).is_none(),
                    "a stream has two sets of counters"
                );
            }
            Item::Pending(group, consumer, id, delivery) => {
                let owner = [group, consumer];
                if self.owners.last() != Some(&owner) {
                    self.owners.push(owner);
                }
                self.pending.push((id, self.owners.len() - 1, delivery));
            }
            item => {
                if let Item::Group(..) = item {
                    self.add_waiting()?;
                }
                self.add(|chunker| chunker.add(item))?;
            }
        }
        Ok(())
    }

    fn add_waiting(&mut self) -> Result<()> {
        if self.counters.is_none() && self.pending.is_empty() {
            return Ok(());
        }
        self.pending.sort_unstable_by_key(|(id, ..)| *id);
        let owners = take(&mut self.owners);
        let pending = take(&mut self.pending)
            .into_iter()
            .filter_map(|(id, owner, delivery)| {
                let [group, consumer] = owners.get(owner)?;
                Some(Item::Pending(
                    Cow::Borrowed(group),
                    Cow::Borrowed(consumer),
                    id,
                    delivery,
                ))
            });
        self.counters
            .take()
            .into_iter()
            .chain(pending)
            .try_for_each(|item| self.add(|chunker| chunker.add(item)))
    }

    fn add(&mut self, add: impl FnOnce(&mut Chunker) -> Option<Record>) -> Result<()> {
        let full = add(self.chunker.as_mut().context("an element has no key")?);
        self.emit(full)
    }

    fn emit(&mut self, chunk: Option<Record>) -> Result<()> {
        let Some(mut chunk) = chunk else { return Ok(()) };
        if self.is_importing {
            chunk.map_expiries(held::original);
        }
        (self.sink)(chunk)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::read_snapshot;

    #[test]
    fn the_backups_of_all_releases_yield_their_keys() {
        for release in ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5"] {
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
