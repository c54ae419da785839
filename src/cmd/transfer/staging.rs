//! The commands that build a value under a staging key and then rename it, in a cluster or in Redis.
//!
//! Clients thus never see a part of the value, and an existing key is never merged with it. The staging key has a TTL
//! in case the transfer dies.

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::record::{FIELD_EXPIRY_MAX_MS, Record};
use super::stream::Part;
use crate::base::slot::{SLOTS, key_slot};
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::ValueType;

const TTL_MS: &str = "600000";

/// The end of a name that [`Staging::move_to_slot`] replaces.
pub(super) const PADDING: &str = "\0\0\0\0";

/// Letters for each slot that hash to it.
static PADDINGS: LazyLock<HashMap<u16, [u8; PADDING.len()]>> = LazyLock::new(|| {
    let mut paddings = HashMap::new();
    for number in 0..26_u32.pow(4) {
        let padding = [0, 1, 2, 3].map(|digit| b'a' + (number / 26_u32.pow(digit) % 26) as u8);
        paddings.insert(key_slot(&padding), padding);
        if paddings.len() == usize::from(SLOTS) {
            break;
        }
    }
    paddings
});

/// A staging key. It starts like the final key, so that the same permissions apply.
#[derive(Clone)]
pub(super) struct Staging(pub Bytes);

impl Staging {
    /// Replaces the end of the name so that it hashes to `slot`, unless it has a hash tag.
    ///
    /// Adding a tag would not work for a name that contains `{`. The checksum is linear, so letters in place of zeros
    /// change the slot by their own.
    pub(super) fn move_to_slot(&mut self, slot: u16) {
        let start = self.0.slice(..self.0.len().saturating_sub(PADDING.len()));
        let with_zeros = key_slot(&[start.as_ref(), PADDING.as_bytes()].concat());
        if let Some(letters) = PADDINGS.get(&(with_zeros ^ slot)) {
            self.0 = [start.as_ref(), letters.as_slice()].concat().into();
        }
    }

    /// A command whose only argument is this key.
    pub(super) fn command(&self, name: &'static str) -> Request {
        request![name, self.0.clone()]
    }

    /// Its reply is 0 if the key is gone.
    pub(super) fn refresh(&self) -> Request {
        request!["PEXPIRE", self.0.clone(), TTL_MS]
    }

    /// Adds a chunk's content, without the expiries of its fields.
    pub(super) fn add(&self, chunk: &Record, is_first: bool) -> Vec<Request> {
        let mut add = self.command(match chunk.kind {
            _ if chunk.is_empty() => return Vec::new(),
            ValueType::Stream => return self.add_parts(&chunk.parts, is_first),
            ValueType::String => "APPEND",
            ValueType::Hash => "HSET",
            ValueType::List => "RPUSH",
            ValueType::Set => "SADD",
            ValueType::SortedSet => "ZADD",
        });
        match chunk.kind {
            ValueType::SortedSet => {
                add.extend(chunk.items.chunks(2).flat_map(|pair| pair.iter().rev().cloned()))
            }
            _ => add.extend_from_slice(&chunk.items),
        }
        vec![add]
    }

    fn add_parts(&self, parts: &[Part], is_first: bool) -> Vec<Request> {
        let mut commands = Vec::new();
        if is_first && !matches!(parts.first(), Some(Part::Entry(_))) {
            // No other command creates a stream without an entry.
            commands.push(request!["XGROUP", "CREATE", self.0.clone(), "", "0", "MKSTREAM"]);
            commands.push(request!["XGROUP", "DESTROY", self.0.clone(), ""]);
        }
        commands.extend(parts.iter().map(|part| part.command(&self.0)));
        commands
    }

    /// Adds a field that keeps a hash from vanishing when its other fields expire.
    pub(super) fn add_placeholder(&self) -> Request {
        request!["HSET", self.0.clone(), self.0.clone(), ""]
    }

    pub(super) fn expire_fields(&self, chunk: &Record) -> impl Iterator<Item = Request> {
        chunk.field_expiries.iter().map(|(field, time)| {
            let time = FIELD_EXPIRY_MAX_MS.min(*time).to_string();
            request!["HPEXPIREAT", self.0.clone(), time, "FIELDS", "1", field.clone()]
        })
    }

    /// Removes the placeholder, and sets the key's final expiry.
    pub(super) fn complete(&self, last: &Record, has_placeholder: bool) -> impl Iterator<Item = Request> {
        let remove = has_placeholder.then(|| request!["HDEL", self.0.clone(), self.0.clone()]);
        let time = last
            .expires_at_ms
            .map(|time| time.min(i64::MAX.unsigned_abs()).to_string());
        let expire = time.map(|time| request!["PEXPIREAT", self.0.clone(), time]);
        remove.into_iter().chain(expire)
    }

    /// Its reply is 0 if `key` exists and stays. See also [`has_expired`].
    pub(super) fn rename(&self, key: &Bytes, overwrite: bool) -> Request {
        let name = if overwrite { "RENAME" } else { "RENAMENX" };
        request![name, self.0.clone(), key.clone()]
    }
}

/// Whether the final expiry passed while the commands were in flight, so that there was nothing to rename.
pub(super) fn has_expired(renamed: &Reply) -> bool {
    matches!(renamed, Reply::Error(text) if text.starts_with(b"ERR no such key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staging_key_can_have_the_slot_of_any_key() {
        assert_eq!(PADDINGS.len(), usize::from(SLOTS));
        for key in ["", "plain", "{tag}a", "open{", "a{}b{c}", "}"] {
            let (mut name, slot) = (Staging(format!("{key}.suffix").into()), key_slot(key.as_bytes()));
            name.move_to_slot(slot);
            assert_eq!(key_slot(&name.0), slot, "{key}");
        }
    }
}
