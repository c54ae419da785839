//! Raft's basic types. Each kind of number has its own, so that a term cannot be passed as an index.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

/// A server's ID: at least 1, never reused in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A term (Raft 5.1): 0 before the first election, then only growing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A log index (Raft 5.3). The first entry has index 1, and 0 precedes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

/// A point on the driver's monotonic clock, in milliseconds since an origin that the driver chose.
/// The core is told the time and never asks for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticks(pub u64);

/// Identifies an entry. Two logs that contain the same ID are identical up to it (Log Matching, Raft 5.3).
///
/// IDs are ordered by term and then index, which is the "more up-to-date" relation of Raft 5.4.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
}

/// One log entry (Raft 5.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The entry with which every leader begins its term (Raft 8, Diss. 6.4). A leader with a stalled disk also
    /// appends one to test the other disks.
    Noop,
    /// A state machine command, opaque to the core.
    Command(Bytes),
    /// A membership change (Diss. 4.3), effective when appended. Boxed to keep the far more common commands small.
    Membership(Box<Membership>),
}

impl From<Membership> for Payload {
    fn from(membership: Membership) -> Payload {
        Payload::Membership(Box::new(membership))
    }
}

/// The servers of a cluster. In a joint configuration (Diss. 4.3) `outgoing` is not empty, and every
/// decision needs a majority of `voters` and a majority of `outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The voters; in a joint configuration, those of C(new).
    pub voters: BTreeSet<NodeId>,
    /// The voters of C(old); empty outside a joint configuration.
    pub outgoing: BTreeSet<NodeId>,
    /// Servers that receive the log and do not vote (Diss. 4.2.1).
    pub learners: BTreeSet<NodeId>,
    /// The addresses of all members.
    pub addresses: BTreeMap<NodeId, Addresses>,
    /// The random ID of each server's data directory, once known. A server that presents a different one was wiped, and
    /// has forgotten its votes and its log (Diss. 3.8).
    pub incarnations: BTreeMap<NodeId, u64>,
}

/// Where a server listens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// `host:port` for other servers.
    pub peer: String,
    /// `host:port` for clients.
    pub client: String,
}

/// A snapshot's metadata (Raft figure 13).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The last entry that the snapshot covers; index and term at least 1.
    pub last: EntryId,
    /// The membership as of `last`. A later one could still be reverted.
    pub membership: Membership,
    /// The index of the entry that introduced it; 0 when there was none.
    pub membership_index: Index,
}

impl SnapshotHeader {
    /// Whether this is a backup, which belongs to no cluster and can seed a new one.
    pub fn is_seed(&self) -> bool {
        self.membership == Membership::default()
    }
}

/// A server's persistent state other than its log (Raft figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this server has seen: `currentTerm`.
    pub term: Term,
    /// Whom it voted for in that term: `votedFor`.
    pub vote: Option<NodeId>,
}

/// One disk write. Nothing in it is acknowledged until all of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// First, replace the log up to this entry with the leader's snapshot, which is already durable. If the log lacks
    /// this entry, discard the whole log.
    pub install: Option<EntryId>,
    /// Term and vote, if changed. Written before the entries, so that no stored entry is ahead of the stored term.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. If the log already has the first index, it is truncated from there.
    pub entries: Vec<Entry>,
}

impl Entry {
    /// The size charged against limits: the payload plus a fixed overhead.
    pub fn size_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 32;
        OVERHEAD_BYTES
            + match &self.payload {
                Payload::Noop => 0,
                Payload::Command(bytes) => bytes.len(),
                Payload::Membership(membership) => membership
                    .addresses
                    .values()
                    .map(|a| 32 + a.peer.len() + a.client.len())
                    .sum(),
            }
    }
}

impl Batch {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.install.is_none() && self.hard_state.is_none() && self.entries.is_empty()
    }
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0.saturating_add(1))
    }

    /// The index before this one; 0 stays 0.
    #[must_use]
    pub fn prev(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

impl Term {
    /// The term after this one.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0.saturating_add(1))
    }
}

impl Ticks {
    /// The point `ms` milliseconds later.
    #[must_use]
    pub fn after(self, ms: u64) -> Ticks {
        Ticks(self.0.saturating_add(ms))
    }

    /// Milliseconds from `earlier` to here; 0 if `earlier` is later.
    pub fn since(self, earlier: Ticks) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
