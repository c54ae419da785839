//! Tells this node's subscribers about a new leader, in the format of Redis Sentinel.

use crate::kv::Message;
use crate::node::context::Context;
use crate::node::feeds::Broker;
use crate::raft::NodeId;

/// The channel on which a new leader is announced.
pub(crate) const SWITCH_MASTER: &str = "+switch-master";

/// Announces changes of leader.
#[derive(Debug, Default)]
pub struct FailoverAnnouncer {
    /// The last known leader, and its client address as `host port`.
    last: Option<(NodeId, String)>,
}

impl FailoverAnnouncer {
    pub fn advance(&mut self, cx: &Context, broker: &Broker) {
        if let Some(leader) = cx.raft.leader()
            && self.last.as_ref().is_none_or(|(last, _)| *last != leader)
            && let Some(addresses) = cx.raft.membership().addresses.get(&leader)
            && let Some((host, port)) = addresses.client.rsplit_once(':')
        {
            let new = format!("{} {port}", host.trim_matches(['[', ']']));
            if let Some((_, old)) = self.last.replace((leader, new.clone())) {
                broker.publish(&[Message {
                    channel: SWITCH_MASTER.into(),
                    payload: format!("{} {old} {new}", cx.options.cluster_name).into(),
                    is_sharded: false,
                    key: None,
                }]);
            }
        }
    }
}
