//! A blocked command, and the queues that it waits in.

use bytes::Bytes;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::key::Key;
use crate::kv::{DbIndex, Malformed, ValueType};

/// The memory overhead of a waiter, and of each of its keys.
pub(crate) const WAITER_BYTES: usize = 128;

/// Identifies one wait in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaiterId {
    pub(crate) node: u64,
    /// Differs between the starts of a node.
    pub(crate) process: u64,
    pub(crate) number: u64,
}

impl WaiterId {
    /// The lowest ID of a node.
    pub(crate) fn first_of(node: u64) -> WaiterId {
        WaiterId {
            node,
            ..WaiterId::default()
        }
    }
}

/// A blocked command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) id: WaiterId,
    /// The lowest rank is served first. The leader derives it from the time of arrival.
    pub(crate) rank: u64,
    pub(in crate::kv) db: DbIndex,
    /// See [`Queue::pool`].
    pub(in crate::kv) pool: Bytes,
    /// The keys that it waits for, in the client's order.
    pub(in crate::kv) sources: Vec<Bytes>,
    /// The encoded operation.
    pub(in crate::kv) command: Bytes,
}

struct_field!(WaiterId: node, process, number);
struct_field!(Waiter: id, rank, db, pool, sources, command);

impl Waiter {
    /// Its approximate size in memory. This decides when the table is full, so it is frozen once released.
    pub(crate) fn bytes(&self) -> usize {
        let of_key = |key: &Bytes| WAITER_BYTES + 2 * key.len() + self.pool.len();
        WAITER_BYTES + self.command.len() + self.sources.iter().map(of_key).sum::<usize>()
    }

    /// The keys that it waits for.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (DbIndex, &Bytes)> {
        self.sources.iter().map(|key| (self.db, key))
    }

    pub(in crate::kv) fn queue(&self, key: &[u8]) -> Queue {
        Queue::new(self.db, key, &self.pool)
    }

    pub(in crate::kv) fn queues(&self) -> impl Iterator<Item = Queue> {
        self.sources.iter().map(|key| self.queue(key))
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = (Queue, Position)> {
        self.queues().map(|queue| (queue, (self.rank, self.id)))
    }
}

/// The waiters that compete for the same elements.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kv) struct Queue {
    pub(in crate::kv) db: DbIndex,
    pub(in crate::kv) key: Key,
    /// Separates the waiters of a key by the type that they pop from, and by consumer group.
    pub(super) pool: Key,
}

impl Queue {
    pub(in crate::kv) fn new(db: DbIndex, key: &[u8], pool: &[u8]) -> Queue {
        let (key, pool) = (Key::new(key), Key::new(pool));
        Queue { db, key, pool }
    }

    pub(in crate::kv) fn is_of_group(&self) -> bool {
        self.pool.as_slice().first() == Some(&(ValueType::Stream as u8))
    }
}

/// Orders the waiters of all queues.
pub(in crate::kv) type Position = (u64, WaiterId);
