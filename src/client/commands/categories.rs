//! Redis's command categories, for ACL rules, `ACL CAT` and `COMMAND`.

use super::{CommandSpec, err, specs};
use crate::client::protocol::reply::Response;
use crate::kv::Error;
use crate::kv::flag::*;

type Includes = fn(&CommandSpec) -> bool;

const CATEGORIES: [(&str, Includes); 21] = [
    ("read", |spec| spec.has(READ)),
    ("write", |spec| spec.has(WRITE)),
    ("keyspace", |spec| {
        spec.group == "generic" && !spec.has(COLLECTIONS) || spec.has(KEYSPACE)
    }),
    ("string", |spec| spec.group == "string" && !spec.has(KEYSPACE)),
    ("hash", |spec| spec.group == "hash"),
    ("list", |spec| spec.group == "list" || spec.has(COLLECTIONS)),
    ("set", |spec| spec.group == "set" || spec.has(COLLECTIONS)),
    ("sortedset", |spec| {
        spec.group == "sorted-set" || spec.has(COLLECTIONS)
    }),
    ("stream", |spec| spec.group == "stream"),
    ("bitmap", |spec| spec.group == "bitmap"),
    ("hyperloglog", |spec| spec.group == "hyperloglog"),
    ("geo", |spec| spec.group == "geo"),
    ("admin", |spec| spec.has(ADMIN)),
    ("dangerous", |spec| spec.has(ADMIN | DANGEROUS)),
    ("fast", |spec| spec.has(FAST)),
    ("slow", |spec| !spec.has(FAST)),
    ("connection", |spec| spec.has(CONNECTION)),
    ("pubsub", |spec| spec.has(PUBSUB)),
    ("blocking", |spec| spec.has(BLOCKING)),
    ("transaction", |spec| spec.group == "transactions"),
    ("scripting", |spec| spec.group == "scripting"),
];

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
