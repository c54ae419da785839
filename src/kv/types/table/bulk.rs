//! Changes many entries of a table. The result is that of changing them one by one, but a packed table is copied once.

use std::collections::BTreeMap;

use super::paged::SMALL_MAX;
use super::{Entry, Form, Table, locate, packed_digest, short_summary, sort_key, unpack};
use crate::kv::types::packed::{self, Edit, Layout, Packed};
use crate::kv::types::summary::Summary;

/// Decides from a name's old value, if it has one, and its new value whether to store the latter.
type Condition<'a> = &'a mut dyn FnMut(Option<&[u8]>, &[u8]) -> bool;

impl Table {
    /// The table that results from inserting these entries in order. Their names must differ.
    pub(in crate::kv::types) fn from_few(layout: Layout, mut entries: Vec<Entry<'_>>) -> Table {
        let mut table = Table::empty(layout.for_entries(&entries));
        if entries.len() > SMALL_MAX {
            entries = Table::sorted(&entries).into_iter().copied().collect();
        }
        match table.splice_all(&Vec::from_iter(entries.iter().map(|entry| (0..0, Some(*entry))))) {
            true => table,
            false => Table(Form::Paged(unpack(layout, entries).into())),
        }
    }

    /// [Inserts](Table::insert) each entry that meets the condition. Returns the number of new names.
    pub(in crate::kv) fn insert_all<'a>(
        &mut self,
        mut entries: impl ExactSizeIterator<Item = Entry<'a>>,
        mut condition: Option<Condition<'_>>,
    ) -> usize {
        let old_len = self.len();
        while entries.len() > 1
            && let Some(packed) = self.packed().cloned()
        {
            let batch = Vec::from_iter(entries.by_ref().take(packed.layout().max_len()));
            let edits = plan(&packed, &batch, &mut |old, new| {
                condition.as_mut().is_none_or(|holds| holds(old, new))
            });
            self.insert_planned(&packed, &edits);
        }
        for (name, value) in entries {
            let has_expiries = self.expiring_len() > 0;
            if let (Form::Paged(paged), Some(holds), false) = (&mut self.0, &mut condition, has_expiries) {
                paged.insert_if((&name, &value), |old| holds(old, &value));
            } else if (condition.as_mut()).is_none_or(|holds| holds(self.get(&name).as_deref(), &value)) {
                self.insert(&name, &value);
            }
        }
        self.len() - old_len
    }

    /// `old` is this table, and the edits are from [`plan`].
    fn insert_planned(&mut self, old: &Packed, edits: &[Edit<'_>]) {
        let added = edits.iter().filter(|(indexes, _)| indexes.is_empty()).count();
        let keeps_order = old.len() > SMALL_MAX || old.len() + added <= SMALL_MAX;
        if keeps_order && self.splice_all(edits) {
            return;
        }
        // It needs another order, layout or form.
        let mut entries = Vec::from_iter(old.iter());
        for (indexes, new) in edits.iter().cloned() {
            match (entries.get_mut(indexes), new) {
                (Some([entry]), Some(new)) => *entry = new,
                _ => entries.extend(new),
            }
        }
        *self = Table::from_few(old.layout(), entries);
    }

    /// Removes each name, and reports whether it was present. Returns how many were.
    pub(in crate::kv) fn remove_all(
        &mut self,
        names: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
        mut report: impl FnMut(bool),
    ) -> usize {
        let old_len = self.len();
        match self.packed().filter(|_| names.len() > 1) {
            None => names.for_each(|name| report(self.remove(name.as_ref()))),
            Some(packed) => {
                let (mut indexes, mut is_removed) = (Vec::new(), vec![false; packed.len()]);
                for name in names {
                    let (index, value) = locate(packed, name.as_ref());
                    let flag = value.and(is_removed.get_mut(index));
                    let is_present = flag.is_some_and(|flag| !std::mem::replace(flag, true));
                    indexes.extend(is_present.then_some(index));
                    report(is_present);
                }
                self.remove_indexes(indexes);
            }
        }
        old_len - self.len()
    }

    /// Removes distinct entries of a packed table. The rest always fits.
    pub(super) fn remove_indexes(&mut self, mut indexes: Vec<usize>) {
        indexes.sort_unstable();
        let fits = match *indexes {
            [index] => self.splice_packed(index..index + 1, None),
            _ => self.splice_all(&packed::removals(&indexes)),
        };
        debug_assert!(fits);
    }

    /// See [`Packed::splice_all`]. Returns `false`, and changes nothing, if the table is paged or they do not fit.
    fn splice_all(&mut self, edits: &[Edit<'_>]) -> bool {
        let Form::Packed(packed) = &mut self.0 else {
            return false;
        };
        if edits.is_empty() {
            return true;
        }
        let summary = || {
            let (bytes, digest, mut rows) = (packed.bytes(), packed_digest(packed), packed.iter());
            let mut summary = Summary { bytes, digest };
            let removed = edits.iter().flat_map(|(indexes, _)| indexes.clone());
            summary -= short_summary(removed.filter_map(|index| rows.read(index)));
            summary += short_summary(edits.iter().filter_map(|(_, new)| *new));
            summary
        };
        let changed = packed.splice_all(edits, &summary);
        changed.map(|changed| *packed = changed).is_some()
    }
}

/// One edit for each name whose value changes, in the table's order.
fn plan<'a>(packed: &Packed, entries: &[Entry<'a>], condition: Condition<'_>) -> Vec<Edit<'a>> {
    let (mut edits, mut positions) = (Vec::<Edit<'a>>::with_capacity(entries.len()), BTreeMap::new());
    for entry @ (name, value) in entries {
        // The hash saves comparisons of names.
        let position: &mut Option<usize> = positions.entry((Table::hash(name), name)).or_default();
        if let Some((_, Some((_, planned)))) = position.and_then(|position| edits.get_mut(position)) {
            if condition(Some(&**planned), value) {
                *planned = *value;
            }
            continue;
        }
        let (index, old) = locate(packed, name);
        if condition(old.as_deref(), value) && old != Some(*value) {
            *position = Some(edits.len());
            edits.push((index..index + usize::from(old.is_some()), Some(*entry)));
        }
    }
    match packed.len() > SMALL_MAX {
        true => edits.sort_by_cached_key(|(_, new)| new.map(|(name, _)| sort_key(name))),
        false => edits.sort_by_key(|(indexes, _)| indexes.start),
    }
    edits
}
