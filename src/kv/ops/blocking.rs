//! Commands that wait until a key has something for them.
//!
//! The operation itself never waits, which is how it runs in a transaction or a script. A plain request is held back,
//! by its node or in `state::waiters`, and makes an attempt when a key is ready. A null reply means that it waits on.

use std::sync::Arc;

use bytes::Bytes;

use super::Operation;
use crate::kv::{Budget, Db, DbMut, Error, Read, Reply, Statement, ValueType};

/// A command that waits.
pub(crate) trait Blocking: Operation {
    /// The keys that it waits for, in the order in which it tries them.
    fn sources(&self) -> &[Bytes];

    /// The key that it moves its element to.
    fn destination(&self) -> Option<&Bytes> {
        None
    }

    /// 0 means no limit.
    fn timeout_ms(&self) -> u64;

    /// The number of elements that this key has for it. The key is ready if there is any. Counting may stop at
    /// `up_to`.
    fn available(&self, db: Db<'_>, key: &[u8], up_to: u64) -> u64;

    /// The first of its keys that is ready.
    fn first_ready(&self, db: Db<'_>) -> Option<&Bytes> {
        self.sources().iter().find(|key| self.available(db, key, 1) > 0)
    }

    /// What it takes from the other waiters. `None` for a read, so that an element wakes all such waiters.
    fn consumes(&self) -> Option<Consumption>;

    /// Whether a new request makes an attempt even if no key is ready, usually to get an error instead of waiting.
    fn runs_at_once(&self, db: Db<'_>) -> bool;

    /// The operation to run: on the key that woke it, or on all its keys.
    fn attempt(&self, source: Option<&Bytes>) -> Statement;

    /// Has the effects of an attempt that finds nothing, when the command enters the table of waiters.
    fn on_arrival(&self, _: &mut DbMut<'_>) {}

    /// Completes an attempt whose reply now goes to the client. It must not fail after its first change. `_expiry` is
    /// what the source had before the attempt.
    fn on_accepted(
        &self,
        _: &mut DbMut<'_>,
        _: &Reply,
        _expiry: Option<u64>,
        _: &mut Budget,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Whether [`Blocking::undo`] would make all elements of this reply available again. It may fail in the same way.
    fn can_undo(&self, _: Db<'_>, _: Reply, _: &mut Budget) -> Result<bool, Error> {
        Ok(true)
    }

    /// Returns what an attempt with this reply has taken. It may fail only in [`Budget::check_slice`].
    fn undo(&self, _: &mut DbMut<'_>, _: Reply, _: &mut Budget) -> Result<(), Error> {
        Ok(())
    }

    /// The read that it needs before it can wait, if its arguments refer to the state at its arrival.
    fn anchor(&self) -> Option<Read> {
        None
    }

    /// The command without such arguments, from the reply to [`Blocking::anchor`].
    fn anchored(&self, _: &Reply) -> Option<Arc<dyn Blocking>> {
        None
    }
}

/// The elements that a waiter takes.
#[derive(Debug)]
pub(crate) struct Consumption {
    pub(crate) pool: Pool,
    /// The maximum number.
    pub(crate) count: u64,
}

/// Waiters on one key compete for the same elements if their pools are equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pool {
    /// The elements of a collection of this type.
    Elements(ValueType),
    /// The entries that a stream's consumer group of this name has not delivered.
    Group(Bytes),
}

impl Pool {
    /// Its form in the replicated state.
    pub(crate) fn name(&self) -> Bytes {
        match self {
            Pool::Elements(kind) => vec![*kind as u8].into(),
            Pool::Group(group) => [&[ValueType::Stream as u8], &**group].concat().into(),
        }
    }
}
