//! Redis's command categories, for ACL rules, `ACL CAT` and `COMMAND`.

use super::{Entry, err, specs};
use crate::client::protocol::reply::strings;
use crate::kv::flag::*;
use crate::kv::{Error, Reply};

type Includes = fn(Entry) -> bool;

/// The members by the flags and the group of their declarations. [`exception`] overrides this.
const CATEGORIES: [(&str, Includes); 21] = [
    ("read", |entry| entry.has(READ)),
    ("write", |entry| entry.has(WRITE)),
    ("keyspace", |entry| {
        entry.spec.group == "generic" && !entry.has(COLLECTIONS) || entry.has(KEYSPACE)
    }),
    ("string", |entry| {
        entry.spec.group == "string" && !entry.has(KEYSPACE)
    }),
    ("hash", |entry| entry.spec.group == "hash"),
    ("list", |entry| {
        entry.spec.group == "list" || entry.has(COLLECTIONS)
    }),
    ("set", |entry| entry.spec.group == "set" || entry.has(COLLECTIONS)),
    ("sortedset", |entry| {
        entry.spec.group == "sorted-set" || entry.has(COLLECTIONS)
    }),
    ("stream", |entry| entry.spec.group == "stream"),
    ("bitmap", |entry| entry.spec.group == "bitmap"),
    ("hyperloglog", |entry| entry.spec.group == "hyperloglog"),
    ("geo", |entry| entry.spec.group == "geo"),
    ("admin", |entry| entry.has(ADMIN)),
    ("dangerous", |entry| entry.has(ADMIN | DANGEROUS)),
    ("fast", |entry| entry.has(FAST)),
    ("slow", |entry| !entry.has(FAST)),
    ("connection", |entry| entry.has(CONNECTION)),
    ("pubsub", |entry| entry.has(PUBSUB)),
    ("blocking", |entry| entry.has(BLOCKING)),
    ("transaction", |entry| entry.spec.group == "transactions"),
    ("scripting", |entry| entry.spec.group == "scripting"),
];

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    CATEGORIES.iter().map(|(name, _)| *name)
}

/// The categories that a command or subcommand belongs to.
pub(crate) fn categories(entry: Entry) -> impl Iterator<Item = &'static str> {
    let has =
        move |(name, includes): &&(&str, Includes)| exception(entry, name).unwrap_or_else(|| includes(entry));
    CATEGORIES.iter().filter(has).map(|(name, _)| *name)
}

pub(crate) fn is_in(entry: Entry, category: &str) -> bool {
    exception(entry, category).unwrap_or_else(|| is_declared_in(entry, category))
}

pub(crate) fn is_declared_in(entry: Entry, category: &str) -> bool {
    let found = CATEGORIES.iter().find(|(name, _)| *name == category);
    found.is_some_and(|(_, includes)| includes(entry))
}

/// Where the category does not follow from the flags, which say how a node runs the command.
fn exception(entry: Entry, category: &str) -> Option<bool> {
    if entry.needs_subcommand() {
        return Some(category == "slow");
    }
    let has_no_data = matches!(
        entry.spec.group,
        "scripting" | "pubsub" | "transactions" | "cluster"
    );
    Some(match (category, entry.spec.name, entry.own().name) {
        ("write", "FUNCTION", "LOAD" | "DELETE" | "FLUSH" | "RESTORE")
        | ("read", "MEMORY", "USAGE")
        | ("read", "LOLWUT", _)
        | ("admin" | "dangerous", "ROLE", _)
        | ("admin" | "dangerous", "ACL", "SAVE")
        | ("admin" | "dangerous", "CLIENT", "NO-EVICT" | "UNPAUSE")
        | ("admin" | "dangerous", "CLUSTER", "REPLICAS" | "SLAVES")
        | ("dangerous" | "slow", "INFO", _)
        | ("fast", "BZPOPMIN" | "BZPOPMAX", _)
        | ("blocking", "WAIT" | "WAITAOF", _)
        // Our commands that list keys or read the past.
        | ("dangerous", "PREFIX" | "RANGE" | "FEED", _)
        | ("dangerous", "LEASE", "INFO") => true,
        ("read" | "write", ..) if has_no_data => false,
        ("read", "MEMORY", _)
        | ("read" | "write", "XGROUP" | "XINFO" | "OBJECT", "HELP")
        | ("pubsub", "PUBSUB", "HELP")
        | ("admin" | "dangerous", "CONFIG" | "SLOWLOG" | "LATENCY" | "MODULE", "HELP")
        // Applications need `SENTINEL` here, whereas Redis's Sentinels have users of their own.
        | ("admin" | "dangerous", "CLUSTER" | "SENTINEL", _)
        | ("fast", "INFO", _)
        | ("slow", "BZPOPMIN" | "BZPOPMAX", _) => false,
        _ => return None,
    })
}

/// `ACL CAT`: all categories, or the commands of one.
pub(super) fn list(name: Option<&str>) -> Result<Reply, Error> {
    let Some(name) = name else {
        return Ok(strings(names()));
    };
    let Some((_, includes)) = CATEGORIES.iter().find(|(known, _)| *known == name) else {
        return Err(err(format!("Unknown category '{name}'")));
    };
    let members = specs()
        .flat_map(Entry::family)
        .filter(|entry| exception(*entry, name).unwrap_or_else(|| includes(*entry)));
    Ok(strings(members.map(Entry::name)))
}
