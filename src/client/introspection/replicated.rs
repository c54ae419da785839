//! CONFIG GET and SET of the replicated settings, which the node serves. Each has one row here, and none in `config`.
//!
//! A setting that is asked for by name is read like a key. Probes and connecting libraries ask during an outage too,
//! so without a quorum, a request for anything that the node knows by itself reads the applied state. A wildcard that
//! matches such a thing always does.

use bytes::Bytes;

use super::config;
use crate::base::glob::Glob;
use crate::base::units::parse_size;
use crate::client::commands::administration::Administration;
use crate::client::commands::{self, Action, Entry, Local, flag};
use crate::client::protocol::reply::{Response, map};
use crate::client::service::Service;
use crate::kv::{
    Argv, DbIndex, DbSet, DeliveryMode, Error, EventFilter, GetCacheDatabases, GetEventFilter,
    GetRedeliverKeys, Mutation, Policy, Read, ReplaceMemoryLimit, ReplicatedSettings, Reply, SetDelivery,
    SetEviction, Statement, View, Write,
};
use crate::node::{ReadMode, Task};

struct Setting {
    name: &'static str,
    /// `None` stands for the node's own value.
    get: fn(&ReplicatedSettings) -> Option<Bytes>,
    /// What the node knows without its state.
    own: Option<fn(&Service) -> Option<Bytes>>,
    /// Adds a value to the changes. An error is the cause in Redis's wording.
    set: fn(&mut SetDelivery, &str) -> Result<(), String>,
    kind: Kind,
}

/// How a setting takes part in a transaction.
#[derive(Clone, Copy)]
enum Kind {
    /// CONFIG SET is a step of the entry, and so is CONFIG GET if there is a read for it.
    Step(Option<fn() -> Read>),
    /// Both run after the transaction.
    Later,
}

/// Libraries ask for it while they connect. It can only grow, so the applied value is safe to use.
const DATABASES: &str = "databases";
const POLICY: &str = "maxmemory-policy";

const SETTINGS: &[Setting] = &[
    Setting {
        name: "cache-databases",
        get: |all| text(all.cache),
        own: None,
        set: |changes, text| {
            let why = "argument must be database numbers, separated by spaces";
            put(&mut changes.others.cache, DbSet::parse(text), why)
        },
        kind: Kind::Step(Some(|| GetCacheDatabases { unused: false }.into())),
    },
    Setting {
        name: DATABASES,
        get: |all| text(all.databases),
        own: Some(|service| text(service.node.published().databases()?)),
        set: |changes, text| {
            put(
                &mut changes.others.databases,
                text.parse().ok(),
                config::NOT_AN_INTEGER,
            )
        },
        kind: Kind::Step(None),
    },
    Setting {
        name: "delivery",
        get: |all| text(all.delivery.name()),
        own: None,
        set: |changes, text| {
            put(
                &mut changes.mode,
                DeliveryMode::parse(text),
                &one_of(DeliveryMode::NAMES),
            )
        },
        kind: Kind::Later,
    },
    Setting {
        name: "delivery-except",
        get: |all| Some(all.delivery_except.clone()),
        own: None,
        set: |changes, patterns| put(&mut changes.except, text(patterns), ""),
        kind: Kind::Later,
    },
    Setting {
        name: "maxmemory",
        get: |all| text(all.max_memory_bytes).filter(|_| all.max_memory_bytes > 0),
        own: Some(|service| text(service.options.max_memory_bytes)),
        set: |changes, text| {
            let bytes = parse_size(&text.to_lowercase());
            put(
                &mut changes.max_memory_bytes,
                bytes,
                "argument must be a memory value",
            )
        },
        kind: Kind::Later,
    },
    Setting {
        name: POLICY,
        get: |all| text(all.policy.name()),
        own: Some(|_| text(Policy::NoEviction.name())),
        set: |changes, text| {
            let names = Policy::ALL.map(|(_, name)| name).join(", ");
            put(&mut changes.policy, Policy::parse(text), &one_of(&names))
        },
        kind: Kind::Later,
    },
    Setting {
        name: "notify-keyspace-events",
        get: |all| text(all.events),
        own: None,
        set: |changes, text| {
            let why = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
            put(
                &mut changes.others.events,
                EventFilter::parse(text.as_bytes()),
                why,
            )
        },
        kind: Kind::Step(Some(|| GetEventFilter {}.into())),
    },
    Setting {
        name: "redeliver-keys",
        get: |all| Some(all.redeliver_keys.clone()),
        own: None,
        set: |changes, patterns| put(&mut changes.others.redeliver_keys, text(patterns), ""),
        kind: Kind::Step(Some(|| GetRedeliverKeys { unused: false }.into())),
    },
    Setting {
        name: "stream-node-max-entries",
        get: |all| text(all.node_entries),
        own: Some(|service| text(service.node.published().stream_node_entries()?)),
        set: |changes, text| {
            put(
                &mut changes.others.node_entries,
                text.parse().ok(),
                config::NOT_AN_INTEGER,
            )
        },
        kind: Kind::Step(None),
    },
];

fn text(value: impl ToString) -> Option<Bytes> {
    Some(value.to_string().into())
}

fn one_of(names: &str) -> String {
    format!("argument(s) must be one of the following: {names}")
}

/// Stores a parsed value. `why` is the error if there is none.
fn put<T>(slot: &mut Option<T>, value: Option<T>, why: &str) -> Result<(), String> {
    match slot.replace(value.ok_or(why)?) {
        Some(_) => Err("duplicate parameter".into()),
        None => Ok(()),
    }
}

fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Whether a request changes something of which each shard has a copy: users, functions or replicated settings.
pub(crate) fn changes_all_shards(request: &[Bytes]) -> bool {
    let argv: Argv = request.iter().cloned().collect();
    let argv = if argv.len() > 2 && argv.is(0, "ONCE") {
        argv.from(2)
    } else {
        argv
    };
    let entry = argv
        .get(0)
        .and_then(commands::find)
        .map(|spec| Entry::of(spec, &argv));
    entry.is_some_and(|entry| entry.has(flag::CHANGES_ALL_SHARDS))
        && match commands::parse(&argv) {
            Ok(Action::Local(Local::Administer(Administration::ConfigSet(pairs)))) => {
                pairs.iter().any(|(name, _)| find(name).is_some())
            }
            _ => true,
        }
}

fn selected(patterns: &[Vec<u8>]) -> impl Iterator<Item = &'static Setting> {
    let globs: Vec<Glob> = patterns.iter().map(|pattern| Glob::new(pattern)).collect();
    SETTINGS
        .iter()
        .filter(move |setting| globs.iter().any(|glob| glob.matches(setting.name.as_bytes())))
}

/// Whether CONFIG GET with these patterns needs the node.
pub(crate) fn is_selected(_: &Service, patterns: &[Vec<u8>]) -> bool {
    selected(patterns).next().is_some()
}

/// Whether the patterns match anything that the node knows by itself.
fn selects_own(service: &Service, patterns: &[Vec<u8>]) -> bool {
    selected(patterns).any(|setting| setting.own.is_some()) || !config::matching(service, patterns).is_empty()
}

/// Whether CONFIG GET with these patterns asks a quorum for the current values.
fn asks_quorum(service: &Service, patterns: &[Vec<u8>]) -> bool {
    let is_named = |setting: &Setting| patterns.iter().any(|pattern| pattern == setting.name.as_bytes());
    selected(patterns).any(is_named) || !selects_own(service, patterns)
}

pub(crate) fn get_task(service: &Service, patterns: &[Vec<u8>], db: DbIndex, mode: ReadMode) -> Task {
    let cannot_confirm = service.node.availability().is_out_of_service() || service.node.refuses();
    let mode = match selects_own(service, patterns) {
        true if cannot_confirm || !asks_quorum(service, patterns) => ReadMode::Stale,
        true => return Task::Settings(db, mode),
        false => mode,
    };
    Task::View(db, mode)
}

/// The reply to CONFIG GET if it has got the error `reply` instead of a view, or needed none.
pub(crate) fn finish_get(service: &Service, patterns: &[Vec<u8>], reply: Reply) -> Response {
    if !asks_quorum(service, patterns) {
        return list(service, patterns, None);
    }
    match (reply, without_state(service, patterns)) {
        (Reply::Error(error), known) if known.is_empty() => error.into(),
        (_, known) => sorted(known),
    }
}

/// The local settings that match, and [`DATABASES`] if it does.
fn without_state(service: &Service, patterns: &[Vec<u8>]) -> Vec<(String, Reply)> {
    let mut all = config::matching(service, patterns);
    if selected(patterns).any(|setting| setting.name == DATABASES) {
        let count = service.node.databases().to_string();
        all.push((DATABASES.into(), Reply::Value(count.into())));
    }
    all
}

/// The local settings that match, and the replicated ones in the view of [`get_task`].
pub(super) fn list(service: &Service, patterns: &[Vec<u8>], view: Option<&View>) -> Response {
    let (mut all, replicated) = (
        config::matching(service, patterns),
        view.map(View::replicated_settings),
    );
    all.extend(selected(patterns).filter_map(|setting| {
        let own = || setting.own?(service);
        let value = replicated.as_ref().and_then(setting.get).or_else(own)?;
        Some((setting.name.to_owned(), Reply::Value(value)))
    }));
    sorted(all)
}

fn sorted(mut all: Vec<(String, Reply)>) -> Response {
    all.sort_by(|(first, _), (second, _)| first.cmp(second));
    map(all).into()
}

/// CONFIG GET as a step of a transaction, if it names exactly one setting that has a read.
pub(crate) fn get_step(patterns: &[Vec<u8>]) -> Option<Statement> {
    let [name] = patterns else { return None };
    match find(str::from_utf8(name).ok()?)?.kind {
        Kind::Step(read) => Some(Statement::Read(read?())),
        Kind::Later => None,
    }
}

/// Whether CONFIG SET with these pairs needs the node.
pub(crate) fn is_changed(pairs: &[(String, String)]) -> bool {
    pairs.iter().any(|(name, _)| find(name).is_some())
}

/// Whether CONFIG SET with these pairs is part of a transaction's entry. Any other runs after the transaction.
pub(crate) fn is_step(pairs: &[(String, String)]) -> bool {
    let mut settings = pairs.iter().filter_map(|(name, _)| find(name));
    settings.any(|setting| matches!(setting.kind, Kind::Step(_)))
}

/// Also validates the local settings, which [`finish_set`] changes.
pub(crate) fn set_task(service: &Service, pairs: &[(String, String)], db: DbIndex) -> Result<Task, Error> {
    let write = parse(pairs, has_own_limit(service))?;
    config::check(service, &local(pairs))?;
    let has_policy = pairs.iter().any(|(name, _)| name == POLICY);
    Ok(Write::new(write, None)
        .in_database(if has_policy { db } else { DbIndex::ZERO })
        .into())
}

fn local(pairs: &[(String, String)]) -> Vec<(String, String)> {
    Vec::from_iter(pairs.iter().filter(|(name, _)| find(name).is_none()).cloned())
}

/// Changes the local settings, unless the node's reply to [`set_task`] is an error.
pub(super) fn finish_set(
    service: &Service,
    pairs: &[(String, String)],
    reply: Reply,
) -> Result<Reply, Error> {
    if let Reply::Error(error) = reply {
        return Err(error);
    }
    config::set(service, &local(pairs))
}

/// CONFIG SET as a step of a transaction.
pub(crate) fn set_step(pairs: &[(String, String)], has_own_limit: bool) -> Result<Statement, Error> {
    match pairs.iter().find(|(name, _)| find(name).is_some()) {
        Some((name, _)) if !local(pairs).is_empty() => Err(config::failure(
            name,
            "inside a transaction it needs its own CONFIG SET",
        )),
        _ => parse(pairs, has_own_limit).map(Statement::Write),
    }
}

/// Whether this node has `limits.max_memory`, whose unit a new `maxmemory` keeps.
pub(crate) fn has_own_limit(service: &Service) -> bool {
    service.options.max_memory_bytes > 0
}

/// One write that changes all of these replicated settings, or none.
fn parse(pairs: &[(String, String)], has_own_limit: bool) -> Result<Mutation, Error> {
    let mut changes = SetDelivery {
        has_own_limit,
        ..SetDelivery::default()
    };
    for (name, text) in pairs {
        if let Some(setting) = find(name) {
            (setting.set)(&mut changes, text).map_err(|why| config::failure(name, &why))?;
        }
    }
    if changes.mode.is_some() || changes.except.is_some() {
        return Ok(changes.into());
    }
    let (others, policy) = (changes.others, changes.policy);
    Ok(match (policy, changes.max_memory_bytes) {
        (None, None) => others.into_mutation(),
        (_, Some(bytes)) if has_own_limit => ReplaceMemoryLimit {
            others,
            policy,
            bytes,
        }
        .into(),
        (_, max_memory_bytes) => SetEviction {
            others,
            policy,
            max_memory_bytes,
        }
        .into(),
    })
}
