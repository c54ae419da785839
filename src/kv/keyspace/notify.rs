//! What an entry announces to subscribers: published messages and keyspace notifications.
//!
//! Operations add to the [`Outbox`], and the next entry clears it. It is no part of the replicated state. Only a node
//! that applies a committed entry reads it, so running an operation on a copy of the store delivers nothing.

use std::fmt;

use bytes::Bytes;

use super::number::DbIndex;
use crate::kv::Malformed;
use crate::kv::codec::Field;
use crate::kv::codec::fields::Reader;

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them. A letter's position is its bit in
/// the log and in snapshots.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";

/// What the letter `A` stands for: everything before `n`.
const ALL_CLASSES: u32 = (1 << 10) - 1;
const KEYSPACE: u32 = 1 << 11;
const KEYEVENT: u32 = 1 << 12;

/// The class of a keyspace event. The value is the position of its letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventClass {
    Generic = 0,
    String = 1,
    List = 2,
    Set = 3,
    Hash = 4,
    SortedSet = 5,
    Expired = 6,
    Evicted = 7,
    Stream = 8,
    New = 10,
}

/// The value of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventFilter(u32);

impl EventFilter {
    /// Returns `None` if a letter is unknown.
    pub(crate) fn parse(text: &[u8]) -> Option<EventFilter> {
        let bits = text.iter().try_fold(0, |bits, letter| match letter {
            b'A' => Some(bits | ALL_CLASSES),
            _ => Some(bits | 1 << LETTERS.iter().position(|known| known == letter)?),
        });
        bits.map(EventFilter)
    }

    pub(in crate::kv) fn bits(self) -> u64 {
        self.0.into()
    }

    fn has(self, bits: u32) -> bool {
        self.0 & bits == bits
    }
}

impl fmt::Display for EventFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if self.has(ALL_CLASSES) {
            f.write_str("A")?;
            rest.0 &= !ALL_CLASSES;
        }
        let mut letters = LETTERS.iter().enumerate().filter(|(bit, _)| rest.has(1 << bit));
        letters.try_for_each(|(_, letter)| write!(f, "{}", char::from(*letter)))
    }
}

impl Field for EventFilter {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let bits: u32 = reader.field()?;
        if bits >> LETTERS.len() != 0 {
            return Err(reader.malformed("unknown class of keyspace events"));
        }
        Ok(EventFilter(bits))
    }
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
    /// Whether it comes from `SPUBLISH`, whose channels are a separate namespace.
    pub(crate) is_sharded: bool,
    /// The key that a notification reveals.
    pub(crate) key: Option<Bytes>,
}

/// Where a relayed message was published: the ID of the shard, the index of the entry, and its number in that entry.
pub(crate) type RelayStamp = ([u8; 16], (u64, u64));

/// The messages of the current entry, in order. Bounded by what one entry can do.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Outbox {
    /// A copy of the replicated setting, because the keyspace reports `new` and `expired` itself.
    filter: EventFilter,
    messages: Vec<Message>,
    /// That of the first message, if they come from another shard.
    pub(in crate::kv) stamp: Option<RelayStamp>,
}

impl Outbox {
    /// Prepares for the next entry.
    #[inline]
    pub(in crate::kv) fn reset(&mut self, filter: EventFilter) {
        self.filter = filter;
        if !self.messages.is_empty() {
            (self.messages, self.stamp) = (Vec::new(), None);
        }
    }

    #[inline]
    pub(in crate::kv) fn messages(&self) -> &[Message] {
        &self.messages
    }

    pub(in crate::kv) fn set_filter(&mut self, filter: EventFilter) {
        self.filter = filter;
    }

    pub(in crate::kv) fn publish(&mut self, message: Message) {
        self.messages.push(message);
    }

    #[inline]
    pub(in crate::kv) fn reports(&self, class: EventClass) -> bool {
        self.filter.has(1 << class as u32)
    }

    #[inline]
    pub(in crate::kv) fn notify(&mut self, db: DbIndex, class: EventClass, event: &'static str, key: &[u8]) {
        if self.reports(class) {
            self.publish_event(db, event, key);
        }
    }

    #[cold]
    fn publish_event(&mut self, db: DbIndex, event: &'static str, key: &[u8]) {
        let (event, key) = (Bytes::from(event), Bytes::copy_from_slice(key));
        for (bit, kind, suffix, payload) in [
            (KEYSPACE, "keyspace", &key, &event),
            (KEYEVENT, "keyevent", &event, &key),
        ] {
            if self.filter.has(bit) {
                self.publish(Message {
                    channel: [format!("__{kind}@{db}__:").as_bytes(), suffix].concat().into(),
                    payload: payload.clone(),
                    is_sharded: false,
                    key: Some(key.clone()),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_is_printed_in_canonical_form() {
        for (text, canonical) in [("", ""), ("KEA", "AKE"), ("Exx$", "$xE"), ("mg$lshzxetd", "Am")] {
            assert_eq!(
                EventFilter::parse(text.as_bytes()).unwrap().to_string(),
                canonical
            );
        }
        assert_eq!(EventFilter::parse(b"Kq"), None);
    }
}
