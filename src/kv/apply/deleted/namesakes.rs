//! Finds the names that may stand for two records, a deleted one and a newer one, for `raftline undo`. No node runs
//! this.
//!
//! The history cannot tell a new user who got the ID 7 from the old one, who logged in. Only the operator knows, so
//! this module does not relate counters to records. A deleted key has a namesake if it was written again, and:
//!
//! - it is a hash in which a field has another value now or none, unless its name is a plain word and so has no ID; or
//! - its name has a [number](split_id), and its content differs. A string needs a number that a counter has reached.
//!
//! In a hash whose fields all have numbers, each field is a record. To keep a record apart, the undo also leaves out
//! the keys that extend its name, and the fields and elements of other keys that are its ID or its name. Any of them
//! would give the newer record something of the deleted one, such as a role.

use std::collections::{BTreeMap, BTreeSet};

use super::Deleted;
use super::ids::Name;
use super::since::{DeletedKey, Fate};
use crate::kv::keyspace::Record;
use crate::kv::types::Collection;
use crate::kv::{DbIndex, ValueType};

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
}

#[derive(Default)]
pub(crate) struct Namesakes {
    /// The keys with counters that have started again.
    counters: BTreeSet<Name>,
    /// Whether one of them has yet to be merged.
    is_behind: bool,
    /// The only counter, which is no record although it may look so.
    source: Option<Name>,
    /// Its name up to a number, which is then no ID, as in `tenant:5:next`.
    constant: Option<Name>,
    /// Each with its fields that are records, or with none if the key is one.
    records: BTreeMap<Name, BTreeSet<Vec<u8>>>,
    /// The names of the records up to their IDs.
    stems: BTreeSet<Name>,
    /// The namespaces of the records, by what may refer to one: its stem, or its ID with or without padding.
    references: BTreeMap<Name, BTreeSet<Vec<u8>>>,
    namespaces: BTreeSet<Name>,
}

impl Namesakes {
    /// `is_renumbered` excludes the keys whose IDs the undo replaces.
    pub(crate) fn of(deleted: &Deleted, is_renumbered: impl Fn(DbIndex, &[u8]) -> bool) -> Namesakes {
        let mut all = Namesakes::default();
        for (counter @ (db, name), field) in deleted.ids.counters() {
            let is_behind =
                |key: DeletedKey<'_>| key.fate() == Fate::Mergeable && !key.trace.has_merged(field);
            all.is_behind |= deleted.key_in(*db, name).is_some_and(is_behind);
            all.counters.insert(counter.clone());
        }
        if let Some(source @ (db, name)) = all.counters.first().filter(|_| all.counters.len() == 1) {
            let stem = split_id(name).map(|(stem, _)| (*db, stem.to_vec()));
            if stem.is_none()
                || deleted
                    .key_in(*db, name)
                    .is_some_and(|key| key.kind() == ValueType::String)
            {
                (all.source, all.constant) = (Some(source.clone()), stem);
            }
        }
        for (entry @ (db, name), trace) in &deleted.traces {
            if trace.is_rewritten
                && all.source.as_ref() != Some(entry)
                && !is_renumbered(*db, name)
                && let Some(key) = deleted.key_in(*db, name)
            {
                all.add(name, &key, deleted);
            }
        }
        all
    }

    fn add(&mut self, name: &[u8], key: &DeletedKey<'_>, deleted: &Deleted) {
        let (number, is_hash) = (self.id_in(key.db, name), key.kind() == ValueType::Hash);
        let fields = || elements(key.deleted).filter(|field| !key.trace.incremented.contains_key(field));
        if is_hash && number.is_none() && fields().all(|field| split_id(&field).is_some()) {
            let is_written =
                |field: &[u8]| key.has_again(field) || deleted.ids.has_added(key.db, name, field);
            for field in fields().filter(|field| is_written(field) && differs(key, Some(field.clone()))) {
                self.add_references(key.db, name, split_id(&field).unwrap_or_default());
                self.records
                    .entry((key.db, name.into()))
                    .or_default()
                    .insert(field);
            }
            return;
        }
        let lacks_field = || is_hash && !fields().all(|field| key.has_again(&field));
        let has_namesake = match number {
            _ if key.trace.is_undone => false,
            None if name.iter().all(u8::is_ascii_alphabetic) => false,
            None => is_hash && key.exists_again() && (differs(key, None) || lacks_field()),
            Some((_, id)) if key.kind() == ValueType::String && !deleted.ids.has_reached(id) => false,
            Some(_) => differs(key, None) || !key.trace.incremented.is_empty() || lacks_field(),
        };
        if has_namesake {
            let (stem, id) = number.unwrap_or((name, last_word(name)));
            self.records.insert((key.db, name.into()), BTreeSet::new());
            self.stems.insert((key.db, stem.into()));
            self.add_references(key.db, stem, (stem, id));
            // Without a number, any word after the first may be the ID.
            for start in stems(name).skip(1).filter(|_| number.is_none()) {
                self.add_references(key.db, stem, (stem, last_word(start)));
            }
        }
    }

    fn add_references(&mut self, db: DbIndex, name: &[u8], (stem, id): (&[u8], &[u8])) {
        let namespace = Some(namespace_of(name)).filter(|namespace| !namespace.is_empty());
        self.namespaces
            .extend(namespace.map(|namespace| (db, namespace.into())));
        let zeros = id
            .iter()
            .take(id.len().saturating_sub(1))
            .take_while(|byte| **byte == b'0')
            .count();
        for reference in [stem, id, id.get(zeros..).unwrap_or(id)] {
            self.references
                .entry((db, reference.into()))
                .or_default()
                .extend(namespace.map(Vec::from));
        }
    }

    fn id_in<'a>(&self, db: DbIndex, name: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        split_id(name).filter(|(stem, _)| self.constant != Some((db, stem.to_vec())))
    }

    /// The counters that have started again, as keys and fields. Those without a number, the likelier sources of IDs,
    /// come first.
    pub(crate) fn counters(deleted: &Deleted) -> Vec<(&[u8], &[u8])> {
        let mut all = Vec::from_iter(
            deleted
                .ids
                .counters()
                .map(|((_, key), field)| (&key[..], &field[..])),
        );
        all.sort_by_cached_key(|(key, field)| split_id(key).or(split_id(field)).is_some());
        all
    }

    /// Whether a name or field with a number may stand for two records. An application can number its records without
    /// an increment, such as by the length of a list.
    pub(crate) fn has_numbers(&self) -> bool {
        let is_numbered = |((db, name), fields): (&Name, &BTreeSet<Vec<u8>>)| {
            !fields.is_empty() || self.id_in(*db, name).is_some()
        };
        self.records.iter().any(is_numbered)
    }

    /// What it means for a deleted key if each namesake is another record.
    pub(crate) fn role(&self, name: &[u8], key: &DeletedKey<'_>) -> IdRole {
        let mut role = IdRole::default();
        if self.records.is_empty() {
            return role;
        }
        let named = |text: &[u8]| (key.db, text.to_vec());
        if self.source == Some(named(name)) {
            role.is_counter = true;
            return role;
        }
        let (number, namespace) = (self.id_in(key.db, name), namespace_of(name));
        let is_beside = self.namespaces.contains(&named(namespace));
        role.is_counter = number.is_none() && self.counters.contains(&named(name));
        role.awaits_counter = self.is_behind && is_beside;
        role.collides = !key.trace.is_undone
            && (stems(name).any(|stem| self.stems.contains(&named(stem)))
                || key.trace.is_rewritten && self.references.contains_key(&named(last_word(name))));
        if key.kind() == ValueType::Hash {
            role.colliding_elements = self.records.get(&named(name)).cloned().unwrap_or_default();
        } else if key.trace.is_rewritten || is_beside && number.is_none() {
            let namespaces = |element: &[u8]| self.references.get(&named(element));
            let current = key.current.into_iter().flat_map(elements);
            let current = BTreeSet::from_iter(current.filter(|element| namespaces(element).is_some()));
            let collides = |element: &Vec<u8>| {
                namespaces(element).is_some_and(|all| all.contains(namespace) || current.contains(element))
            };
            role.colliding_elements = elements(key.deleted).filter(collides).collect();
        }
        // A word without a number is too common to count as a reference in just any key.
        let refers =
            |element: &Vec<u8>| split_id(element).is_some() && self.references.contains_key(&named(element));
        role.colliding_elements
            .extend(elements(key.deleted).filter(refers));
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

/// The key up to its last colon or slash.
fn namespace_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| b":/".contains(byte));
    end.and_then(|end| key.get(..=end)).unwrap_or_default()
}

/// Each start of a name that ends with a word.
fn stems(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    let ends = (0..=name.len()).filter(|end| !name.get(*end).is_some_and(u8::is_ascii_alphanumeric));
    ends.filter_map(|end| name.get(..end))
}

fn last_word(name: &[u8]) -> &[u8] {
    name.rsplit(|byte| !byte.is_ascii_alphanumeric())
        .next()
        .unwrap_or_default()
}

/// A name up to its last number, and that number. It is a word, as in `job:7:log`, or ends the name, as in `job7`.
fn split_id(name: &[u8]) -> Option<(&[u8], &[u8])> {
    stems(name).rev().find_map(|stem| {
        let word = last_word(stem);
        let (letters, id) = word.split_at_checked(word.iter().position(u8::is_ascii_digit)?)?;
        let is_number = id.iter().all(u8::is_ascii_digit) && (letters.is_empty() || stem.len() == name.len());
        is_number.then_some((stem, id))
    })
}
