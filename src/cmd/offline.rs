//! Loads the state from a backup, or from the snapshot and log of a stopped node.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::backup_error;
use super::file_kind::expect_backup;
use crate::kv::Store;
use crate::node::read_snapshot;
use crate::raft::{Entry, EntryId, Payload};
use crate::storage::fs::Fs;
use crate::storage::{Examined, SnapshotReader, examine, open_backup, seed_in};

/// Returns the backup that `path` refers to: the file itself, or the one that `raftline restore` left in a new data
/// directory.
pub(super) fn backup_at(path: &Path) -> Option<PathBuf> {
    seed_in(path).or_else(|| path.is_file().then(|| path.to_path_buf()))
}

/// Returns the state of a backup, or the state after the last entry in a node's data directory. That entry may be
/// uncommitted, so a cluster restored from it may contain writes that were never acknowledged.
///
/// # Errors
/// The data is corrupt or missing.
pub(super) fn load_state(path: &Path) -> anyhow::Result<Store> {
    if let Some(file) = backup_at(path) {
        expect_backup(&file)?;
        let reader = open_backup(&file).map_err(|error| backup_error(error.into()))?;
        return read_snapshot(reader).map_err(backup_error);
    }
    if !path.try_exists().with_context(|| path.display().to_string())? {
        bail!("{}: no such file or directory", path.display());
    }
    let found = examine(path)?.and_then(|Examined { recovered, .. }| recovered);
    let recovered = found.context(
        "this data directory has no log: the node never started, or quarantined its log in the subdirectory \
         'damaged'",
    )?;
    if recovered.recovering {
        bail!("this node lost data and had not finished resyncing; use another node's data directory");
    }
    if recovered.snapshot.is_none() && recovered.entries.is_empty() {
        bail!("this node has no data; use another node's data directory");
    }
    state_after(recovered.snapshot, recovered.entries)
}

/// Applies `entries` to the state of a snapshot.
pub(super) fn state_after<F: Fs>(
    snapshot: Option<SnapshotReader<F>>,
    entries: Vec<Entry>,
) -> anyhow::Result<Store> {
    let mut store = snapshot.map(read_snapshot).transpose()?.unwrap_or_default();
    for Entry { id, payload } in entries {
        match payload {
            Payload::Command(command) => apply(&mut store, id, command)?,
            Payload::Membership(_) | Payload::Noop => store.advance(id.index.0),
        }
    }
    Ok(store)
}

fn apply(store: &mut Store, id: EntryId, command: bytes::Bytes) -> anyhow::Result<()> {
    store
        .replay(id.index.0, command)
        .with_context(|| format!("cannot decode log entry {id}"))?;
    Ok(())
}
