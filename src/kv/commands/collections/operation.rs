//! The traits of operations that run within a [`Budget`].

use std::sync::Arc;

use crate::kv::commands::prelude::*;
use crate::kv::ops::Operation;
use crate::kv::types::ELEMENT_BYTES;
use crate::kv::{Blocking, Budget};

pub(in crate::kv::commands) trait CollectionRead: Operation {
    /// See [`ReadOp::has_unknown_work`].
    const HAS_UNKNOWN_WORK: bool = false;

    fn run(&self, db: Db<'_>, budget: &mut Budget) -> Result<Reply, Error>;

    /// Overridden if the reply depends on the time of the read. See [`ReadOp::execute`].
    fn run_at(&self, db: Db<'_>, _now_ms: u64, budget: &mut Budget) -> Result<Reply, Error> {
        self.run(db, budget)
    }

    /// See [`ReadOp::blocking`].
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }
}

pub(in crate::kv::commands) trait CollectionWrite: Operation {
    /// Whether the reply may contain elements.
    const RETURNS_ELEMENTS: bool = false;

    /// See [`WriteOp::only_removes`].
    const ONLY_REMOVES: bool = false;

    /// Whether it only records who has received stored elements. Like a move, that is admitted when memory or the
    /// disk is full, so that consumers can drain a queue.
    const DELIVERS: bool = false;

    /// Whether it adds no data, and deletes none unless it is given a time in the past.
    const ONLY_CHANGES_EXPIRY: bool = false;

    /// The source and the destination, if all that it does is move data between them.
    fn moves(&self) -> Option<(&Bytes, &Bytes)> {
        None
    }

    /// The maximum growth of the state.
    fn growth(&self, _: Db<'_>) -> Cost {
        const {
            assert!(
                Self::ONLY_REMOVES || Self::ONLY_CHANGES_EXPIRY,
                "an operation that adds data must implement `growth`"
            )
        };
        Cost::NONE
    }

    /// See [`WriteOp::reach`].
    fn reach(&self) -> u64 {
        0
    }

    /// See [`WriteOp::reach_in`].
    fn reach_in(&self, _: Db<'_>, _is_first: bool) -> Option<u64> {
        None
    }

    /// See [`WriteOp::adds_records`].
    fn adds_records(&self) -> bool {
        false
    }

    /// See [`WriteOp::name_bytes`].
    fn name_bytes(&self, _: Db<'_>) -> usize {
        0
    }

    /// See [`WriteOp::finds_keys`].
    fn finds_keys(&self, db: Db<'_>) -> bool {
        match self.moves() {
            _ if Self::ONLY_CHANGES_EXPIRY => false,
            Some((from, to)) => from != to && db.get(from).is_some(),
            None => !Self::DELIVERS && self.scope().keys().any(|key| db.get(key).is_some()),
        }
    }

    /// See [`WriteOp::blocking`].
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }

    /// Must not fail after its first change.
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget) -> Result<Reply, Error>;

    /// See [`WriteOp::describe`].
    fn describe(&self, line: &mut Line) {
        self.describe_generally(line);
    }
}

/// The cost of adding elements with these lengths to a key.
pub(in crate::kv::commands) fn growth(key: &[u8], lengths: impl IntoIterator<Item = usize>) -> Cost {
    let elements: usize = lengths.into_iter().map(|length| length + ELEMENT_BYTES).sum();
    Cost::new(key.len() + elements, 0)
}

/// A command that fails has sent no elements, so it leaves the reply bytes to later steps.
fn refunding(budget: &mut Budget, run: impl FnOnce(&mut Budget) -> Result<Reply, Error>) -> Reply {
    let before = *budget.reply_left();
    run(budget).unwrap_or_else(|error| {
        *budget.reply_left() = before;
        Reply::Error(error)
    })
}

impl<T: CollectionRead> ReadOp for T {
    fn execute(&self, db: Db<'_>, user: &User, now_ms: u64) -> Reply {
        self.execute_within(
            db,
            user,
            now_ms,
            &mut Budget::for_reads(db.store().work_limit(None)),
        )
    }

    fn pays_budget(&self) -> bool {
        true
    }

    fn has_unknown_work(&self) -> bool {
        T::HAS_UNKNOWN_WORK
    }

    fn execute_within(&self, db: Db<'_>, _: &User, now_ms: u64, budget: &mut Budget) -> Reply {
        refunding(budget, |budget| self.run_at(db, now_ms, budget))
    }

    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        CollectionRead::blocking(self)
    }
}

impl<T: CollectionWrite> WriteOp for T {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        self.growth(db)
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let before = context.budget.work_done();
        let reply = refunding(&mut context.budget, |budget| self.run(db, budget));
        db.count_work(context.budget.work_done() - before);
        reply
    }

    fn reach(&self) -> u64 {
        CollectionWrite::reach(self)
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        CollectionWrite::reach_in(self, db, is_first)
    }

    fn adds_records(&self) -> bool {
        CollectionWrite::adds_records(self)
    }

    fn name_bytes(&self, db: Db<'_>) -> usize {
        CollectionWrite::name_bytes(self, db)
    }

    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        CollectionWrite::blocking(self)
    }

    fn returns_values(&self) -> bool {
        T::RETURNS_ELEMENTS
    }

    fn only_removes(&self) -> bool {
        T::ONLY_REMOVES
    }

    fn adds_no_data(&self) -> bool {
        T::ONLY_REMOVES || T::DELIVERS || T::ONLY_CHANGES_EXPIRY || self.moves().is_some()
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        CollectionWrite::finds_keys(self, db)
    }

    fn describe(&self, line: &mut Line) {
        CollectionWrite::describe(self, line);
    }
}
