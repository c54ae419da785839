//! Finds the IDs that a counter has issued again since its deletion, for `raftline undo`. No node runs this.
//!
//! Applications number their records with a counter, and name them `job:7`, or by the field `7` of a hash. After a
//! deletion the counter starts again, so one name can stand for two records. The history shows which counter numbers
//! which [`Place`]: a client has written an ID there while the counter stood at it. That can be chance, so it counts
//! only if one entry did both, or if the counter's deleted value is also the ID of a deleted record there. Other IDs
//! in the same place disprove nothing: clients choose some IDs themselves, and one counter may number several places.
//! A counter can pass any constant in a name, such as a date. So a repeated write to a deleted key counts only for the
//! counter's first value.
//!
//! An ID collides if clients have written one of its deleted records again, with other values. Nothing shows which of
//! the two a reference means, so the undo holds back all deleted keys and elements with that ID.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::Deleted;
use super::since::{DeletedKey, Fate, Outcome};
use crate::kv::DbIndex;
use crate::kv::commands::generic::intent::Intent;
use crate::kv::keyspace::Record;
use crate::kv::types::Collection;

/// Of the counters that have one value, only this many of the latest can be the source of that ID. Thousands of rate
/// limiters may stand at 1.
const STANDING_MAX: usize = 16;

/// The widths to which an ID may be padded with zeros. Two such digits are usually part of a date or a time.
const PADDED_WIDTHS: RangeInclusive<usize> = 3..=64;

type Name = (DbIndex, Vec<u8>);

/// A key and its field, which is empty for a string.
type Counter = (Name, Vec<u8>);

/// The entry that holds a command.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) index: u64,
    /// Its author has chosen its keys and elements without knowing the results of its increments.
    pub(super) is_blind: bool,
}

/// A counter that has a given value.
struct Standing {
    counter: Counter,
    /// The entry in which it reached that value.
    index: u64,
    /// It has counted only once since the deletion.
    is_first: bool,
}

/// Where clients write IDs, and the [width](padded_width) of those.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// In the names of keys, between this prefix and suffix.
    Names(Name, Vec<u8>, usize),
    /// In the elements of this deleted key, after this prefix.
    Elements(Name, Vec<u8>, usize),
}

impl Place {
    /// The deleted record with this ID: a key, and its field if the record is only that.
    fn record<'a>(&self, deleted: &'a Deleted, id: u64) -> Option<(DeletedKey<'a>, Option<Vec<u8>>)> {
        let (Place::Names(.., width) | Place::Elements(.., width)) = *self;
        let id = format!("{id:0width$}").into_bytes();
        match self {
            Place::Names((db, prefix), suffix, _) => {
                let name = [prefix, &id, suffix].map(Vec::as_slice).concat();
                Some((deleted.key_in(*db, &name)?, None))
            }
            Place::Elements((db, key), prefix, _) => {
                let (key, field) = (deleted.key_in(*db, key)?, [prefix.as_slice(), &id].concat());
                key.deleted.hash()?.get(&field)?;
                Some((key, Some(field)))
            }
        }
    }

    /// Whether a counter belongs to the record with this ID, as `views:7` does to `user:7`, whatever its value. A
    /// number in the prefix that both share does not count, because `v7:id` may number `v7:job:7`.
    fn owns_counter(&self, counter: &[u8], id: u64) -> bool {
        let (Place::Names((_, start), ..) | Place::Elements((_, start), ..)) = self;
        let is_shared = |prefix| ids_in(start).any(|(other, number, _)| (other, number) == (prefix, id));
        ids_in(counter).any(|(prefix, number, _)| number == id && !is_shared(prefix))
    }

    /// False for a list, set or sorted set, which only refers to records.
    fn has_records(&self, deleted: &Deleted) -> bool {
        match self {
            Place::Names(..) => true,
            Place::Elements((db, key), ..) => deleted.deleted_from(*db, key).and_then(Record::hash).is_some(),
        }
    }
}

/// What clients have written to one place since the deletion.
#[derive(Default)]
struct Uses {
    ids: BTreeSet<u64>,
    /// The counters that stood at one of them, and whether the same entry had incremented the counter.
    counters: BTreeMap<Counter, bool>,
}

/// The facts about counters and IDs in the entries after a deletion.
#[derive(Default)]
pub(super) struct IdTrace {
    /// The deleted value of each counter, and how far it has counted again until an undo has merged it.
    counts: BTreeMap<Counter, (u64, u64)>,
    highest: u64,
    /// The counters that have each value.
    standing: BTreeMap<(DbIndex, u64), VecDeque<Standing>>,
    uses: BTreeMap<Place, Uses>,
    /// The deleted keys with a number in their names, each with the first entry that has written it again.
    rewritten: BTreeMap<Name, u64>,
}

impl IdTrace {
    /// Records a command with which a client has changed a key. It must not increment what an undo has restored.
    pub(super) fn add(
        &mut self,
        (db, key): (DbIndex, &[u8]),
        intent: &Intent<'_>,
        outcome: &Outcome<'_>,
        origin: Origin,
    ) {
        let Some(current) = outcome.current else { return };
        match intent {
            Intent::Increment { element, .. } => {
                let deleted = outcome.deleted.and_then(|deleted| count(deleted, element));
                if let Some(values) = deleted.zip(count(current, element)) {
                    self.on_count(((db, key.into()), element.to_vec()), values, origin.index);
                }
            }
            Intent::Add(elements) | Intent::Push { elements, .. } if outcome.deleted.is_some() => {
                for element in elements {
                    let Some((prefix, id)) = last_id(element) else {
                        continue;
                    };
                    let width = padded_width(element, prefix, &[]);
                    let place = || Place::Elements((db, key.into()), prefix.into(), width);
                    self.on_use(db, place, id, origin, false);
                }
            }
            _ => {}
        }
        for (prefix, id, suffix) in ids_in(key) {
            let is_repeated = outcome.deleted.is_some()
                && *self.rewritten.entry((db, key.into())).or_insert(origin.index) < origin.index;
            let width = padded_width(key, prefix, suffix);
            let place = || Place::Names((db, prefix.into()), suffix.into(), width);
            self.on_use(db, place, id, origin, is_repeated);
        }
    }

    fn on_count(&mut self, counter: Counter, values @ (_, value): (u64, u64), index: u64) {
        let ((db, _), _) = counter;
        let earlier = self.counts.insert(counter.clone(), values);
        if let Some((_, before)) = earlier
            && let Some(counters) = self.standing.get_mut(&(db, before))
        {
            counters.retain(|other| other.counter != counter);
            if counters.is_empty() {
                self.standing.remove(&(db, before));
            }
        }
        self.highest = self.highest.max(value);
        let counters = self.standing.entry((db, value)).or_default();
        counters.push_front(Standing {
            counter,
            index,
            is_first: earlier.is_none(),
        });
        counters.truncate(STANDING_MAX);
    }

    fn on_use(
        &mut self,
        db: DbIndex,
        place: impl FnOnce() -> Place,
        id: u64,
        origin: Origin,
        is_repeated: bool,
    ) {
        if id > self.highest {
            return;
        }
        let place = place();
        let uses = self.uses.entry(place.clone()).or_default();
        uses.ids.insert(id);
        let is_named = |((_, key), _): &Counter| place.owns_counter(key, id);
        let standing = self.standing.get(&(db, id)).into_iter().flatten();
        let may_be_source = |other: &&Standing| (other.is_first || !is_repeated) && !is_named(&other.counter);
        for Standing { counter, index, .. } in standing.filter(may_be_source) {
            let is_same_entry = *index == origin.index;
            if !(is_same_entry && origin.is_blind) {
                *uses.counters.entry(counter.clone()).or_default() |= is_same_entry;
            }
        }
    }

    /// The places in which each counter may have its IDs, with the new IDs in each.
    fn places_by_counter(&self, deleted: &Deleted) -> BTreeMap<&Counter, Vec<(&Place, Vec<u64>)>> {
        let mut places = BTreeMap::<_, Vec<_>>::new();
        for (place, uses) in &self.uses {
            for (counter, is_same_entry) in &uses.counters {
                let (last, issued) = self.counts.get(counter).copied().unwrap_or_default();
                if *is_same_entry || !place.has_records(deleted) || place.record(deleted, last).is_some() {
                    let ids = Vec::from_iter(uses.ids.range(..=issued).copied());
                    places.entry(counter).or_default().push((place, ids));
                }
            }
        }
        places
    }
}

/// One counter's IDs.
#[derive(Default)]
struct Sequence {
    /// The counter has yet to be merged, so it would issue the IDs of restored records again.
    is_behind: bool,
    colliding: BTreeSet<u64>,
    /// What precedes them in any place.
    prefixes: BTreeSet<Vec<u8>>,
}

impl Sequence {
    fn has_colliding(&self, element: &[u8]) -> bool {
        last_id(element).is_some_and(|(prefix, id)| {
            self.colliding.contains(&id) && (prefix.is_empty() || self.prefixes.contains(prefix))
        })
    }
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
        for (((db, key), field), places) in deleted.ids.places_by_counter(deleted) {
            if !places.iter().any(|(place, _)| place.has_records(deleted)) {
                continue;
            }
            let (at, mut sequence) = (reused.sequences.len(), Sequence::default());
            for (place, ids) in places {
                let (index, name, prefix) = match place {
                    Place::Names(name @ (_, prefix), ..) => (&mut reused.prefixes, name, prefix),
                    Place::Elements(name, prefix, _) => (&mut reused.holders, name, prefix),
                };
                index.entry(name.clone()).or_default().push(at);
                sequence.prefixes.insert(prefix.clone());
                let namespace = namespace_of(&name.1);
                if place.has_records(deleted) && !namespace.is_empty() && namespace == namespace_of(key) {
                    reused
                        .namespaces
                        .entry((*db, namespace.into()))
                        .or_default()
                        .push(at);
                }
                let collides = |id: &u64| {
                    place
                        .record(deleted, *id)
                        .is_some_and(|(key, field)| differs(&key, field))
                };
                sequence.colliding.extend(ids.into_iter().filter(collides));
            }
            let is_behind =
                |key: DeletedKey<'_>| key.fate() == Fate::Mergeable && !key.trace.has_merged(field);
            sequence.is_behind = deleted.key_in(*db, key).is_some_and(is_behind);
            reused.counters.insert((*db, key.clone()));
            reused.sequences.push(sequence);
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
            let collides =
                |element: &Vec<u8>| referenced.iter().any(|sequence| sequence.has_colliding(element));
            role.colliding_elements = elements(key.deleted).filter(collides).collect();
        }
        role
    }
}

/// Whether a deleted record that clients have written again differs from its successor, or that is gone.
fn differs(key: &DeletedKey<'_>, field: Option<Vec<u8>>) -> bool {
    // A merge adds up what clients have only incremented.
    let is_counter = |element: &[u8]| key.trace.incremented.contains_key(element);
    let Some(current) = key.current.filter(|current| current.kind() == key.kind()) else {
        return true;
    };
    match (key.deleted.hash().zip(current.hash()), field) {
        (Some((old, new)), Some(field)) => old.get(&field) != new.get(&field),
        (Some((old, new)), None) => old.iter().any(|(field, value)| {
            let field = field.to_cow();
            new.get(&field).is_some_and(|newer| newer != value) && !is_counter(&field)
        }),
        (None, _) => match key.deleted.string().zip(current.string()) {
            Some((old, new)) => !is_counter(b"") && old.to_bytes() != new.to_bytes(),
            None => !elements(key.deleted).eq(elements(current)),
        },
    }
}

/// The value of a string, or of a field of a hash.
fn count(record: &Record, field: &[u8]) -> Option<u64> {
    match record.hash() {
        Some(table) => parse_id(&table.get(field)?.to_cow()),
        None => parse_id(record.string()?.flat()?),
    }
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

/// Each number that ends a word of a key, with the text before and after it.
fn ids_in(key: &[u8]) -> impl Iterator<Item = (&[u8], u64, &[u8])> {
    let ends = (1..=key.len()).filter(|end| !key.get(*end).is_some_and(u8::is_ascii_alphanumeric));
    ends.filter_map(|end| {
        let (start, suffix) = key.split_at_checked(end)?;
        last_id(start).map(|(prefix, id)| (prefix, id, suffix))
    })
}

/// The number that ends a text, with what precedes it.
fn last_id(text: &[u8]) -> Option<(&[u8], u64)> {
    let digits = text.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let (prefix, id) = text.split_at_checked(text.len() - digits)?;
    let is_padding = |byte: &&u8| **byte == b'0' && PADDED_WIDTHS.contains(&digits);
    let zeros = id.iter().take_while(is_padding).count();
    Some((prefix, parse_id(id.get(zeros..)?)?))
}

/// The length of the ID between this prefix and suffix of a text if it has leading zeros, and otherwise 0.
fn padded_width(text: &[u8], prefix: &[u8], suffix: &[u8]) -> usize {
    match text.get(prefix.len()) {
        Some(b'0') => text.len() - prefix.len() - suffix.len(),
        _ => 0,
    }
}

/// The key up to its last colon or slash.
fn namespace_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| b":/".contains(byte));
    end.and_then(|end| key.get(..=end)).unwrap_or_default()
}
