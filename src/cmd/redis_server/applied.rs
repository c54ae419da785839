//! The flags that are replicated settings. They apply when they change, so that a `CONFIG SET` survives a restart.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use super::flags::Flags;
use crate::kv::Store;
use crate::server::Change;
use crate::server::redis_files::{Raised, write_atomically};
use crate::storage::{REDIS_EVICTION_NAME, volatile};

/// In the data directory: the flags that were applied last. It is absent until there are any, and empty while they are
/// being changed.
const NAME: &str = REDIS_EVICTION_NAME;
const POLICY: &str = "maxmemory-policy";
const CACHE: &str = "cache-databases";
/// The policy of a cache for which no directive names one. It is recorded, but not set.
const STORED: &str = "stored";
/// The record of a loaded state whose caches have a policy that no directive overrides.
const KEEPS_POLICY: &str = "maxmemory 0\n";

/// They are set in one write, so that an old policy never evicts down to a new limit.
fn values(flags: &Flags) -> [(&'static str, String); 6] {
    let policy = match flags.cache {
        Some(cache) if cache.end() > 0 && flags.policy.is_none() => STORED,
        _ => flags.effective_policy().name(),
    };
    [
        ("maxmemory", flags.max_memory_bytes.to_string()),
        (POLICY, policy.into()),
        ("databases", flags.effective_databases().to_string()),
        ("notify-keyspace-events", flags.events.to_string()),
        ("stream-node-max-entries", flags.node_entries.to_string()),
        (CACHE, flags.cache.unwrap_or_default().to_string()),
    ]
}

/// The values that differ from their defaults, any `cache-databases`, and those whose names are `required`.
fn wanted(flags: &Flags, required: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let all = values(flags).into_iter().zip(values(&Flags::default()));
    all.filter(|(own, default)| own != default || required(own.0) || own.0 == CACHE && flags.cache.is_some())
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
    let applied = content.split(Raised::LABEL).next().unwrap_or_default();
    (applied.into(), raised_bytes(flags, data_dir))
}

/// The value that stands for the flags' `maxmemory` in this data directory.
pub(super) fn raised_bytes(flags: &Flags, data_dir: &Path) -> Option<u64> {
    Raised::read(data_dir)?.replacing(flags.max_memory_bytes)
}

fn raised_line(flags: &Flags, bytes: Option<u64>) -> String {
    let raised = bytes.map(|bytes| Raised {
        directive_bytes: flags.max_memory_bytes,
        bytes,
    });
    raised.map_or_else(String::new, |raised| format!("{}{raised}\n", Raised::LABEL))
}

/// Starts the record of a loaded state. `raised_bytes` stands for the flags' `maxmemory`, until that flag changes.
pub(super) fn record_load(
    flags: &Flags,
    data_dir: &Path,
    store: &Store,
    raised_bytes: Option<u64>,
) -> Result<()> {
    let applied = match store.inherited_setting(CACHE) {
        Some(_) if flags.policy.is_none() => KEEPS_POLICY.into(),
        _ if raised_bytes.is_none() => return Ok(()),
        _ => text(&Flags::default()),
    };
    record(data_dir, &(applied + &raised_line(flags, raised_bytes)))
}

/// Whether these flags are those that the directory was last given.
pub(super) fn is_applied(flags: &Flags, data_dir: &Path) -> bool {
    recorded(flags, data_dir).0 == text(flags)
}

/// What a single node must set before it serves. A flag that was removed returns to its default, except
/// `cache-databases` and their policy.
pub(super) fn change(flags: &Flags, data_dir: &Path) -> Option<Change> {
    let ((before, raised_bytes), text, dir) = (recorded(flags, data_dir), text(flags), data_dir.to_owned());
    let raised = raised_line(flags, raised_bytes);
    // The record is synced, but a volatile log can have lost the write.
    let may_be_lost = volatile::is_marked(data_dir) && data_dir.join(NAME).exists();
    let is_repeated = before == text;
    let mut pairs = wanted(flags, |name| match name {
        // Without a directive it stays, because clearing it would let the policy evict queues.
        CACHE => false,
        _ => before.is_empty() || before.contains(name),
    });
    let keeps_policy = flags.policy.is_none() && before == KEEPS_POLICY;
    pairs.retain(|(name, value)| name != POLICY || value != STORED && !keeps_policy);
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
