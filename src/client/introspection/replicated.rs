//! CONFIG GET and SET with `notify-keyspace-events`, `redeliver-keys` or `cache-databases`, and CONFIG SET with
//! `databases` or `stream-node-max-entries`. Unlike the other settings they are replicated, so the node serves them.

use super::config;
use crate::base::glob::Glob;
use crate::client::protocol::reply::{Response, map};
use crate::client::service::Service;
use crate::kv::{
    DbIndex, DbSet, Error, EventFilter, GetCacheDatabases, GetEventFilter, GetRedeliverKeys, Mutation, Read,
    Reply, SetSettings, Shape, Statement, User, Write,
};
use crate::node::{ReadMode, Task};

const NAME: &str = "notify-keyspace-events";
const REDELIVER_KEYS: &str = "redeliver-keys";
const CACHE: &str = "cache-databases";
const DATABASES: &str = "databases";
const NODE_ENTRIES: &str = "stream-node-max-entries";

const INVALID: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// Whether CONFIG GET with these patterns needs the node.
pub(crate) fn is_selected(patterns: &[Vec<u8>]) -> bool {
    [NAME, REDELIVER_KEYS, CACHE]
        .iter()
        .any(|name| selects(patterns, name))
}

/// Whether CONFIG SET with these pairs needs the node.
pub(crate) fn is_changed(pairs: &[(String, String)]) -> bool {
    pairs.iter().any(|(name, _)| is_replicated(name))
}

pub(crate) fn get_task(service: &Service, patterns: &[Vec<u8>], mode: ReadMode) -> Task {
    // The local settings must be available without a quorum.
    let has_local = !config::matching(service, patterns).is_empty();
    let mode = if has_local { ReadMode::Stale } else { mode };
    let with_event_filter = selects(patterns, NAME);
    // A wildcard must also work at a feature level that has only one database, and no `redeliver-keys`.
    let is_supported = service.node.databases() > 1 || !with_event_filter;
    let read: Read = match is_supported && selects(patterns, REDELIVER_KEYS) {
        _ if selects(patterns, CACHE) => GetCacheDatabases { with_others: true }.into(),
        true => GetRedeliverKeys { with_event_filter }.into(),
        false => GetEventFilter {}.into(),
    };
    Task::Read(read, DbIndex::ZERO, User::ANONYMOUS, mode)
}

/// Combines the node's reply to [`get_task`] with the local settings.
pub(crate) fn finish_get(service: &Service, patterns: &[Vec<u8>], reply: Reply) -> Response {
    let mut all = config::matching(service, patterns);
    match reply.shape() {
        Shape::Error(_) if all.is_empty() => return reply.into(),
        Shape::Map(settings) => {
            for setting in settings.chunks(2) {
                if let [Reply::Value(name), value] = setting
                    && let name = String::from_utf8_lossy(name).into_owned()
                    && selects(patterns, &name)
                {
                    let at = all.partition_point(|(other, _)| *other < name);
                    all.insert(at, (name, value.clone()));
                }
            }
        }
        _ => {}
    }
    map(all).into()
}

/// Also validates the local settings, which [`finish_set`] changes.
pub(crate) fn set_task(service: &Service, pairs: &[(String, String)]) -> Result<Task, Error> {
    let (replicated, local): (Vec<_>, Vec<_>) =
        pairs.iter().cloned().partition(|(name, _)| is_replicated(name));
    let write = parse(&replicated)?;
    config::check(service, &local)?;
    Ok(Write::new(write, None).into())
}

/// Changes the local settings, unless the node's reply to [`set_task`] is an error.
pub(super) fn finish_set(
    service: &Service,
    mut pairs: Vec<(String, String)>,
    reply: Reply,
) -> Result<Reply, Error> {
    if let Reply::Error(error) = reply {
        return Err(error);
    }
    pairs.retain(|(name, _)| !is_replicated(name));
    config::set(service, &pairs)
}

/// CONFIG GET as a step of a transaction, if it names exactly one setting that the node serves.
pub(crate) fn get_step(patterns: &[Vec<u8>]) -> Option<Statement> {
    let with_event_filter = false;
    Some(Statement::Read(match patterns {
        [name] if name == NAME.as_bytes() => GetEventFilter {}.into(),
        [name] if name == REDELIVER_KEYS.as_bytes() => GetRedeliverKeys { with_event_filter }.into(),
        [name] if name == CACHE.as_bytes() => GetCacheDatabases { with_others: false }.into(),
        _ => return None,
    }))
}

/// CONFIG SET as a step of a transaction.
pub(crate) fn set_step(pairs: &[(String, String)]) -> Result<Statement, Error> {
    let mut names = pairs.iter().map(|(name, _)| name.as_str());
    if names.clone().all(is_replicated) {
        return parse(pairs).map(Statement::Write);
    }
    let name = names.find(|name| is_replicated(name)).unwrap_or(NAME);
    Err(config::failure(
        name,
        "inside a transaction it needs its own CONFIG SET",
    ))
}

fn selects(patterns: &[Vec<u8>], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| Glob::new(pattern).matches(name.as_bytes()))
}

fn is_replicated(name: &str) -> bool {
    matches!(name, NAME | REDELIVER_KEYS | CACHE | DATABASES | NODE_ENTRIES)
}

/// One write that changes all of these replicated settings, or none.
fn parse(pairs: &[(String, String)]) -> Result<Mutation, Error> {
    let mut settings = SetSettings::default();
    for (name, text) in pairs {
        let failure = |why| config::failure(name, why);
        let count = || {
            text.parse::<u64>()
                .map_err(|_| failure("argument couldn't be parsed into an integer"))
        };
        let is_repeated = match name.as_str() {
            DATABASES => settings.databases.replace(count()?).is_some(),
            NODE_ENTRIES => settings.node_entries.replace(count()?).is_some(),
            REDELIVER_KEYS => settings.redeliver_keys.replace(text.clone().into()).is_some(),
            CACHE => {
                let why = "argument must be database numbers, separated by spaces";
                let databases = DbSet::parse(text).ok_or_else(|| failure(why))?;
                settings.cache.replace(databases).is_some()
            }
            _ => {
                let filter = EventFilter::parse(text.as_bytes()).ok_or_else(|| failure(INVALID))?;
                settings.events.replace(filter).is_some()
            }
        };
        if is_repeated {
            return Err(failure("duplicate parameter"));
        }
    }
    Ok(settings.into_mutation())
}
