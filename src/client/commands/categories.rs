//! Redis's command categories, for ACL rules, `ACL CAT` and `COMMAND`.

use super::{CommandSpec, Flag, err, specs};
use crate::client::protocol::reply::Response;
use crate::kv::Error;

type Includes = fn(&CommandSpec) -> bool;

const CATEGORIES: [(&str, Includes); 21] = [
    ("read", |spec| spec.flags.contains(&Flag::Read)),
    ("write", |spec| spec.flags.contains(&Flag::Write)),
    ("keyspace", is_keyspace),
    ("string", |spec| spec.group == "string" && !is_keyspace(spec)),
    ("hash", |spec| spec.group == "hash"),
    ("list", |spec| spec.group == "list" || sorts(spec)),
    ("set", |spec| spec.group == "set" || sorts(spec)),
    ("sortedset", |spec| spec.group == "sorted-set" || sorts(spec)),
    ("stream", |spec| spec.group == "stream"),
    ("bitmap", |spec| spec.group == "bitmap"),
    ("hyperloglog", |spec| spec.group == "hyperloglog"),
    ("geo", |spec| spec.group == "geo"),
    ("admin", |spec| spec.flags.contains(&Flag::Admin)),
    ("dangerous", is_dangerous),
    ("fast", |spec| spec.flags.contains(&Flag::Fast)),
    ("slow", |spec| !spec.flags.contains(&Flag::Fast)),
    ("connection", |spec| spec.flags.contains(&Flag::Connection)),
    ("pubsub", |spec| spec.flags.contains(&Flag::PubSub)),
    ("blocking", |spec| spec.flags.contains(&Flag::Blocking)),
    ("transaction", |spec| spec.group == "transactions"),
    ("scripting", |spec| spec.group == "scripting"),
];

fn sorts(spec: &CommandSpec) -> bool {
    spec.name.starts_with("SORT")
}

fn is_keyspace(spec: &CommandSpec) -> bool {
    spec.group == "generic" && !sorts(spec)
        || matches!(spec.name, "DEL" | "UNLINK" | "EXISTS" | "TYPE" | "REV" | "OBJECT")
}

fn is_dangerous(spec: &CommandSpec) -> bool {
    spec.flags.contains(&Flag::Admin)
        || sorts(spec)
        || matches!(
            spec.name,
            "KEYS" | "FLUSHALL" | "FLUSHDB" | "SWAPDB" | "DELPREFIX" | "RESTORE" | "RESTORE-ASKING"
        )
}

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    CATEGORIES.iter().map(|(name, _)| *name)
}

/// The categories that a command belongs to.
pub(crate) fn categories(spec: &CommandSpec) -> impl Iterator<Item = &'static str> {
    CATEGORIES
        .iter()
        .filter(|(_, includes)| includes(spec))
        .map(|(name, _)| *name)
}

/// `ACL CAT`: all categories, or the commands of one.
pub(super) fn list(name: Option<&str>) -> Result<Response, Error> {
    let Some(name) = name else {
        return Ok(Response::strings(names()));
    };
    let Some((_, includes)) = CATEGORIES.iter().find(|(known, _)| *known == name) else {
        return Err(err(format!("Unknown category '{name}'")));
    };
    let members = specs().filter(|spec| includes(spec));
    Ok(Response::strings(
        members.map(|spec| spec.name.to_ascii_lowercase()),
    ))
}
