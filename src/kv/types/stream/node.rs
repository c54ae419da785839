//! Consecutive entries of a stream, packed into one allocation.
//!
//! ```text
//! data    length │ the names of the first entry's fields │ entry │ entry │ ...
//! entry   ms since the base ID │ seq │ 2 × length, plus 1 if it has other names │ values, or names and values
//! ```
//!
//! Numbers are varints, and each name and value starts with its length. No entry refers to another, so one can be
//! removed without rewriting the rest.

use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use super::{StreamId, hash_words};
use crate::kv::codec::fields::{put_bytes, put_number};
use crate::kv::types::summary::Summary;

/// The defaults of Redis's `stream-node-max-entries` and `stream-node-max-bytes`. They decide what `~` trims.
pub(crate) const NODE_MAX_ENTRIES: u8 = 100;
pub(crate) const NODE_MAX_BYTES: usize = 4096;

/// What a node counts towards `max_memory` besides its data.
pub(super) const NODE_BYTES: usize = 96;

/// The most that three numbers take before an entry, and one before the names.
pub(super) const ENTRY_HEAD_MAX_BYTES: usize = 30;

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The IDs of the first and the last entry that were added. Both may have been removed since.
    pub(super) base: StreamId,
    pub(super) newest: StreamId,
    /// Includes the entries that were removed. It is the maximum if the node was ended early.
    pub(super) added: u8,
    len: u8,
    data: Vec<u8>,
    /// The sum of the hashes of the names and of each entry.
    digest: u64,
}

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct StreamEntry<'a> {
    pub(in crate::kv) id: StreamId,
    /// The node's names, unless `body` has its own.
    names: Option<&'a [u8]>,
    body: &'a [u8],
    encoded: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// The names and values, in the order in which they were given.
    pub(in crate::kv) fn fields(mut self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        std::iter::from_fn(move || self.take_field())
    }

    #[inline]
    fn take_field(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let name = take_bytes(self.names.as_mut().unwrap_or(&mut self.body))?;
        Some((name, take_bytes(&mut self.body)?))
    }

    fn is_well_formed(mut self) -> bool {
        while self.take_field().is_some() {
            if self.body.is_empty() {
                return self.names.is_none_or(<[u8]>::is_empty);
            }
        }
        false
    }
}

impl Node {
    /// A node with this entry.
    pub(super) fn new<F: AsRef<[u8]>>(id: StreamId, fields: &[(F, F)]) -> Node {
        let names = || fields.iter().map(|(name, _)| name.as_ref());
        let mut data = Vec::with_capacity(ENTRY_HEAD_MAX_BYTES + fields_bytes(fields));
        put_number(&mut data, names().map(encoded_len).sum::<usize>() as u64);
        names().for_each(|name| put_bytes(&mut data, name));
        let mut node = Node {
            base: id,
            newest: id,
            added: 0,
            len: 0,
            digest: xxh3_64(&data),
            data,
        };
        node.push(id, fields);
        node
    }

    /// A node from a snapshot, or `None` if it is invalid.
    pub(super) fn restore(ids: RangeInclusive<StreamId>, added: u8, data: &[u8]) -> Option<Node> {
        let (base, newest) = ids.into_inner();
        let mut node = Node {
            base,
            newest,
            added,
            len: 0,
            data: data.to_vec(),
            digest: 0,
        };
        let mut end = node.names().1;
        let (mut len, mut digest, mut previous) = (0, xxh3_64(data.get(..end)?), base.previous()?);
        for entry in node.entries() {
            if entry.id <= previous || len == added || !entry.is_well_formed() {
                return None;
            }
            digest = digest.wrapping_add(xxh3_64(entry.encoded));
            (len, end, previous) = (len + 1, end + entry.encoded.len(), entry.id);
        }
        (node.len, node.digest) = (len, digest);
        (len > 0 && added <= NODE_MAX_ENTRIES && end == data.len() && previous <= newest).then_some(node)
    }

    pub(super) fn len(&self) -> usize {
        self.len.into()
    }

    pub(super) fn data(&self) -> &[u8] {
        &self.data
    }

    pub(super) fn summary(&self) -> Summary {
        let (base, newest, added) = (self.base, self.newest, self.added.into());
        Summary {
            bytes: NODE_BYTES + self.data.len(),
            digest: hash_words([base.ms, base.seq, newest.ms, newest.seq, added, self.digest]),
        }
    }

    pub(super) fn has_capacity<F: AsRef<[u8]>>(&self, fields: &[(F, F)]) -> bool {
        self.added < NODE_MAX_ENTRIES && self.data.len() + fields_bytes(fields) < NODE_MAX_BYTES
    }

    /// Appends an entry whose ID is above those of all others.
    pub(super) fn push<F: AsRef<[u8]>>(&mut self, id: StreamId, fields: &[(F, F)]) {
        let mut names = self.names().0;
        let is_next = |(name, _): &(F, F)| take_bytes(&mut names) == Some(name.as_ref());
        let has_own_names = !(fields.iter().all(is_next) && names.is_empty());
        let strings = || {
            let pairs = fields.iter().map(|(name, value)| [name.as_ref(), value.as_ref()]);
            pairs.flat_map(move |pair| pair.into_iter().skip(usize::from(!has_own_names)))
        };
        let (start, length) = (self.data.len(), strings().map(encoded_len).sum::<usize>());
        put_number(&mut self.data, id.ms - self.base.ms);
        put_number(&mut self.data, id.seq);
        put_number(&mut self.data, 2 * length as u64 + u64::from(has_own_names));
        strings().for_each(|string| put_bytes(&mut self.data, string));
        self.digest = self.digest.wrapping_add(xxh3_64(self.data.split_at(start).1));
        (self.newest, self.added, self.len) = (id, self.added + 1, self.len + 1);
    }

    /// Frees the capacity that was reserved for further entries.
    pub(super) fn seal(&mut self) {
        self.data.shrink_to_fit();
    }

    /// Removes the first `count` entries in a range of IDs, and returns how many there were.
    pub(super) fn remove(&mut self, ids: &RangeInclusive<StreamId>, count: usize) -> usize {
        let (mut start, mut length, mut removed, mut digest) = (self.names().1, 0, 0, self.digest);
        for entry in self.entries() {
            if entry.id < *ids.start() {
                start += entry.encoded.len();
            } else if entry.id <= *ids.end() && removed < count {
                digest = digest.wrapping_sub(xxh3_64(entry.encoded));
                (length, removed) = (length + entry.encoded.len(), removed + 1);
            } else {
                break;
            }
        }
        self.data.drain(start..start + length);
        if self.data.len() < self.data.capacity() / 3 {
            self.data.shrink_to_fit();
        }
        (self.len, self.digest) = (self.len - removed as u8, digest);
        removed
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = StreamEntry<'_>> {
        let (names, start) = self.names();
        let mut rest = self.data.get(start..).unwrap_or_default();
        std::iter::from_fn(move || self.take_entry(names, &mut rest))
    }

    /// The entries up to an ID, from the last to the first.
    pub(super) fn entries_back_from(&self, last: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let (names, mut encoded) = (self.names().0, Vec::with_capacity(self.len()));
        encoded.extend(
            self.entries()
                .take_while(|entry| entry.id <= last)
                .map(|entry| entry.encoded),
        );
        encoded
            .into_iter()
            .rev()
            .filter_map(move |mut entry| self.take_entry(names, &mut entry))
    }

    #[inline]
    fn take_entry<'a>(&self, names: &'a [u8], rest: &mut &'a [u8]) -> Option<StreamEntry<'a>> {
        let before = *rest;
        let ms = self.base.ms.checked_add(take_number(rest)?)?;
        let (seq, length) = (take_number(rest)?, take_number(rest)?);
        let body = rest.split_off(..usize::try_from(length / 2).ok()?)?;
        Some(StreamEntry {
            id: StreamId::new(ms, seq),
            names: (length % 2 == 0).then_some(names),
            body,
            encoded: before.get(..before.len() - rest.len())?,
        })
    }

    /// The encoded names, and the offset of the first entry.
    fn names(&self) -> (&[u8], usize) {
        let mut rest = self.data.as_slice();
        let names = take_bytes(&mut rest).unwrap_or_default();
        (names, self.data.len() - rest.len())
    }
}

/// The encoded length of names and values.
pub(super) fn fields_bytes<F: AsRef<[u8]>>(fields: &[(F, F)]) -> usize {
    let of_field = |(name, value): &(F, F)| encoded_len(name.as_ref()) + encoded_len(value.as_ref());
    fields.iter().map(of_field).sum()
}

fn encoded_len(string: &[u8]) -> usize {
    (string.len() | 1).ilog2() as usize / 7 + 1 + string.len()
}

#[inline]
pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut number = u64::from(*input.split_off_first()?);
    if number < 0x80 {
        return Some(number);
    }
    number &= 0x7f;
    for shift in (7..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[inline]
fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(input)?).ok()?;
    input.split_off(..length)
}
