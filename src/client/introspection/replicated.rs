//! CONFIG GET and SET with `notify-keyspace-events`, `redeliver-keys`, `cache-databases`, `maxmemory` or
//! `maxmemory-policy`, and CONFIG SET with `databases` or `stream-node-max-entries`. Unlike the other settings they are
//! replicated, so the node serves them.

use super::config;
use crate::base::glob::Glob;
use crate::base::units::parse_size;
use crate::client::protocol::reply::{Response, map};
use crate::client::service::Service;
use crate::kv::{
    DbIndex, DbSet, Error, EventFilter, FeatureLevel, GetCacheDatabases, GetEventFilter, GetEviction,
    GetRedeliverKeys, Mutation, Policy, Read, ReplaceMemoryLimit, Reply, SetEviction, SetSettings, Shape,
    Statement, User, Write,
};
use crate::node::{ReadMode, Task};

const NAME: &str = "notify-keyspace-events";
const REDELIVER_KEYS: &str = "redeliver-keys";
const CACHE: &str = "cache-databases";
const MAX_MEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";
const DATABASES: &str = "databases";
const NODE_ENTRIES: &str = "stream-node-max-entries";

const INVALID: &str = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";

/// Whether CONFIG GET with these patterns needs the node.
pub(crate) fn is_selected(service: &Service, patterns: &[Vec<u8>]) -> bool {
    [NAME, REDELIVER_KEYS, CACHE]
        .iter()
        .any(|name| selects(patterns, name))
        || selects_eviction(service, patterns)
}

fn selects_eviction(service: &Service, patterns: &[Vec<u8>]) -> bool {
    service.node.level() >= FeatureLevel::V5 && (selects(patterns, MAX_MEMORY) || selects(patterns, POLICY))
}

/// Whether CONFIG SET with these pairs needs the node.
pub(crate) fn is_changed(service: &Service, pairs: &[(String, String)]) -> bool {
    pairs.iter().any(|pair| needs_node(service, pair))
}

/// Below feature level 5, the settings for eviction can only be set to the values that they have.
fn needs_node(service: &Service, (name, text): &(String, String)) -> bool {
    is_replicated(name)
        && (!is_for_eviction(name)
            || !service.node.lacks_level_5()
            || !config::is_fixed_at(service, name, text))
}

/// Whether CONFIG SET with these pairs is part of a transaction's entry. Any other runs after the transaction.
pub(crate) fn is_step(pairs: &[(String, String)]) -> bool {
    pairs
        .iter()
        .any(|(name, _)| is_replicated(name) && !is_for_eviction(name))
}

pub(crate) fn get_task(service: &Service, patterns: &[Vec<u8>], db: DbIndex, mode: ReadMode) -> Task {
    // The local settings must be available without a quorum.
    let has_local = !config::matching(service, patterns).is_empty();
    let mode = if has_local { ReadMode::Stale } else { mode };
    if selects_eviction(service, patterns) {
        return Task::Read(GetEviction {}.into(), db, User::ANONYMOUS, mode);
    }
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
                    all.retain(|(other, _)| *other != name);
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
pub(crate) fn set_task(service: &Service, pairs: &[(String, String)], db: DbIndex) -> Result<Task, Error> {
    let (replicated, local): (Vec<_>, Vec<_>) =
        pairs.iter().cloned().partition(|pair| needs_node(service, pair));
    let write = parse(&replicated, has_own_limit(service))?;
    config::check(service, &local)?;
    let has_policy = replicated.iter().any(|(name, _)| name == POLICY);
    Ok(Write::new(write, None)
        .in_database(if has_policy { db } else { DbIndex::ZERO })
        .into())
}

/// Changes the local settings, unless the node's reply to [`set_task`] is an error.
pub(super) fn finish_set(
    service: &Service,
    mut pairs: Vec<(String, String)>,
    reply: Reply,
) -> Result<Reply, Error> {
    // A node that did not know the level has also sent the values that a lower level has anyway.
    let is_in_effect = |(name, text): &(String, String)| {
        !is_replicated(name) || is_for_eviction(name) && config::is_fixed_at(service, name, text)
    };
    if let Reply::Error(error) = reply
        && !(error.text.contains(Error::NEEDS_LEVEL) && pairs.iter().all(is_in_effect))
    {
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
pub(crate) fn set_step(pairs: &[(String, String)], has_own_limit: bool) -> Result<Statement, Error> {
    let mut names = pairs.iter().map(|(name, _)| name.as_str());
    if names.clone().all(is_replicated) {
        return parse(pairs, has_own_limit).map(Statement::Write);
    }
    let name = names.find(|name| is_replicated(name)).unwrap_or(NAME);
    Err(config::failure(
        name,
        "inside a transaction it needs its own CONFIG SET",
    ))
}

/// Whether this node has `limits.max_memory`, whose unit a new `maxmemory` keeps.
pub(crate) fn has_own_limit(service: &Service) -> bool {
    service.options.max_memory_bytes > 0
}

fn selects(patterns: &[Vec<u8>], name: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| Glob::new(pattern).matches(name.as_bytes()))
}

fn is_replicated(name: &str) -> bool {
    matches!(name, NAME | REDELIVER_KEYS | CACHE | DATABASES | NODE_ENTRIES) || is_for_eviction(name)
}

fn is_for_eviction(name: &str) -> bool {
    matches!(name, MAX_MEMORY | POLICY)
}

/// One write that changes all of these replicated settings, or none.
fn parse(pairs: &[(String, String)], has_own_limit: bool) -> Result<Mutation, Error> {
    let (mut settings, mut policy, mut max_memory_bytes) = (SetSettings::default(), None, None);
    for (name, text) in pairs {
        let failure = |why: &str| config::failure(name, why);
        let count = || {
            text.parse::<u64>()
                .map_err(|_| failure("argument couldn't be parsed into an integer"))
        };
        let is_repeated = match name.as_str() {
            DATABASES => settings.databases.replace(count()?).is_some(),
            NODE_ENTRIES => settings.node_entries.replace(count()?).is_some(),
            REDELIVER_KEYS => settings.redeliver_keys.replace(text.clone().into()).is_some(),
            MAX_MEMORY => {
                let bytes = parse_size(&text.to_lowercase())
                    .ok_or_else(|| failure("argument must be a memory value"))?;
                max_memory_bytes.replace(bytes).is_some()
            }
            POLICY => {
                let names = Policy::ALL.map(|(_, name)| name).join(", ");
                let why = format!("argument(s) must be one of the following: {names}");
                policy
                    .replace(Policy::parse(text).ok_or_else(|| failure(&why))?)
                    .is_some()
            }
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
    Ok(match (policy, max_memory_bytes) {
        (None, None) => settings.into_mutation(),
        (_, Some(bytes)) if has_own_limit => ReplaceMemoryLimit {
            others: settings,
            policy,
            bytes,
        }
        .into(),
        _ => SetEviction {
            others: settings,
            policy,
            max_memory_bytes,
        }
        .into(),
    })
}
