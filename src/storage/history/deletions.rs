//! The list of recent bulk deletions, for `raftline undo` and `STATUS`.
//!
//! A restart finds those after the snapshot again when it applies the log. So the list is saved only before a snapshot,
//! and a deletion itself costs no I/O. Recovery does not depend on the file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::lock;
use crate::base::units::timestamp;
use crate::base::words::{counted, printable};
use crate::kv::{BulkDeletion, LogEntry, Store};
use crate::storage::fs::{File, Fs, RealFs, durable_replace};

const NAME: &str = "deletions.json";
const TEMPORARY_NAME: &str = "deletions.json.tmp";
const COUNT_MAX: usize = 1000;
/// Far more than a full list takes.
const FILE_MAX_BYTES: u64 = 4 << 20;

/// An entry that deleted keys in bulk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub(crate) revision: u64,
    /// Cluster time.
    pub(crate) time_ms: u64,
    pub(crate) user: String,
    pub(crate) command: String,
    pub(crate) keys: u64,
    /// `None` for several, or if the list is from a release that did not record it.
    pub(crate) database: Option<u32>,
    /// Whether that database was a cache. Applications flush those routinely.
    #[serde(default)]
    pub(crate) is_of_cache: bool,
}

impl Deletion {
    /// Describes the entry that `store` has just applied.
    pub(crate) fn new(store: &Store, deletion: BulkDeletion, entry: Option<&Bytes>) -> Deletion {
        let anonymous = if store.records_users() {
            "default"
        } else {
            "(not recorded)"
        };
        Deletion {
            revision: store.applied(),
            time_ms: store.unix_ms(store.time_ms()),
            user: entry
                .and_then(LogEntry::user_of)
                .unwrap_or_else(|| anonymous.into()),
            command: deletion.command.into(),
            keys: deletion.keys as u64,
            database: deletion.db.map(|db| db.get().into()),
            is_of_cache: deletion.db.is_some_and(|db| store.policies().is_cache(db)),
        }
    }

    /// A line for operators, for an hour. It is not a problem, because the deletion may well be intended.
    pub(crate) fn notice(&self, unix_ms: u64, names_user: bool) -> Option<String> {
        const RECENT_MS: u64 = 3_600_000;
        let user = if names_user {
            format!(" by {}", self.user)
        } else {
            String::new()
        };
        let (command, keys, time) = (&self.command, counted(self.keys, "key"), timestamp(self.time_ms));
        let line = format!("bulk deletion: {command} of {keys}{user} at {time}; see raftline undo");
        (unix_ms.saturating_sub(self.time_ms) < RECENT_MS).then(|| printable(&line))
    }
}

/// Clones refer to the same list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deletions(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// `None` until the node has loaded its state.
    dir: Option<PathBuf>,
    by_revision: BTreeMap<u64, Deletion>,
    is_changed: bool,
}

impl Deletions {
    /// Adds the list of an earlier process. The caller must hold the directory's lock.
    pub(crate) fn open(&self, dir: &Path) {
        let path = dir.join(NAME);
        match read(&path) {
            Ok(saved) => saved.into_iter().for_each(|deletion| self.add(deletion)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(%error, file = %path.display(), "ignoring the saved list of bulk deletions");
            }
        }
        lock(&self.0).dir = Some(dir.into());
    }

    /// The data directory, once it is open.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        lock(&self.0).dir.clone()
    }

    /// A full list drops the smallest of its older half, so that routine deletions do not displace a flush.
    pub(crate) fn add(&self, deletion: Deletion) {
        let mut state = lock(&self.0);
        state.is_changed = true;
        let list = &mut state.by_revision;
        list.insert(deletion.revision, deletion);
        if list.len() > COUNT_MAX
            && let Some(smallest) = list.values().take(COUNT_MAX / 2).min_by_key(|old| old.keys)
        {
            let revision = smallest.revision;
            list.remove(&revision);
        }
    }

    /// Drops those that a history which starts with the state at `earliest` cannot undo.
    pub(crate) fn forget_through(&self, earliest: u64) {
        lock(&self.0)
            .by_revision
            .retain(|revision, _| *revision > earliest);
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).by_revision.is_empty()
    }

    /// Oldest first.
    pub(crate) fn list(&self) -> Vec<Deletion> {
        lock(&self.0).by_revision.values().cloned().collect()
    }

    /// The latest outside the caches.
    pub(crate) fn latest(&self) -> Option<Deletion> {
        lock(&self.0)
            .by_revision
            .values()
            .rfind(|deletion| !deletion.is_of_cache)
            .cloned()
    }

    /// Writes the list if it has gained a deletion. Only one thread may call this.
    pub(crate) fn save(&self) {
        let is_changed = std::mem::take(&mut lock(&self.0).is_changed);
        if let Some(dir) = self.dir().filter(|_| is_changed)
            && let Err(error) = write(&dir, &self.list())
        {
            tracing::warn!(%error, "failed to save the list of bulk deletions");
            lock(&self.0).is_changed = true;
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<Deletion>> {
    let file = RealFs.open(path)?;
    let mut text = vec![0; file.size_bytes()?.min(FILE_MAX_BYTES) as usize];
    file.read_at(&mut text, 0)?;
    Ok(serde_json::from_slice(&text)?)
}

fn write(dir: &Path, list: &[Deletion]) -> io::Result<()> {
    let text = serde_json::to_vec(list)?;
    durable_replace(&RealFs, &dir.join(TEMPORARY_NAME), &dir.join(NAME), &text)
}
