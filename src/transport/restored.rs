//! Which peers a restored node may talk to until it knows its cluster's id.
//!
//! Nodes restored from one backup start with identical state, so two restores produce logs with the same terms and
//! indexes but different contents, which Raft cannot tell apart. The first leader of a restored cluster therefore
//! generates a new id, and accepts no writes until that id is committed:
//!
//! ```text
//! origin (6 bytes) | the leader's term (4) | random (6)
//! ```
//!
//! The origin identifies the restored state, so a node that starts late can check that it has the same backup. The
//! term lets a node that has log entries but no id check that they cannot be mistaken for the cluster's own.
//!
//! Releases before 0.1.3 did not skip to a higher index after that entry. Later ones invert the origin, so an id in a
//! stored log shows whether its cluster skips.

use xxhash_rust::xxh3::xxh3_64;

use crate::raft::{Index, Term};
use crate::wire::peer::ClusterId;

const ORIGIN_BITS: u32 = 48;
const RANDOM_BITS: u32 = 48;

/// A node that started from a restored state and has not yet applied a cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restored {
    origin: u64,
    /// The first id in the log, which may not be committed.
    proposed: Option<ClusterId>,
}

impl Restored {
    /// A node whose restored state has this index and hash.
    pub(crate) fn new(index: Index, state_hash: u64) -> Restored {
        let hash = xxh3_64([index.0, state_hash].map(u64::to_be_bytes).as_flattened());
        Restored {
            origin: !hash >> (u64::BITS - ORIGIN_BITS),
            proposed: None,
        }
    }

    /// The same node, with this as the first id in its log.
    pub(crate) fn with_proposed(self, proposed: Option<ClusterId>) -> Restored {
        Restored { proposed, ..self }
    }

    pub(super) fn origin(self) -> u64 {
        self.origin
    }

    /// Whether the log continues at a higher index after the entry with this id.
    pub(crate) fn skips_after(self, id: ClusterId) -> bool {
        origin_of(id) == self.origin
    }

    /// The id that this node proposes as the leader of `term`.
    pub(crate) fn cluster_id(self, term: Term, random: [u8; 16]) -> ClusterId {
        let term = u32::try_from(term.0).unwrap_or(u32::MAX);
        let prefix = u128::from(self.origin) << u32::BITS | u128::from(term);
        (prefix << RANDOM_BITS | (u128::from_be_bytes(random) % (1 << RANDOM_BITS))).to_be_bytes()
    }

    /// Why this node, whose log ends in `last_term`, must not talk to a peer with this id or origin. A peer with
    /// neither has no data, and is sent a snapshot.
    pub(super) fn conflict(
        self,
        last_term: Term,
        peer_id: Option<ClusterId>,
        peer_origin: Option<u64>,
    ) -> Option<Conflict> {
        let Some(id) = peer_id else {
            return peer_origin
                .is_some_and(|origin| origin != self.origin)
                .then_some(Conflict::Origin);
        };
        if self.proposed == Some(id) {
            return None;
        }
        let prefix = u128::from_be_bytes(id) >> RANDOM_BITS;
        let older_origin = !self.origin % (1 << ORIGIN_BITS);
        if ![self.origin, older_origin].contains(&origin_of(id)) {
            return Some(Conflict::Origin);
        }
        // Entries of earlier terms are left by a leader that failed before it committed an id. They cannot win an
        // election, and are overwritten. In the founding term itself, a few entries without data precede the id. A peer
        // that has the id has skipped past them, so its snapshot replaces whatever this log has in their place.
        let founded_in = Term(u64::from(prefix as u32));
        let is_behind = last_term < founded_in || (last_term == founded_in && self.proposed.is_none());
        (!is_behind).then_some(Conflict::History)
    }
}

fn origin_of(id: ClusterId) -> u64 {
    (u128::from_be_bytes(id) >> (u128::BITS - ORIGIN_BITS)) as u64
}

/// Why two nodes belong to different clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Conflict {
    #[error("they were not restored from the same backup with the same --generation and release")]
    Origin,
    #[error("they come from separate restores of the same backup")]
    History,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_the_same_restored_state_are_compatible() {
        let node = Restored::new(Index(9), 7);
        for (index, hash, expected) in [
            (9, 7, None),
            (10, 7, Some(Conflict::Origin)),
            (9, 8, Some(Conflict::Origin)),
        ] {
            let peer = Restored::new(Index(index), hash);
            let id = peer.cluster_id(Term(2), [0xff; 16]);
            assert_eq!(node.conflict(Term(1), None, Some(peer.origin())), expected);
            assert_eq!(node.conflict(Term(1), Some(id), None), expected);
        }
        assert_eq!(node.conflict(Term(1), None, None), None);
    }

    #[test]
    fn a_node_joins_what_an_older_release_founded_but_founds_nothing_with_it() {
        let node = Restored::new(Index(9), 7);
        let origin = xxh3_64([9u64, 7].map(u64::to_be_bytes).as_flattened()) >> 16;
        let id = Restored { origin, ..node }.cluster_id(Term(2), [1; 16]);
        assert_eq!(node.conflict(Term(1), None, Some(origin)), Some(Conflict::Origin));
        assert_eq!(node.conflict(Term(1), Some(id), None), None);
        assert!(!node.skips_after(id));
        assert!(node.skips_after(node.cluster_id(Term(2), [1; 16])));
    }

    #[test]
    fn a_log_without_the_id_must_be_older_than_it() {
        let node = Restored::new(Index(9), 7);
        let id = |term, random| Some(node.cluster_id(Term(term), [random; 16]));
        for (proposed, last_term, expected) in [
            (None, 3, None),
            (None, 4, Some(Conflict::History)),
            (id(3, 1), 9, None),
            (id(2, 2), 2, None),
            (id(2, 2), 3, Some(Conflict::History)),
            (id(3, 2), 3, Some(Conflict::History)),
        ] {
            let conflict = node
                .with_proposed(proposed)
                .conflict(Term(last_term), id(3, 1), None);
            assert_eq!(
                conflict, expected,
                "{proposed:?} in a log that ends in term {last_term}"
            );
        }
    }
}
