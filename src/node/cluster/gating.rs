//! Keeps requests within the feature level: the log's on the leader, and the leader's release when forwarding.
//!
//! A follower never decides by its own applied level, which may lag. It forwards a write with its user to any leader
//! that can read one, and the leader decides by the level at the end of its log. A request that an old release cannot
//! take unchanged waits until the leader's release is known, because an old leader could ignore an ACL rule in it.

use bytes::Bytes;

use super::level::{level_error, may_rise_to, peer_level};
use crate::base::limits::EXECUTION_MAX_BYTES;
use crate::kv::{Code, FeatureLevel, Reply, SizeLimits, Unsupported, Write};
use crate::node::context::{Context, PeerRequest, is_write};
use crate::raft::NodeId;

/// [`Write::lowered_to`], with the error as a reply that names the members to upgrade.
#[inline]
pub fn lower(cx: &Context, write: &Write, level: FeatureLevel) -> Result<Option<Write>, Reply> {
    write.lowered_to(level).map_err(|unsupported| match unsupported {
        Unsupported::Needs(feature) => match level_error(cx, feature.level, feature.name) {
            // After a permanent error, a client of a new cluster would stay in its previous database. At higher
            // levels, a follower would resend the write after TRYAGAIN.
            Reply::Error(error)
                if level == FeatureLevel::BASE
                    && write.mutation().has_select()
                    && may_rise_to(cx, feature.level) =>
            {
                Reply::error(Code::TryAgain, error.text)
            }
            error => error,
        },
        Unsupported::Denied(error) => Reply::Error(error),
    })
}

/// A request in the form for a certain leader.
pub enum Forward<T> {
    Unchanged,
    Lowered(T),
    /// The form depends on the leader's release, which its handshake will name.
    Wait,
}

fn forward<T>(lowered: Result<Option<T>, Reply>, is_release_known: bool) -> Result<Forward<T>, Reply> {
    match lowered {
        Ok(None) => Ok(Forward::Unchanged),
        _ if !is_release_known => Ok(Forward::Wait),
        Ok(Some(lowered)) => Ok(Forward::Lowered(lowered)),
        Err(error) => Err(error),
    }
}

/// Like [`lower`], for a write that is forwarded in a stream. Such a leader reads at least level 2.
#[inline]
pub fn lower_for(cx: &Context, leader: NodeId, write: &Write) -> Result<Forward<Write>, Reply> {
    if cx.store.level() >= FeatureLevel::LATEST {
        return Ok(Forward::Unchanged);
    }
    let lowered = lower(cx, write, peer_level(cx, leader).max(FeatureLevel::V2));
    forward(lowered, cx.peers.release(leader).is_some())
}

/// Fails if an encoded write is too large for the frames of an older release: that of the `leader` to which it is
/// forwarded, or else any that the log's level admits. Writes from 76 MiB to 1 GiB need level 4.
#[inline]
pub fn check_size(cx: &Context, bytes: usize, leader: Option<NodeId>) -> Result<(), Reply> {
    let level = || leader.map_or_else(|| cx.log_level(), |leader| peer_level(cx, leader));
    if bytes > SizeLimits::BASE.entry_bytes && level() < FeatureLevel::V3 {
        return Err(level_error(cx, FeatureLevel::V3, "a write over 64 MiB"));
    }
    if bytes > EXECUTION_MAX_BYTES {
        return Err(Reply::error(
            Code::Err,
            "a log entry can have at most 1 GiB; nothing was written",
        ));
    }
    Ok(())
}

/// Returns the request in a form that `leader` can read. A retry must start from the original, because the next leader
/// may run a newer release.
pub fn readable_by(cx: &Context, leader: NodeId, request: &Bytes) -> Result<Forward<Bytes>, Reply> {
    check_size(cx, request.len(), Some(leader))?;
    let level = peer_level(cx, leader);
    // From level 2, only a write can need another form.
    if level >= FeatureLevel::LATEST || level >= FeatureLevel::V2 && !is_write(request) {
        return Ok(Forward::Unchanged);
    }
    let encode = |write| PeerRequest::Write(write).encode();
    let lowered = match PeerRequest::decode(request) {
        Ok(PeerRequest::Write(write)) => lower(cx, &write, level).map(|lowered| lowered.map(encode)),
        Ok(PeerRequest::SyncTime) if level < FeatureLevel::V2 => {
            Err(level_error(cx, FeatureLevel::V2, "RAFT SYNCTIME"))
        }
        _ => Ok(None),
    };
    forward(
        lowered,
        cx.peers.is_legacy(leader) || cx.peers.release(leader).is_some(),
    )
}
