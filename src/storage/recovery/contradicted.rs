//! Keeps a log and snapshots that a leader has contradicted. They may be the only copy of acknowledged writes.
//!
//! They become a complete data directory, `damaged/contradicted-N`, which the tools can read and no later quarantine
//! removes:
//!
//! 1. The running node creates `damaged/contradicted.tmp` with its identity, and marks itself for a rebuild.
//! 2. The next `quarantine` moves the files there, and gives the directory its final name.

use std::path::{Path, PathBuf};

use super::quarantine::DIR_NAME;
use crate::storage::Storage;
use crate::storage::datadir::identity::{self, Identity, LogState};
use crate::storage::datadir::{LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, create_dir, list, sync_dir};
use crate::storage::error::{DiskError, PersistError};
use crate::storage::fs::{Fs, RealFs, durable_rename};

const PENDING_NAME: &str = "contradicted.tmp";
const PREFIX: &str = "contradicted-";

impl<F: Fs> Storage<F> {
    /// Makes the next quarantine keep the log and the snapshots. [`Storage::mark_recovering`] must follow.
    pub(crate) fn keep_contradicted(&self) -> Result<(), PersistError> {
        let pending = self.options.dir.join(DIR_NAME).join(PENDING_NAME);
        for name in [LOG_DIR_NAME, SNAPSHOTS_DIR_NAME] {
            create_dir(&self.fs, &pending.join(name))?;
        }
        let identity = Identity {
            log: LogState::Whole,
            ..self.identity.clone()
        };
        Ok(identity::write(&self.fs, &pending, &identity)?)
    }
}

/// The directory that awaits the files of `data_dir`, if any.
pub(super) fn pending<F: Fs>(fs: &F, data_dir: &Path) -> Option<PathBuf> {
    Some(data_dir.join(DIR_NAME).join(PENDING_NAME)).filter(|dir| fs.exists(&identity::path(dir)))
}

/// Gives the filled directory the first unused name.
pub(super) fn complete<F: Fs>(fs: &F, pending: &Path) -> Result<(), DiskError> {
    sync_dir(fs, pending, true)?;
    let used = list(fs, &pending.with_file_name(""))?;
    let mut names = (1..).map(|number| format!("{PREFIX}{number}"));
    let name = names.find(|name| !used.contains(name)).unwrap_or_default();
    durable_rename(fs, pending, &pending.with_file_name(name)).map_err(DiskError::with("rename", pending))
}

/// Whether the next start keeps the log of this data directory as a contradicted one.
pub(crate) fn is_contradicted(data_dir: &Path) -> bool {
    pending(&RealFs, data_dir).is_some()
}

/// The directories with contradicted logs.
pub(crate) fn contradicted_dirs(data_dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let dir = data_dir.join(DIR_NAME);
    let names = list(&RealFs, &dir)?
        .into_iter()
        .filter(|name| name.starts_with(PREFIX));
    Ok(names.map(|name| dir.join(name)).collect())
}
