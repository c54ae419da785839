//! Notices when another program changes Redis's files under a running node, as Redis does during a rolling update.
//!
//! The record gets their hashes, so that after a kill, the node knows that it has served beside these files.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;

use super::content::{Content, dump_file};
use super::manifest::append_only_files;
use super::record::Record;
use crate::config::Persistence;

const CHANGED: &str = "another program has changed Redis's files, and this node lacks those writes: \
    stop any other server that uses the volume, and run SAVE, which keeps the changed files in before-raftline*";
const IGNORED: &str = "Redis's files are an earlier copy of this node's data, and were not loaded: to restore them, \
    stop the node, and run `redis-server --restore FILE`; otherwise run SAVE";

/// The inode, size and time of each file.
type Metadata = Vec<(u64, u64, i64, i64)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    /// As of the last check or save. The files are read only when it changes.
    metadata: Option<Metadata>,
}

/// What a check has found.
pub(super) struct Seen {
    /// The digest of the data that Redis would start with, if that is certain.
    pub digest: Option<u64>,
    /// Set if Redis would start with data that an operator may expect here.
    pub problem: Option<&'static str>,
}

impl Watch {
    /// Returns `None` if nothing has changed. Blocks on the disk, and must not run during a save.
    pub(super) fn check(&mut self, persistence: &Persistence, data_dir: &Path) -> Result<Option<Seen>> {
        let now = metadata(persistence);
        let before = self.metadata.replace(now.clone());
        if before == Some(now) {
            return Ok(None);
        }
        let mut record = Record::resume(persistence, data_dir)?;
        let logs = persistence
            .appendonly
            .then(|| Content::of_append_only(persistence));
        let [dump, logs] = [(Content::of_dump(persistence), false), (logs.flatten(), true)].map(
            |(content, is_append_only)| content.filter(|content| !record.lists(*content, is_append_only)),
        );
        let source = if persistence.appendonly { logs } else { dump };
        let changed = || dump.into_iter().chain(logs);
        // A save may replace an export, but not a file that a start has ignored: that can be an attempt to restore it.
        let unread = changed().filter(|content| {
            content.stamp.is_none() || before.is_none() || record.unread.contains(&content.hash)
        });
        let unread = Vec::from_iter(unread.map(|content| content.hash));
        let beside = Vec::from_iter(changed().map(|content| content.hash));
        if unread != record.unread || beside != record.beside {
            (record.unread, record.beside) = (unread, beside);
            record.write(data_dir)?;
        }
        let unread =
            source.filter(|content| record.unread.contains(&content.hash) && !is_known(*content, &record));
        Ok(Some(Seen {
            digest: record.digest(persistence.appendonly).filter(|_| source.is_none()),
            problem: unread.map(|content| content.stamp.map_or(CHANGED, |_| IGNORED)),
        }))
    }

    pub(super) fn on_saved(&mut self, persistence: &Persistence) {
        self.metadata = Some(metadata(persistence));
    }
}

fn is_known(content: Content, record: &Record) -> bool {
    record.has_used(content) || record.superseded.contains(&content.hash)
}

fn metadata(persistence: &Persistence) -> Metadata {
    let logs = persistence
        .appendonly
        .then(|| append_only_files(persistence).ok());
    let files = logs.flatten().into_iter().flatten().chain(dump_file(persistence));
    let found = files.filter_map(|file| file.metadata().ok());
    found
        .map(|file| (file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
        .collect()
}
