//! The replies and errors that several commands share.

use super::prelude::*;
use crate::base::escape::excerpt;
use crate::kv::types::stream::{StreamEntry, reply_bytes};

const SHOWN_NAME_BYTES: usize = 128;

pub(super) fn id_reply(id: StreamId, budget: &mut Budget) -> Result<Reply, Error> {
    let text = id.text();
    budget.output(text.len())?;
    Ok(Reply::Value(text))
}

/// The ID, and the list of names and values.
pub(super) fn entry_reply(entry: StreamEntry<'_>, budget: &mut Budget) -> Result<Reply, Error> {
    (0..2).try_for_each(|_| budget.output(0))?;
    let mut fields = Vec::new();
    for (name, value) in entry.fields() {
        fields.push(budget.value(name)?);
        fields.push(budget.value(value)?);
    }
    Ok(Reply::List(vec![
        id_reply(entry.id, budget)?,
        Reply::List(fields),
    ]))
}

pub(super) fn entry_replies<'a>(
    entries: impl Iterator<Item = StreamEntry<'a>>,
    budget: &mut Budget,
) -> Result<Reply, Error> {
    let replies: Result<_, _> = entries.map(|entry| entry_reply(entry, budget)).collect();
    replies.map(Reply::List)
}

/// Whether a reply has capacity for an entry, or for an ID alone, and for the key that may follow it. A command that
/// the client repeats anyway stops there, so that a long backlog does not make it fail forever.
pub(super) fn has_capacity(entry: Option<StreamEntry<'_>>, key: &[u8], budget: &Budget) -> bool {
    let fields = entry.into_iter().flat_map(StreamEntry::fields);
    reply_bytes(fields.chain([(key, b"".as_slice())])) <= budget.reply_left()
}

/// The reply of `XREAD` and `XREADGROUP`, from the keys and their entries.
pub(super) fn by_key(streams: Vec<(Reply, Reply)>) -> Reply {
    match streams.is_empty() {
        true => Reply::null_array(),
        false => Reply::nested_map(streams),
    }
}

/// For a key that may be absent.
pub(super) fn no_group(key: &[u8], group: &[u8], context: &str) -> Error {
    let [key, group] = [key, group].map(|name| excerpt(name, SHOWN_NAME_BYTES));
    Error::custom(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'{context}"
    ))
}

/// For a stream that exists.
pub(super) fn no_group_in_stream(key: &[u8], group: &[u8]) -> Error {
    let [key, group] = [key, group].map(|name| excerpt(name, SHOWN_NAME_BYTES));
    Error::custom(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

pub(super) fn no_key() -> Error {
    err("no such key")
}
