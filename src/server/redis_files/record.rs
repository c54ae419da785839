//! The record of Redis's files in the data directory: which the node has read, written or ignored, and their format.
//!
//! The data in a file is known by [`Store::data_digest`]. The node's own state can be compared with that at any time,
//! so no write updates the record, and it stays true while a release that does not know it uses the directory.
//!
//! Unpacking an archive over a newer volume restores the old record, but leaves newer snapshots and segments in place.
//! An empty *generation file* therefore gets a new name with each record. A directory that has two is such a mixture.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::content::{Content, Found};
use super::manifest::append_only_files;
use super::replace::ORIGINALS;
use crate::config::Persistence;
use crate::kv::Store;
use crate::kv::rdb::{Dialect, VALKEY_VERSION};
use crate::storage::fs::{Fs, RealFs, durable_rename};
use crate::storage::{REDIS_RECORD_NAME, blank};

const NAME: &str = REDIS_RECORD_NAME;
const GENERATION_PREFIX: &str = "redis-generation-";

/// One content of the dump, or of the append-only files.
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

impl Version {
    /// Without a file, Redis starts empty.
    fn unread(content: Option<Content>) -> Version {
        Version {
            hash: content.map(|content| content.hash),
            digest: content.is_none().then(|| Store::new().data_digest()),
            is_inside: false,
        }
    }
}

/// What the last Redis on this volume can load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Format {
    /// The RDB version of its files. `None` if the node has seen only raftline's.
    pub version: Option<u16>,
    /// Whether it has one append-only file and no manifest, as before Redis 7.
    pub is_single_file: bool,
}

impl Format {
    /// `before` still applies to files that raftline has written for no known server.
    fn of(found: &Found, before: Format) -> Format {
        let is_telling = |content: &Content| content.stamp.is_none() || content.version.is_some();
        let [dump, append_only] = [found.dump, found.append_only].map(|content| content.filter(is_telling));
        let by_layout = match found.is_single_file {
            true => Some(Dialect::Redis5 as u16),
            false => append_only.map(|_| Dialect::Redis70 as u16),
        };
        let versions = [dump, append_only].map(|content| content?.version);
        let version = versions.into_iter().max().flatten().max(by_layout);
        let is_old = version.map_or(before.is_single_file, |version| version < Dialect::Redis70 as u16);
        Format {
            version: version.or(before.version),
            is_single_file: found.append_only.map_or(is_old, |_| found.is_single_file),
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Each list has one version, or none if the files are unknown. A save adds the new one before it replaces the
    /// files.
    pub dump: Vec<Version>,
    pub append_only: Vec<Version>,
    /// The hashes of the files that were beside the data directory before it had a record. Release 0.1.4 ignored those,
    /// so a deployment may copy them at each start.
    pub superseded: Vec<u64>,
    /// The hash of the files from which the data directory was made.
    pub loaded: Option<u64>,
    /// The hashes of the latest files that the node has served beside, and has not read.
    pub unread: Vec<u64>,
    /// The same, including the exports that a save may replace.
    pub beside: Vec<u64>,
    /// Set by release 0.1.7 where later ones write the mark of `nosave`.
    pub preferred: Option<u64>,
    /// The revision of the last save or load.
    pub revision: u64,
    /// `None` in a record of release 0.1.5.
    pub format: Option<Format>,
    /// Whether no node has served since the files were read or written.
    pub is_final: bool,
    /// Whether a save has dealt with the user's own files.
    pub has_kept_originals: bool,
    /// All that release 0.1.5 recorded of the format.
    is_valkey: bool,
}

impl Record {
    pub(super) fn read(data_dir: &Path) -> Result<Option<Record>> {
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

    fn new(found: &Found, before: Format) -> Record {
        Record {
            dump: vec![Version::unread(found.dump)],
            append_only: vec![Version::unread(found.append_only)],
            format: Some(Format::of(found, before)),
            ..Record::default()
        }
    }

    /// The record with which a node starts. It reads Redis's files only if the record is absent, old or unfinished.
    pub(super) fn resume(persistence: &Persistence, data_dir: &Path) -> Result<Record> {
        let mut record = Record::read(data_dir)?.unwrap_or_else(|| {
            let found = Found::read(persistence);
            let contents = [found.dump, found.append_only].into_iter().flatten();
            Record {
                is_final: found.source().is_none(),
                superseded: contents.map(|content| content.hash).collect(),
                ..Record::new(&found, Format::default())
            }
        });
        let has_dump = persistence.dir.join(&persistence.dbfilename).exists();
        let has_logs = !append_only_files(persistence).is_ok_and(|files| files.is_empty());
        if record.dump.len() > 1 || !has_dump {
            record.is_final &= narrow(&mut record.dump, Content::of_dump(persistence));
        }
        if record.append_only.len() > 1 || !has_logs {
            record.is_final &= narrow(&mut record.append_only, Content::of_append_only(persistence));
        }
        for version in record.dump.iter_mut().chain(&mut record.append_only) {
            version.is_inside |= persistence.dir == data_dir;
        }
        record.format = record
            .format
            .or_else(|| Some(record.original_format(persistence)));
        Ok(record)
    }

    /// Release 0.1.5 always saved in one format, so only the files that it kept show that of Redis.
    fn original_format(&self, persistence: &Persistence) -> Format {
        let mut originals = persistence.clone();
        if self.has_kept_originals && persistence.dir.join(ORIGINALS).exists() {
            originals.dir.push(ORIGINALS);
        }
        let mut format = Format::of(&Found::read(&originals), Format::default());
        format.version = format.version.max(self.is_valkey.then_some(VALKEY_VERSION));
        format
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

    pub(super) fn versions(&self, is_append_only: bool) -> &[Version] {
        if is_append_only {
            &self.append_only
        } else {
            &self.dump
        }
    }

    pub(super) fn lists(&self, content: Content, is_append_only: bool) -> bool {
        let mut versions = self.versions(is_append_only).iter();
        versions.any(|version| version.hash == Some(content.hash))
    }

    /// Whether the node has read or written this content.
    pub(super) fn has_used(&self, content: Content) -> bool {
        let versions = self.dump.iter().chain(&self.append_only);
        let hashes = versions.filter_map(|version| version.digest.and(version.hash));
        hashes.chain(self.loaded).any(|hash| hash == content.hash)
    }

    /// The digest of the data that Redis would start with, if that is certain.
    pub(super) fn digest(&self, is_append_only: bool) -> Option<u64> {
        let (first, others) = self.versions(is_append_only).split_first()?;
        first
            .digest
            .filter(|_| others.iter().all(|other| other.digest == first.digest))
    }
}

/// Leaves only the version of this content. Returns whether there was one.
fn narrow(versions: &mut Vec<Version>, content: Option<Content>) -> bool {
    let actual = Version::unread(content);
    let known = versions
        .iter()
        .rfind(|version| version.hash == actual.hash)
        .copied();
    *versions = Vec::from_iter(content.map_or(Some(actual), |_| known));
    known.is_some()
}

/// Records that the files were loaded into `store`, whose directory `staging` will replace the one in `replaced`.
pub(crate) fn record_load(
    found: &Found,
    store: &Store,
    staging: &Path,
    replaced: Option<&Path>,
) -> Result<()> {
    // A restore also replaces a directory whose record is corrupt.
    let old = replaced
        .and_then(|dir| Record::read(dir).ok()?)
        .unwrap_or_default();
    let mut record = Record {
        superseded: old.superseded,
        loaded: found.source().map(|source| source.hash),
        revision: store.applied(),
        is_final: true,
        // Each start of a node without persistence loads its last save.
        has_kept_originals: blank::is_marked(staging) && found.is_stamped(),
        ..Record::new(found, old.format.unwrap_or_default())
    };
    let versions = record.dump.iter_mut().chain(&mut record.append_only);
    for version in versions.filter(|version| version.hash == record.loaded) {
        version.digest = Some(store.data_digest());
    }
    // Files that the node has already read or written must not pass for new ones once `appendonly` is set.
    if let Some(ignored) = found.append_only.filter(|_| !found.is_append_only) {
        record.append_only = old.append_only;
        record
            .append_only
            .retain(|version| version.hash == Some(ignored.hash));
    }
    record.write(staging)
}

pub(super) fn generations(data_dir: &Path) -> io::Result<Vec<String>> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::rdb::Stamp;

    #[test]
    fn the_format_is_that_of_the_last_redis() {
        let redis = |version| {
            Some(Content {
                version,
                ..Content::default()
            })
        };
        let stamp = Some(Stamp {
            cluster_id: [1; 16],
            revision: 1,
        });
        let own = |version| {
            Some(Content {
                hash: 1,
                version,
                stamp,
            })
        };
        let before = Format {
            version: Some(8),
            is_single_file: true,
        };
        for (dump, append_only, is_single_file, expected) in [
            (redis(Some(9)), None, false, (9, true)),
            (redis(Some(10)), None, false, (10, false)),
            (None, redis(None), true, (9, true)),
            (None, redis(None), false, (10, false)),
            // Redis 7.4 has moved the file of Redis 6 into a manifest.
            (redis(Some(12)), redis(Some(9)), false, (12, false)),
            (own(None), None, false, (8, true)),
            (own(None), own(None), false, (8, false)),
            (own(Some(9)), None, false, (9, true)),
            (own(Some(80)), None, false, (80, false)),
        ] {
            let found = Found {
                dump,
                append_only,
                is_append_only: true,
                is_single_file,
            };
            let format = Format::of(&found, before);
            assert_eq!((format.version.unwrap(), format.is_single_file), expected);
        }
    }
}
