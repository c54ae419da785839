//! Decides which writes are admitted while disk space is low.

use crate::kv::{RenewLease, Reply, Write};
use crate::node::cluster::Space;
use crate::node::context::Context;

/// The error for a write that there is no space for. A follower leaves that decision to the leader, and a leader that
/// is transferring leadership leaves it to its successor.
#[inline]
pub fn disk_error(cx: &Context, space: &Space, write: &Write) -> Option<Reply> {
    let is_short = space.is_gone() || space.is_read_only(cx) && !cx.raft.is_transferring();
    (is_short && !may_use_reserve(cx, space, write)).then(|| space.error())
}

fn may_use_reserve(cx: &Context, space: &Space, write: &Write) -> bool {
    let (mutation, db) = (write.mutation(), write.db(&cx.store));
    let adds_nothing = || mutation.only_removes() || db.is_rearranged_by(mutation, &cx.trials);
    if !space.is_gone() && space.is_reserve_depleted(cx) {
        // What is left is kept for elections, and for the deletes that end the shortage and the moves before them.
        return mutation.finds_keys(db) && adds_nothing();
    }
    // The holder of a lock must be able to keep it.
    mutation.is::<RenewLease>() || mutation.only_reads() || !space.is_gone() && adds_nothing()
}
