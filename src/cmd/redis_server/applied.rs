//! The flags that are replicated settings. They apply when they change, so that a `CONFIG SET` survives a restart.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result};

use super::flags::Flags;
use crate::server::Change;
use crate::storage::fs::{Fs, RealFs};

/// In the data directory: the flags that were applied last. It is absent until there are any, and empty while they are
/// being changed.
const NAME: &str = "redis-eviction";
const DEFAULTS: &str = "maxmemory 0 maxmemory-policy noeviction\n";

/// They are set in one write, so that an old policy never evicts down to a new limit.
fn wanted(flags: &Flags) -> Vec<(String, String)> {
    vec![
        ("maxmemory".into(), flags.max_memory_bytes.to_string()),
        ("maxmemory-policy".into(), flags.effective_policy().name().into()),
    ]
}

fn text(flags: &Flags) -> String {
    Vec::from_iter(
        wanted(flags)
            .iter()
            .map(|(name, value)| format!("{name} {value}")),
    )
    .join(" ")
        + "\n"
}

/// Whether these flags are those that the directory was last given.
pub(super) fn is_applied(flags: &Flags, data_dir: &Path) -> bool {
    match fs::read_to_string(data_dir.join(NAME)) {
        Ok(applied) => applied == text(flags),
        Err(error) => error.kind() == ErrorKind::NotFound && text(flags) == DEFAULTS,
    }
}

/// What a single node must set before it serves.
pub(super) fn change(flags: &Flags, data_dir: &Path) -> Option<Change> {
    let (text, dir) = (text(flags), data_dir.to_owned());
    (!is_applied(flags, data_dir)).then(|| Change {
        pairs: wanted(flags),
        record: Box::new(move |is_done| record(&dir, if is_done { &text } else { "" })),
    })
}

fn record(data_dir: &Path, text: &str) -> Result<()> {
    let write = || -> io::Result<()> {
        let mut file = File::create(data_dir.join(NAME))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        RealFs.sync_dir(data_dir)
    };
    write().with_context(|| format!("cannot write {NAME} in {}", data_dir.display()))
}
