//! Copies in memory of the small files that other modules keep in the data directory.
//!
//! The storage cannot write these again, and the next start would misread their absence: it would apply directives over
//! a later `CONFIG SET`, forget the format of Redis's files, or fail to prove that it is a member.
//!
//! A copy is as old as the last check of the files. The record of joining has none, because an outdated one could let
//! the node found a cluster.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use crate::node::runtime::peer_password::SECRET_NAME;
use crate::storage::fs::{Fs, RealFs, durable_replace};
use crate::storage::{REDIS_EVICTION_NAME, REDIS_RECORD_NAME};

/// No running node removes one of them.
const NAMES: [&str; 3] = [SECRET_NAME, REDIS_EVICTION_NAME, REDIS_RECORD_NAME];

/// Each path, with its content once it has had any.
#[derive(Default)]
pub(crate) struct SmallFiles(Vec<(PathBuf, Option<Vec<u8>>)>);

impl fmt::Debug for SmallFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SmallFiles(redacted)")
    }
}

impl SmallFiles {
    pub(crate) fn read(dir: &Path) -> SmallFiles {
        let mut files = SmallFiles(Vec::from(NAMES.map(|name| (dir.join(name), None))));
        files.refresh();
        files
    }

    /// Call it only while the directory is known to be this node's.
    pub(super) fn refresh(&mut self) {
        for (path, copy) in &mut self.0 {
            if let Ok(content) = fs::read(path) {
                *copy = Some(content);
            }
        }
    }

    pub(super) fn find_lost(&self) -> Option<PathBuf> {
        self.lost().next().map(|(path, _)| path.into())
    }

    pub(super) fn restore(&self) -> io::Result<()> {
        // The file's owner may be using its own temporary name.
        self.lost().try_for_each(|(path, content)| {
            durable_replace(&RealFs, &path.with_extension("lost.tmp"), path, content)
        })
    }

    fn lost(&self) -> impl Iterator<Item = (&Path, &[u8])> {
        let copies = self.0.iter();
        let copies = copies.filter_map(|(path, copy)| Some((path.as_path(), copy.as_deref()?)));
        copies.filter(|(path, _)| !RealFs.exists(path))
    }
}
