//! What later entries have done to a deleted key, for `raftline undo`. No node runs this.
//!
//! A removal counts even if it found nothing, because it would have found the deleted value. Any other write counts
//! only if it changed the key, so an empty poll does not.

use std::collections::BTreeMap;

use crate::kv::commands::generic::intent::Intent;
use crate::kv::keyspace::Record;
use crate::kv::types::Collection;
use crate::kv::{DbIndex, ExpireCondition, Moment, ValueType};

/// Whether a deleted value can return.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    Untouched,
    /// An earlier undo of this deletion has written it.
    Restored,
    Removed,
    Replaced,
    /// A collection or counter that later writes have continued without the deleted content.
    Mergeable,
    /// The same for a stream, a string such as a bitmap, or a list that [seems rebuilt](DeletedKey::seems_rebuilt).
    Unmergeable,
    /// It has, or lists, an ID that a newer record [has too](super::ids).
    Colliding,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Author {
    Application,
    ThisUndo,
    /// The undo of another deletion.
    OtherUndo,
}

/// A key after a later entry that names it.
pub(super) struct Outcome<'a> {
    pub(super) author: Author,
    pub(super) has_changed: bool,
    pub(super) unix_ms: u64,
    pub(super) deleted: Option<&'a Record>,
    pub(super) current: Option<&'a Record>,
}

impl Outcome<'_> {
    /// In Unix milliseconds.
    fn resolve(&self, at: Moment) -> u64 {
        match at {
            Moment::In(ms) => self.unix_ms.saturating_add_signed(ms),
            Moment::At(ms) => ms.try_into().unwrap_or(0),
        }
    }

    /// Whether a request for this expiry has removed newer content, which can meet a condition that the deleted fails.
    fn has_removed(&self, at: Option<Moment>) -> bool {
        self.has_changed && at.is_some_and(|at| self.resolve(at) <= self.unix_ms)
    }

    /// The expiry after a request for `at`, where `earlier` is that of an earlier request. A past one is final.
    fn expiry(&self, earlier: Option<u64>, at: Option<Moment>, condition: ExpireCondition) -> Option<u64> {
        let at = at.map(|at| self.resolve(at));
        earlier
            .filter(|&time| time <= self.unix_ms || at.is_some_and(|at| !condition.holds(earlier, at)))
            .or(at)
    }
}

/// The summary of the later writes to one key.
#[derive(Default)]
pub(crate) struct Trace {
    pub(super) is_restored: bool,
    pub(super) is_superseded: bool,
    /// Something was stored under this name before this undo wrote it.
    pub(super) is_rewritten: bool,
    /// This undo has written it, wholly or in part.
    pub(super) is_undone: bool,
    /// By something other than an increment.
    is_edited: bool,
    /// The expiry that a client tried to set while the key was absent, as later requests have changed it.
    pub(crate) expires_at_ms: Option<u64>,
    /// The same for the fields of a hash.
    pub(crate) field_expiries: BTreeMap<Vec<u8>, u64>,
    /// How many copies of each element must not return: a client has removed or set it, or an undo has merged it.
    pub(crate) settled: BTreeMap<Vec<u8>, u64>,
    /// The elements that clients have incremented, and whether by a float.
    pub(crate) incremented: BTreeMap<Vec<u8>, bool>,
    /// The pushes at the front of a list, minus those at its back.
    pub(crate) front_pushes: i64,
    /// The value of a counter just after an undo has added the deleted one.
    merged_count: Option<u64>,
}

impl Trace {
    /// Whether a counter, which is a field or else the whole string, continues from its deleted value or a newer one.
    pub(super) fn has_merged(&self, counter: &[u8]) -> bool {
        self.is_restored || self.settled.contains_key(counter)
    }

    pub(super) fn add(&mut self, intent: Intent<'_>, outcome: &Outcome<'_>) {
        let is_own = outcome.author == Author::ThisUndo;
        let has_stored = outcome.has_changed && outcome.current.is_some();
        self.is_undone |= has_stored && is_own;
        self.is_rewritten |= has_stored && !self.is_undone && !is_own;
        match intent {
            Intent::Delete => self.is_superseded = true,
            Intent::Expire(at, _) if outcome.has_removed(at) && outcome.current.is_none() => {
                self.is_superseded = true
            }
            Intent::Expire(_, condition)
                if self.expires_at_ms.is_none()
                    && (outcome.current.is_some() || !may_shorten(outcome.deleted, condition)) => {}
            Intent::Expire(at, condition) => {
                self.expires_at_ms = outcome.expiry(self.expires_at_ms, at, condition);
                self.is_superseded |= self.expires_at_ms.is_some_and(|at| at <= outcome.unix_ms);
            }
            Intent::ExpireFields(fields, at, condition) => {
                for field in fields {
                    self.expire_field(field, at, condition, outcome);
                }
            }
            Intent::Remove(mut elements) => {
                elements.retain(|element| contains(outcome.deleted, element) != Some(false));
                self.settle(elements, u64::MAX);
            }
            Intent::RemoveSome(element, count) if !outcome.has_changed => self.settle(vec![element], count),
            Intent::Trim => self.is_edited = true,
            _ if !outcome.has_changed => {}
            Intent::Replace => {
                self.is_restored |= is_own;
                self.is_superseded |= outcome.author == Author::Application;
            }
            Intent::Add(elements) | Intent::Push { elements, .. } if is_own => self.settle(elements, 1),
            Intent::Increment { element, .. } if is_own => {
                self.is_restored |= outcome
                    .current
                    .is_some_and(|record| record.kind() == ValueType::String);
                self.merged_count = outcome.current.and_then(count);
                self.settle(vec![element], 1);
            }
            Intent::Add(mut elements) => {
                let records = [outcome.deleted, outcome.current];
                elements.retain(|element| {
                    records
                        .iter()
                        .all(|record| contains(*record, element) == Some(true))
                });
                self.settle(elements, 1);
            }
            Intent::Push { at_front, .. } if outcome.author == Author::Application => {
                self.is_edited = true;
                self.front_pushes += if at_front { 1 } else { -1 };
            }
            Intent::Increment { element, is_float } => {
                *self.incremented.entry(element.into()).or_default() |= is_float
            }
            Intent::Push { .. } | Intent::RemoveSome(..) | Intent::Edit => self.is_edited = true,
        }
    }

    fn expire_field(
        &mut self,
        field: &[u8],
        at: Option<Moment>,
        condition: ExpireCondition,
        outcome: &Outcome<'_>,
    ) {
        let is_gone = contains(outcome.current, field) != Some(true);
        if outcome.has_removed(at) && is_gone && self.incremented.contains_key(field) {
            return self.settle(vec![field], u64::MAX);
        }
        let earlier = self.field_expiries.get(field).copied();
        if earlier.is_none() && !may_shorten_field(outcome.deleted, field, condition) {
            return;
        }
        match outcome.expiry(earlier, at, condition) {
            Some(at) if at <= outcome.unix_ms => self.settle(vec![field], u64::MAX),
            Some(at) => _ = self.field_expiries.insert(field.to_vec(), at),
            None => _ = self.field_expiries.remove(field),
        }
    }

    fn settle(&mut self, elements: Vec<&[u8]>, copies: u64) {
        self.is_edited = true;
        for element in elements {
            let total = self.settled.entry(element.into()).or_default();
            *total = total.saturating_add(copies);
        }
    }
}

/// A deleted key as of the latest entry.
pub(crate) struct DeletedKey<'a> {
    /// The database from which it was deleted.
    pub(crate) db: DbIndex,
    pub(crate) trace: &'a Trace,
    pub(super) deleted: &'a Record,
    pub(super) current: Option<&'a Record>,
}

impl DeletedKey<'_> {
    pub(crate) fn fate(&self) -> Fate {
        let (trace, is_counter) = (self.trace, !self.trace.incremented.is_empty());
        match (self.kind(), self.current.map(Record::kind)) {
            _ if trace.is_restored => Fate::Restored,
            (_, None) if trace.is_superseded => Fate::Removed,
            (_, None) if !trace.is_edited && !is_counter => Fate::Untouched,
            (kind, Some(current)) if trace.is_superseded || kind != current => Fate::Replaced,
            (ValueType::Stream, _) => Fate::Unmergeable,
            (ValueType::String, _) if trace.is_edited => Fate::Unmergeable,
            (ValueType::String, _) if !is_counter => Fate::Replaced,
            _ => Fate::Mergeable,
        }
    }

    pub(crate) fn kind(&self) -> ValueType {
        self.deleted.kind()
    }

    pub(crate) fn exists_again(&self) -> bool {
        self.current.is_some()
    }

    /// Whether the deleted value had this field or member.
    pub(crate) fn had(&self, element: &[u8]) -> bool {
        contains(Some(self.deleted), element) == Some(true)
    }

    /// Whether the current value has this field or member.
    pub(crate) fn has_again(&self, element: &[u8]) -> bool {
        contains(self.current, element) == Some(true)
    }

    /// Whether this is a list into which clients have pushed all of its deleted elements again, or only such elements.
    pub(crate) fn seems_rebuilt(&self) -> bool {
        let (Some(Collection::List(deleted)), Some(Collection::List(current))) = (
            self.deleted.collection(),
            self.current.and_then(Record::collection),
        ) else {
            return false;
        };
        // Otherwise an interrupted merge may have pushed them.
        if !self.trace.settled.is_empty() {
            return false;
        }
        let mut lists = [deleted, current];
        lists.sort_by_key(|list| list.len());
        let [mut shorter, mut longer] = lists.map(|list| {
            let mut elements = Vec::from_iter(list.range(0..list.len()));
            elements.sort_unstable();
            elements.into_iter()
        });
        shorter.all(|element| longer.any(|other| other == element))
    }

    /// For a counter that started again: its deleted value, and how far it has counted without that.
    pub(crate) fn counts(&self) -> Option<(u64, u64)> {
        let deleted = count(self.deleted)?;
        match self.fate() {
            Fate::Mergeable => Some((deleted, count(self.current?)?)),
            _ => Some((deleted, self.trace.merged_count?.checked_sub(deleted)?)),
        }
    }
}

/// Whether an `EXPIRE` with this condition could have made the record expire earlier.
fn may_shorten(record: Option<&Record>, condition: ExpireCondition) -> bool {
    record.is_some_and(|record| condition.holds(record.lifetime().expiry.map(u64::from), 0))
}

/// The same for `HEXPIRE` and a field.
fn may_shorten_field(record: Option<&Record>, field: &[u8], condition: ExpireCondition) -> bool {
    matches!(
        record.and_then(Record::collection),
        Some(Collection::Hash(table)) if table.get(field).is_some() && condition.holds(table.expiry(field), 0)
    )
}

fn count(record: &Record) -> Option<u64> {
    str::from_utf8(record.string()?.flat()?).ok()?.parse().ok()
}

/// `None` unless the record is a hash, a set or a sorted set.
fn contains(record: Option<&Record>, element: &[u8]) -> Option<bool> {
    match record?.collection()? {
        Collection::Hash(table) | Collection::Set(table) => Some(table.get(element).is_some()),
        Collection::SortedSet(set) => Some(set.score(element).is_some()),
        Collection::List(_) | Collection::Stream(_) => None,
    }
}
