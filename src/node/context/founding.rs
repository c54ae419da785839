//! A node's state until it knows its cluster's id.
//!
//! A leader holds back client requests until it has applied the id. The id therefore reaches its disk before the first
//! write does, and a log without a committed id holds nothing that a client was promised.

use crate::kv::{Bootstrap, LogEntry, Store};
use crate::raft::{Index, Payload, Raft, Term};
use crate::transport::{ClusterId, Restored};

/// Whether the cluster's id is known, and if not, what this node started from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Founding {
    /// The node started without data.
    Empty,
    /// The node started from a restored backup.
    Restored(Restored),
    /// The id is known.
    Done,
}

impl Founding {
    /// The state of a node whose data directory names the id `known`, and whose snapshot holds `store`.
    pub(crate) fn new(known: Option<ClusterId>, store: &Store) -> Founding {
        match (known.or(store.cluster_id()), store.applied()) {
            (Some(_), _) => Founding::Done,
            (None, 0) => Founding::Empty,
            (None, index) => Founding::Restored(Restored::new(Index(index), store.hash())),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self, Founding::Done)
    }

    /// Whether no leader has proposed an id yet, as far as this log shows.
    pub(super) fn is_unnamed(&self, raft: &Raft) -> bool {
        !self.is_done() && first_proposed_id(raft).is_none()
    }

    /// A restored node must keep its first snapshot until it has an id: its origin is computed from it at each start.
    /// Any other snapshot without an id would be taken for a restored backup.
    pub(crate) fn allows_snapshot_of(&self, store: &Store) -> bool {
        self.is_done() && store.cluster_id().is_some()
    }

    /// The leader's snapshot has replaced the state.
    pub(crate) fn on_snapshot_installed(&mut self, store: &Store) {
        if !self.is_done() {
            *self = Founding::new(None, store);
        }
    }

    /// The id to propose as the leader of `term`.
    pub(crate) fn new_id(&self, term: Term, random: [u8; 16]) -> ClusterId {
        match self {
            Founding::Restored(restored) => restored.cluster_id(term, random),
            Founding::Empty | Founding::Done => random,
        }
    }

    /// What the transport checks peers against in place of an id.
    #[inline]
    pub(crate) fn restored(&self, raft: &Raft) -> Option<Restored> {
        match self {
            Founding::Restored(restored) => Some(restored.with_proposed(first_proposed_id(raft))),
            Founding::Empty | Founding::Done => None,
        }
    }
}

/// The id that takes effect if this log is committed. Only a few entries can precede it.
fn first_proposed_id(raft: &Raft) -> Option<ClusterId> {
    let log = raft.log();
    (log.first_index().0..=log.last().index.0).find_map(|index| {
        let Payload::Command(bytes) = &log.entry(Index(index))?.payload else {
            return None;
        };
        let (_, entry) = LogEntry::decode(bytes.clone()).ok()?;
        Some(entry.write()?.mutation().as_op::<Bootstrap>()?.cluster_id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_snapshot_lacks_the_cluster_id() {
        for (id, is_allowed) in [(None, false), (Some([7; 16]), true)] {
            let store = Store::new().rebased(1, id);
            assert!(!Founding::Empty.allows_snapshot_of(&store));
            assert_eq!(Founding::Done.allows_snapshot_of(&store), is_allowed);
        }
    }
}
