//! Tells whether a key that a target has already is a copy of the source's key.
//!
//! A key may not fit into memory, so each side is reduced to a [`Digest`]. That covers the type, the elements, and
//! whether the key expires. It omits times, which depend on clocks and on when the copy was made.

use std::collections::HashMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::record::Record;
use super::scan::read_keys;
use super::server::Server;
use super::stream::Part;
use super::tally::Tally;
use crate::kv::{Score, ValueType};

pub(super) const EQUAL: &str = "already present with the same value";
pub(super) const DIFFERENT: &str = "already present with another value; see --overwrite";

/// The sum of the hashes of a key's elements, so neither their order nor their division into chunks matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    sum: u128,
    count: u64,
}

impl Digest {
    /// Adds the next record of the key, without the fields that have expired by `now_ms`.
    pub(super) fn add(&mut self, record: &Record, now_ms: u64) {
        let is_live = |name: &Bytes| record.field_expiries.get(name).is_none_or(|time| *time > now_ms);
        for element in record.items.chunks(record.width()) {
            match (record.kind, element) {
                (ValueType::List, [item]) => self.include(&[item, &self.count.to_le_bytes()]),
                (ValueType::SortedSet, [member, score]) => {
                    // The addition turns -0 into 0.
                    let score = Score::parse(score).map_or(f64::NAN, |score| score.get() + 0.0);
                    self.include(&[member, &score.to_le_bytes()]);
                }
                (_, [name, value]) if is_live(name) => self.include(&[name, value]),
                (_, [item]) => self.include(&[item]),
                _ => {}
            }
        }
        record.parts.iter().for_each(|part| self.add_part(part));
        if !record.more {
            let expires = record.expires_at_ms.is_some() || record.leased;
            self.include(&[record.kind.name().as_bytes(), &[expires.into()]]);
        }
    }

    /// Omits what not every version of Redis keeps.
    fn add_part(&mut self, part: &Part) {
        let (name, id, names) = match part {
            Part::Entry(entry) => {
                let fields = entry.fields.iter().flat_map(|(name, value)| [name, value]);
                ("entry", entry.id, Vec::from_iter(fields))
            }
            Part::Counters(counters) => ("counters", counters.last_id, Vec::new()),
            Part::Group(group) => ("group", group.last_delivered_id, vec![&group.name]),
            Part::Pending(pending) => ("pending", pending.id, vec![&pending.group, &pending.consumer]),
            Part::Consumer(_) => return,
        };
        let head = format!("{name} {id}");
        let rest = names.into_iter().map(|name| &*name.0);
        self.include(&Vec::from_iter(rest.chain([head.as_bytes()])));
    }

    fn include(&mut self, element: &[&[u8]]) {
        let chain = |hash: u128, part: &&[u8]| xxh3_128_with_seed(part, hash as u64);
        self.sum = self.sum.wrapping_add(element.iter().fold(0, chain));
        self.count += 1;
    }
}

/// Reports keys that were not written because they exist. One that cannot be read counts as different.
pub(super) fn report_present(target: &mut dyn Server, present: &[(Bytes, Digest)], tally: &mut Tally) {
    if present.is_empty() {
        return;
    }
    let keys = Vec::from_iter(present.iter().map(|(key, _)| key.clone()));
    let mut found = HashMap::<Bytes, Digest>::new();
    let read = read_keys(target, &keys, &mut |record| {
        found.entry(record.key.clone()).or_default().add(&record, 0);
        Ok(())
    });
    if let Err(error) = read {
        let cause = error.root_cause();
        tally.note(format!(
            "cannot compare the keys that are already present: {cause}"
        ));
    }
    for (key, digest) in present {
        match found.get(key) == Some(digest) {
            true => tally.omit(key, EQUAL),
            false => tally.skip(key, DIFFERENT),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commas separate the chunks.
    fn digest(kind: ValueType, text: &'static str) -> Digest {
        let (mut digest, count) = (Digest::default(), text.split(',').count());
        for (chunk, number) in text.split(',').zip(1..) {
            let record = Record::new("k".into(), kind, chunk.split(' ').map(Bytes::from).collect());
            let more = number < count;
            digest.add(&Record { more, ..record }, 0);
        }
        digest
    }

    #[test]
    fn digests_are_equal_only_for_equal_values() {
        for (kind, one, other, is_equal) in [
            (ValueType::List, "a b c", "a,b c", true),
            (ValueType::List, "a b", "b a", false),
            (ValueType::Set, "a b c", "c,b a", true),
            (ValueType::Set, "a b", "a b c", false),
            (ValueType::Hash, "a 1 b 2", "b 2,a 1", true),
            (ValueType::Hash, "a 1 b 2", "a 2 b 1", false),
            (ValueType::Hash, "ab c", "a bc", false),
            (
                ValueType::SortedSet,
                "a 0.1 b 1e3",
                "b 1000 a 0.10000000000000001",
                true,
            ),
            (ValueType::SortedSet, "a 1", "a 2", false),
        ] {
            assert_eq!(
                digest(kind, one) == digest(kind, other),
                is_equal,
                "{one}; {other}"
            );
        }
        assert_ne!(digest(ValueType::String, "a"), digest(ValueType::Set, "a"));
    }
}
