//! Records `cluster.delivery` in the log, if it differs from what a configuration has set last.

use super::level::{lacks_level, level_error};
use crate::kv::{DeliveryMode, FeatureLevel, Reply};
use crate::node::context::{Context, Founding, OpenLog};

/// Call it regularly, and right after the feature level is raised, so that a new cluster's first pop is covered.
pub fn configure_delivery(cx: &mut Context) {
    let proposed = cx.delivery_entry;
    let is_pending = proposed.term == cx.raft.term() && cx.store.applied() < proposed.index.0;
    // A restored cluster discards the entries before its first snapshot.
    let is_frozen =
        matches!(cx.founding, Founding::Restored(_)) || cx.store.is_fenced() || cx.store.import().is_some();
    if let Some(wanted) = &cx.settings.delivery
        && cx.raft.is_leader()
        && cx.log_level() >= FeatureLevel::V7
        && !(is_pending || is_frozen || wanted.is_applied(&cx.store))
    {
        let wanted = wanted.clone();
        cx.delivery_entry = OpenLog::interrupting(cx).propose(wanted).unwrap_or(proposed);
    }
}

/// Says if the feature level keeps `cluster.delivery` from taking effect.
pub fn delivery_problem(cx: &Context) -> Option<String> {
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
