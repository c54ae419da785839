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
//! the keys that extend its name, and its ID in the keys that are beside it or have that ID again.

use std::collections::{BTreeMap, BTreeSet};

use super::Deleted;
use super::ids::{IdRole, Name, ReusedIds, differs, elements, namespace_of};
use super::since::{DeletedKey, Fate};
use crate::kv::{DbIndex, ValueType};

#[derive(Default)]
pub(crate) struct Namesakes {
    /// The keys with counters that have started again.
    counters: BTreeSet<Name>,
    /// Those of them that have yet to be merged.
    behind: BTreeSet<Name>,
    /// The counters that are no records, although they may look so: the only one, or those that the guess has found.
    sources: BTreeSet<Name>,
    /// Their names up to a number, which is then no ID, as in `tenant:5:next`.
    constants: BTreeSet<Name>,
    /// Each with its fields that are records, or with none if the key is one.
    records: BTreeMap<Name, BTreeSet<Vec<u8>>>,
    /// The names of the records up to their IDs.
    stems: BTreeSet<Name>,
    /// The namespaces of the records, by what may refer to one: its ID or its stem.
    references: BTreeMap<Name, BTreeSet<Vec<u8>>>,
    namespaces: BTreeSet<Name>,
}

impl Namesakes {
    /// `is_renumbered` excludes the keys whose IDs the undo replaces.
    pub(crate) fn of(
        deleted: &Deleted,
        guess: &ReusedIds,
        is_renumbered: impl Fn(DbIndex, &[u8]) -> bool,
    ) -> Namesakes {
        let mut all = Namesakes::default();
        for (counter @ (db, name), field) in deleted.ids.counters() {
            let is_behind =
                |key: DeletedKey<'_>| key.fate() == Fate::Mergeable && !key.trace.has_merged(field);
            if deleted.key_in(*db, name).is_some_and(is_behind) {
                all.behind.insert(counter.clone());
            }
            all.counters.insert(counter.clone());
        }
        let sources = if all.counters.len() == 1 {
            &all.counters
        } else {
            &guess.counters
        };
        for source @ (db, name) in sources {
            let stem = split_id(name).map(|(stem, _)| (*db, stem.to_vec()));
            if stem.is_none()
                || deleted
                    .key_in(*db, name)
                    .is_some_and(|key| key.kind() == ValueType::String)
            {
                all.sources.insert(source.clone());
                all.constants.extend(stem);
            }
        }
        for (entry @ (db, name), trace) in &deleted.traces {
            if trace.is_rewritten
                && !all.sources.contains(entry)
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
        for reference in [stem, id] {
            self.references
                .entry((db, reference.into()))
                .or_default()
                .extend(namespace.map(Vec::from));
        }
    }

    fn id_in<'a>(&self, db: DbIndex, name: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        split_id(name).filter(|(stem, _)| !self.constants.contains(&(db, stem.to_vec())))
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

    /// The counters that have yet to be merged, except those that have expired by this time.
    pub(crate) fn behind<'a>(&'a self, deleted: &'a Deleted, unix_ms: u64) -> impl Iterator<Item = &'a Name> {
        let time_ms = unix_ms.saturating_add_signed(deleted.current.clock_offset_ms().saturating_neg());
        let lives = move |key: DeletedKey<'_>| {
            !key.deleted.is_expired(time_ms) && key.trace.expires_at_ms.is_none_or(|at| at > unix_ms)
        };
        self.behind
            .iter()
            .filter(move |(db, name)| deleted.key_in(*db, name).is_some_and(lives))
    }

    /// What it means for a deleted key if each namesake is another record.
    pub(crate) fn role(&self, name: &[u8], key: &DeletedKey<'_>, deleted: &Deleted) -> IdRole {
        let mut role = IdRole::default();
        if self.records.is_empty() {
            return role;
        }
        let named = |text: &[u8]| (key.db, text.to_vec());
        if self.sources.contains(&named(name)) {
            role.is_counter = true;
            return role;
        }
        let (number, namespace) = (self.id_in(key.db, name), namespace_of(name));
        let is_beside = self.namespaces.contains(&named(namespace));
        role.is_counter = number.is_none() && self.counters.contains(&named(name));
        role.awaits_counter = !self.behind.is_empty() && is_beside;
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
                namespaces(element).is_some_and(|all| {
                    all.contains(namespace)
                        || current.contains(element)
                        || deleted.ids.has_added(key.db, name, element)
                })
            };
            role.colliding_elements = elements(key.deleted).filter(collides).collect();
        }
        role
    }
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
