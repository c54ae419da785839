//! The names of Redis's files with which a data directory was last used.
//!
//! Redis's instances can share `dir` if their files have different names. The data directory has one name, so it must
//! not serve a second instance. A directory without this record, as of an earlier release, goes to the first that
//! starts.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::record::write_atomically;
use crate::config::Persistence;

const NAME: &str = "redis-names";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Names {
    appendonly: bool,
    dbfilename: String,
    appenddirname: String,
    appendfilename: String,
}

impl Names {
    fn of(persistence: &Persistence) -> Names {
        Names {
            appendonly: persistence.appendonly,
            dbfilename: persistence.dbfilename.clone(),
            appenddirname: persistence.appenddirname.clone(),
            appendfilename: persistence.appendfilename.clone(),
        }
    }

    fn read(path: &Path) -> Result<Option<Names>> {
        match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    }

    /// The directive that makes `new` another instance, with its old and its new value. A name counts only if it
    /// selects the data.
    fn conflict<'a>(&'a self, new: &'a Names) -> Option<(&'static str, &'a str, &'a str)> {
        let uses_dump = !self.appendonly || !new.appendonly;
        let uses_log = self.appendonly || new.appendonly;
        [
            (uses_dump, "dbfilename", &self.dbfilename, &new.dbfilename),
            (uses_log, "appenddirname", &self.appenddirname, &new.appenddirname),
            (
                uses_log,
                "appendfilename",
                &self.appendfilename,
                &new.appendfilename,
            ),
        ]
        .into_iter()
        .find(|(counts, _, old, new)| *counts && old != new)
        .map(|(_, directive, old, new)| (directive, old.as_str(), new.as_str()))
    }
}

/// Fails if the data directory belongs to an instance with other files.
pub(crate) fn ensure_same_instance(persistence: &Persistence, data_dir: &Path) -> Result<()> {
    let (path, new) = (data_dir.join(NAME), Names::of(persistence));
    let unreadable = || {
        format!(
            "cannot read {}; if the data directory is this server's, delete that file",
            path.display()
        )
    };
    let old = Names::read(&path).with_context(unreadable)?;
    if let Some((directive, old, new)) = old.as_ref().and_then(|old| old.conflict(&new)) {
        bail!(
            "{} has the keys of a server whose {directive} is '{old}', and this one's is '{new}'. Give each server its \
             own --dir. If this is the same server, delete {}",
            data_dir.display(),
            path.display()
        );
    }
    Ok(())
}

/// Records that the data directory belongs to the instance with these files.
pub(crate) fn record_instance(persistence: &Persistence, data_dir: &Path) -> Result<()> {
    let (path, names) = (data_dir.join(NAME), Names::of(persistence));
    if Names::read(&path).is_ok_and(|old| old.as_ref() == Some(&names)) {
        return Ok(());
    }
    write_atomically(&path, &serde_json::to_vec(&names)?)
        .with_context(|| format!("cannot write {}", path.display()))
}
