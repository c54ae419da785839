//! Records `cluster.cache_databases` and `cluster.delivery` in the log, if they differ from what a configuration has
//! set last. An absent key changes nothing.

use crate::kv::ConfigureCacheDatabases;
use crate::node::context::{Context, Founding, OpenLog};

/// Call it regularly, and right after the feature level is raised, so that a new cluster's first pop is covered.
pub(crate) fn configure_settings(cx: &mut Context) {
    let proposed = cx.configured_entry;
    let is_pending = proposed.term == cx.raft.term() && cx.store.applied() < proposed.index.0;
    if !cx.raft.is_leader() || is_pending || is_frozen(cx) {
        return;
    }
    let cache = (cx.options.cache_databases)
        .filter(|wanted| !cx.store.has_configured_cache(wanted))
        .map(|databases| ConfigureCacheDatabases { databases }.into());
    let delivery = (cx.options.delivery.as_ref())
        .filter(|wanted| !wanted.is_applied(&cx.store))
        .map(|wanted| wanted.entry());
    for entry in cache.into_iter().chain(delivery) {
        cx.configured_entry = OpenLog::interrupting(cx)
            .propose(entry)
            .unwrap_or(cx.configured_entry);
    }
}

/// A restored cluster discards the entries before its first snapshot.
fn is_frozen(cx: &Context) -> bool {
    matches!(cx.founding, Founding::Restored(_)) || cx.store.is_fenced() || cx.store.import().is_some()
}

/// Says if this node's `cluster.delivery` is not what a configuration has set last.
pub(crate) fn delivery_problem(cx: &Context, is_behind: bool) -> Option<String> {
    if !has_leaders_settings(cx, is_behind) {
        return None;
    }
    match &cx.options.delivery {
        None => cx.store.configured_exception().map(|mode| {
            format!(
                "this node has no cluster.delivery or --delivery, but {} is in force from an earlier configuration \
                 or another node's: add the key, or choose a value with CONFIG SET delivery",
                mode.name()
            )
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

/// Says if this node's `cluster.cache_databases` is not what a configuration has set last.
pub(crate) fn cache_problem(cx: &Context, is_behind: bool) -> Option<String> {
    let wanted = cx.options.cache_databases.as_ref()?;
    let differs = has_leaders_settings(cx, is_behind) && !cx.store.has_configured_cache(wanted);
    (differs && !cx.raft.is_leader()).then(|| {
        format!(
            "this node's cluster.cache_databases [{wanted}] is not the leader's, and will overwrite the cluster's \
             setting when this node leads: give all nodes the same key or flag"
        )
    })
}

/// Whether the applied state shows what the leader has configured.
fn has_leaders_settings(cx: &Context, is_behind: bool) -> bool {
    !is_behind
        && cx.raft.leader().is_some()
        && cx.has_applied_in_term()
        && !cx.is_below_floor()
        && !is_frozen(cx)
}
