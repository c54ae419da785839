//! Finds the keys on which a request could overtake a waiter.

use crate::kv::commands::streams::delivery::GroupRead;
use crate::kv::ops::flags::SPARES_RESERVED;
use crate::kv::{DbIndex, Mutation, Pool, Scope, Statement, Target, Write};

impl Write {
    /// What it may take, delete or return. A script has no targets until its effects have replaced it.
    pub(crate) fn targets(&self) -> impl Iterator<Item = Target<'_>> {
        let mut db = self.db;
        let writes = match self.mutation.effects() {
            Some(effects) => effects.writes.as_slice(),
            None => std::slice::from_ref(&self.mutation),
        };
        let steps = self.mutation.steps().iter().map(|step| match step {
            Statement::Write(write) => (Some(write), write.scope()),
            Statement::Read(read) => (None, read.scope()),
        });
        let parts = steps.chain(writes.iter().map(|write| (Some(write), write.scope())));
        parts.flat_map(move |(write, scope)| {
            db = write.and_then(Mutation::selects).unwrap_or(db);
            targets(db, write, scope)
        })
    }
}

/// `write` is `None` for a read.
fn targets<'a>(
    db: DbIndex,
    write: Option<&Mutation>,
    scope: Scope<'a>,
) -> impl Iterator<Item = Target<'a>> + use<'a> {
    let spares =
        write.is_some_and(|write| write.has(SPARES_RESERVED) || matches!(write, Mutation::Script(_)));
    let scope = if spares { Scope::Internal } else { scope };
    let is_bulk = |write: &Mutation| {
        write.flushes() || matches!(scope, Scope::Prefix(_) | Scope::AllKeys | Scope::Databases(..))
    };
    let group = write.and_then(Mutation::as_op::<GroupRead>);
    let pool = group.map(|read| Pool::Group(read.group.clone()).name());
    let keys = scope.keys().map(move |key| Target::Key(db, key, pool.clone()));
    keys.chain(write.is_some_and(is_bulk).then_some(Target::All))
}
