//! Parsed commands of any feature level: the extensible counterparts of [`Command`] and [`Query`]. `apply` runs them.

use std::sync::Arc;

use bytes::Bytes;

use super::script::Effects;
use super::{ReadOp, WriteOp};
use crate::kv::{Blocking, Command, Db, DbIndex, Query, ScriptRequest};

/// A change to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A single command of release 0.1.0: neither a transaction, `ONCE` nor `SEQ`.
    Base(Command),
    /// `EXEC`, as [`Command::Transaction`], with steps of any feature level.
    Transaction {
        watched: Vec<Watch>,
        steps: Vec<Statement>,
    },
    /// An operation of a later feature level.
    Extension(Arc<dyn WriteOp>),
    /// A script, which the leader replaces with its effects.
    Script(Box<ScriptRequest>),
}

/// A key, and the revision that it must still have; 0 is an absent key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watch {
    pub(crate) db: DbIndex,
    pub(crate) key: Bytes,
    pub(crate) revision: u64,
}

/// A parsed command, such as a step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    Write(Mutation),
    Read(Read),
}

/// A read that the store serves at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// A read of release 0.1.0.
    Base(Query),
    /// An operation of a later feature level.
    Extension(Arc<dyn ReadOp>),
}

impl Mutation {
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

    pub(in crate::kv) fn effects(&self) -> Option<&Effects> {
        match self {
            Mutation::Extension(op) => op.as_effects(),
            _ => None,
        }
    }

    /// See [`WriteOp::selects`].
    pub(crate) fn selects(&self) -> Option<DbIndex> {
        match self {
            Mutation::Extension(op) => op.selects(),
            _ => None,
        }
    }

    /// What it waits for, if a plain request for it blocks.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        match self {
            Mutation::Extension(op) => op.blocking(),
            _ => None,
        }
    }
}

impl Read {
    /// What it waits for, if a plain request for it blocks.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        match self {
            Read::Base(_) => None,
            Read::Extension(op) => op.blocking(),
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
}

impl From<Mutation> for Statement {
    fn from(mutation: Mutation) -> Statement {
        Statement::Write(mutation)
    }
}

impl From<Read> for Statement {
    fn from(read: Read) -> Statement {
        Statement::Read(read)
    }
}

impl<'a> Db<'a> {
    /// The database of the step that follows this one.
    pub(in crate::kv) fn after(self, step: &Mutation) -> Db<'a> {
        step.selects().map_or(self, |index| self.store().db(index))
    }

    /// Pairs consecutive writes with the databases that they run in, and omits each `SELECT`.
    pub(in crate::kv) fn locate<'m>(
        mut self,
        writes: impl IntoIterator<Item = &'m Mutation>,
    ) -> impl Iterator<Item = (Db<'a>, &'m Mutation)> {
        writes.into_iter().filter_map(move |write| {
            self = self.after(write);
            write.selects().is_none().then_some((self, write))
        })
    }
}
