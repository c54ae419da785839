//! What a write does: the extensible counterpart of [`Command`].
//!
//! To add a command, give it a module like `prefix`, a variant of [`Mutation`], a tag in `encoding::write` and a row in
//! the client's command table. The matches here have no default arms, so the compiler asks for its feature level,
//! keys and costs. `MULTI`, `ONCE`, `SEQ`, forwarding and gating then work without further changes.

use bytes::Bytes;

use crate::kv::commands::keys::{DeletePrefix, Visited};
use crate::kv::{
    Command, FeatureLevel, Read, Reply, Store, User, commands::transaction, invalid_key, refusal,
};

/// A change to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A single command of release 0.1.0: neither a transaction, `ONCE` nor `SEQ`.
    Base(Command),
    /// `EXEC`, as [`Command::Transaction`], with steps of any feature level.
    Transaction {
        watched: Vec<(Bytes, u64)>,
        steps: Vec<Statement>,
    },
    DeletePrefix(DeletePrefix),
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    Write(Mutation),
    Read(Read),
}

/// A command that needs more than the base feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Feature {
    pub(crate) level: FeatureLevel,
    pub(crate) name: &'static str,
}

/// What the mutations of one entry share.
#[derive(Debug)]
pub(in crate::kv) struct Context<'a> {
    pub(in crate::kv) user: &'a User,
    /// Whether the reply is cached for `ONCE` or `SEQ`, which lowers its size limit.
    pub(in crate::kv) is_cached: bool,
    pub(in crate::kv) visited: Visited,
}

impl Mutation {
    /// The feature with the highest level that it uses, if any is above the base level.
    pub(in crate::kv) fn feature(&self) -> Option<Feature> {
        let since = |level, name| Some(Feature { level, name });
        match self {
            Mutation::Base(_) => None,
            Mutation::Transaction { steps, .. } => {
                let features = steps.iter().filter_map(|step| match step {
                    Statement::Write(mutation) => mutation.feature(),
                    Statement::Read(Read::Base(_)) => None,
                    Statement::Read(Read::Leases(_)) => since(FeatureLevel::V2, "LEASE LIST"),
                    Statement::Read(Read::Sessions(_)) => since(FeatureLevel::V2, "SESSION LIST"),
                });
                features.max()
            }
            Mutation::DeletePrefix(_) => since(FeatureLevel::V2, "DELPREFIX"),
        }
    }

    /// Whether it may be a step of a transaction.
    pub(crate) fn may_be_step(&self) -> bool {
        match self {
            Mutation::Base(command) => command.may_be_step(),
            Mutation::Transaction { .. } => false,
            Mutation::DeletePrefix(_) => true,
        }
    }

    /// Whether it may run under `ONCE` or `SEQ`.
    pub(crate) fn may_be_wrapped(&self) -> bool {
        self.base().is_none_or(Command::may_be_wrapped)
    }

    /// Whether its reply may contain values.
    pub(crate) fn answers_values(&self) -> bool {
        match self {
            Mutation::Base(command) => command.answers_values(),
            Mutation::Transaction { .. } => true,
            Mutation::DeletePrefix(_) => false,
        }
    }

    /// Whether it only deletes data or schedules its deletion. Such writes are admitted on a full disk.
    pub(crate) fn only_removes(&self) -> bool {
        match self {
            Mutation::Base(command) => matches!(
                command,
                Command::Delete { .. }
                    | Command::DeleteIfEqual { .. }
                    | Command::GetDelete { .. }
                    | Command::GetExpire { at: Some(_), .. }
                    | Command::Expire { .. }
                    | Command::FlushAll
                    | Command::RevokeLease { .. }
                    | Command::CloseSession { .. }
                    | Command::ExpireDue { .. }
            ),
            Mutation::Transaction { steps, .. } => steps
                .iter()
                .filter_map(Statement::mutation)
                .all(Mutation::only_removes),
            Mutation::DeletePrefix(_) => true,
        }
    }

    /// Whether a mutation that [only removes](Self::only_removes) finds keys to delete at once.
    pub(crate) fn finds_keys(&self, store: &Store) -> bool {
        match self {
            Mutation::Base(Command::FlushAll) => !store.is_empty(),
            Mutation::Base(Command::RevokeLease { id }) => {
                crate::kv::lease::find(&store.leases, *id).is_some()
            }
            Mutation::Base(Command::Expire { .. } | Command::GetExpire { .. }) => false,
            Mutation::Base(Command::DeleteIfEqual { key, old }) => {
                store.get(key).is_some_and(|found| found.value == old)
            }
            Mutation::Base(command) => command.keys().any(|key| store.get(key).is_some()),
            Mutation::Transaction { steps, .. } => steps
                .iter()
                .filter_map(Statement::mutation)
                .any(|step| step.finds_keys(store)),
            Mutation::DeletePrefix(delete) => delete.finds_keys(store),
        }
    }

    /// Whether it is a transaction without writes.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Mutation::Transaction { .. })
            && self.steps().iter().all(|step| step.mutation().is_none())
    }

    /// The command, if it is a single one of release 0.1.0.
    pub(crate) fn base(&self) -> Option<&Command> {
        if let Mutation::Base(command) = self {
            Some(command)
        } else {
            None
        }
    }

    /// The steps, if it is a transaction.
    pub(crate) fn steps(&self) -> &[Statement] {
        if let Mutation::Transaction { steps, .. } = self {
            steps
        } else {
            &[]
        }
    }

    /// The error for the first key that is empty or too long.
    fn key_error(&self) -> Option<Reply> {
        match self {
            Mutation::Base(command) => command.keys().find_map(invalid_key),
            Mutation::Transaction { watched, steps } => {
                let of_step = |step: &Statement| match step {
                    Statement::Write(mutation) => mutation.key_error(),
                    Statement::Read(read) => read.keys().find_map(invalid_key),
                };
                let of_watched = watched.iter().find_map(|(key, _)| invalid_key(key));
                of_watched.or_else(|| steps.iter().find_map(of_step))
            }
            Mutation::DeletePrefix(delete) => invalid_key(&delete.prefix),
        }
    }

    /// The error for a mutation that is invalid in any state.
    pub(in crate::kv) fn validation_error(&self) -> Option<Reply> {
        match self {
            Mutation::Base(command) => refusal(command),
            Mutation::Transaction { steps, .. } => {
                self.key_error().or_else(|| transaction::refusal_of_steps(steps))
            }
            Mutation::DeletePrefix(_) => self.key_error(),
        }
    }

    /// The maximum growth of the state, as defined by [`Store::growth`].
    pub(crate) fn growth(&self, store: &Store, is_next: bool) -> u64 {
        match self {
            Mutation::Base(command) => store.growth(command, is_next),
            Mutation::Transaction { steps, .. } => store.growth_of_steps(steps, is_next),
            Mutation::DeletePrefix(_) => 0,
        }
    }

    /// The maximum number of value bytes that it reads or writes. A transaction accounts for each step instead.
    pub(in crate::kv) fn handled_bytes(&self, store: &Store) -> usize {
        match self {
            Mutation::Base(command) => store.handles(command),
            Mutation::Transaction { .. } | Mutation::DeletePrefix(_) => 0,
        }
    }

    /// The maximum number of value bytes in its reply. A transaction accounts for each step instead.
    pub(in crate::kv) fn reply_bytes(&self, store: &Store) -> usize {
        match self {
            Mutation::Base(command) => store.answers(command),
            Mutation::Transaction { .. } | Mutation::DeletePrefix(_) => 0,
        }
    }

    /// Executes a mutation that has been validated and authorized.
    pub(in crate::kv) fn execute(&self, store: &mut Store, context: &mut Context<'_>) -> Reply {
        match self {
            Mutation::Base(command) => store.carry_out(command, context.user),
            Mutation::Transaction { watched, steps } => store.transaction(watched, steps, context),
            Mutation::DeletePrefix(delete) => delete.execute(store, &mut context.visited),
        }
    }
}

impl Statement {
    pub(in crate::kv) fn mutation(&self) -> Option<&Mutation> {
        match self {
            Statement::Write(mutation) => Some(mutation),
            Statement::Read(_) => None,
        }
    }

    /// The command, if the step is a write of release 0.1.0.
    pub(in crate::kv) fn base(&self) -> Option<&Command> {
        self.mutation()?.base()
    }
}
