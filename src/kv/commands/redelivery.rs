//! Records the pops that `redeliver-keys` or `delivery` covers, and forgets them or returns their elements. See
//! `state::unconfirmed`.
//!
//! ```text
//! pop    key │ 3 and the key's expiry, or nothing │ kind │ element │ element │ ...
//! kind   0 for a sorted set, 1 and the end of a list, or 2 for a set
//! ```
//!
//! The elements of a list are in the order of their removal. A member of a sorted set is followed by its score. Only
//! `delivery at-least-once` records an expiry or a set.

use std::num::NonZeroU64;

use super::collections::prelude::*;
use super::waiters::min_returned_expiry;
use crate::kv::codec::fields::put_bytes;
use crate::kv::ops::budget::LOOKUP_BYTES;
use crate::kv::state::timed::Timed;
use crate::kv::state::unconfirmed::{
    PATTERNS_MAX_BYTES, POPPED_ELEMENT_BYTES, Patterns, Pop, PopFate, PopId, REDELIVER_AFTER_MS,
};
use crate::kv::{FeatureLevel, Store};

operations! {
    writes {
        181 => V3("CONFIG SET redeliver-keys") SetRedeliverKeys { patterns: Bytes } in Scope::Everything;
        // The elements that it returns were in the state all along.
        182 => V3("redeliver-keys") #[derive(Clone, Default)]
            SettleReceipts { confirmed: Vec<u64>, returned: Vec<u64>, renewed: Vec<u64> }
            in Scope::Internal, ONLY_REMOVES;
        183 => V3("redeliver-keys") ReturnOverdue {} in Scope::Internal, ONLY_REMOVES;
        // The replies that have left their node's host, and those that have arrived.
        189 => V9("the confirmation of pops") #[derive(Clone, Default, PartialEq, Eq)]
            Confirmation { sent: Vec<u64>, delivered: Vec<u64> } in Scope::Internal, ONLY_REMOVES;
        // Renews a receipt before its reply is written. Replies 0 if it is too late.
        179 => V9("the renewal of a pop") Reclaim { receipt: u64 } in Scope::Internal, ONLY_REMOVES;
    }
    reads {
        // No entry has `true` in the field, which only keeps the encoding.
        181 => V3("CONFIG GET redeliver-keys") GetRedeliverKeys { unused: bool } in Scope::Keys(&[]), UNMETERED;
    }
}

impl WriteOp for SetRedeliverKeys {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        match db.store_mut().unconfirmed.set_patterns(&self.patterns) {
            true => Ok(Reply::Ok),
            false => Err(err(format!(
                "redeliver-keys can have at most {PATTERNS_MAX_BYTES} bytes"
            ))),
        }
    }
}

impl ReadOp for GetRedeliverKeys {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let text = Patterns::text_of(db.store().unconfirmed.patterns());
        Ok(setting_reply("redeliver-keys", text))
    }
}

pub(super) fn setting_reply(name: &'static str, value: Bytes) -> Reply {
    Reply::map([(Reply::Value(name.into()), Reply::Value(value))])
}

/// What a pop takes its elements from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PopKind {
    SortedSet,
    List(End),
    Set,
}

enum_field!(PopKind, "unknown kind of pop"; 0 => SortedSet, 1 => List(end), 2 => Set);

/// Precedes the expiry in a record.
const EXPIRY: u8 = 3;

impl Db<'_> {
    /// The record of a pop that is about to remove these elements, if it needs one. `old_expiry` is the key's, if an
    /// offer has removed them already.
    #[inline]
    pub(super) fn pop_record<'e, I: Iterator<Item = (Element<'e>, Option<Score>)>>(
        self,
        key: &[u8],
        kind: PopKind,
        old_expiry: Option<u64>,
        elements: impl FnOnce() -> I,
        budget: &mut Budget,
    ) -> Result<Option<Pop>, Error> {
        let (store, is_whole) = (self.store(), budget.is_for_whole_pop);
        let unconfirmed = &store.unconfirmed;
        // `redeliver-keys` does not apply to sets.
        let patterns = unconfirmed.patterns().filter(|_| kind != PopKind::Set);
        if patterns.is_none() && !is_whole {
            return Ok(None);
        }
        let except = unconfirmed.delivery().except.as_ref().filter(|_| is_whole);
        let pattern_bytes: usize = patterns.iter().chain(&except).map(|all| all.text.len()).sum();
        budget.spend(key.len() * pattern_bytes)?;
        let setting = match patterns {
            Some(patterns) if patterns.matches(key) => "on redeliver-keys",
            _ if is_whole && !unconfirmed.delivery().excepts(key) => "with delivery at-least-once",
            _ => return Ok(None),
        };
        let expiry = match self.get(key) {
            _ if !store.delivers_at_least_once() => None,
            Some(record) => record.lifetime().expiry.map(NonZeroU64::get),
            None => old_expiry,
        };
        let pop = self.encode_pop(key, kind, expiry, elements());
        if pop.is_some() && unconfirmed.is_full() {
            let text = format!("too many unconfirmed pops {setting}; nothing was popped");
            return Err(Error::new(Code::Busy, text));
        }
        Ok(pop)
    }

    /// Returns `None` if there are no elements.
    fn encode_pop<'e>(
        self,
        key: &[u8],
        kind: PopKind,
        expiry: Option<u64>,
        elements: impl Iterator<Item = (Element<'e>, Option<Score>)>,
    ) -> Option<Pop> {
        let (mut encoded, mut count) = (Vec::new(), 0);
        put_bytes(&mut encoded, key);
        if let Some(at) = expiry {
            encoded.push(EXPIRY);
            at.encode(&mut encoded);
        }
        kind.encode(&mut encoded);
        for (element, score) in elements {
            put_bytes(&mut encoded, &element);
            score.iter().for_each(|score| score.encode(&mut encoded));
            count += 1;
        }
        (count > 0).then(|| Pop {
            db: self.index(),
            deadline_ms: next_deadline(self),
            fate: PopFate::Open,
            count,
            encoded: encoded.into_boxed_slice().into(),
        })
    }
}

impl DbMut<'_> {
    /// Undoes a pop that was not recorded. If the key holds another type by now, it is recorded until the key is free.
    pub(super) fn return_elements<'e>(
        &mut self,
        key: &[u8],
        kind: PopKind,
        elements: impl Iterator<Item = (Element<'e>, Option<Score>)>,
    ) {
        let pop = self.read().encode_pop(key, kind, None, elements);
        let left = pop.filter(|pop| undo(self, pop, false).is_none());
        self.keep_pop(left);
    }

    /// Keeps the result of [`Db::pop_record`], once the elements are removed.
    #[inline]
    pub(super) fn keep_pop(&mut self, record: Option<Pop>) {
        if let Some(pop) = record {
            let store = self.store_mut();
            store.unconfirmed.push(store.applied, pop);
        }
    }
}

impl Store {
    /// Undoes the open offers and the pops that were not sent, whose elements no client is known to have. Only for a
    /// copy of the state that is written in a format without them.
    pub(crate) fn return_revocable_pops(&mut self) -> Result<(), Error> {
        let budget = &mut Budget::unlimited();
        let rows = Vec::from_iter(std::mem::take(&mut self.waiters).rows().cloned());
        self.undo_offers(&rows, true, budget)?;
        let pops = self
            .unconfirmed
            .pops()
            .map()
            .iter()
            .filter(|(_, pop)| pop.fate != PopFate::Sent);
        let pops = Vec::from_iter(pops.map(|(id, pop)| (*id, pop.clone())));
        undo_all(&mut self.db_mut(DbIndex::ZERO), pops, true, budget)
    }
}

fn next_deadline(db: Db<'_>) -> u64 {
    db.time_ms().saturating_add(REDELIVER_AFTER_MS)
}

/// The number of elements whose return takes as much work as that of pops of this size, at most.
fn elements_in(bytes: u64) -> u64 {
    bytes / POPPED_ELEMENT_BYTES
}

/// Removes the pops of these receipts from the table. An unknown receipt was settled before.
fn take(db: &mut DbMut<'_>, receipts: &[u64], budget: &mut Budget) -> Result<Vec<(PopId, Pop)>, Error> {
    let (unconfirmed, mut pops) = (&mut db.store_mut().unconfirmed, Vec::new());
    for &receipt in receipts {
        loop {
            let Some((id, _)) = unconfirmed.of_receipt(receipt).next() else {
                break;
            };
            if let Some(pop) = unconfirmed.remove(id) {
                budget.check_slice(pop.lookups())?;
                pops.push((id, pop));
            }
        }
    }
    Ok(pops)
}

impl Pop {
    /// The work of changing or removing its record, which includes hashing it.
    fn lookups(&self) -> usize {
        1 + self.encoded.len() / LOOKUP_BYTES as usize
    }
}

/// The most work of visiting all records, in lookups.
fn reach_of_all(db: Db<'_>) -> u64 {
    let pops = db.store().unconfirmed.pops();
    pops.len() as u64 + pops.bytes() / LOOKUP_BYTES
}

/// Records a pop again, with a new deadline.
fn postpone(db: &mut DbMut<'_>, id: PopId, pop: Pop) {
    let deadline_ms = next_deadline(db.read());
    db.store_mut().unconfirmed.insert(id, Pop { deadline_ms, ..pop });
}

/// Undoes pops, the latest first, which restores the order of a list. If a key holds another type by now, its pop
/// stays recorded until the key is free. `has_failed` says that their node has not settled them.
fn undo_all(
    db: &mut DbMut<'_>,
    mut pops: Vec<(PopId, Pop)>,
    has_failed: bool,
    budget: &mut Budget,
) -> Result<(), Error> {
    pops.sort_unstable_by_key(|(id, _)| *id);
    for (id, pop) in pops.into_iter().rev() {
        budget.check_slice(2 * elements_in(pop.bytes(&id)) as usize)?;
        match db
            .other(pop.db)
            .ok()
            .and_then(|mut db| undo(&mut db, &pop, has_failed))
        {
            Some(count) => db.store_mut().count_redelivered(count),
            None if db.read().store().level() >= FeatureLevel::V9 => postpone(
                db,
                id,
                Pop {
                    fate: PopFate::Returning,
                    ..pop
                },
            ),
            None => postpone(db, id, pop),
        }
    }
    Ok(())
}

/// Returns the number of elements that it added, or `None` if the key cannot take them.
fn undo(db: &mut DbMut<'_>, pop: &Pop, has_failed: bool) -> Option<usize> {
    let reader = &mut Reader::new(pop.encoded.clone());
    let key: Bytes = reader.field().ok()?;
    let expiry = match reader.clone().byte() {
        Ok(EXPIRY) => Some(reader.byte().and_then(|_| reader.number()).ok()?),
        _ => None,
    };
    let is_created = db.get(&key).is_none();
    let count = add_elements(db, &key, reader)?;
    if let Some(at) = expiry.filter(|_| is_created) {
        let least = min_returned_expiry(db.read().time_ms(), at, has_failed);
        db.set_expiry(&key, NonZeroU64::new(at.max(least)));
    }
    Some(count)
}

/// Reads the rest of a record, from its kind.
fn add_elements(db: &mut DbMut<'_>, key: &Bytes, reader: &mut Reader) -> Option<usize> {
    match reader.field().ok()? {
        PopKind::SortedSet => {
            let members: Vec<(Bytes, Score)> = read_all(reader)?;
            db.collection::<SortedSets>(key).ok()?;
            Some(db.edit::<SortedSets>(key, "zadd", |set| {
                // A member that was added again keeps its new score.
                let add = |(member, score): &&(Bytes, Score)| {
                    set.score(member).is_none() && set.insert(member, *score)
                };
                members.iter().filter(add).count()
            }))
        }
        PopKind::List(end) => {
            let mut elements: Vec<Bytes> = read_all(reader)?;
            db.collection::<Lists>(key).ok()?;
            elements.reverse();
            Some(super::lists::push_all(db, key, end, &elements))
        }
        PopKind::Set => {
            let members: Vec<Bytes> = read_all(reader)?;
            db.collection::<Sets>(key).ok()?;
            Some(super::sets::add_all(
                db,
                key,
                members.iter().map(|member| Element::from(&**member)),
            ))
        }
    }
}

fn read_all<T: Field>(reader: &mut Reader) -> Option<Vec<T>> {
    std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.field().ok())).collect()
}

/// Only an attempt, whose state is discarded, can run out of budget.
impl WriteOp for SettleReceipts {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        Some(match self.returned.is_empty() {
            true => reach_of_all(db),
            false => elements_in(db.store().unconfirmed.pops().bytes()),
        })
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.store().next_redelivery().is_some()
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        take(db, &self.confirmed, budget)?;
        for (id, pop) in take(db, &self.renewed, budget)? {
            postpone(db, id, pop);
        }
        let returned = take(db, &self.returned, budget)?;
        undo_all(db, returned, false, budget).map(|()| Reply::Ok)
    }
}

/// It may arrive late and more than once, so it leaves alone a pop that is returning.
impl WriteOp for Confirmation {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        Some(reach_of_all(db))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (unconfirmed, mut own) = (&mut db.store_mut().unconfirmed, Vec::new());
        for (receipts, is_delivered) in [(&self.delivered, true), (&self.sent, false)] {
            for &receipt in receipts {
                let pops = unconfirmed.of_receipt(receipt);
                own.extend(pops.map(|(id, pop)| (id, pop.fate, pop.lookups())));
                for (id, fate, lookups) in own.drain(..) {
                    budget.check_slice(lookups)?;
                    match fate {
                        PopFate::Open | PopFate::Sent if is_delivered => drop(unconfirmed.remove(id)),
                        PopFate::Open => unconfirmed.mark_sent(id),
                        PopFate::Sent | PopFate::Returning => {}
                    }
                }
            }
        }
        Ok(Reply::Ok)
    }
}

impl WriteOp for Reclaim {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        Some(reach_of_all(db))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let record = db.read().store().receipt(self.receipt);
        let is_held = record.is_some_and(|(fate, _)| fate != PopFate::Returning);
        if is_held {
            for (id, pop) in take(db, &[self.receipt], budget)? {
                postpone(db, id, pop);
            }
        }
        Ok(Reply::Integer(is_held.into()))
    }
}

/// It names no pops but checks the deadlines when it is applied, so it spares those that were settled in the meantime.
impl WriteOp for ReturnOverdue {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        Some(elements_in(db.store().unconfirmed.pops().bytes()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (store, mut overdue) = (db.store_mut(), Vec::new());
        while let Some(id) = store.unconfirmed.pops().first_due(store.time_ms)
            && let Some(pop) = store.unconfirmed.remove(id)
        {
            budget.check_slice(pop.lookups())?;
            if pop.fate != PopFate::Sent {
                overdue.push((id, pop));
            }
        }
        undo_all(db, overdue, true, budget).map(|()| Reply::Ok)
    }
}
