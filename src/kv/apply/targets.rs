//! Finds the keys on which a request could overtake a waiter.

use crate::kv::commands::lists::elements::ListTrim;
use crate::kv::commands::streams::delivery::GroupRead;
use crate::kv::commands::streams::entries::{StreamAdd, StreamTrim};
use crate::kv::ops::flags::SPARES_RESERVED;
use crate::kv::types::stream::{Threshold, Trim};
use crate::kv::{DbIndex, Extent, Mutation, Pool, Scope, Statement, Target, Write};

impl Write {
    /// What it may take, delete or return. A script has no targets until its effects have replaced it.
    pub(crate) fn targets(&self) -> impl Iterator<Item = Target<'_>> {
        let mut db = self.db;
        // The event loop does not decode a long script's commands, so they count as reaching every key.
        let (writes, is_partial) = match self.mutation.effects().map(|effects| &effects.writes) {
            Some(writes) => (writes.parsed(), writes.parsed().len() < writes.len()),
            None => (std::slice::from_ref(&self.mutation), false),
        };
        let steps = self.mutation.steps().iter().map(|step| match step {
            Statement::Write(write) => (Some(write), write.scope()),
            Statement::Read(read) => (None, read.scope()),
        });
        let parts = steps.chain(writes.iter().map(|write| (Some(write), write.scope())));
        let named = parts.flat_map(move |(write, scope)| {
            db = write.and_then(Mutation::selects).unwrap_or(db);
            targets(db, write, scope)
        });
        named.chain(is_partial.then_some(Target::All))
    }
}

/// `write` is `None` for a read.
fn targets<'a>(
    db: DbIndex,
    write: Option<&Mutation>,
    scope: Scope<'a>,
) -> impl Iterator<Item = Target<'a>> + use<'a> {
    let is_bulk = |write: &Mutation| {
        write.flushes() || matches!(scope, Scope::Prefix(_) | Scope::AllKeys | Scope::Databases(..))
    };
    let extent = write.map_or(Some(Extent::Any), extent);
    let keys = extent
        .into_iter()
        .flat_map(move |extent| scope.keys().map(move |key| Target::Key(db, key, extent.clone())));
    keys.chain(write.is_some_and(is_bulk).then_some(Target::All))
}

/// Returns `None` if the write leaves all waiters of its keys their elements.
fn extent(write: &Mutation) -> Option<Extent> {
    let by_length = |trim: &Trim| match trim.threshold {
        Threshold::MaxLen(kept) => Some(kept),
        Threshold::MinId(_) => None,
    };
    let kept = if let Some(add) = write.as_op::<StreamAdd>() {
        by_length(add.trim.as_ref()?)?
    } else if let Some(op) = write.as_op::<StreamTrim>() {
        by_length(&op.trim)?
    } else if let Some(op) = write.as_op::<ListTrim>() {
        match (op.start, op.stop) {
            (0, last @ 0..) => last.unsigned_abs() + 1,
            (first @ ..0, -1) => first.unsigned_abs(),
            _ => 0,
        }
    } else if let Some(read) = write.as_op::<GroupRead>() {
        return Some(Extent::Pool(Pool::Group(read.group.clone()).name()));
    } else {
        return (!write.has(SPARES_RESERVED) && !matches!(write, Mutation::Script(_))).then_some(Extent::Any);
    };
    Some(Extent::Trim(usize::try_from(kept).unwrap_or(usize::MAX)))
}
