//! Decides whether the leader commits in memory, and explains why it does not.
//!
//! The Raft core has the rules that safety rests on. These conditions keep it from asking members that would not
//! understand the request, or would ignore it.

use super::space::Space;
use crate::kv::FeatureLevel;
use crate::node::context::Context;
use crate::raft::{DiskWait, NodeId, SYNC_MAX_MS};

/// Why a node with `raft.commit_mode = "memory"` does not ask for receipts.
enum Obstacle {
    Founding,
    Level,
    Silent(NodeId),
    Setting(NodeId),
    /// Setting the flag takes space.
    Space(NodeId),
}

fn obstacle(cx: &Context) -> Option<Obstacle> {
    if !cx.founding.is_done() {
        return Some(Obstacle::Founding);
    }
    if cx.store.level() < FeatureLevel::V9 {
        return Some(Obstacle::Level);
    }
    let mut others = cx.raft.membership().others(cx.raft.id());
    others.find_map(|id| match cx.peers.report(id) {
        None => Some(Obstacle::Silent(id)),
        Some(report) if !report.settings.is_some_and(|all| all.commits_in_memory) => {
            Some(Obstacle::Setting(id))
        }
        Some(report) => report.low_on_space.then_some(Obstacle::Space(id)),
    })
}

/// Call it regularly.
pub(crate) fn review_commit_mode(cx: &mut Context, space: &Space) {
    if cx.options.commits_in_memory && cx.raft.is_leader() {
        let is_possible = obstacle(cx).is_none() && !space.is_low(cx);
        cx.raft.want_receipts(is_possible);
    }
}

/// Why writes wait for disks despite this node's setting. Without a leader, this node may not know the feature level.
pub(super) fn commit_warning(cx: &Context) -> Option<String> {
    if !cx.options.commits_in_memory || cx.raft.leader().is_none() {
        return None;
    }
    let reason = match (obstacle(cx), cx.raft.disk_wait()) {
        (_, Some(DiskWait::FewVoters)) => "the cluster has fewer than three voters".into(),
        (_, Some(DiskWait::Membership)) => "the cluster has a learner, or its voters are changing".into(),
        (Some(Obstacle::Founding), _) => "the cluster is being founded".into(),
        (Some(Obstacle::Level), _) => format!("the cluster is below feature level {}", FeatureLevel::V9),
        (Some(Obstacle::Silent(id)), _) => format!("node {id} does not respond"),
        (Some(Obstacle::Setting(id)), _) => format!("node {id} does not have that setting"),
        (Some(Obstacle::Space(id)), _) => format!("node {id} is low on disk space"),
        (None, Some(DiskWait::Voter(id))) => {
            format!("node {id} is catching up, or takes over {SYNC_MAX_MS} ms to sync a write")
        }
        (None, None) => return None,
    };
    Some(format!(
        "writes wait for disks although raft.commit_mode is memory, because {reason}"
    ))
}
