//! Holds back the writes of a proxy's client until every earlier reply would survive the loss of the link.
//!
//! While the journal is oversized, a client may add only a few records to it. It waits only for its own proxy.

use crate::base::limits::{LARGE_BYTES, UNACKNOWLEDGED_EXCHANGES_MAX, UNACKNOWLEDGED_MAX};
use crate::client::commands::Action;
use crate::client::connection::state::link::Class;
use crate::client::connection::state::{Context, Request};

#[inline(never)]
pub(super) fn holds_back(cx: &mut Context<'_>, request: &Request) -> bool {
    let may_pop = |action: &Action| action.returns_values() || matches!(action, Action::Block(_));
    if cx.deliveries.is_full() && request.action.as_ref().is_ok_and(may_pop) {
        return true;
    }
    let Some(link) = cx.link.as_deref_mut() else {
        return false;
    };
    let carries_reads = match Class::of(request, &cx.transaction) {
        // The entry of a large write may have no room for them.
        Class::Write => request.bytes + cx.transaction.memory_bytes() <= LARGE_BYTES,
        Class::Wait => false,
        // The state before a request must include the revisions that an earlier WATCH finds.
        _ => return cx.pipeline.has_pending_watch(),
    };
    let acknowledged = link.pipe.lock().acknowledged;
    let most = match cx.service.node.links().journal().is_oversized() {
        true if request.action.as_ref().is_ok_and(Action::returns_values) => UNACKNOWLEDGED_EXCHANGES_MAX,
        true => UNACKNOWLEDGED_MAX,
        false => u64::MAX,
    };
    let least = (cx.pipeline.next_ticket() + 1).saturating_sub(most);
    link.unacknowledged.holds_back(acknowledged, least, carries_reads)
}
