//! Decides at startup what peers must prove, and keeps the file of the members' stored secret.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::startup::Loaded;
use crate::kv::{Control, FeatureLevel, decode_control};
use crate::node::context::{Context, Options};
use crate::raft::{Entry, Membership, Payload};
use crate::storage::Identity;
use crate::storage::fs::{RealFs, durable_replace};
use crate::transport::{PeerPassword, Secret, StoredSecret};

/// In the data directory. It holds [`Secret::encode`], and only its owner can read it.
pub(super) const SECRET_NAME: &str = "peer-secret";

/// The level to which the log has raised the cluster. A leader proposes one above the floor only for a new cluster, or
/// after every member was upgraded, so the entry need not be committed.
pub(super) fn logged_level(loaded: &Loaded) -> FeatureLevel {
    let raised = |entry: &Entry| match &entry.payload {
        Payload::Command(bytes) => match decode_control(bytes)? {
            Control::RaiseLevel(level) => Some(level),
            _ => None,
        },
        _ => None,
    };
    let levels = loaded.recovered.entries.iter().filter_map(raised);
    levels.fold(loaded.store.level(), FeatureLevel::max)
}

/// A new or single node has no older peers, unless the operator has pinned the level for them.
pub(super) fn choose(
    options: &Options,
    logged_level: FeatureLevel,
    identity: &Identity,
    members: &Membership,
    dir: &Path,
) -> PeerPassword {
    let secret = options.peer_secret.clone();
    let has_peers = identity.cluster_id.is_some() && members.others(identity.node_id).next().is_some();
    let level = FeatureLevel::V9;
    let is_pinned = options.max_feature_level.is_some_and(|pin| pin < level.0);
    let required_from_level = if options.admits_unproven_peers {
        u32::MAX
    } else if secret.is_some()
        && !options.has_redis_password
        && logged_level < level
        && (has_peers || is_pinned)
    {
        tracing::warn!(
            "the peer port admits earlier releases without the secret, until the cluster reaches feature level {level}"
        );
        level.0
    } else {
        0
    };
    PeerPassword {
        secret,
        required_from_level,
        stored: options.stores_peer_secret.then(|| open_secret(dir)),
    }
}

/// Without a readable file, the node proves its password, and then gets the secret from another member.
fn open_secret(dir: &Path) -> Arc<StoredSecret> {
    let path = dir.join(SECRET_NAME);
    let read =
        fs::read(&path).and_then(|bytes| Ok(Secret::decode(&bytes).ok_or(io::ErrorKind::InvalidData)?));
    if let Err(error) = &read
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(file = %path.display(), %error, "the members' secret is unreadable and is ignored");
    }
    StoredSecret::new(
        read.ok(),
        Box::new(move |secret| save_secret(&path, &secret.encode())),
    )
}

fn save_secret(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|saved| saved == bytes) {
        return Ok(());
    }
    durable_replace(&RealFs, &path.with_extension("tmp"), path, bytes)
}

/// Whether this node should create the cluster's first secret. If a new member did, it could replace the one that a
/// stopped member needs to return.
pub(super) fn may_create_secret(cx: &Context) -> bool {
    let has_peers = || cx.raft.membership().others(cx.raft.id()).next().is_some();
    cx.raft.is_leader() && !cx.is_below_floor() && has_peers()
}
