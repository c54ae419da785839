//! The flags that are replicated settings. They apply when they change, so that a `CONFIG SET` survives a restart.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use super::flags::Flags;
use crate::server::Change;
use crate::server::redis_files::write_atomically;
use crate::storage::{REDIS_EVICTION_NAME, volatile};

/// In the data directory: the flags that were applied last. It is absent until there are any, and empty while they are
/// being changed.
const NAME: &str = REDIS_EVICTION_NAME;
/// Starts an optional last line of that file, with a value of `--maxmemory` and the higher one that stands for it.
const RAISED: &str = "raised ";

/// They are set in one write, so that an old policy never evicts down to a new limit.
fn values(flags: &Flags) -> [(&'static str, String); 5] {
    [
        ("maxmemory", flags.max_memory_bytes.to_string()),
        ("maxmemory-policy", flags.effective_policy().name().into()),
        ("databases", flags.databases.to_string()),
        ("notify-keyspace-events", flags.events.to_string()),
        ("stream-node-max-entries", flags.node_entries.to_string()),
    ]
}

/// The values that differ from their defaults, and those whose names are `required`.
fn wanted(flags: &Flags, required: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let all = values(flags).into_iter().zip(values(&Flags::default()));
    all.filter(|(own, default)| own != default || required(own.0))
        .map(|((name, value), _)| (name.into(), value))
        .collect()
}

/// With only the flags of release 0.1.4, it is the text of that release.
fn text(flags: &Flags) -> String {
    let pairs = wanted(flags, |name| name.starts_with("maxmemory"));
    Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name} {value}"))).join(" ") + "\n"
}

/// What was applied, which is empty if that is unknown, and the value that stands for the `maxmemory` of these flags.
fn recorded(flags: &Flags, data_dir: &Path) -> (String, Option<u64>) {
    let content = match fs::read_to_string(data_dir.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => text(&Flags::default()),
        read => read.unwrap_or_default(),
    };
    let (applied, raised) = content.split_once(RAISED).unwrap_or((&content, ""));
    let raised = raised.strip_prefix(&format!("{} ", flags.max_memory_bytes));
    (applied.into(), raised.and_then(|bytes| bytes.trim().parse().ok()))
}

fn raised_line(flags: &Flags, bytes: u64) -> String {
    format!("{RAISED}{} {bytes}\n", flags.max_memory_bytes)
}

/// Makes `bytes` stand for the flags' `maxmemory` in a new data directory, until that flag changes.
pub(super) fn raise(flags: &Flags, data_dir: &Path, bytes: u64) -> Result<()> {
    record(data_dir, &(text(&Flags::default()) + &raised_line(flags, bytes)))
}

/// Whether these flags are those that the directory was last given.
pub(super) fn is_applied(flags: &Flags, data_dir: &Path) -> bool {
    recorded(flags, data_dir).0 == text(flags)
}

/// What a single node must set before it serves. A flag that was removed returns to its default.
pub(super) fn change(flags: &Flags, data_dir: &Path) -> Option<Change> {
    let ((before, raised_bytes), text, dir) = (recorded(flags, data_dir), text(flags), data_dir.to_owned());
    let raised = raised_bytes.map_or_else(String::new, |bytes| raised_line(flags, bytes));
    // The record is synced, but a volatile log can have lost the write.
    let may_be_lost = volatile::is_marked(data_dir) && data_dir.join(NAME).exists();
    let is_repeated = before == text;
    let mut pairs = wanted(flags, |name| before.is_empty() || before.contains(name));
    let max_memory = pairs.iter_mut().find(|(name, _)| name == "maxmemory");
    if let Some(((_, value), bytes)) = max_memory.zip(raised_bytes) {
        *value = bytes.to_string();
    }
    (!is_repeated || may_be_lost).then(|| Change {
        pairs,
        is_repeated,
        record: Box::new(move |is_done| match is_repeated {
            true => Ok(()),
            false => record(&dir, &[if is_done { &text } else { "" }, &raised].concat()),
        }),
    })
}

fn record(data_dir: &Path, text: &str) -> Result<()> {
    write_atomically(&data_dir.join(NAME), text.as_bytes())
        .with_context(|| format!("cannot write {NAME} in {}", data_dir.display()))
}
