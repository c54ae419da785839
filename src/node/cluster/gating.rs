//! Keeps writes within the feature level: the log's on the leader, and the leader's release when forwarding.
//!
//! A follower never decides by its own applied level, which may lag. It forwards a write to any leader that can read
//! it, and the leader decides by the level at the end of its log.

use super::level::level_error;
use crate::base::limits::EXECUTION_MAX_BYTES;
use crate::kv::{Code, FeatureLevel, Reply, Write};
use crate::node::context::Context;
use crate::raft::NodeId;

/// Fails with a reply that names the members to upgrade, if the write needs more than `level`.
#[inline]
pub(crate) fn check_level(cx: &Context, write: &Write, level: FeatureLevel) -> Result<(), Reply> {
    write.feature_above(level).map_or(Ok(()), |feature| {
        Err(level_error(cx, feature.level, feature.name))
    })
}

/// Fails if `leader` cannot read the write. Returns `false` if that depends on a release that it has yet to name.
#[inline]
pub(crate) fn is_readable_by(cx: &Context, leader: NodeId, write: &Write) -> Result<bool, Reply> {
    if write.feature_above(cx.store.level()).is_none() {
        return Ok(true);
    }
    let Some(release) = cx.peers.release(leader) else {
        return Ok(false);
    };
    check_level(cx, write, FeatureLevel(release.max_level)).map(|()| true)
}

/// Fails if an encoded write is too large for a frame.
#[inline]
pub(crate) fn check_size(bytes: usize) -> Result<(), Reply> {
    let text = "a log entry can have at most 1 GiB; nothing was written";
    match bytes > EXECUTION_MAX_BYTES {
        true => Err(Reply::error(Code::Err, text)),
        false => Ok(()),
    }
}
