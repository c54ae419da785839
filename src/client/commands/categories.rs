//! Redis's command categories, for ACL rules, `ACL CAT` and `COMMAND`.

use super::{Entry, err, specs};
use crate::client::protocol::reply::strings;
use crate::kv::flag::*;
use crate::kv::{Error, Reply};

type Includes = fn(Entry) -> bool;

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
    CATEGORIES
        .iter()
        .filter(move |(_, includes)| includes(entry))
        .map(|(name, _)| *name)
}

/// Whether Redis has it in this category. Released rules depend on the differences, so [`categories`] keeps them.
pub(crate) fn is_in_redis_category(entry: Entry, category: &str) -> bool {
    let group = entry.spec.group;
    match (category, entry.spec.name) {
        ("write", "FUNCTION") => matches!(entry.own().name, "LOAD" | "DELETE" | "FLUSH" | "RESTORE"),
        ("read", "MEMORY") => entry.own().name == "USAGE",
        ("read" | "write", _)
            if matches!(group, "scripting" | "transactions" | "cluster") || entry.has(PUBSUB) =>
        {
            false
        }
        ("dangerous" | "slow", "INFO")
        | ("admin" | "dangerous", "ROLE")
        | ("fast", "BZPOPMIN" | "BZPOPMAX")
        | ("blocking", "WAIT" | "WAITAOF")
        | ("read", "LOLWUT") => true,
        ("fast", "INFO") | ("slow", "BZPOPMIN" | "BZPOPMAX") | ("admin" | "dangerous", "CLUSTER") => false,
        ("admin" | "dangerous", "ACL") if entry.own().name == "SAVE" => true,
        _ => categories(entry).any(|own| own == category),
    }
}

/// `ACL CAT`: all categories, or the commands of one.
pub(super) fn list(name: Option<&str>) -> Result<Reply, Error> {
    let Some(name) = name else {
        return Ok(strings(names()));
    };
    let Some((_, includes)) = CATEGORIES.iter().find(|(known, _)| *known == name) else {
        return Err(err(format!("Unknown category '{name}'")));
    };
    // A command stands for its subcommands.
    let is_listed =
        |entry: &Entry| includes(*entry) && (entry.sub.is_none() || !includes(Entry::command(entry.spec)));
    let members = specs().flat_map(Entry::family).filter(is_listed);
    Ok(strings(members.map(Entry::name)))
}
