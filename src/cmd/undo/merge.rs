//! The commands that add the content of a deleted key to its successor.
//!
//! They only add, so they are safe beside other writers. The history shows which elements an interrupted merge has
//! added, and the next one omits those.

use std::mem::take;

use bytes::Bytes;

use crate::cmd::remote::{Request, request};
use crate::cmd::transfer::extract::Merge;
use crate::cmd::transfer::record::{Record, unix_ms};
use crate::kv::{DeletedKey, ValueType};

/// Takes all chunks of the deleted value. Returns the writes in order, and the number of elements that they add.
pub(super) fn merges(mut chunks: Vec<Record>, key: &DeletedKey<'_>) -> (Vec<Merge>, u64) {
    // The older elements of a list belong at the end at which the application does not push.
    let prepends = key.kind() == ValueType::List && key.trace.front_pushes <= 0;
    if prepends {
        chunks.reverse();
        chunks.iter_mut().for_each(|chunk| chunk.items.reverse());
    }
    let (mut settled, mut merges, mut count) = (key.trace.settled.clone(), Vec::new(), 0);
    for mut chunk in chunks {
        let mut commands = Vec::new();
        for element in take(&mut chunk.items).chunks(chunk.width()) {
            let (name, value) = match element {
                [name, value] => (name.clone(), value),
                [value] if chunk.kind == ValueType::String => (Bytes::new(), value),
                [name, ..] => (name.clone(), name),
                [] => continue,
            };
            let expiry = chunk.field_expiries.get(&name).copied();
            if let Some(copies @ 1..) = settled.get_mut(name.as_ref()) {
                *copies -= 1;
            } else if expiry.is_none_or(|time| time > unix_ms())
                && let Some(command) =
                    command(key, chunk.key.clone(), (name.clone(), value.clone()), prepends)
            {
                let expire = |time: u64| {
                    request![
                        "HPEXPIREAT",
                        chunk.key.clone(),
                        time.to_string(),
                        "NX",
                        "FIELDS",
                        "1",
                        name
                    ]
                };
                commands.push(command);
                commands.extend(expiry.map(expire));
                chunk.items.extend_from_slice(element);
                count += 1;
            }
        }
        if !commands.is_empty() {
            // The deleted key's expiry would also remove the newer content.
            let expiry = chunk.expires_at_ms.filter(|_| !key.exists_again());
            commands
                .extend(expiry.map(|time| request!["PEXPIREAT", chunk.key.clone(), time.to_string(), "NX"]));
            chunk.more = true;
            merges.push(Merge { chunk, commands });
        }
    }
    if let Some(last) = merges.last_mut() {
        last.chunk.more = false;
    }
    (merges, count)
}

/// Adds one element, unless a newer one has replaced it.
fn command(
    deleted: &DeletedKey<'_>,
    key: Bytes,
    (name, value): (Bytes, Bytes),
    prepends: bool,
) -> Option<Request> {
    let text = str::from_utf8(&value).unwrap_or_default();
    let is_float = deleted.trace.incremented.get(name.as_ref());
    let is_float = is_float.filter(|_| text.parse().is_ok_and(f64::is_finite));
    Some(
        match (
            deleted.kind(),
            is_float.map(|is_float| *is_float || text.parse::<i64>().is_err()),
        ) {
            (ValueType::String, Some(false)) => request!["INCRBY", key, value],
            (ValueType::String, Some(true)) => request!["INCRBYFLOAT", key, value],
            (ValueType::Hash, Some(false)) => request!["HINCRBY", key, name, value],
            (ValueType::Hash, Some(true)) => request!["HINCRBYFLOAT", key, name, value],
            (ValueType::SortedSet, Some(_)) => request!["ZINCRBY", key, value, name],
            _ if deleted.has_again(&name) => return None,
            (ValueType::Hash, None) => request!["HSETNX", key, name, value],
            (ValueType::SortedSet, None) => request!["ZADD", key, "NX", value, name],
            (ValueType::Set, _) => request!["SADD", key, name],
            (ValueType::List, _) => request![if prepends { "LPUSH" } else { "RPUSH" }, key, name],
            (ValueType::String | ValueType::Stream, _) => return None,
        },
    )
}
