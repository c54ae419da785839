//! Finds the IDs that a counter has issued again since its deletion, for `raftline undo`. No node runs this.
//!
//! Applications number their records with a counter, and name them `job:7`, or by the field `7` of a hash. After a
//! deletion the counter starts again, so one name can stand for two records. The history shows which counter numbers
//! which [`Place`]: a client has written an ID there while the counter stood at it. That can be chance, so it counts
//! only if one entry did both, or if clients have written most of the counter's new IDs there.
//!
//! An ID collides if clients have written one of its deleted records again, with other values. Nothing shows which of
//! the two a reference means, so the undo holds back all deleted keys and elements with that ID.

use std::collections::{BTreeMap, BTreeSet};

use super::Deleted;
use super::since::{DeletedKey, Fate, Outcome, count};
use crate::kv::commands::generic::intent::Intent;
use crate::kv::keyspace::Record;
use crate::kv::types::Collection;
use crate::kv::{DbIndex, ValueType};

type Name = (DbIndex, Vec<u8>);

/// Where clients write IDs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// In the names of keys, between this prefix and suffix.
    Names(Name, Vec<u8>),
    /// As the elements of this deleted key.
    Elements(Name),
}

/// What clients have written to one place since the deletion.
#[derive(Default)]
struct Uses {
    ids: BTreeSet<u64>,
    /// The counters that stood at one of them, and whether the same entry had incremented the counter.
    counters: BTreeMap<Name, bool>,
}

/// The facts about counters and IDs in the entries after a deletion.
#[derive(Default)]
pub(super) struct IdTrace {
    /// How far each deleted counter has counted again, until an undo has merged it.
    counts: BTreeMap<Name, u64>,
    highest: u64,
    /// The counter that has most recently reached a value and still has it, and the index of that entry.
    standing: BTreeMap<(DbIndex, u64), (Name, u64)>,
    uses: BTreeMap<Place, Uses>,
}

impl IdTrace {
    /// Records a command with which a client has changed a key that no undo has restored, in the entry at `index`.
    pub(super) fn add(
        &mut self,
        (db, key): (DbIndex, &[u8]),
        intent: &Intent<'_>,
        outcome: &Outcome<'_>,
        index: u64,
    ) {
        let Some(current) = outcome.current else { return };
        match intent {
            Intent::Increment { element: b"", .. } => {
                if let Some(value) = outcome.deleted.and_then(count).and(count(current)) {
                    self.on_count((db, key.into()), value, index);
                }
            }
            Intent::Add(elements) | Intent::Push { elements, .. } if outcome.deleted.is_some() => {
                for id in elements.iter().filter_map(|element| parse_id(element)) {
                    self.on_use(db, || Place::Elements((db, key.into())), id, index);
                }
            }
            _ => {}
        }
        for (prefix, id, suffix) in ids_in(key) {
            self.on_use(db, || Place::Names((db, prefix.into()), suffix.into()), id, index);
        }
    }

    fn on_count(&mut self, counter: Name, value: u64, index: u64) {
        if let Some(before) = self.counts.insert(counter.clone(), value)
            && (self.standing.get(&(counter.0, before))).is_some_and(|(other, _)| *other == counter)
        {
            self.standing.remove(&(counter.0, before));
        }
        self.highest = self.highest.max(value);
        self.standing.insert((counter.0, value), (counter, index));
    }

    fn on_use(&mut self, db: DbIndex, place: impl FnOnce() -> Place, id: u64, index: u64) {
        if id > self.highest {
            return;
        }
        let uses = self.uses.entry(place()).or_default();
        uses.ids.insert(id);
        if let Some((counter, counted_at)) = self.standing.get(&(db, id)) {
            *uses.counters.entry(counter.clone()).or_default() |= *counted_at == index;
        }
    }

    /// The places that each counter numbers, with the IDs that it has issued to each.
    fn places_by_counter(&self) -> BTreeMap<&Name, Vec<(&Place, Vec<u64>)>> {
        let mut places = BTreeMap::<_, Vec<_>>::new();
        for (place, uses) in &self.uses {
            for (counter, is_same_entry) in &uses.counters {
                let issued = self.counts.get(counter).copied().unwrap_or(0);
                let ids = Vec::from_iter(uses.ids.range(..=issued).copied());
                if *is_same_entry || ids.len() as u64 > issued / 2 {
                    places.entry(counter).or_default().push((place, ids));
                }
            }
        }
        places
    }
}

/// One counter's IDs.
struct Sequence {
    /// The counter has yet to be merged, so it would issue the IDs of restored records again.
    is_behind: bool,
    colliding: BTreeSet<u64>,
}

/// The counters that number records and have started again. The maps hold indexes of `sequences`.
#[derive(Default)]
pub(crate) struct ReusedIds {
    sequences: Vec<Sequence>,
    counters: BTreeSet<Name>,
    /// By what precedes the ID in the names of their records.
    prefixes: BTreeMap<Name, Vec<usize>>,
    /// By a key whose elements are their IDs.
    holders: BTreeMap<Name, Vec<usize>>,
    /// By the namespace that they share with their records. Its other keys may hold IDs that no client has added since.
    namespaces: BTreeMap<Name, Vec<usize>>,
}

/// What reused IDs mean for a deleted key.
#[derive(Default)]
pub(crate) struct IdRole {
    pub(crate) is_counter: bool,
    /// The key must not return before its counter is merged.
    pub(crate) awaits_counter: bool,
    /// Its name has an ID that collides.
    pub(crate) collides: bool,
    /// Its elements that are such IDs.
    pub(crate) colliding_elements: BTreeSet<Vec<u8>>,
}

impl ReusedIds {
    pub(crate) fn of(deleted: &Deleted) -> ReusedIds {
        let mut reused = ReusedIds::default();
        for (counter, places) in deleted.ids.places_by_counter() {
            let has_records = |place: &Place| match place {
                Place::Names(..) => true,
                Place::Elements((db, key)) => deleted
                    .key_in(*db, key)
                    .is_some_and(|key| key.kind() == ValueType::Hash),
            };
            if !places.iter().any(|(place, _)| has_records(place)) {
                continue;
            }
            let (at, mut colliding) = (reused.sequences.len(), BTreeSet::new());
            for (place, ids) in places {
                let (index, name, namespace) = match place {
                    Place::Names(prefix, _) => (&mut reused.prefixes, prefix, prefix.1.as_slice()),
                    Place::Elements(key) => (&mut reused.holders, key, namespace_of(&key.1)),
                };
                index.entry(name.clone()).or_default().push(at);
                if has_records(place) && !namespace.is_empty() && namespace == namespace_of(&counter.1) {
                    reused
                        .namespaces
                        .entry((counter.0, namespace.into()))
                        .or_default()
                        .push(at);
                }
                colliding.extend(
                    ids.into_iter()
                        .filter(|id| collides(deleted, place, *id) == Some(true)),
                );
            }
            let is_behind = deleted
                .key_in(counter.0, &counter.1)
                .is_some_and(|key| key.fate() == Fate::Mergeable);
            reused.counters.insert(counter.clone());
            reused.sequences.push(Sequence { is_behind, colliding });
        }
        reused
    }

    pub(crate) fn role(&self, name: &[u8], key: &DeletedKey<'_>) -> IdRole {
        let find = |index: &BTreeMap<Name, Vec<usize>>, name: &[u8]| -> Vec<&Sequence> {
            let found = index.get(&(key.db, name.into())).into_iter().flatten();
            found.filter_map(|at| self.sequences.get(*at)).collect()
        };
        let mut role = IdRole::default();
        if self.sequences.is_empty() {
            return role;
        }
        let mut referenced = find(&self.holders, name);
        let mut siblings = find(&self.namespaces, namespace_of(name));
        for (prefix, id, _) in ids_in(name) {
            for sequence in find(&self.prefixes, prefix) {
                role.awaits_counter |= sequence.is_behind;
                role.collides |= sequence.colliding.contains(&id);
                // The elements of a record are its own data.
                siblings.clear();
            }
        }
        referenced.extend(siblings);
        role.is_counter = self.counters.contains(&(key.db, name.into()));
        role.awaits_counter |= referenced.iter().any(|sequence| sequence.is_behind);
        referenced.retain(|sequence| !sequence.colliding.is_empty());
        if !referenced.is_empty() {
            let is_colliding = |id| referenced.iter().any(|sequence| sequence.colliding.contains(&id));
            let elements =
                elements(key.deleted).filter(|element| parse_id(element).is_some_and(is_colliding));
            role.colliding_elements = elements.collect();
        }
        role
    }
}

/// Whether the deleted record with an ID that clients have written again differs from its successor. `None` if no
/// record was deleted.
fn collides(deleted: &Deleted, place: &Place, id: u64) -> Option<bool> {
    let id = id.to_string().into_bytes();
    let (key, field) = match place {
        Place::Names((db, prefix), suffix) => (
            deleted.key_in(*db, &[prefix, &id, suffix].map(Vec::as_slice).concat())?,
            None,
        ),
        Place::Elements((db, key)) => (deleted.key_in(*db, key)?, Some(id)),
    };
    if let Some(field) = field {
        let (old, new) = (
            key.deleted.hash()?.get(&field)?,
            key.current.and_then(Record::hash),
        );
        return Some(new.and_then(|table| table.get(&field)) != Some(old));
    }
    let Some(current) = key.current.filter(|current| current.kind() == key.kind()) else {
        return Some(true);
    };
    // A merge adds up what clients have only incremented.
    let is_counter = |element: &[u8]| key.trace.incremented.contains_key(element);
    if let Some((old, new)) = key.deleted.string().zip(current.string()) {
        return Some(!is_counter(b"") && old.to_bytes() != new.to_bytes());
    }
    let (old, new) = key.deleted.hash().zip(current.hash())?;
    Some(old.iter().any(|(field, value)| {
        let field = field.to_cow();
        new.get(&field).is_some_and(|newer| newer != value) && !is_counter(&field)
    }))
}

/// The fields, members or elements of a collection other than a stream.
fn elements(record: &Record) -> Box<dyn Iterator<Item = Vec<u8>> + '_> {
    let table = match record.collection() {
        Some(Collection::Hash(table) | Collection::Set(table)) => table,
        Some(Collection::SortedSet(set)) => set.table(),
        Some(Collection::List(list)) => {
            return Box::new(list.range(0..list.len()).map(|element| element.to_cow().into()));
        }
        Some(Collection::Stream(_)) | None => return Box::new(std::iter::empty()),
    };
    Box::new(table.iter().map(|(name, _)| name.to_cow().into()))
}

/// A number as a counter writes it.
fn parse_id(text: &[u8]) -> Option<u64> {
    let is_canonical = matches!(text.first(), Some(b'1'..=b'9'));
    str::from_utf8(text).ok().filter(|_| is_canonical)?.parse().ok()
}

/// Each word of a key that is a number, with the text before and after it.
fn ids_in(key: &[u8]) -> impl Iterator<Item = (&[u8], u64, &[u8])> {
    let mut next = 0;
    key.split(|byte| !byte.is_ascii_alphanumeric())
        .filter_map(move |word| {
            let start = next;
            next += word.len() + 1;
            Some((key.get(..start)?, parse_id(word)?, key.get(start + word.len()..)?))
        })
}

/// The key up to its last colon or slash.
fn namespace_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| b":/".contains(byte));
    end.and_then(|end| key.get(..=end)).unwrap_or_default()
}
