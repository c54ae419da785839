//! The cluster's feature level: when the leader raises it, and which members hold it back.
//!
//! The level is part of the replicated state and never decreases. A leader whose log ends below [`FeatureLevel::FLOOR`]
//! raises it right after its no-op, and waits for no report: the handshake admits only peers that read that level, and
//! Raft needs only a majority. The uncommitted entries of earlier leaders precede the raise, so they keep their old
//! effects. A new or restored cluster rises to the leader's own level at once.
//!
//! Above the floor, the leader raises the level when every member, learners included, reports that it allows it.

use crate::kv::{Code, Control, Error, FeatureLevel, Reply};
use crate::node::api::Versions;
use crate::node::context::{Context, OpenLog};
use crate::raft::NodeId;
use crate::transport::Release;

/// The cluster's feature level and the releases of its members.
pub(crate) fn versions(cx: &Context) -> Versions {
    let ids = cx.raft.membership().addresses.keys();
    let others = cx.raft.membership().others(cx.raft.id());
    Versions {
        level: cx.store.level(),
        silent: others.filter(|id| cx.peers.is_silent(*id)).collect(),
        members: ids.filter_map(|id| Some((*id, release_of(cx, *id)?))).collect(),
        ..Versions::default()
    }
}

fn release_of(cx: &Context, id: NodeId) -> Option<Release> {
    if id == cx.raft.id() {
        Some(Release::current())
    } else {
        cx.peers.release(id).cloned()
    }
}

/// The highest level that this node's release and configuration allow.
pub(crate) fn allowed_level(cx: &Context) -> FeatureLevel {
    let pin = cx
        .options
        .max_feature_level
        .map_or(FeatureLevel::LATEST, FeatureLevel);
    pin.clamp(FeatureLevel::FLOOR, FeatureLevel::LATEST)
}

fn level_allowed_by(cx: &Context, id: NodeId) -> Option<FeatureLevel> {
    if id == cx.raft.id() {
        return Some(allowed_level(cx));
    }
    cx.peers
        .report(id)
        .map(|report| FeatureLevel(report.allowed_level))
}

/// Call it on a new leader before it proposes anything else, and then regularly.
pub(crate) fn raise_level(cx: &mut Context) {
    if !cx.raft.is_leader() || cx.log_level() >= allowed_level(cx) {
        return;
    }
    let level = if cx.log_level() >= FeatureLevel::FLOOR {
        common_level(cx, FeatureLevel::FLOOR)
    } else if cx.is_new_cluster() {
        common_level(cx, FeatureLevel::LATEST)
    } else {
        FeatureLevel::FLOOR
    };
    if level > cx.log_level()
        && OpenLog::interrupting(cx)
            .propose_control(&Control::RaiseLevel(level))
            .is_ok()
    {
        tracing::info!(%level, "raising the feature level");
    }
}

/// The highest level that all members allow, and at least the floor. `unknown` stands for what a member has not told.
fn common_level(cx: &Context, unknown: FeatureLevel) -> FeatureLevel {
    let members = cx.raft.membership().others(cx.raft.id());
    let allowed = members.map(|id| level_allowed_by(cx, id).unwrap_or(unknown));
    // A member that is being removed still receives committed entries.
    let followers = cx.raft.status().followers;
    let releases = followers.iter().map(|follower| cx.peers.release(follower.id));
    let readable = releases.map(|release| release.map_or(unknown, |release| FeatureLevel(release.max_level)));
    let level = allowed.chain(readable).fold(allowed_level(cx), Ord::min);
    level.max(FeatureLevel::FLOOR)
}

/// Why a node that has a leader serves no client.
pub(crate) fn floor_problem(cx: &Context) -> Option<String> {
    let (level, floor) = (cx.store.level(), FeatureLevel::FLOOR);
    let remedy = match cx.raft.is_leader() || !cx.has_applied_in_term() {
        true => "it has yet to apply the entry that raises the level".into(),
        false => format!(
            "if that lasts, remove cluster.max_feature_level from the other nodes, or run RAFT TRANSFER {}",
            cx.raft.id()
        ),
    };
    (level < floor).then(|| {
        format!("this node is at feature level {level}, and serves clients from level {floor}: {remedy}")
    })
}

/// The error for `what`, which needs a higher level than the cluster has. It names the members to attend to.
pub(crate) fn level_error(cx: &Context, needed: FeatureLevel, what: &str) -> Reply {
    let ids = cx.raft.membership().addresses.keys();
    let remedies: Vec<String> = ids.filter_map(|id| level_remedy(cx, *id, needed)).collect();
    let (code, remedy) = match remedies.is_empty() {
        true => (Code::TryAgain, "the leader is about to raise it".into()),
        false => (Code::Err, remedies.join(", ")),
    };
    let level = cx.log_level();
    let text = format!(
        "{what} {} {needed} and the cluster is at level {level}: {remedy}; nothing was done",
        Error::NEEDS_LEVEL
    );
    Reply::error(code, text)
}

/// What the operator has to do, if this member is known to hold the cluster below `needed`.
fn known_remedy(cx: &Context, id: NodeId, needed: FeatureLevel) -> Option<String> {
    if let Some(release) = release_of(cx, id).filter(|release| release.max_level < needed.0) {
        return Some(format!("upgrade node {id} (it runs {})", release.version));
    }
    (level_allowed_by(cx, id)? < needed).then(|| format!("remove cluster.max_feature_level on node {id}"))
}

fn level_remedy(cx: &Context, id: NodeId, needed: FeatureLevel) -> Option<String> {
    let start = || format!("start or remove node {id} (it has not reported its version)");
    known_remedy(cx, id, needed).or_else(|| level_allowed_by(cx, id).is_none().then(start))
}

pub(crate) fn level_problem(cx: &Context) -> Option<String> {
    let (pin, level) = (allowed_level(cx), cx.store.level());
    (pin < level).then(|| {
        format!(
            "cluster.max_feature_level is {pin}, but the cluster is already at feature level {level} and cannot be \
             rolled back: remove the key"
        )
    })
}
