//! Finds the files that Redis would load, and those that it would ignore.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result};

use crate::config::Persistence;
use crate::server::redis_files::append_only_files;

/// The files to load, in order: a dump, append-only files, or none.
#[derive(Default)]
pub(super) struct Source {
    pub files: Vec<PathBuf>,
    pub is_append_only: bool,
}

impl Source {
    pub(super) fn dump(path: &Path) -> Source {
        Source {
            files: vec![path.into()],
            is_append_only: false,
        }
    }

    /// With `appendonly` but no such files, Redis would start empty and later overwrite the dump. This takes the dump.
    pub(super) fn find(persistence: &Persistence) -> Result<Option<Source>> {
        let mut files = match persistence.appendonly {
            true => append_only_files(persistence)?,
            false => Vec::new(),
        };
        let (is_append_only, dump) = (!files.is_empty(), persistence.dir.join(&persistence.dbfilename));
        if !is_append_only && dump.try_exists().with_context(|| dump.display().to_string())? {
            files.push(dump);
        }
        Ok((!files.is_empty()).then_some(Source {
            files,
            is_append_only,
        }))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.files.iter().map(|path| path.to_string_lossy()));
        match names.is_empty() {
            true => f.write_str("no file"),
            false => f.write_str(&names.join(", ")),
        }
    }
}

/// The append-only files with the configured name that are not empty, whether or not a manifest lists them.
pub(super) fn all_append_only(persistence: &Persistence) -> impl Iterator<Item = PathBuf> {
    append_only_paths(persistence).filter(|path| has_content(path))
}

/// The same, including empty ones.
pub(super) fn append_only_paths(persistence: &Persistence) -> impl Iterator<Item = PathBuf> {
    let name = &persistence.appendfilename;
    let parts = list(&persistence.dir.join(&persistence.appenddirname));
    let is_own = move |path: &PathBuf| {
        path.file_name()
            .is_some_and(|own| own.to_string_lossy().starts_with(name))
    };
    parts
        .filter(is_own)
        .chain([persistence.dir.join(name)])
        .filter(|path| path.exists())
}

/// A file in this directory or one below it that looks like Redis's, whatever its flags were.
pub(in crate::cmd) fn any_redis_file(dir: &Path) -> Option<PathBuf> {
    let mut paths = list(dir).chain(list(dir).flat_map(|child| list(&child)));
    paths.find(|path| path.extension().is_some_and(|end| end == "rdb" || end == "aof") && has_content(path))
}

fn has_content(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.len() > 0)
}

pub(super) fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}
