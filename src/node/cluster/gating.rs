//! Keeps requests within the feature level: the log's on the leader, and the leader's release when forwarding.
//!
//! A follower never decides by its own applied level, which may lag. It forwards a write with its user to any leader
//! that can read one, and the leader decides by the level at the end of its log.

use bytes::Bytes;

use crate::kv::{FeatureLevel, Reply, Unsupported, Write};
use crate::node::context::peer_request::Order;
use crate::node::replica::Machine;
use crate::raft::NodeId;

impl<C> Machine<C> {
    /// [`Write::lowered_to`], with the error as a reply that names the members to upgrade.
    pub(in crate::node) fn lower(&self, write: &Write, level: FeatureLevel) -> Result<Option<Write>, Reply> {
        write.lowered_to(level).map_err(|unsupported| match unsupported {
            Unsupported::Needs(feature) => self.level_error(feature.level, feature.name),
            Unsupported::Denied(error) => Reply::Error(error),
        })
    }

    /// Returns the order in a form that `leader` can read. A retry must start from the original, because the next
    /// leader may run a newer release.
    pub(in crate::node) fn readable_by(&self, leader: NodeId, order: &Bytes) -> Result<Bytes, Reply> {
        let level = self.peer_level(leader);
        // If the release is unknown, risk an error from an old leader rather than hide the user from a new one.
        if level >= FeatureLevel::LATEST
            || !self.peers.is_legacy(leader) && self.peers.release(leader).is_none()
        {
            return Ok(order.clone());
        }
        let lowered = match Order::decode(order) {
            Ok(Order::Write(write)) => self.lower(&write, level)?,
            Ok(Order::SyncTime) if level < FeatureLevel::V2 => {
                return Err(self.level_error(FeatureLevel::V2, "RAFT SYNCTIME"));
            }
            _ => None,
        };
        Ok(lowered.map_or_else(|| order.clone(), |write| Order::Write(write).encode()))
    }
}
