//! Dispatches a [`Mutation`] to its operation.

use std::borrow::Cow;
use std::ops::Deref;

use crate::kv::apply::encoding::{COMMAND_VERSION, FIXED_FIELDS_BYTES};
use crate::kv::apply::scripts::effects::Effects;
use crate::kv::apply::transaction::Exec;
use crate::kv::commands::database::{FlushAll, FlushDatabases};
use crate::kv::commands::generic::serialization::RestoreKey;
use crate::kv::ops::flags::*;
use crate::kv::ops::{Cost, Feature, Operation, WriteOp};
use crate::kv::{
    Budget, Code, Db, DbIndex, DbMut, Expansion, Mutation, Reply, STEPS_MAX, Scope, Select, SizeLimits,
    Statement, User,
};

/// Evaluates `$body` with `$op` bound to the mutation's [`Operation`]. Only [`Mutation::Op`] is dispatched dynamically.
macro_rules! with_op {
    ($mutation:expr, $op:ident => $body:expr) => {
        match $mutation {
            Mutation::Set($op) => $body,
            Mutation::Op($op) => $body,
            Mutation::Transaction { watched, steps } => {
                let $op = Exec { watched, steps };
                $body
            }
            Mutation::Script($op) => $body,
        }
    };
}

/// See [`Operation`], [`WriteOp`] and `ops::flags` for the methods that only delegate.
impl Mutation {
    #[inline]
    pub(in crate::kv) fn feature(&self) -> Option<Feature> {
        with_op!(self, op => op.feature())
    }

    /// Whether it is a single operation of the base feature level.
    #[inline]
    pub(crate) fn is_base(&self) -> bool {
        matches!(self, Mutation::Set(_)) || matches!(self, Mutation::Op(op) if op.feature().is_none())
    }

    #[inline]
    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Mutation::Set(op) => op.scope(),
            Mutation::Op(op) => op.scope(),
            Mutation::Transaction { .. } => Scope::Internal,
            Mutation::Script(request) => request.scope(),
        }
    }

    pub(super) fn flags(&self) -> OpFlags {
        with_op!(self, op => op.flags())
    }

    #[inline]
    pub(in crate::kv) fn has(&self, flags: OpFlags) -> bool {
        with_op!(self, op => op.has(flags))
    }

    /// Whether it may be a step of a transaction.
    pub(crate) fn may_be_step(&self) -> bool {
        self.scope().allows_step()
    }

    /// Whether it may run under `ONCE` or `SEQ`.
    pub(crate) fn may_be_wrapped(&self) -> bool {
        !self.has(NO_DEDUP)
    }

    #[inline]
    pub(crate) fn returns_values(&self) -> bool {
        self.has(RETURNS_VALUES)
    }

    #[inline]
    pub(crate) fn carries_all(&self) -> bool {
        self.has(CARRIES_ALL)
    }

    /// A script's effects count too, because their growth is exact.
    #[inline]
    pub(crate) fn amplifies(&self) -> bool {
        self.has(AMPLIFIES) || self.is_effects()
    }

    #[inline]
    pub(crate) fn is_effects(&self) -> bool {
        self.effects().is_some()
    }

    #[inline]
    pub(crate) fn has_amplifying_step(&self) -> bool {
        self.steps()
            .iter()
            .filter_map(Statement::mutation)
            .any(|step| step.has(AMPLIFIES))
    }

    #[inline]
    pub(in crate::kv) fn effects(&self) -> Option<&Effects> {
        self.as_op()
    }

    /// The database in which the later steps of its transaction run, if it is `SELECT`.
    pub(crate) fn selects(&self) -> Option<DbIndex> {
        self.as_op::<Select>().map(|select| select.db)
    }

    pub(super) fn conflicts_with_import(&self) -> bool {
        let conflicts =
            |part: Cow<'_, Mutation>| part.has(CONFLICTS_WITH_IMPORT) || part.scope().uses_database();
        self.parts().any(conflicts)
    }

    /// Whether it or one of its steps finds keys to delete. A script is judged later, by its effects.
    pub(crate) fn finds_keys(&self, db: Db<'_>) -> bool {
        db.locate(self.parts().take(STEPS_MAX))
            .any(|(db, part)| match &*part {
                Mutation::Set(op) => op.finds_keys(db),
                Mutation::Op(op) => op.finds_keys(db),
                Mutation::Transaction { .. } => part.finds_keys(db),
                Mutation::Script(_) => true,
            })
    }

    /// How much it stores, if it carries compressed data.
    #[inline]
    pub(crate) fn expansion(&self) -> Expansion {
        self.as_op().map_or(Expansion::None, RestoreKey::expansion)
    }

    /// The same write with a known expansion, if that was unknown. This can take seconds.
    pub(crate) fn measured(&self) -> Option<Mutation> {
        self.as_op().and_then(RestoreKey::measured)
    }

    /// Whether it is a transaction without writes.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Mutation::Transaction { .. })
            && self
                .steps()
                .iter()
                .all(|step| step.mutation().is_none_or(|write| write.selects().is_some()))
    }

    /// Whether it is `FLUSHDB` or `FLUSHALL`.
    #[inline]
    pub(crate) fn flushes(&self) -> bool {
        self.is::<FlushAll>() || self.is::<FlushDatabases>()
    }

    /// Whether it is `FLUSHDB`.
    pub(crate) fn flushes_current_database(&self) -> bool {
        self.is::<FlushAll>()
    }

    /// Whether it or one of its steps may delete many keys at once.
    pub(in crate::kv) fn deletes_in_bulk(&self) -> bool {
        let mut steps = self.steps().iter().filter_map(Statement::mutation);
        self.has(DELETES_IN_BULK) || steps.any(Mutation::deletes_in_bulk)
    }

    /// See `Write::needs_sync`.
    pub(super) fn needs_sync(&self) -> bool {
        match self {
            Mutation::Op(op) => op.has(NEEDS_SYNC) || matches!(op.scope(), Scope::Everything),
            Mutation::Transaction { steps, .. } => steps
                .iter()
                .filter_map(Statement::mutation)
                .any(Mutation::needs_sync),
            Mutation::Set(_) | Mutation::Script(_) => false,
        }
    }

    /// The error for a mutation that is invalid in any state.
    pub(in crate::kv) fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        match self {
            Mutation::Set(op) => op
                .scope()
                .key_error(limits, || op.flags())
                .or_else(|| op.validation_error(limits)),
            Mutation::Op(op) => op
                .scope()
                .key_error(limits, || op.flags())
                .or_else(|| op.validation_error(limits)),
            Mutation::Transaction { watched, steps } => Exec { watched, steps }.validation_error(limits),
            Mutation::Script(request) => request.scope().key_error(limits, || CREATES_NO_KEY),
        }
    }

    /// All that it costs, in one pass. A script costs nothing until the leader has replaced it with its effects.
    pub(crate) fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        match self {
            Mutation::Set(op) => op.cost(db, is_next),
            Mutation::Op(op) => op.cost(db, is_next),
            Mutation::Transaction { watched, steps } => Exec { watched, steps }.cost(db, is_next),
            Mutation::Script(_) => Cost::NONE,
        }
    }

    /// The maximum growth of the state, which the leader checks before proposing it. `is_next` is as for
    /// [`WriteOp::cost`].
    pub(crate) fn growth(&self, db: Db<'_>, is_next: bool) -> u64 {
        self.cost(db, is_next).growth as u64
    }

    /// The maximum number of value bytes in its reply. A transaction accounts for each step instead.
    pub(in crate::kv) fn reply_bytes(&self, db: Db<'_>) -> usize {
        match self.has(RETURNS_OLD_VALUE) {
            true => self.scope().keys().map(|key| db.length(key)).sum(),
            false => 0,
        }
    }

    pub(in crate::kv) fn execute(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Reply {
        match self {
            Mutation::Set(op) => op.run(db, budget, user).unwrap_or_else(Reply::Error),
            Mutation::Op(op) if op.has(UNMETERED) => op.run(db, budget, user).unwrap_or_else(Reply::Error),
            Mutation::Op(op) => {
                let before = budget.work_done();
                let reply = budget.refunding(|budget| op.run(db, budget, user));
                db.count_work(budget.work_done() - before);
                reply
            }
            Mutation::Transaction { watched, steps } => Exec { watched, steps }.execute(db, budget, user),
            Mutation::Script(_) => Reply::error(Code::Err, "only a leader runs scripts; nothing was done"),
        }
    }

    /// The approximate length of the encoding.
    pub(crate) fn size_hint(&self) -> usize {
        FIXED_FIELDS_BYTES + with_op!(self, op => op.size_hint())
    }

    /// The total length of its lists.
    pub(super) fn items(&self) -> usize {
        with_op!(self, op => op.items())
    }

    /// Appends the encoding to `out`.
    pub(in crate::kv) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.size_hint());
        out.push(COMMAND_VERSION);
        with_op!(self, op => op.encode(out));
    }
}

impl<'a> Db<'a> {
    /// The database of the step that follows this one.
    pub(in crate::kv) fn after(self, step: &Mutation) -> Db<'a> {
        step.selects().map_or(self, |index| self.store().db(index))
    }

    /// Pairs consecutive writes with the databases that they run in, and omits each `SELECT`.
    pub(in crate::kv) fn locate<M: Deref<Target = Mutation>>(
        mut self,
        writes: impl IntoIterator<Item = M>,
    ) -> impl Iterator<Item = (Db<'a>, M)> {
        writes.into_iter().filter_map(move |write| {
            self = self.after(&write);
            write.selects().is_none().then_some((self, write))
        })
    }
}

impl Statement {
    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Statement::Write(mutation) => mutation.scope(),
            Statement::Read(read) => read.scope(),
        }
    }
}

#[cfg(test)]
impl Mutation {
    /// Commands that are separated by `; ` form a transaction.
    pub(crate) fn parse(line: &str) -> Mutation {
        let step = |line: &str| {
            let argv = line
                .split(' ')
                .map(|argument| bytes::Bytes::from(argument.to_owned()));
            Statement::parse(&argv.collect()).unwrap().unwrap()
        };
        let (watched, steps) = (Vec::new(), line.split("; ").map(step).collect::<Vec<_>>());
        match &steps[..] {
            [Statement::Write(mutation)] => mutation.clone(),
            _ => Mutation::Transaction { watched, steps },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_administer_or_renew_a_lease_need_a_sync() {
        for (line, needs_sync) in [
            ("SET k v", false),
            ("RPUSH q a; DEL k", false),
            ("LEASE GRANT 1000", false),
            ("LEASE KEEPALIVE 7", true),
            ("LEASE KEEPALIVE 7; SET k v NX LEASE 7", true),
            ("FLUSHALL", true),
            ("FLUSHDB", true),
            ("FUNCTION FLUSH", true),
            ("IMPORT BEGIN", true),
        ] {
            assert_eq!(Mutation::parse(line).needs_sync(), needs_sync, "{line}");
        }
    }
}
