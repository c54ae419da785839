//! The state in the data folder of a stopped node: that of its snapshot, and what its log makes of it.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::backup_error;
use crate::kv::Store;
use crate::node::read_snapshot;
use crate::raft::{Entry, EntryId, Payload};
use crate::storage::fs::Fs;
use crate::storage::{Examined, SnapshotReader, examine, open_backup, seed_in};

/// The backup that is meant by this path: the file itself, or what `raftline restore` has left in a new data folder.
pub(super) fn backup_at(path: &Path) -> Option<PathBuf> {
    seed_in(path).or_else(|| path.is_file().then(|| path.to_path_buf()))
}

/// The state of a backup, or that after the last entry in a node's data folder. That one need not be committed: whoever
/// begins anew with it may find writes done of which nobody was told so.
///
/// # Errors
/// What is damaged or not there.
pub(super) fn load_state(path: &Path) -> anyhow::Result<Store> {
    if let Some(file) = backup_at(path) {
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
    state_after(recovered.snapshot, recovered.entries)
}

/// The state of a snapshot after these entries.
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
