//! Collects the content of a key into records of about [`CHUNK_BYTES`].

use std::borrow::Cow;

use bytes::Bytes;

use super::record::{CHUNK_BYTES, Record, weight};
use super::stream::Part;
use crate::kv::{Item, Score, format_double};

/// Each method that adds content returns the previous chunk if that is full.
pub(super) struct Chunker {
    /// The chunk that is being filled. Once the key is complete, it is the last one.
    pub record: Record,
    weight: usize,
}

impl Chunker {
    /// `record` describes the key, and is empty.
    pub(super) fn new(record: Record) -> Chunker {
        Chunker { record, weight: 0 }
    }

    pub(super) fn add(&mut self, item: Item<'_>) -> Option<Record> {
        match item {
            Item::String(element) | Item::ListElement(element) | Item::SetMember(element) => {
                self.add_element([owned(element)], None, 0)
            }
            Item::ScoredMember(member, score) => self.add_scored(owned(member), score),
            Item::Field(name, value, expiry) => {
                self.add_element([owned(name), owned(value)], expiry.map(time), 0)
            }
            _ => self.add_part(Part::new(item)?),
        }
    }

    pub(super) fn add_scored(&mut self, member: Bytes, score: Score) -> Option<Record> {
        self.add_element([member, format_double(score.get()).into()], None, 0)
    }

    /// Adds an element, or a name with its value or score. `overhead` is added to its weight.
    #[inline]
    pub(super) fn add_element(
        &mut self,
        element: impl AsRef<[Bytes]> + IntoIterator<Item = Bytes>,
        expiry: Option<u64>,
        overhead: usize,
    ) -> Option<Record> {
        let full = self.reserve(weight(element.as_ref()) + overhead);
        if let (Some(name), Some(time)) = (element.as_ref().first(), expiry) {
            self.record.field_expiries.insert(name.clone(), time);
        }
        self.record.items.extend(element);
        full
    }

    pub(super) fn add_part(&mut self, part: Part) -> Option<Record> {
        let full = self.reserve(part.weight() + self.key_weight());
        self.record.parts.push(part);
        full
    }

    /// The weight of the key in an item that takes a command of its own. It keeps the copies of a long key in one
    /// chunk's transaction to about 4 MiB.
    pub(super) fn key_weight(&self) -> usize {
        self.record.key.len() / 32
    }

    fn reserve(&mut self, weight: usize) -> Option<Record> {
        let is_full = self.weight > 0 && self.weight + weight > CHUNK_BYTES;
        self.weight = if is_full { weight } else { self.weight + weight };
        is_full.then(|| self.record.take_chunk())
    }
}

pub(super) fn owned(data: Cow<'_, [u8]>) -> Bytes {
    data.into_owned().into()
}

pub(super) fn time(unix_ms: i64) -> u64 {
    unix_ms.max(0).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::KEY_MAX_BYTES;
    use crate::kv::ValueType;

    #[test]
    fn a_chunk_does_not_repeat_a_long_key_too_often() {
        let mut record = Record::new(Bytes::from(vec![7; KEY_MAX_BYTES]), ValueType::Hash, Vec::new());
        for time in 0..1000 {
            let name = Bytes::from(format!("{time}"));
            record.items.extend([name.clone(), Bytes::new()]);
            record.field_expiries.insert(name, time);
        }
        for chunk in record.into_chunks() {
            assert!(chunk.field_expiries.len() * KEY_MAX_BYTES <= 4 << 20);
        }
    }
}
