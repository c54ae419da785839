//! Records which of Redis's files the node last read or wrote, and so decides which copy of the data is current.
//!
//! A file is known by a hash of its content, because copying a volume changes times and inodes. The data in it is known
//! by [`Store::data_digest`]. The node's own state can be compared with that at any time, so no write updates the
//! record, and it stays true while a release that does not know it uses the directory.
//!
//! Unpacking an archive over a newer volume restores the old record, but leaves newer snapshots and segments in place.
//! An empty *generation file* therefore gets a new name with each record. A directory that has two is such a mixture.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::manifest::append_only_files;
use crate::base::platform::purge;
use crate::config::Persistence;
use crate::kv::{ExpireDue, LogEntry, Store};
use crate::node::read_snapshot;
use crate::raft::{Entry, Payload};
use crate::storage::fs::{Fs, RealFs, durable_rename};
use crate::storage::{has_snapshot_beyond_log, open_frozen};

const NAME: &str = "redis-record";
const GENERATION_PREFIX: &str = "redis-generation-";

/// The hash of files that cannot be read. Whatever needs their content reports the reason.
const UNREADABLE: u64 = 0;

/// One content of the dump, or of all append-only files in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    /// `None` if there is no such file.
    pub hash: Option<u64>,
    /// The digest of the data in it, unless the node has neither read nor written it.
    pub digest: Option<u64>,
    /// Whether it describes the data directory's own files. Those that the node later finds elsewhere may be older.
    #[serde(default)]
    pub is_inside: bool,
}

/// Each list has one version, or none if the files are unknown. A save adds the new one before it replaces the files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub dump: Vec<Version>,
    pub append_only: Vec<Version>,
    /// The hashes of the files that were beside the data directory before it had a record. Release 0.1.4 ignored those,
    /// so their return can be a restore, or a deployment that copies them at each start.
    superseded: Vec<u64>,
    /// Whether no node has served since the files were read or written.
    pub is_final: bool,
    /// Whether a save has dealt with the user's own files.
    pub has_kept_originals: bool,
    /// Whether the user's files were in Valkey's own format.
    pub is_valkey: bool,
}

impl Record {
    fn read(data_dir: &Path) -> Result<Option<Record>> {
        let path = data_dir.join(NAME);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => text.and_then(|text| Ok(Some(serde_json::from_slice(&text)?))),
        }
        .with_context(|| {
            format!(
                "cannot read {}; without it, the node ignores Redis's files",
                path.display()
            )
        })
    }

    /// The record with which a node starts. It reads Redis's files only if there is none, or a save was interrupted.
    pub(super) fn resume(persistence: &Persistence, data_dir: &Path) -> Result<Record> {
        let mut record = Record::read_or_derive(persistence, data_dir)?;
        for version in record.dump.iter_mut().chain(&mut record.append_only) {
            version.is_inside |= persistence.dir == data_dir;
        }
        Ok(record)
    }

    fn read_or_derive(persistence: &Persistence, data_dir: &Path) -> Result<Record> {
        let Some(mut record) = Record::read(data_dir)? else {
            let found = Found::read(persistence);
            let is_final = found.source().is_none();
            let hashes = [found.dump, found.append_only, found.ignored]
                .into_iter()
                .flatten();
            return Ok(Record {
                is_final,
                superseded: hashes.collect(),
                ..found.to_record()
            });
        };
        let dump = (&mut record.dump, Ok(dump_file(persistence)));
        for (versions, files) in [dump, (&mut record.append_only, append_only_files(persistence))] {
            if versions.len() > 1 || files.as_ref().is_ok_and(Vec::is_empty) {
                let hash = hash(&files);
                let known = versions.iter().rfind(|version| version.hash == hash).copied();
                record.is_final &= known.is_some();
                *versions = Vec::from_iter(known.or(hash.is_none().then(|| unread(None))));
            }
        }
        Ok(record)
    }

    pub(super) fn write(&self, data_dir: &Path) -> Result<()> {
        let path = data_dir.join(NAME);
        let write = || {
            let next = data_dir.join(format!("{GENERATION_PREFIX}{:016x}", getrandom::u64()?));
            match generations(data_dir)?.first() {
                Some(last) => fs::rename(data_dir.join(last), next)?,
                None => drop(File::create(next)?),
            }
            write_atomically(&path, &serde_json::to_vec(self)?)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    fn versions(&self, is_append_only: bool) -> &[Version] {
        if is_append_only {
            &self.append_only
        } else {
            &self.dump
        }
    }

    /// The digest of the data that Redis would start with, if that is certain.
    pub(super) fn digest(&self, is_append_only: bool) -> Option<u64> {
        let (first, others) = self.versions(is_append_only).split_first()?;
        first
            .digest
            .filter(|_| others.iter().all(|other| other.digest == first.digest))
    }
}

/// Which copy has all writes.
pub(crate) enum Current {
    /// Redis's files are as recorded or absent, or there is no record.
    Ours,
    /// Only Redis's files have changed. The state has only what the next one [inherits](Store::inherit).
    Redis(Box<Store>),
    /// Both copies have changed, or Redis's files may be a leftover.
    Neither,
}

/// The hashes of Redis's files at startup.
pub(crate) struct Found {
    dump: Option<u64>,
    /// Also `None` without `appendonly`.
    append_only: Option<u64>,
    /// The append-only files without `appendonly`.
    ignored: Option<u64>,
    is_valkey: bool,
}

impl Found {
    pub(crate) fn read(persistence: &Persistence) -> Found {
        let dump = dump_file(persistence);
        let (logs, ignored) = match persistence.appendonly {
            true => (append_only_files(persistence), Ok(Vec::new())),
            false => (Ok(Vec::new()), append_only_files(persistence)),
        };
        let mut magic = [0; 6];
        let first = logs.iter().flatten().chain(&dump).next();
        let read = first.map(|path| File::open(path)?.read_exact(&mut magic));
        Found {
            is_valkey: matches!(read, Some(Ok(()))) && magic == *b"VALKEY",
            append_only: hash(&logs),
            ignored: hash(&ignored),
            dump: hash(&Ok(dump)),
        }
    }

    /// The hash of what a start would load.
    fn source(&self) -> Option<u64> {
        self.append_only.or(self.dump)
    }

    fn to_record(&self) -> Record {
        Record {
            dump: vec![unread(self.dump)],
            append_only: vec![unread(self.append_only.or(self.ignored))],
            is_valkey: self.is_valkey,
            ..Record::default()
        }
    }

    /// Records that the files were loaded into `store`, whose directory `staging` will replace `data_dir`.
    pub(crate) fn record_load(&self, staging: &Path, data_dir: &Path, store: &Store) -> Result<()> {
        let mut record = self.to_record();
        record.is_final = true;
        let versions = record.dump.iter_mut().chain(&mut record.append_only);
        for version in versions.filter(|version| version.hash == self.source()) {
            version.digest = Some(store.data_digest());
        }
        let old = Record::read(data_dir)?.unwrap_or_default();
        record.superseded = old.superseded;
        // Files that the node has already read or written must not pass for new ones once `appendonly` is set.
        if self.ignored.is_some() {
            record.append_only = old.append_only;
            record.append_only.retain(|version| version.hash == self.ignored);
        }
        record.write(staging)
    }

    /// Compares the files with a data directory that a node has used. Changes nothing.
    pub(crate) fn compare(&self, data_dir: &Path) -> Result<Current> {
        let (dir, remedy) = (data_dir.display(), archive_remedy(data_dir));
        let generations = generations(data_dir).with_context(|| format!("cannot list {dir}"))?;
        ensure!(
            generations.len() < 2 && !has_snapshot_beyond_log(data_dir),
            "{dir} mixes files from different times. {remedy}"
        );
        let Some(record) = Record::read(data_dir)? else {
            if self.source().is_some() {
                tracing::warn!(
                    "{dir} has no record of Redis's files, so they are not read. If Redis has run here since raftline \
                     first did, its writes are missing; the first save keeps its files in before-raftline"
                );
            }
            return Ok(Current::Ours);
        };
        let is_new = |hash: Option<u64>, known: &[Version]| {
            hash.is_some() && known.iter().all(|version| version.hash != hash)
        };
        if is_new(self.ignored, &record.append_only) {
            tracing::warn!(
                "the append-only files may have writes that raftline lacks; as in Redis, they are read only with \
                 --appendonly yes"
            );
        }
        let is_append_only = self.append_only.is_some();
        if !is_new(self.source(), record.versions(is_append_only)) {
            if is_new(self.dump, &record.dump) {
                tracing::warn!(
                    "the dump has changed, but with appendonly it is ignored, as in Redis, and the next save replaces \
                     it; to restore a dump, also move the append-only files away"
                );
            }
            return Ok(Current::Ours);
        }
        let may_be_older = self
            .source()
            .is_some_and(|hash| record.superseded.contains(&hash))
            || record
                .versions(is_append_only)
                .iter()
                .any(|version| version.is_inside);
        let Some(digest) = record.digest(is_append_only).filter(|_| !may_be_older) else {
            return Ok(Current::Neither);
        };
        let state = unchanged_state(data_dir, digest).map_err(|error| anyhow!("{error:#}. {remedy}"))?;
        let inherited = state.map(|old| Box::new(Store::new().inherit(&old)));
        // The load does not reuse all pages of the old state, and may need the whole container.
        purge();
        Ok(inherited.map_or(Current::Neither, Current::Redis))
    }
}

/// What to do about a data directory whose files do not fit together.
pub(crate) fn archive_remedy(data_dir: &Path) -> String {
    format!(
        "If the volume was copied while the server ran, or a copy was unpacked over it, move {} away: a single node \
         then loads the last save from Redis's files, which must be in --dir",
        data_dir.display()
    )
}

/// A stopped node's state, if its data has this digest or had it until keys expired. The data of a cluster can change
/// without this node.
fn unchanged_state(data_dir: &Path, digest: u64) -> Result<Option<Store>> {
    let (storage, recovered) = open_frozen(data_dir)?;
    let snapshot = recovered.snapshot.as_ref();
    let mut members = snapshot.map_or(1, |snapshot| snapshot.header().membership.addresses.len());
    let mut store = recovered
        .snapshot
        .map(read_snapshot)
        .transpose()?
        .unwrap_or_default();
    let mut is_same = store.data_digest() == digest;
    let mut apply = |Entry { id, payload }| -> Result<()> {
        if let Payload::Membership(membership) = &payload {
            members = membership.addresses.len();
        }
        let Payload::Command(command) = payload else {
            store.advance(id.index.0);
            return Ok(());
        };
        let (before, (time_ms, entry)) = (store.data_digest(), LogEntry::decode(command)?);
        store.apply_entry(id.index.0, time_ms, &entry);
        let is_expiry = entry
            .write()
            .is_some_and(|write| write.mutation().is::<ExpireDue>());
        let after = store.data_digest();
        is_same = after == digest || is_same && (after == before || is_expiry);
        Ok(())
    };
    storage.read_applied(&mut apply)?;
    recovered.entries.into_iter().try_for_each(apply)?;
    Ok((is_same && members <= 1).then_some(store))
}

/// Without a file, Redis starts empty.
fn unread(hash: Option<u64>) -> Version {
    let digest = hash.is_none().then(|| Store::new().data_digest());
    Version {
        hash,
        digest,
        is_inside: false,
    }
}

/// The dump, if it exists.
pub(super) fn dump_file(persistence: &Persistence) -> Vec<PathBuf> {
    let path = persistence.dir.join(&persistence.dbfilename);
    Vec::from_iter(path.exists().then_some(path))
}

/// Ignores names and empty files, which Redis can add without any write.
fn hash(files: &Result<Vec<PathBuf>>) -> Option<u64> {
    let mut hasher = Xxh3::new();
    let add = |path| -> io::Result<()> {
        let mut input = BufReader::with_capacity(1 << 16, File::open(path)?);
        while let length @ 1.. = input.fill_buf()?.len() {
            hasher.update(input.buffer());
            input.consume(length);
        }
        Ok(())
    };
    let Ok(files) = files else { return Some(UNREADABLE) };
    let read = files.iter().try_for_each(add);
    (!files.is_empty()).then(|| read.map_or(UNREADABLE, |()| hasher.digest()))
}

fn generations(data_dir: &Path) -> io::Result<Vec<String>> {
    let mut names = RealFs.list(data_dir)?;
    names.retain(|name| name.starts_with(GENERATION_PREFIX));
    Ok(names)
}

pub(crate) fn write_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    durable_rename(&RealFs, &temporary, path)
}
