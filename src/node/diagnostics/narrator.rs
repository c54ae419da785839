//! Puts the core's decisions into words, and explains each election by the decisions that led to it.

use super::event::Kind;
use crate::node::context::Context;
use crate::raft::{Decision, Denial, LeaderLoss, NodeId, Phase, StepDown, Ticks};

/// An event's kind, the other node involved, and its text.
type Description = (Kind, Option<NodeId>, String);

/// Remembers why this node last had no leader.
#[derive(Debug)]
pub(crate) struct Narrator {
    since: Ticks,
    /// Completes "41 ms after".
    cause: String,
    /// The terms in which this node has campaigned since.
    campaigns: u32,
}

impl Narrator {
    pub(crate) fn new(cx: &Context) -> Narrator {
        Narrator::after(cx.now.ticks, format!("node {} started", cx.raft.id()))
    }

    fn after(since: Ticks, cause: String) -> Narrator {
        Narrator {
            since,
            cause,
            campaigns: 0,
        }
    }

    pub(crate) fn describe(&mut self, cx: &Context, decision: Decision) -> Description {
        let (id, now) = (cx.raft.id(), cx.now.ticks);
        match decision {
            Decision::AdoptedTerm => (Kind::Term, None, "adopted a peer's higher term".into()),
            Decision::Followed(leader) => (
                Kind::Following,
                Some(leader),
                format!("following leader {leader}, {}", self.delay(now)),
            ),
            Decision::LostLeader(leader, loss) => self.lose(leader, loss, now),
            Decision::Campaigned(Phase::PreVote) => (Kind::PreVote, None, "requesting pre-votes".into()),
            Decision::Campaigned(Phase::Vote) => {
                self.campaigns = self.campaigns.saturating_add(1);
                (Kind::Vote, None, "became a candidate and requested votes".into())
            }
            Decision::Defeated(phase) => {
                let (kind, name) = ballot(phase);
                (kind, None, format!("lost the {name} and became a follower"))
            }
            Decision::Elected { voters } => (Kind::Elected, None, self.explain(id, &voters, now)),
            Decision::Voted {
                phase,
                candidate,
                denial,
            } => {
                let (kind, name) = ballot(phase);
                let text = match denial.map(denial_reason) {
                    None => format!("granted a {name} to node {candidate}"),
                    Some(reason) => format!("denied a {name} to node {candidate}: {reason}"),
                };
                (kind, Some(candidate), text)
            }
            Decision::SteppedDown(reason) => {
                *self = Narrator::after(now, format!("leader {id} stepped down"));
                (
                    Kind::SteppedDown,
                    None,
                    format!("stepped down: {}", step_down_reason(reason)),
                )
            }
            Decision::Truncated { first, last } => {
                let entries = if first == last {
                    format!("entry {first}")
                } else {
                    format!("entries {first} to {last}")
                };
                (
                    Kind::Truncated,
                    cx.raft.leader(),
                    format!("replaced uncommitted {entries} with the leader's"),
                )
            }
        }
    }

    fn explain(&self, winner: NodeId, voters: &[NodeId], now: Ticks) -> String {
        let (delay, voters) = (self.delay(now), join(voters));
        let mut text = format!("node {winner} elected {delay}; votes from {voters}");
        if self.campaigns > 1 {
            text += &format!("; it took {} attempts", self.campaigns);
        }
        text
    }

    fn delay(&self, now: Ticks) -> String {
        format!("{} after {}", span(now.since(self.since)), self.cause)
    }

    fn lose(&mut self, leader: NodeId, loss: LeaderLoss, now: Ticks) -> Description {
        *self = match loss {
            LeaderLoss::Disconnected => {
                Narrator::after(now, format!("the connection to leader {leader} was reset"))
            }
            LeaderLoss::Transferred => Narrator::after(now, format!("leader {leader} requested a transfer")),
            LeaderLoss::TimedOut { last_heard } | LeaderLoss::Superseded { last_heard } => {
                Narrator::after(last_heard, format!("the last message from leader {leader}"))
            }
        };
        let (kind, text) = match loss {
            LeaderLoss::Disconnected | LeaderLoss::Transferred => (Kind::LeaderLost, self.cause.clone()),
            LeaderLoss::TimedOut { .. } => (
                Kind::LeaderLost,
                format!("the election timer expired {}", self.delay(now)),
            ),
            LeaderLoss::Superseded { .. } => (Kind::Term, format!("the term ended {}", self.delay(now))),
        };
        (kind, Some(leader), text)
    }
}

fn ballot(phase: Phase) -> (Kind, &'static str) {
    match phase {
        Phase::PreVote => (Kind::PreVote, "pre-vote"),
        Phase::Vote => (Kind::Vote, "vote"),
    }
}

fn denial_reason(denial: Denial) -> &'static str {
    match denial {
        Denial::StaleTerm => "its term is out of date",
        Denial::StaleLog => "its log is not up to date",
        Denial::LiveLeader => "the current leader has not timed out",
        Denial::AlreadyVoted => "this node has voted for another candidate",
        Denial::DiskStalled => "this node's disk is stalled",
        Denial::NonMember => "the candidate is not a member",
        Denial::Ineligible => "this node is resyncing or is not a member",
    }
}

fn step_down_reason(reason: StepDown) -> &'static str {
    match reason {
        StepDown::HigherTerm => "a peer has a higher term",
        StepDown::NoQuorum => "no quorum responded within the election timeout",
        StepDown::DiskStalled => "the disk is stalled",
        StepDown::Skipped => "the restored cluster has skipped to its first revision",
        StepDown::Removed => "this node was removed from the cluster",
    }
}

fn span(ms: u64) -> String {
    if ms < 2000 {
        format!("{ms} ms")
    } else {
        format!("{:.1} s", ms as f64 / 1000.0)
    }
}

/// Formats ids as "1, 2 and 3".
pub(crate) fn join<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(NodeId::to_string).collect();
    match ids.split_last() {
        None => "none".into(),
        Some((only, [])) => only.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}
