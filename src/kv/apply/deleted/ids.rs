//! Guesses which IDs a counter has issued again since its deletion, for `raftline undo`. No node runs this.
//!
//! The guess errs in both directions. It is the released result of an undo without `--ids`, so add no rule to it:
//! [`namesakes`](super::namesakes) finds what the operator must decide.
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

pub(super) type Name = (DbIndex, Vec<u8>);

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
    fn in_name(db: DbIndex, key: &[u8], prefix: &[u8], suffix: &[u8]) -> Place {
        Place::Names(
            (db, prefix.into()),
            suffix.into(),
            padded_width(key, prefix, suffix),
        )
    }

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
    /// Only for elements. Those in names follow from [`IdTrace::rewritten`].
    ids: BTreeSet<u64>,
    /// The counters that may have issued an ID there.
    counters: BTreeSet<Counter>,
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
    /// The deleted keys with a number in their names, each with the first entry that has written it again, and
    /// `highest` at its latest write. A name can have many numbers, so they get a place only if they have a counter.
    rewritten: BTreeMap<Name, (u64, u64)>,
}

impl IdTrace {
    /// Records a command with which a client has changed a key. It must not increment what an undo has restored.
    pub(super) fn add(
        &mut self,
        (db, key): (DbIndex, &[u8]),
        intent: &Intent<'_>,
        outcome: &Outcome<'_>,
        origin: Origin,
        deleted: &Deleted,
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
                    let Some((prefix, id)) = last_id(element).filter(|(_, id)| *id <= self.highest) else {
                        continue;
                    };
                    let width = padded_width(element, prefix, &[]);
                    let place = || Place::Elements((db, key.into()), prefix.into(), width);
                    self.on_use((db, id), place, origin, false, deleted);
                    let is_field = outcome.deleted.and_then(|old| old.hash()?.get(element)).is_some();
                    if is_field || prefix.is_empty() || deleted.deleted_from(db, element).is_some() {
                        self.uses.entry(place()).or_default().ids.insert(id);
                    }
                }
            }
            _ => {}
        }
        let mut is_repeated = false;
        if outcome.deleted.is_some() && ids_in(key).next().is_some() {
            let (first, highest) = self
                .rewritten
                .entry((db, key.into()))
                .or_insert((origin.index, 0));
            (is_repeated, *highest) = (*first < origin.index, self.highest);
        }
        for (prefix, id, suffix) in ids_in(key) {
            let place = || Place::in_name(db, key, prefix, suffix);
            self.on_use((db, id), place, origin, is_repeated, deleted);
        }
    }

    /// The counters that have started again, as keys and fields.
    pub(super) fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.counts.keys()
    }

    /// Whether any of them has counted up to this number.
    pub(super) fn has_reached(&self, number: &[u8]) -> bool {
        last_id(number).is_some_and(|(_, id)| id <= self.highest)
    }

    /// Whether a client has added this ID, or this name of a deleted record, to a key. It may have left since.
    pub(super) fn has_added(&self, db: DbIndex, key: &[u8], element: &[u8]) -> bool {
        last_id(element).is_some_and(|(prefix, id)| {
            let place = Place::Elements(
                (db, key.into()),
                prefix.into(),
                padded_width(element, prefix, &[]),
            );
            self.uses.get(&place).is_some_and(|uses| uses.ids.contains(&id))
        })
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
        (db, id): (DbIndex, u64),
        place: impl FnOnce() -> Place,
        origin: Origin,
        is_repeated: bool,
        deleted: &Deleted,
    ) {
        let Some(standing) = self.standing.get(&(db, id)) else {
            return;
        };
        let place = place();
        let is_named = |((_, key), _): &Counter| place.owns_counter(key, id);
        let may_be_source = |other: &&Standing| (other.is_first || !is_repeated) && !is_named(&other.counter);
        for Standing { counter, index, .. } in standing.iter().filter(may_be_source) {
            let (last, _) = self.counts.get(counter).copied().unwrap_or_default();
            let is_source = match *index == origin.index {
                true => !origin.is_blind,
                false => !place.has_records(deleted) || place.record(deleted, last).is_some(),
            };
            if is_source {
                self.uses
                    .entry(place.clone())
                    .or_default()
                    .counters
                    .insert(counter.clone());
            }
        }
    }

    /// The places in which each counter may have its IDs, with the IDs that it has issued again in each.
    fn places_by_counter(&self) -> BTreeMap<&Counter, Vec<(&Place, Vec<u64>)>> {
        let mut in_names = BTreeMap::<_, BTreeSet<_>>::new();
        for ((db, key), (_, highest)) in &self.rewritten {
            for (prefix, id, suffix) in ids_in(key).filter(|(_, id, _)| id <= highest) {
                if let Some((place, _)) = self.uses.get_key_value(&Place::in_name(*db, key, prefix, suffix)) {
                    in_names.entry(place).or_default().insert(id);
                }
            }
        }
        let mut places = BTreeMap::<_, Vec<_>>::new();
        for (place, uses) in &self.uses {
            for counter in &uses.counters {
                let (_, issued) = self.counts.get(counter).copied().unwrap_or_default();
                let ids = in_names.get(place).unwrap_or(&uses.ids).range(..=issued);
                places
                    .entry(counter)
                    .or_default()
                    .push((place, ids.copied().collect()));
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
    pub(super) counters: BTreeSet<Name>,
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

impl IdRole {
    pub(crate) fn has_collision(&self) -> bool {
        self.collides || !self.colliding_elements.is_empty()
    }

    pub(crate) fn extend(&mut self, other: IdRole) {
        self.is_counter |= other.is_counter;
        self.awaits_counter |= other.awaits_counter;
        self.collides |= other.collides;
        self.colliding_elements.extend(other.colliding_elements);
    }
}

impl ReusedIds {
    pub(crate) fn of(deleted: &Deleted) -> ReusedIds {
        let mut reused = ReusedIds::default();
        for (((db, key), field), places) in deleted.ids.places_by_counter() {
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
pub(super) fn differs(key: &DeletedKey<'_>, field: Option<Vec<u8>>) -> bool {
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
pub(super) fn elements(record: &Record) -> Box<dyn Iterator<Item = Vec<u8>> + '_> {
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
pub(super) fn namespace_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| b":/".contains(byte));
    end.and_then(|end| key.get(..=end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::kv::{LogEntry, Statement, Store, Write};

    fn entry(line: &str) -> Bytes {
        let argv = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let statement = Statement::parse(&argv).unwrap().unwrap();
        LogEntry::Write(Write::new(statement.mutation().unwrap().clone(), None)).encode(1000)
    }

    #[test]
    fn a_name_is_not_copied_for_each_of_its_numbers() {
        let set = |n: u64| entry(&format!("SET /products?ids=1,2,3,4,5,{n} page"));
        let mut store = Store::at_latest_level();
        store.replay(1, entry("SET requests 900")).unwrap();
        store.replay(2, set(7)).unwrap();
        let mut deleted = Deleted::by(store, entry("FLUSHDB")).unwrap().unwrap();
        for entry in (1..50).flat_map(|n| [entry("INCR requests"), set(n)]) {
            deleted.follow(Some(entry)).unwrap();
        }
        assert_eq!((deleted.ids.uses.len(), deleted.ids.rewritten.len()), (0, 1));
    }
}
