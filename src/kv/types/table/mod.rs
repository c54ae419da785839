//! A map from names to values: the fields of a hash, or the members of a set or sorted set.
//!
//! ```text
//! entry   length of the name: u8, or 255 and u32 │ name │ value
//! ```
//!
//! A table starts out packed, and is paged once it has outgrown that or a field gets an expiry. The form depends on
//! the table's past, which a snapshot does not record, so both have the same order, size and digest.

mod expiry;
mod packed;
mod paged;

use xxhash_rust::xxh3::xxh3_64;

use super::shared::Shared;
use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::sequence;
use packed::Packed;
use paged::Paged;

const HASH_BYTES: usize = 4;
const LONG_NAME: u8 = u8::MAX;

/// A name and its value.
pub(in crate::kv) type Entry<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, Debug)]
pub(in crate::kv) struct Table(Form);

#[derive(Clone, Debug)]
enum Form {
    Packed(Packed),
    Paged(Shared<Paged>),
}

impl Default for Table {
    fn default() -> Table {
        Table(Form::Packed(Packed::default()))
    }
}

impl Table {
    /// The table that results from inserting these entries in order. Their names must differ.
    pub(in crate::kv) fn from_distinct<'a, V: AsRef<[u8]>>(
        entries: impl Iterator<Item = (&'a [u8], V)>,
    ) -> Table {
        let entries: Vec<_> = entries
            .map(|(name, value)| (Table::hash(name), name, value))
            .collect();
        let packed = Packed::new(entries.iter().map(|(_, name, value)| (*name, value.as_ref())));
        Table(packed.map_or_else(|| Form::Paged(Paged::from_distinct(entries).into()), Form::Packed))
    }

    /// A large table is sorted by this, then by the length of the name, and then by the name.
    pub(in crate::kv) fn hash(name: &[u8]) -> u32 {
        xxh3_64(name) as u32
    }

    pub(in crate::kv) fn len(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.len(),
            Form::Paged(paged) => paged.items().len(),
        }
    }

    pub(in crate::kv) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        match &self.0 {
            Form::Packed(packed) => packed.get(name),
            Form::Paged(paged) => paged.get(name),
        }
    }

    /// Whether a scan returns it whole.
    pub(in crate::kv) fn is_small(&self) -> bool {
        self.len() <= paged::SMALL_MAX
    }

    pub(in crate::kv) fn nth(&self, index: usize) -> Entry<'_> {
        let entry = match &self.0 {
            Form::Packed(packed) => packed.iter().nth(index),
            Form::Paged(paged) => paged.items().get(index).map(paged::entry),
        };
        entry.unwrap_or_default()
    }

    pub(in crate::kv) fn iter(&self) -> impl ExactSizeIterator<Item = Entry<'_>> {
        self.all().map(entry)
    }

    /// Returns the next cursor, which is 0 at the end, and about `count` entries. A small table is returned whole.
    pub(in crate::kv) fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = Entry<'_>>) {
        let (cursor, encoded) = match &self.0 {
            Form::Packed(_) => (0, self.all()),
            Form::Paged(paged) => {
                let (cursor, items) = paged.scan(cursor, count);
                (cursor, Encoded::Paged(items))
            }
        };
        (cursor, encoded.map(entry))
    }

    /// Returns whether the name is new. An old entry loses its expiry.
    pub(in crate::kv) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        if self.expiring_len() > 0 {
            self.set_expiry(name, None);
        }
        self.insert_keeping_expiry(name, value)
    }

    /// Returns whether the name is new.
    pub(in crate::kv) fn insert_keeping_expiry(&mut self, name: &[u8], value: &[u8]) -> bool {
        if let Form::Packed(packed) = &mut self.0
            && let Some(is_new) = packed.insert(name, value)
        {
            return is_new;
        }
        self.edit_paged(|paged| paged.insert(name, value))
    }

    /// Returns whether the name was present.
    pub(in crate::kv) fn remove(&mut self, name: &[u8]) -> bool {
        match &mut self.0 {
            Form::Packed(packed) if packed.get(name).is_none() => false,
            Form::Packed(packed) => {
                packed.remove_where(|(own, _)| own == name);
                true
            }
            Form::Paged(paged) => {
                paged.expiries.remove(name);
                paged.remove(name)
            }
        }
    }

    /// Removes the entries that meet a condition, in one pass over all. None may have an expiry.
    pub(super) fn remove_where(&mut self, is_removed: impl Fn(Entry<'_>) -> bool) {
        match &mut self.0 {
            Form::Packed(packed) => packed.remove_where(is_removed),
            Form::Paged(paged) => paged.remove_where(is_removed),
        }
    }

    /// Its size for `max_memory`.
    pub(super) fn bytes(&self) -> usize {
        match &self.0 {
            Form::Packed(packed) => packed.bytes(),
            Form::Paged(paged) => paged.summary().bytes + paged.expiries.bytes(),
        }
    }

    pub(super) fn digest(&self) -> u64 {
        match &self.0 {
            Form::Packed(packed) => packed.digest(),
            Form::Paged(paged) => paged.summary().digest.wrapping_add(paged.expiries.digest()),
        }
    }

    /// The entries as a snapshot stores them, each followed by its expiry if it has one.
    pub(super) fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        let (mut entries, mut expiry, has_expiries) = (self.all(), None, self.expiring_len() > 0);
        std::iter::from_fn(move || {
            if expiry.is_some() {
                return expiry.take();
            }
            let encoded = entries.next()?;
            if has_expiries {
                expiry = self.encoded_expiry(entry(encoded).0);
            }
            Some(encoded)
        })
    }

    /// Whether the stored hashes are those of the names.
    pub(super) fn has_valid_hashes(&self) -> bool {
        let is_valid = |item: &[u8]| item.starts_with(&Table::hash(paged::entry(item).0).to_be_bytes());
        match &self.0 {
            Form::Packed(_) => true,
            Form::Paged(paged) => paged.items().iter().all(is_valid),
        }
    }

    /// The memory that this version does not share with a newer one.
    pub(super) fn unshared_bytes(&self, newer: &Table) -> usize {
        match (&self.0, &newer.0) {
            (Form::Packed(old), Form::Packed(new)) if old.is_shared_with(new) => 0,
            (Form::Paged(old), Form::Paged(new)) => old.unshared_bytes(new, |old, new| {
                old.items().unshared_bytes(new.items()) + old.expiries.unshared_bytes(&new.expiries)
            }),
            _ => self.bytes(),
        }
    }

    /// Changes the paged form, to which a packed table is converted first.
    fn edit_paged<R>(&mut self, edit: impl FnOnce(&mut Paged) -> R) -> R {
        let packed = match &mut self.0 {
            Form::Packed(packed) => packed,
            Form::Paged(paged) => return edit(paged),
        };
        let entries = packed
            .iter()
            .map(|(name, value)| (Table::hash(name), name, value));
        let mut paged = Paged::from_distinct(entries.collect());
        let result = edit(&mut paged);
        self.0 = Form::Paged(paged.into());
        result
    }

    fn all(&self) -> Encoded<'_> {
        match &self.0 {
            Form::Packed(packed) => Encoded::Packed(packed.encoded()),
            Form::Paged(paged) => Encoded::Paged(paged.items().iter()),
        }
    }
}

/// Encoded entries of either form.
enum Encoded<'a> {
    Packed(packed::Encoded<'a>),
    Paged(sequence::Iter<'a>),
}

impl<'a> Iterator for Encoded<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            Encoded::Packed(entries) => entries.next(),
            Encoded::Paged(items) => items.next()?.get(HASH_BYTES..),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = match self {
            Encoded::Packed(entries) => entries.clone().count(),
            Encoded::Paged(items) => items.len(),
        };
        (len, Some(len))
    }
}

impl ExactSizeIterator for Encoded<'_> {}

pub(in crate::kv) fn decode_entry(encoded: &[u8]) -> Option<Entry<'_>> {
    match encoded.split_first()? {
        (&LONG_NAME, rest) => {
            let (length, rest) = rest.split_first_chunk()?;
            rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        }
        (&length, rest) => rest.split_at_checked(length.into()),
    }
}

fn entry(encoded: &[u8]) -> Entry<'_> {
    decode_entry(encoded).unwrap_or_default()
}

impl Relocate for Table {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        match &mut self.0 {
            Form::Packed(packed) => packed.relocate(pass),
            Form::Paged(paged) => paged.relocate(pass),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// The released versions have only paged tables.
    #[test]
    fn a_packed_table_cannot_be_told_from_a_paged_one() {
        let (rng, mut packed_steps) = (&mut Rng::new(1), 0);
        let length = |rng: &mut Rng| match rng.one_in(25) {
            true => 250 + rng.below(8) as usize,
            false => rng.below(40) as usize,
        };
        for _ in 0..200 {
            let names: Vec<_> = (0..12).map(|n| vec![n; length(rng)]).collect();
            let (mut table, mut paged) = (Table::default(), Table(Form::Paged(Shared::default())));
            for step in 0..25 {
                let (name, value) = (&names[rng.below(12) as usize], vec![step; length(rng) / 2 * 2]);
                if rng.one_in(3) {
                    assert_eq!(table.remove(name), paged.remove(name));
                } else {
                    assert_eq!(table.insert(name, &value), paged.insert(name, &value));
                }
                packed_steps += usize::from(matches!(table.0, Form::Packed(_)));
                for table in [&table, &Table::from_distinct(paged.iter())] {
                    assert!(table.encoded().eq(paged.encoded()) && table.scan(7, 1).1.eq(paged.iter()));
                    assert_eq!((table.bytes(), table.digest()), (paged.bytes(), paged.digest()));
                    assert_eq!((table.len(), table.iter().len()), (paged.len(), paged.len()));
                    assert_eq!((table.get(name), table.nth(2)), (paged.get(name), paged.nth(2)));
                }
            }
        }
        assert!((1000..4500).contains(&packed_steps), "{packed_steps}");
    }
}
