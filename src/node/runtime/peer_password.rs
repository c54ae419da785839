//! Decides at startup whether releases that cannot prove the peer password are exempt from it.

use super::startup::Loaded;
use crate::kv::{Control, FeatureLevel, decode_control};
use crate::node::context::Settings;
use crate::raft::{Entry, Membership, Payload};
use crate::storage::Identity;
use crate::transport::PeerPassword;

/// Every release that supports this level can prove the password.
const LEVEL: FeatureLevel = FeatureLevel::V6;

/// Whether the log has raised the cluster to that level. A leader proposes it only after every member was upgraded, so
/// the entry need not be committed.
pub(super) fn is_upgraded(loaded: &Loaded) -> bool {
    let raises = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => {
            matches!(decode_control(bytes), Some(Control::RaiseLevel(level)) if level >= LEVEL)
        }
        _ => false,
    };
    loaded.store.level() >= LEVEL || loaded.recovered.entries.iter().any(raises)
}

/// A new or single node has no older peers, unless the operator has pinned the level for them.
pub(super) fn choose(
    settings: &Settings,
    is_upgraded: bool,
    identity: &Identity,
    members: &Membership,
) -> Option<PeerPassword> {
    let secret = settings.peer_secret.clone()?;
    let has_peers = identity.cluster_id.is_some() && members.others(identity.node_id).next().is_some();
    let is_pinned = settings.max_feature_level.is_some_and(|pin| pin < LEVEL.0);
    let has_exemption = !is_upgraded && (has_peers || is_pinned);
    if has_exemption {
        tracing::warn!(
            "the peer port admits releases before 0.1.5 without the password, until the cluster reaches feature \
             level {LEVEL}"
        );
    }
    Some(PeerPassword {
        secret,
        required_from_level: if has_exemption { LEVEL.0 } else { 0 },
    })
}
