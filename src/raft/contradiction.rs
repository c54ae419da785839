//! Notices a leader whose committed entries differ from those that this server knows to be committed.
//!
//! Raft excludes that (5.4.3), unless a majority has forgotten entries, as after a start from an old copy of a data
//! directory. This server may then hold the only copy, so it replaces none of them, and tells the driver.
//!
//! Only an entry that the leader has committed counts. An uncommitted one can come from a deposed leader, whose
//! successor's term this server forgot in a crash.
//!
//! Entry IDs do not show every contradiction. A leader's snapshot beyond this server's commit index has no earlier
//! IDs, and a leader that reuses a term also reuses them.

use super::message::AppendEntries;
use super::node::Raft;
use super::skip::SKIP_DISTANCE_MIN;
use super::types::{EntryId, Index, Term};

impl Raft {
    /// Tells a restarted server about an entry that it had committed. It still waits for a leader before it applies it.
    pub(crate) fn recall_committed(&mut self, id: EntryId) {
        if self.log.term_at(id.index) == Some(id.term) {
            self.recalled_commit_index = id.index;
        }
    }

    /// The entry of [`Raft::recall_committed`], or 0.
    pub(crate) fn recalled_commit_index(&self) -> Index {
        self.recalled_commit_index
    }

    /// The last entry that is known to be committed, also from before a restart.
    pub(super) fn known_commit_index(&self) -> Index {
        self.commit_index.max(self.recalled_commit_index)
    }

    /// Whether a leader has contradicted a committed entry. The server can only continue with an empty log.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.is_contradicted
    }

    /// Returns whether the request contradicts a committed entry.
    #[cold]
    pub(super) fn notice_contradicting_entries(&mut self, request: &AppendEntries) -> bool {
        let committed = request.leader_commit.min(self.known_commit_index());
        let ids = [request.prev_log]
            .into_iter()
            .chain(request.entries.iter().map(|entry| entry.id));
        ids.take_while(|id| id.index <= committed)
            .any(|id| self.notice_contradiction(id))
    }

    /// Returns whether an entry that the leader has committed contradicts one that this server has.
    pub(super) fn notice_contradiction(&mut self, theirs: EntryId) -> bool {
        let (base, known) = (self.log.base(), self.known_commit_index());
        if theirs.index > known || theirs.term == Term(0) {
            return false;
        }
        let differs = match self.log.term_at(theirs.index) {
            Some(term) => term != theirs.term,
            // Until an entry after a skip is committed, a leader of a later term can still be in the old range.
            None if known == base.index && base.index.0 - theirs.index.0 > SKIP_DISTANCE_MIN / 2 => false,
            None => theirs.term > base.term,
        };
        if differs && !std::mem::replace(&mut self.is_contradicted, true) {
            tracing::error!(
                %theirs, committed = %known,
                "the leader contradicts entries that this node has committed, so the cluster has lost acknowledged \
                 writes: a member was started from an old copy of its data directory, or its disk lost writes",
            );
        }
        differs
    }
}
