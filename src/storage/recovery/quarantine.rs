//! Sets a log and its snapshots aside that can't be relied on, so that the node can fetch them from the others
//! again (trap 3.31).
//!
//! Before the first file moves, the identity says durably that the node is recovering, and what it knew of terms
//! and votes. So a crash at any moment leaves a node that claims to remember nothing of the log, rather than one
//! that has forgotten and does not know it.

use std::path::{Path, PathBuf};

use super::DataDir;
use crate::raft::HardState;
use crate::storage::datadir::identity::{self, Identity, LogState};
use crate::storage::datadir::{ballast, list};
use crate::storage::error::DiskError;
use crate::storage::fs::Fs;
use crate::storage::snapshot;
use crate::storage::wal::segment::Name;

/// Where damaged logs and snapshots go, in the data folder.
const DIR_NAME: &str = "damaged";

fn dir<F: Fs>(data_dir: &DataDir<'_, F>) -> PathBuf {
    data_dir.options.dir.join(DIR_NAME)
}

/// Notes that log and snapshots are to leave. What was set aside earlier is removed.
pub(crate) fn begin<F: Fs>(
    data_dir: &DataDir<'_, F>,
    identity: &mut Identity,
    known: HardState,
) -> Result<(), DiskError> {
    let (fs, quarantine_dir) = (&data_dir.fs, dir(data_dir));
    ballast::spend_on(fs, &data_dir.options.dir, || {
        fs.create_dir_all(&quarantine_dir)
            .map_err(DiskError::with("create", &quarantine_dir))
    })?;
    remove(fs, &quarantine_dir, is_data)?;
    identity.log = LogState::Leaving;
    identity.known = known;
    identity::write(fs, &data_dir.options.dir, identity)
}

/// Moves what is still there. When this returns, the folder has no log and no snapshots, and knows why.
pub(crate) fn finish<F: Fs>(data_dir: &DataDir<'_, F>, identity: &mut Identity) -> Result<(), DiskError> {
    let (fs, quarantine_dir) = (&data_dir.fs, dir(data_dir));
    fs.create_dir_all(&quarantine_dir)
        .map_err(DiskError::with("create", &quarantine_dir))?;
    for from in [&data_dir.wal_options.dir, &data_dir.snapshots_dir()] {
        remove_obsolete(fs, from)?;
        for name in list(fs, from)?.iter().filter(|name| is_data(name)) {
            let path = from.join(name);
            fs.rename(&path, &quarantine_dir.join(name))
                .map_err(DiskError::with("move aside", &path))?;
        }
        fs.sync_dir(&quarantine_dir)
            .map_err(DiskError::with("sync", &quarantine_dir))?;
        sync(fs, from)?;
    }
    identity.log = LogState::Refetching;
    // Nothing is left that was written without it.
    identity.fsync_was_off = !data_dir.options.fsync;
    identity::write(fs, &data_dir.options.dir, identity)
}

/// Whether anything is set aside. Somebody may have put it back where it was.
pub(crate) fn is_any<F: Fs>(data_dir: &DataDir<'_, F>) -> Result<bool, DiskError> {
    Ok(list(&data_dir.fs, &dir(data_dir))?
        .iter()
        .any(|name| is_data(name)))
}

/// Removes log and snapshots of a node that is recovering: they are copies, and what was set aside first is more
/// worth keeping.
pub(crate) fn discard<F: Fs>(
    data_dir: &DataDir<'_, F>,
    identity: &mut Identity,
    known: HardState,
) -> Result<(), DiskError> {
    identity.known = known;
    identity::write(&data_dir.fs, &data_dir.options.dir, identity)?;
    for from in [&data_dir.snapshots_dir(), &data_dir.wal_options.dir] {
        remove_obsolete(&data_dir.fs, from)?;
        remove(&data_dir.fs, from, is_data)?;
    }
    identity.fsync_was_off = !data_dir.options.fsync;
    identity::write(&data_dir.fs, &data_dir.options.dir, identity)
}

/// Removes what must not outlive a log: unfinished files, its end mark, and its spares, which hold sectors with larger
/// segment numbers than those of a new log.
pub(crate) fn remove_obsolete<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    remove(fs, dir, |name| {
        matches!(
            Name::parse(name),
            Some(Name::Spare(_) | Name::Temporary | Name::EndMark)
        )
    })
}

/// Removes the spares of a log that stays.
pub(crate) fn remove_spares<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    remove(fs, dir, |name| matches!(Name::parse(name), Some(Name::Spare(_))))
}

fn is_data(name: &str) -> bool {
    matches!(Name::parse(name), Some(Name::Segment(_))) || snapshot::parse(name).is_some()
}

/// Removes the files with such names, durably.
fn remove<F: Fs>(fs: &F, dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), DiskError> {
    for name in list(fs, dir)?.iter().filter(|name| which(name)) {
        let path = dir.join(name);
        fs.remove(&path).map_err(DiskError::with("remove", &path))?;
    }
    sync(fs, dir)
}

/// Makes a folder's names durable, where there is such a folder. Also without fsync: this happens once.
fn sync<F: Fs>(fs: &F, dir: &Path) -> Result<(), DiskError> {
    match fs.sync_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(DiskError::with("sync", dir)),
    }
}
