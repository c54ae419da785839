//! When the commit mark is written. Readers of the history, and a restarted node, learn from it which entries are
//! committed.

use crate::node::context::Context;
use crate::raft::{EntryId, Index, Ticks};

/// The minimum time between two marks.
const INTERVAL_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct CommitSchedule {
    marked: Index,
    not_before: Ticks,
}

impl CommitSchedule {
    /// A restarted node starts behind its mark, which must not move back.
    pub(super) fn new(marked: Index) -> CommitSchedule {
        let not_before = Ticks::default();
        CommitSchedule { marked, not_before }
    }

    /// When the next mark is due; `None` if the last one is current.
    pub(super) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        (cx.store.applied() > self.marked.0).then_some(self.not_before)
    }

    /// Returns the entry to mark, if a mark is due.
    pub(super) fn take_if_due(&mut self, cx: &Context) -> Option<EntryId> {
        self.deadline(cx).filter(|due| *due <= cx.now.ticks)?;
        self.take(cx)
    }

    /// Returns the last entry that is both applied and on this node's disk, unless it is marked already.
    pub(super) fn take(&mut self, cx: &Context) -> Option<EntryId> {
        self.not_before = cx.now.ticks.after(INTERVAL_MS);
        let index = Index(cx.store.applied()).min(cx.raft.status().log_durable);
        let term = cx.raft.log().term_at(index).filter(|_| index > self.marked)?;
        self.marked = index;
        Some(EntryId { term, index })
    }
}
