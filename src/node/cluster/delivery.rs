//! Records `cluster.delivery` in the log, if it differs from what a configuration has set last.

use super::level::{lacks_level, level_error};
use crate::kv::{DeliveryMode, FeatureLevel, Reply};
use crate::node::context::{Context, Founding, OpenLog};

/// Call it regularly, and right after the feature level is raised, so that a new cluster's first pop is covered.
pub fn configure_delivery(cx: &mut Context) {
    let proposed = cx.delivery_entry;
    let is_pending = proposed.term == cx.raft.term() && cx.store.applied() < proposed.index.0;
    if let Some(wanted) = &cx.settings.delivery
        && cx.raft.is_leader()
        && cx.log_level() >= FeatureLevel::V7
        && !(is_pending || is_frozen(cx) || wanted.is_applied(&cx.store))
    {
        let wanted = wanted.entry(cx.log_level());
        cx.delivery_entry = OpenLog::interrupting(cx).propose(wanted).unwrap_or(proposed);
    }
}

/// A restored cluster discards the entries before its first snapshot.
fn is_frozen(cx: &Context) -> bool {
    matches!(cx.founding, Founding::Restored(_)) || cx.store.is_fenced() || cx.store.import().is_some()
}

/// Says if this node's `cluster.delivery` is not what a configuration has set last.
pub fn delivery_problem(cx: &Context, is_behind: bool) -> Option<String> {
    if cx.store.level() < FeatureLevel::V7 {
        return lacking_level(cx);
    }
    if is_behind || cx.raft.leader().is_none() || !cx.has_applied_in_term() || is_frozen(cx) {
        return None;
    }
    match &cx.settings.delivery {
        None => cx.store.has_configured_at_least_once().then(|| {
            "this node has no cluster.delivery or --delivery, but at-least-once is in force from an earlier \
             configuration or another node's: add the key, or choose a value with CONFIG SET delivery"
                .into()
        }),
        // A leader is about to apply its own.
        Some(wanted) => (!cx.raft.is_leader() && !wanted.is_applied(&cx.store)).then(|| {
            format!(
                "this node's cluster.delivery ({}) and cluster.delivery_except are not the leader's, and will \
                 overwrite the cluster's settings when this node leads: give all nodes the same keys or flags",
                wanted.mode.name()
            )
        }),
    }
}

/// Says if the feature level keeps `cluster.delivery` from taking effect.
fn lacking_level(cx: &Context) -> Option<String> {
    let wanted = cx.settings.delivery.as_ref()?;
    let is_lacking = wanted.mode != DeliveryMode::default() && lacks_level(cx, FeatureLevel::V7);
    match is_lacking.then(|| level_error(cx, FeatureLevel::V7, "cluster.delivery"))? {
        Reply::Error(error) => Some(
            error
                .text
                .replace("nothing was done", "until then, a pop can lose its element"),
        ),
        _ => None,
    }
}
