//! The one definition of "ready": this node serves requests in time, and its vote can replace another member's.
//!
//! The reasons against it lead the problems of the status, from which every display and check takes them.

use super::Replica;
use crate::node::cluster::{floor_problem, unassigned_problem};
use crate::node::context::list;
use crate::node::membership::removal_notice;
use crate::raft::{NodeId, Status};

/// Whether this node was removed, as far as it can tell.
fn has_left(raft: &Status<'_>) -> bool {
    raft.is_removed || raft.is_struck_out && raft.leader.is_none()
}

impl<C> Replica<C> {
    /// Why this node is not ready; nothing if it is.
    pub(super) fn readiness_problems(&self, raft: &Status<'_>) -> impl Iterator<Item = String> {
        let diverged = self.divergence.found_at().map(|index| {
            format!(
                "this node's state has diverged from the other nodes at index {index}, so it does not serve \
                 requests: keep a copy of its data directory and log for analysis, then run RAFT REBUILD on it; \
                 if only two nodes could be compared, the leader may be the faulty one: run RAFT VERIFY when \
                 the others are back"
            )
        });
        let stalled = self.cx.raft.is_disk_stalled().then(|| {
            "a disk write has been pending for longer than raft.disk_stall_timeout: this node will not \
             campaign until it completes, and leads only if no other can; check the disk and its connection"
                .into()
        });
        let stopping = self.priorities.is_stopping();
        [
            stopping.then(|| "this node is shutting down: stop no other node until it is back".into()),
            self.standing_problem(raft),
            diverged,
            stalled,
            self.service_problem(raft),
            self.link_problem(),
            unassigned_problem(&self.cx),
        ]
        .into_iter()
        .flatten()
    }

    /// The part of readiness that the other members cannot observe. They choose no leader that reports it.
    pub(super) fn is_behind(&self) -> bool {
        self.lag.is_behind(&self.cx, self.reads.freshness())
    }

    /// Why this node is not a full member.
    fn standing_problem(&self, raft: &Status<'_>) -> Option<String> {
        if self.cx.waits_to_be_added() {
            if let Some(joining) = &self.joining {
                return Some(joining.problem(&self.cx, &self.roster));
            }
            return Some(format!(
                "waiting to be added: run {} on a member of the cluster",
                self.cx.add_command(self.cx.raft.id())
            ));
        }
        if self.cx.awaits_copy() && !self.roster.is_rejected() {
            return Some(
                "waiting for raftline split to copy this shard's keys, because of shard.await_split".into(),
            );
        }
        if raft.is_recovering {
            return Some(
                "this node has lost data and is resyncing from the other nodes; it does not vote until that \
                 completes, so do not stop any other node; if a majority has lost data, run raftline restore on the \
                 data directory of an intact node"
                    .into(),
            );
        }
        if has_left(raft) {
            return Some(removal_notice(&self.cx).into());
        }
        if self.cx.raft.is_doubting() {
            return Some(self.doubt_problem());
        }
        // Without a leader, a node that has restarted does not know which membership is committed.
        (raft.leader.is_some() && !self.cx.raft.is_established_voter()).then(|| {
            "this node is not a full voter: do not stop any other node until its promotion or removal \
             is complete"
                .into()
        })
    }

    fn doubt_problem(&self) -> String {
        let raft = &self.cx.raft;
        let others = raft.membership().others(raft.id());
        let voters = others.filter(|id| raft.membership().is_voter(*id));
        let (connected, absent): (Vec<_>, Vec<_>) = voters.partition(|id| self.roster.is_connected(*id));
        let cannot_vote = |id: &NodeId| {
            let report = self.cx.peers.report(*id);
            report.is_none_or(|report| report.disk_stalled || report.diverged || report.reserve_depleted)
        };
        let impaired = Vec::from_iter(connected.into_iter().filter(cannot_vote));
        let election = |step: &str| {
            format!(
                "an election needs a voter that has not crashed, or else all voters: {step}, or see \
                 docs/operations/lost-majority.md"
            )
        };
        let remedy = match raft.leader() {
            Some(_) => "it is fetching them from the leader, so do not stop any other node".into(),
            None if !absent.is_empty() => election(&format!("start {}", list(absent.iter()))),
            None if !impaired.is_empty() => election(&format!("check {}", list(impaired.iter()))),
            None => election("check STATUS on the others"),
        };
        format!("this node crashed while writes were committed in memory, and may lack some; {remedy}")
    }

    /// Why a member's requests would not complete in time.
    fn service_problem(&self, raft: &Status<'_>) -> Option<String> {
        if has_left(raft)
            || self.cx.waits_to_be_added()
            || self.cx.awaits_copy() && !self.roster.is_rejected()
        {
            return None;
        }
        if raft.leader.is_none() {
            return Some(format!(
                "no leader for {} s: check that a majority of the members is running and that their peer \
                 addresses are reachable from this node",
                self.roster.leaderless_ms(self.cx.now.ticks) / 1000
            ));
        }
        if !self.cx.founding.is_done() {
            return Some(
                "the new cluster accepts no writes yet: after a restore, it first writes a snapshot".into(),
            );
        }
        let sent_at = self.own_writes.first_sent_at(&self.cx);
        floor_problem(&self.cx).or_else(|| self.lag.problem(&self.cx, self.reads.freshness(), sent_at))
    }

    pub(super) fn hears_all_voters(&self) -> bool {
        let raft = &self.cx.raft;
        let is_heard = |id: &NodeId| *id == raft.id() || self.roster.is_connected(*id) && raft.is_active(*id);
        raft.is_leader() && raft.membership().voters.iter().all(is_heard)
    }

    /// Followers that cannot reach each other could not replace the leader. A voter that is down is not ready itself,
    /// so it does not count against the others.
    fn link_problem(&self) -> Option<String> {
        let (raft, leader) = (&self.cx.raft, self.cx.raft.leader()?);
        let mut voters = raft.membership().voters.iter();
        let peer =
            voters.find(|id| **id != leader && self.roster.is_cut_off_from(**id, self.cx.now.ticks))?;
        Some(format!(
            "this node cannot connect to node {peer} although the leader can, so an election may fail: check that \
             node's peer address from this machine"
        ))
    }
}
