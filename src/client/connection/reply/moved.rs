//! Replies `MOVED` to a pinned request that has started before another node became the leader. See `redirection`.

use std::time::Duration;

use tokio::time::sleep;

use crate::client::connection::state::{Context, Slot, State, slots};
use crate::kv::{Code, Error};

/// A pipeline waits up to one second for the next leader, which a transfer of leadership names much sooner.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const POLLS_MAX: usize = 200;

/// The slot of a request that has just left the pipeline, if it must go to the leader instead.
#[inline]
pub(super) fn due_slot(cx: &Context<'_>, slot: &Slot) -> Option<u16> {
    let pinned = slot.trace.pinned?;
    (is_rejected(slot) || pinned.only_reads && follows_rejection(cx)).then_some(pinned.slot)
}

fn is_rejected(slot: &Slot) -> bool {
    matches!(&slot.state, State::Ready(response) if response.error().is_some_and(Error::is_not_master))
}

fn follows_rejection(cx: &Context<'_>) -> bool {
    cx.pipeline.first_ticket() <= cx.redirection.reads_end
}

/// Replaces the reply, once this node knows the leader.
pub(super) async fn redirect(cx: &mut Context<'_>, slot: &mut Slot, hash_slot: u16) {
    let node = &cx.service.node;
    // The node publishes a change of the leader only after the replies of the same iteration.
    for _ in 0..POLLS_MAX {
        if node.announced_leader().is_some()
            || node.availability().is_out_of_service()
            || follows_rejection(cx)
        {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let error = match node.published().other_leader() {
        Some((_, address)) => slots::moved(hash_slot, &address),
        None => Error::new(
            Code::ClusterDown,
            "the leader has changed; nothing was done, try again",
        ),
    };
    if is_rejected(slot) {
        cx.redirection.reads_end = cx.pipeline.next_ticket();
    }
    slot.state = State::Ready(error.into());
}
