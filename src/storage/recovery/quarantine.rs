//! Quarantines an unreliable log and its snapshots, so that the node can resync from its peers.
//!
//! Before any file moves, the identity durably records that the node is recovering, with its known term and vote. A
//! crash can therefore never leave a node that has lost entries without knowing it.
//!
//! The node confirms corruption with a second, uncached read. If it can repair itself, it does the following:
//!
//! 1. Salvages the highest term, its vote and the latest membership from the readable data. If the vote is missing, it
//!    assumes that it voted for itself.
//! 2. Empties `damaged/`, and saves the term and vote in the identity with `log = being set aside`.
//! 3. Deletes the spares, and moves the segments and snapshots to `damaged/`.
//! 4. Sets `log = being fetched again`, and starts a new log with the saved term and vote.
//! 5. Catches up from the leader, and sets `log = whole`. Until then, it neither votes nor counts toward a quorum.
//!
//! After a crash, the repair resumes from the recorded stage. `RAFT REBUILD` starts the same repair.

use std::path::{Path, PathBuf};

use super::{DataDir, contradicted, is_data_file};
use crate::raft::HardState;
use crate::storage::datadir::identity::{self, Identity, LogState};
use crate::storage::datadir::{LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, ballast, create_dir, list, remove_files};
use crate::storage::error::DiskError;
use crate::storage::fs::Fs;
use crate::storage::wal::segment::Name;

/// Where corrupt logs and snapshots go, in the data directory.
pub(super) const DIR_NAME: &str = "damaged";

pub(super) fn dir<F: Fs>(data_dir: &DataDir<'_, F>) -> PathBuf {
    data_dir.options.dir.join(DIR_NAME)
}

/// Records that the quarantine has started, and removes any earlier one.
pub(crate) fn begin<F: Fs>(
    data_dir: &DataDir<'_, F>,
    identity: &mut Identity,
    known: HardState,
) -> Result<(), DiskError> {
    let (fs, quarantine_dir) = (&data_dir.fs, dir(data_dir));
    ballast::spend_on(fs, &data_dir.options.dir, || create_dir(fs, &quarantine_dir))?;
    remove(fs, &quarantine_dir, is_data_file)?;
    identity.log = LogState::Leaving;
    identity.known = known;
    identity::write(fs, &data_dir.options.dir, identity)
}

/// Moves the remaining log and snapshot files, and records that in the identity.
pub(crate) fn finish<F: Fs>(data_dir: &DataDir<'_, F>, identity: &mut Identity) -> Result<(), DiskError> {
    let (fs, quarantine_dir) = (&data_dir.fs, dir(data_dir));
    create_dir(fs, &quarantine_dir)?;
    let kept = contradicted::pending(fs, &data_dir.options.dir);
    for part in [LOG_DIR_NAME, SNAPSHOTS_DIR_NAME] {
        let from = &data_dir.options.dir.join(part);
        let to = kept
            .as_ref()
            .map_or_else(|| quarantine_dir.clone(), |kept| kept.join(part));
        remove_obsolete(fs, from)?;
        for name in list(fs, from)?.iter().filter(|name| is_data_file(name)) {
            let path = from.join(name);
            fs.rename(&path, &to.join(name))
                .map_err(DiskError::with("move aside", &path))?;
        }
        fs.sync_dir(&to).map_err(DiskError::with("sync", &to))?;
        sync(fs, from)?;
    }
    if let Some(kept) = kept {
        contradicted::complete(fs, &kept)?;
    }
    identity.log = LogState::Refetching;
    // No data written without fsync remains.
    identity.fsync_was_off = !data_dir.options.fsync;
    identity::write(fs, &data_dir.options.dir, identity)
}

/// Whether any files are in quarantine. An operator may have moved them back.
pub(crate) fn is_any<F: Fs>(data_dir: &DataDir<'_, F>) -> Result<bool, DiskError> {
    Ok(list(&data_dir.fs, &dir(data_dir))?
        .iter()
        .any(|name| is_data_file(name)))
}

/// Deletes a recovering node's log and snapshots. They are only copies, so the original quarantine is kept instead.
pub(crate) fn discard<F: Fs>(
    data_dir: &DataDir<'_, F>,
    identity: &mut Identity,
    known: HardState,
) -> Result<(), DiskError> {
    identity.known = known;
    identity::write(&data_dir.fs, &data_dir.options.dir, identity)?;
    for from in [&data_dir.snapshots_dir(), &data_dir.wal_options.dir] {
        remove_obsolete(&data_dir.fs, from)?;
        remove(&data_dir.fs, from, is_data_file)?;
    }
    identity.fsync_was_off = !data_dir.options.fsync;
    identity::write(&data_dir.fs, &data_dir.options.dir, identity)
}

/// Removes what must not outlive a log: unfinished files, its marks, and its spares, which hold sectors with larger
/// segment numbers than those of a new log.
pub(crate) fn remove_obsolete<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    remove(fs, dir, |name| {
        matches!(
            Name::parse(name),
            Some(Name::Spare(_) | Name::Temporary | Name::Mark)
        )
    })
}

/// Removes the spares of a data directory whose log stays.
pub(crate) fn remove_spares<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    let is_spare = |name: &str| matches!(Name::parse(name), Some(Name::Spare(_)));
    remove(fs, &dir.join(LOG_DIR_NAME), is_spare)
}

/// Durably removes the files whose names match.
fn remove<F: Fs>(fs: &F, dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), DiskError> {
    remove_files(fs, dir, which)?;
    sync(fs, dir)
}

/// Syncs a directory if it exists. This is rare, so it is done even with fsync disabled.
fn sync<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    match fs.sync_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(DiskError::with("sync", dir)),
    }
}
