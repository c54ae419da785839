//! The record of a `SHUTDOWN NOSAVE`, and of the unsaved writes that it has left in a replaced data directory.
//!
//! Both are empty files. The first is among the log's temporary files, which the start of any release removes. So it
//! never applies to writes that were made after the command.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::storage::fs::{Fs, RealFs};

const MARK: &str = "log/nosave.tmp";
const UNSAVED: &str = "unsaved-writes";

/// While this file exists, Redis's files are current.
pub(super) fn mark_path(data_dir: &Path) -> PathBuf {
    data_dir.join(MARK)
}

pub(crate) fn set_nosave(data_dir: &Path, is_set: bool) -> Result<()> {
    set(&mark_path(data_dir), is_set)
}

/// Records whether a data directory that is about to be replaced has writes that no save has.
pub(crate) fn set_unsaved(data_dir: &Path, is_set: bool) -> Result<()> {
    set(&data_dir.join(UNSAVED), is_set)
}

fn set(path: &Path, is_set: bool) -> Result<()> {
    let changed = match is_set {
        true => File::create(path).and_then(|file| file.sync_all()),
        false => match fs::remove_file(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(());
            }
            removed => removed,
        },
    };
    changed
        .and_then(|()| RealFs.sync_dir(path.parent().unwrap_or(path)))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// The directories that loads have replaced.
pub(crate) fn replaced_directories(data_dir: &Path) -> Vec<PathBuf> {
    let prefix = data_dir.with_extension("replaced-").display().to_string();
    let entries = data_dir.parent().and_then(|parent| fs::read_dir(parent).ok());
    let mut paths = Vec::from_iter(entries.into_iter().flatten().flatten().map(|entry| entry.path()));
    paths.retain(|path| path.to_string_lossy().starts_with(&prefix));
    paths.sort();
    paths
}

/// Drops the directories that have no unsaved writes, and returns the problem that names the others.
pub(super) fn problem(replaced: &mut Vec<PathBuf>) -> Option<String> {
    const NAMED_MAX: usize = 3;
    replaced.retain(|dir| dir.join(UNSAVED).exists());
    let mut names = Vec::from_iter(
        replaced
            .iter()
            .take(NAMED_MAX)
            .map(|dir| dir.display().to_string()),
    );
    if let more @ 1.. = replaced.len().saturating_sub(NAMED_MAX) {
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| {
        format!(
            "SHUTDOWN NOSAVE has discarded unsaved writes, which remain in {}: delete each directory that you do \
             not need",
            names.join(", ")
        )
    })
}
