//! Redis's directives about its own data files, which a node follows under the name `redis-server`.

use std::io;
use std::path::{Path, PathBuf};

/// Each field has the name and the default of its directive. The file names have no directory part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Persistence {
    pub dir: PathBuf,
    pub dbfilename: String,
    pub appendonly: bool,
    pub appenddirname: String,
    pub appendfilename: String,
    pub aof_load_truncated: bool,
    pub rdbcompression: bool,
    /// A save is due when the last one is both this many seconds and this many changes ago.
    pub save: Vec<(u64, u64)>,
    /// Not a directive: whether the server runs under the name `valkey-server`.
    pub is_valkey: bool,
}

impl Default for Persistence {
    fn default() -> Persistence {
        Persistence {
            dir: ".".into(),
            dbfilename: "dump.rdb".into(),
            appendonly: false,
            appenddirname: "appendonlydir".into(),
            appendfilename: "appendonly.aof".into(),
            aof_load_truncated: true,
            rdbcompression: true,
            is_valkey: false,
            save: vec![(3600, 1), (300, 100), (60, 10_000)],
        }
    }
}

impl Persistence {
    /// Whether Redis would write no file unless a client asks for it.
    pub(crate) fn is_off(&self) -> bool {
        self.save.is_empty() && !self.appendonly
    }

    /// Whether Redis's files are in this directory or below it.
    pub(crate) fn is_inside(&self, dir: &Path) -> io::Result<bool> {
        Ok(self.dir.canonicalize()?.starts_with(dir.canonicalize()?))
    }
}
