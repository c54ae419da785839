//! Commands that wait until a key has something for them.
//!
//! The operation itself never waits, which is how it runs in a transaction or a script. For a plain request, the node
//! holds it back, watches its keys, and submits an attempt when one is ready. A null reply means that it waits on.

use std::sync::Arc;

use bytes::Bytes;

use super::Operation;
use crate::kv::{Db, Read, Reply, Statement, ValueType};

/// What a node needs to know about a command that waits.
pub(crate) trait Blocking: Operation {
    /// The keys that it waits for, in the order in which it tries them.
    fn sources(&self) -> &[Bytes];

    /// 0 means no limit.
    fn timeout_ms(&self) -> u64;

    /// The number of elements that this key has for it. The key is ready if there is any. Counting may stop at
    /// `up_to`.
    fn available(&self, db: Db<'_>, key: &[u8], up_to: u64) -> u64;

    /// What it takes from the other waiters. `None` for a read, so that an element wakes all such waiters.
    fn consumes(&self) -> Option<Consumption>;

    /// Whether a new request makes an attempt even if no key is ready, usually to get an error instead of waiting.
    fn runs_at_once(&self, db: Db<'_>) -> bool;

    /// The operation to run: on the key that woke it, or on all its keys.
    fn attempt(&self, source: Option<&Bytes>) -> Statement;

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
