//! Notices a leader whose committed entries differ from those that this server knows to be committed.
//!
//! Raft excludes that (5.4.3), unless a majority has forgotten entries, as after a start from an old copy of a data
//! directory. This server may then hold the only copy, so it replaces none of them, and tells the driver.
//!
//! Only an entry that the leader has committed counts. An uncommitted one can come from a deposed leader, whose
//! successor's term this server forgot in a crash.
//!
//! A leader that has forgotten a term can reuse it. Any entry with a known ID and another payload shows that.
//!
//! This needs the leader's entries. Its snapshot beyond this server's commit index shows no contradiction.

use super::message::AppendEntries;
use super::node::Raft;
use super::skip::SKIP_DISTANCE_MIN;
use super::types::{Entry, EntryId, Index, Term};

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
        let known = self.known_commit_index();
        let is_reused = |theirs: &&Entry| {
            let ours = self
                .log
                .entry(theirs.id.index)
                .filter(|ours| ours.id == theirs.id);
            ours.is_some_and(|ours| ours.payload != theirs.payload)
        };
        let mut entries = request.entries.iter().take_while(|entry| entry.id.index <= known);
        if let Some(reused) = entries.find(is_reused) {
            self.contradict(reused.id);
            return true;
        }
        let committed = request.leader_commit.min(known);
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
        if differs {
            self.contradict(theirs);
        }
        differs
    }

    fn contradict(&mut self, theirs: EntryId) {
        if !std::mem::replace(&mut self.is_contradicted, true) {
            tracing::error!(
                %theirs, committed = %self.known_commit_index(),
                "the leader contradicts entries that this node has committed, so the cluster has lost acknowledged \
                 writes: a member was started from an old copy of its data directory, or its disk lost writes",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Envelope, HardState, Message, NodeId, Options, Payload, Recovered, Ticks};

    fn id((index, term): (u64, u64)) -> EntryId {
        let (index, term) = (Index(index), Term(term));
        EntryId { term, index }
    }

    fn entry(at: (u64, u64)) -> Entry {
        let (id, payload) = (id(at), Payload::Noop);
        Entry { id, payload }
    }

    /// A restarted follower with a snapshot at `base` and then `count` entries, all of term 1.
    fn follower(base: u64, count: u64, committed: u64) -> Raft {
        let mut recovered = Recovered {
            hard_state: HardState {
                term: Term(1),
                vote: None,
            },
            snapshot: id((base, 1)),
            entries: Vec::from_iter((1..=count).map(|at| entry((base + at, 1)))),
            ..Recovered::default()
        };
        recovered.membership.voters = [1, 2, 3].map(NodeId).into();
        let mut raft = Raft::new(Options::new(NodeId(1), 1), recovered, Ticks(0));
        raft.recall_committed(id((committed, 1)));
        raft
    }

    /// The leader of term 2 sends its first entry, at `index`.
    fn receive(raft: &mut Raft, index: u64, leader_commit: u64) {
        receive_entry(raft, entry((index, 2)), leader_commit);
    }

    fn receive_entry(raft: &mut Raft, entry: Entry, leader_commit: u64) {
        let request = AppendEntries {
            session: 1,
            sequence: 1,
            prev_log: id((entry.id.index.0 - 1, 1)),
            entries: vec![entry],
            leader_commit: Index(leader_commit),
            read_round: 0,
        };
        raft.step(Envelope {
            from: NodeId(2),
            to: NodeId(1),
            term: Term(2),
            request_id: 1,
            message: Message::AppendEntries(request),
        });
    }

    #[test]
    fn only_a_committed_entry_contradicts_and_none_replaces_a_committed_one() {
        for (index, leader_commit, is_contradicted, last) in [
            (13, 13, false, (13, 2)),
            (12, 11, false, (14, 1)),
            (12, 12, true, (14, 1)),
            (5, 5, true, (14, 1)),
        ] {
            let mut raft = follower(10, 4, 12);
            receive(&mut raft, index, leader_commit);
            let found = (raft.is_contradicted(), raft.log().last());
            assert_eq!(found, (is_contradicted, id(last)), "{index} {leader_commit}");
        }
    }

    #[test]
    fn an_entry_with_a_known_id_and_another_payload_contradicts() {
        for (payload, is_contradicted) in [(Payload::Noop, false), (Payload::Command("a".into()), true)] {
            let (mut raft, id) = (follower(10, 4, 12), id((12, 1)));
            receive_entry(&mut raft, Entry { id, payload }, 11);
            assert_eq!(raft.is_contradicted(), is_contradicted);
        }
    }

    #[test]
    fn a_leader_that_has_yet_to_skip_contradicts_nothing() {
        for (base, count, is_contradicted) in [
            (4 + SKIP_DISTANCE_MIN, 0, false),
            (4 + SKIP_DISTANCE_MIN, 1, true),
            (10, 0, true),
        ] {
            let mut raft = follower(base, count, base + count);
            receive(&mut raft, 5, 5);
            assert_eq!(raft.is_contradicted(), is_contradicted, "{base} {count}");
        }
    }
}
