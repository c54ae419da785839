//! Parsed commands of any feature level. `apply` runs them.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

use super::{ReadOp, WriteOp};
use crate::kv::{Blocking, Condition, DbIndex, ScriptRequest, SetAnswer, SetExpiry};

/// A change to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// The most frequent write, which needs no allocation.
    Set(Set),
    /// Any other single operation.
    Op(Arc<dyn WriteOp>),
    /// `EXEC`.
    Transaction {
        watched: Vec<Watch>,
        steps: Vec<Statement>,
    },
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
    /// The most frequent read, which needs no allocation.
    Get(Get),
    /// Any other operation.
    Op(Arc<dyn ReadOp>),
    /// A read that is sent only to wait until the state is as recent as its read mode requires. It replies as `DBSIZE`.
    Barrier,
}

/// `SET` and its variants, declared in `commands::strings`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Set {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) condition: Condition,
    pub(crate) expiry: SetExpiry,
    pub(crate) answer: SetAnswer,
}

/// `GET`, declared in `commands::strings`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Get {
    pub(crate) key: Bytes,
}

impl Mutation {
    /// The operation, if it is a `T`.
    #[inline]
    pub(crate) fn as_op<T: WriteOp>(&self) -> Option<&T> {
        match self {
            Mutation::Set(op) => (op as &dyn Any).downcast_ref(),
            Mutation::Op(op) => (&**op as &dyn Any).downcast_ref(),
            Mutation::Transaction { .. } | Mutation::Script(_) => None,
        }
    }

    #[inline]
    pub(crate) fn is<T: WriteOp>(&self) -> bool {
        self.as_op::<T>().is_some()
    }

    /// The steps, if it is a transaction.
    pub(crate) fn steps(&self) -> &[Statement] {
        if let Mutation::Transaction { steps, .. } = self {
            steps
        } else {
            &[]
        }
    }

    /// What it waits for, if a plain request for it blocks.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        match self {
            Mutation::Op(op) => op.blocking(),
            _ => None,
        }
    }
}

impl Read {
    /// The operation, if it is a `T`.
    #[inline]
    pub(crate) fn as_op<T: ReadOp>(&self) -> Option<&T> {
        match self {
            Read::Get(op) => (op as &dyn Any).downcast_ref(),
            Read::Op(op) => (&**op as &dyn Any).downcast_ref(),
            Read::Barrier => None,
        }
    }

    #[inline]
    pub(crate) fn is<T: ReadOp>(&self) -> bool {
        self.as_op::<T>().is_some()
    }

    /// What it waits for, if a plain request for it blocks.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        match self {
            Read::Op(op) => op.blocking(),
            Read::Get(_) | Read::Barrier => None,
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
