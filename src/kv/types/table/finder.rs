//! Looks up the names of one table in another, for an intersection or a difference.

use super::paged::{self, Paged, stored_hash};
use super::{Entry, Form, Table};
use crate::base::sequence::Iter;
use crate::kv::types::Element;

/// A search from the root takes about as long as passing this many items.
const SEARCH_STEPS: usize = 32;

/// A larger table is not decoded, because no budget covers that.
const DECODED_MAX_BYTES: usize = 32 << 10;

/// Finds the names of a table, which must be requested in that table's order.
pub(in crate::kv) struct Finder<'a>(Method<'a>);

enum Method<'a> {
    Search(&'a Table),
    /// The entries by the hashes of their names.
    Decoded(Vec<(u32, Entry<'a>)>),
    Merge(Cursor<'a>),
}

/// A position in a large table, which only moves forward.
struct Cursor<'a> {
    paged: &'a Paged,
    item: Option<&'a [u8]>,
    rest: Iter<'a>,
}

impl Table {
    /// For about `count` names of `source`. Two large tables have the same order, so they are merged unless this one is
    /// much larger. Any other table is decoded once if the searches would take longer.
    pub(in crate::kv) fn finder(&self, source: &Table, count: usize) -> Finder<'_> {
        const LINEAR_MAX: usize = 16;
        Finder(match &self.0 {
            Form::Paged(paged) if !self.is_small() => {
                if source.is_small() || self.len() / source.len() > SEARCH_STEPS {
                    return Finder(Method::Search(self));
                }
                let mut rest = paged.items().iter();
                let item = rest.next();
                Method::Merge(Cursor { paged, item, rest })
            }
            _ if self.len() > LINEAR_MAX
                && count > LINEAR_MAX.max(self.len() / 8)
                && self.bytes() <= DECODED_MAX_BYTES =>
            {
                let mut entries = Vec::from_iter(self.iter().map(|entry| (Table::hash(&entry.0), entry)));
                entries.sort_unstable_by_key(|(hash, _)| *hash);
                Method::Decoded(entries)
            }
            _ => Method::Search(self),
        })
    }
}

impl<'a> Finder<'a> {
    /// Like [`Table::get`].
    #[inline]
    pub(in crate::kv) fn get(&mut self, name: &[u8]) -> Option<Element<'a>> {
        match &mut self.0 {
            Method::Search(table) => table.get(name),
            Method::Decoded(entries) => {
                let hash = Table::hash(name);
                let rest = entries
                    .iter()
                    .skip(entries.partition_point(|(own, _)| *own < hash));
                let mut candidates = rest.take_while(|(own, _)| *own == hash);
                candidates.find_map(|(_, (own, value))| (**own == *name).then_some(*value))
            }
            Method::Merge(cursor) => cursor.get(name).map(Element::from),
        }
    }
}

impl<'a> Cursor<'a> {
    #[inline]
    fn get(&mut self, name: &[u8]) -> Option<&'a [u8]> {
        let (hash, mut steps) = (Table::hash(name), 0);
        while stored_hash(self.item?) < hash {
            if steps == SEARCH_STEPS {
                let items = self.paged.items();
                self.rest = items.range(items.rank(&hash.to_be_bytes())..items.len());
            }
            (self.item, steps) = (self.rest.next(), steps + 1);
        }
        match paged::entry(self.item.filter(|item| stored_hash(item) == hash)?) {
            (own, value) if own == name => Some(value),
            _ => self.paged.get(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_finds_what_a_search_does() {
        // Two numbers with equal hashes.
        let mut hashed = Vec::from_iter((0..200_000).map(|n| (Table::hash(n.to_string().as_bytes()), n)));
        hashed.sort_unstable();
        let twins = hashed.windows(2).find(|pair| pair[0].0 == pair[1].0).unwrap();
        let table = |len: usize, step: usize, twins: &[(u32, usize)], value: &[u8]| {
            let mut table = Table::default();
            for n in (0..len).map(|n| n * step).chain(twins.iter().map(|(_, n)| *n)) {
                table.insert(n.to_string().as_bytes(), value);
            }
            table
        };
        let tables = [
            table(3, 1, twins, b""),
            table(100, 2, &twins[..1], b""),
            table(100, 3, twins, &[7; 50]),
            table(300, 1, &twins[1..], b""),
            table(200, 5, twins, b"v"),
            table(1500, 2, &twins[1..], b"v"),
            table(6000, 1, twins, b""),
        ];
        for source in &tables {
            for other in &tables {
                for stride in [1, 7] {
                    let mut finder = other.finder(source, source.len());
                    for (name, _) in source.iter().step_by(stride) {
                        assert_eq!(finder.get(&name), other.get(&name));
                    }
                }
            }
        }
    }
}
