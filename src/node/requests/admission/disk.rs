//! Decides which writes are admitted while disk space is low.

use crate::base::limits::REPLY_MAX_BYTES;
use crate::kv::{Code, RenewLease, Reply, Write};
use crate::node::cluster::Space;
use crate::node::context::Context;

/// The error for a write that there is no space for. A follower leaves that decision to the leader, and a leader that
/// is transferring leadership leaves it to its successor.
#[inline]
pub(crate) fn disk_error(cx: &Context, space: &Space, write: &Write) -> Option<Reply> {
    let is_short = space.is_gone() || space.is_read_only(cx) && !cx.raft.is_transferring();
    (is_short && !may_use_reserve(cx, space, write)).then(|| space.error())
}

/// Fails if an oversized entry could use up the disk's reserve at once.
#[inline]
pub(crate) fn check_space(cx: &Context, space: &Space, entry_bytes: usize) -> Result<(), Reply> {
    let available = space.free_bytes().saturating_sub(cx.options.min_free_space_bytes);
    if entry_bytes > REPLY_MAX_BYTES && entry_bytes as u64 > available / 2 {
        let text =
            "this write needs over half of the disk space above storage.min_free_space; nothing was written";
        return Err(Reply::error(Code::Err, text));
    }
    Ok(())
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
