//! Dispatches a [`Mutation`] to its operation.

use crate::kv::apply::base::with_command;
use crate::kv::apply::encoding::{COMMAND_VERSION, FIXED_FIELDS_BYTES};
use crate::kv::apply::transaction::Exec;
use crate::kv::ops::{Context, Cost, Feature, Operation, WriteOp};
use crate::kv::{Command, Db, DbMut, Expansion, Mutation, Reply, Scope, SizeLimits, Statement};

/// Evaluates `$body` with `$op` bound to the mutation's [`WriteOp`].
macro_rules! with_op {
    ($mutation:expr, $op:ident => $body:expr) => {
        match $mutation {
            Mutation::Base(command) => with_command!(command, $op => $body),
            Mutation::Transaction { watched, steps } => {
                let $op = Exec { watched, steps };
                $body
            }
            Mutation::Extension($op) => $body,
            Mutation::Script($op) => $body,
        }
    };
}

/// See [`Operation`] and [`WriteOp`] for the methods that only delegate.
impl Mutation {
    #[inline]
    pub(in crate::kv) fn feature(&self) -> Option<Feature> {
        with_op!(self, op => op.feature())
    }

    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Mutation::Base(command) => command.scope(),
            Mutation::Transaction { .. } => Scope::Internal,
            Mutation::Extension(op) => op.scope(),
            Mutation::Script(request) => request.scope(),
        }
    }

    /// Whether it may be a step of a transaction.
    pub(crate) fn may_be_step(&self) -> bool {
        self.scope().allows_step()
    }

    /// Whether it may run under `ONCE` or `SEQ`.
    pub(crate) fn may_be_wrapped(&self) -> bool {
        self.base().is_none_or(Command::may_be_wrapped)
    }

    /// Whether its reply may contain values.
    pub(crate) fn returns_values(&self) -> bool {
        matches!(self, Mutation::Transaction { .. } | Mutation::Script(_))
            || with_op!(self, op => op.returns_values())
    }

    pub(crate) fn only_removes(&self) -> bool {
        with_op!(self, op => op.only_removes())
    }

    pub(in crate::kv) fn adds_no_data(&self) -> bool {
        with_op!(self, op => op.adds_no_data())
    }

    pub(super) fn conflicts_with_import(&self) -> bool {
        self.parts()
            .into_iter()
            .any(|part| with_op!(part, op => op.conflicts_with_import()))
    }

    pub(crate) fn finds_keys(&self, db: Db<'_>) -> bool {
        with_op!(self, op => op.finds_keys(db))
    }

    #[inline]
    pub(crate) fn expansion(&self) -> Expansion {
        match self {
            Mutation::Extension(op) => op.expansion(),
            _ => Expansion::None,
        }
    }

    pub(crate) fn measured(&self) -> Option<Mutation> {
        match self {
            Mutation::Extension(op) => op.measured(),
            _ => None,
        }
    }

    /// Whether it is a transaction without writes.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Mutation::Transaction { .. })
            && self
                .steps()
                .iter()
                .all(|step| step.mutation().is_none_or(|write| write.selects().is_some()))
    }

    /// Whether it or one of its steps is `SELECT`.
    pub(crate) fn has_select(&self) -> bool {
        let steps = self.steps().iter().filter_map(|step| step.mutation());
        steps.chain([self]).any(|write| write.selects().is_some())
    }

    /// Whether it is `FLUSHDB` or `FLUSHALL`.
    #[inline]
    pub(crate) fn flushes(&self) -> bool {
        match self {
            Mutation::Base(command) => matches!(command, Command::FlushAll),
            Mutation::Extension(op) => matches!(op.base_substitute(), Some(Command::FlushAll)),
            Mutation::Transaction { .. } | Mutation::Script(_) => false,
        }
    }

    /// Whether it or one of its steps may delete many keys at once.
    pub(in crate::kv) fn deletes_in_bulk(&self) -> bool {
        match self {
            Mutation::Transaction { steps, .. } => steps
                .iter()
                .filter_map(Statement::mutation)
                .any(Mutation::deletes_in_bulk),
            _ => with_op!(self, op => op.deletes_in_bulk()),
        }
    }

    /// Whether it is `FLUSHDB`.
    pub(crate) fn flushes_current_database(&self) -> bool {
        matches!(self, Mutation::Base(Command::FlushAll))
    }

    /// The error for a mutation that is invalid in any state.
    pub(in crate::kv) fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        with_op!(self, op => op.scope().key_error(limits).or_else(|| op.validation_error(limits)))
    }

    /// What it has that only the size limits of level 3 allow. A script's commands are checked when they run.
    pub(in crate::kv) fn beyond_base_limits(&self) -> Option<&'static str> {
        let is_long = |write: &Mutation| {
            let longest = with_op!(write, op => op.longest_string());
            longest > SizeLimits::BASE.value_bytes && longest <= SizeLimits::LATEST.value_bytes
        };
        if is_long(self) || self.steps().iter().filter_map(Statement::mutation).any(is_long) {
            return Some("a value over 4 MiB");
        }
        let has_empty_key = self.validation_error(SizeLimits::BASE).is_some()
            && self.validation_error(SizeLimits::LATEST).is_none();
        (has_empty_key && !self.has_script()).then_some("the empty key")
    }

    pub(in crate::kv) fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        with_op!(self, op => op.cost(db, is_next))
    }

    /// The maximum growth of the state, which the leader checks before proposing it. `is_next` is as for
    /// [`WriteOp::cost`].
    pub(crate) fn growth(&self, db: Db<'_>, is_next: bool) -> u64 {
        self.cost(db, is_next).growth as u64
    }

    /// The maximum number of value bytes in its reply. A transaction accounts for each step instead.
    pub(in crate::kv) fn reply_bytes(&self, db: Db<'_>) -> usize {
        with_op!(self, op => op.returned_key().map_or(0, |key| db.length(key)))
    }

    pub(in crate::kv) fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        with_op!(self, op => op.execute(db, context))
    }

    /// The approximate length of the encoding.
    pub(crate) fn size_hint(&self) -> usize {
        FIXED_FIELDS_BYTES + with_op!(self, op => op.size_hint())
    }

    /// Appends the encoding to `out`.
    pub(in crate::kv) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.size_hint());
        out.push(COMMAND_VERSION);
        with_op!(self, op => op.encode(out));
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
