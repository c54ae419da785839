//! Recovers lost entries and snapshot chunks (Raft 5.3, "retries indefinitely").
//!
//! A timeout cannot tell a lost request from one that is still crossing a slow link, where a second copy would only
//! double the delay. The leader therefore sends a *delivery check*: an AppendEntries without entries, whose `prev_log`
//! is the last entry in flight. It queues behind the data, so the follower rejects it only if entries were lost. Chunks
//! are stored in the background, so for them the response only starts the timeout.
//!
//! On a network that reorders requests, a check may overtake the data. That costs a needless copy.

use super::message::{AppendEntries, Message};
use super::node::{Raft, Role};
use super::types::{EntryId, NodeId};

impl Raft {
    /// Sends a delivery check to each follower whose requests have timed out.
    pub(super) fn check_deliveries(&mut self) {
        let mut last = NodeId(0);
        while let Some(peer) = self.follower_after(last) {
            if let Some(check) = self.next_check(peer) {
                let envelope = self.envelope(peer, 0, Message::AppendEntries(check));
                self.durability.send(envelope);
            }
            last = peer;
        }
    }

    fn next_check(&mut self, peer: NodeId) -> Option<AppendEntries> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let progress = leader.progress.get_mut(&peer)?;
        if self.now.since(progress.waits_since()?) < progress.timeout_ms(&self.options) {
            return None;
        }
        self.numbers += 1;
        let sequence = self.numbers;
        let last_sent = match progress.snapshot_transfer_mut() {
            Some(transfer) => transfer.time_out(sequence, self.now),
            None => progress.time_out(self.now).and_then(|index| {
                let term = self.log.term_at(index)?;
                Some(EntryId { term, index })
            }),
        };
        let Some(prev_log) = last_sent else {
            // The chunks are lost, or the entries are compacted and the follower needs a snapshot in any case.
            progress.restart();
            return None;
        };
        Some(AppendEntries {
            session: progress.session,
            sequence,
            prev_log,
            entries: Vec::new(),
            leader_commit: self.commit_index,
            read_round: leader.rounds.latest(),
        })
    }
}
