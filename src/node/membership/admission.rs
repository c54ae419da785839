//! The leader's decision on a request to join.
//!
//! The node repeats its request until it is a member, so any later leader continues. The change is that of RAFT ADD.
//! Unlike an operator, a request takes effect only once the leader has reached the node at the address that it names. A
//! second process therefore cannot take the id of a member that is merely down or cut off.

use super::joining::Joining;
use crate::node::context::Context;
use crate::raft::{Change, ChangeError, Index};
use crate::transport::Profile;

/// Joins do not grow a cluster beyond the size that can be configured.
const MEMBERS_MAX: usize = 64;

const BUSY: &str = "another membership change or a leader change is in progress";

/// Starts to add the node, unless that is done already. The error says why it has to wait. `is_busy` gives precedence
/// to what an operator has requested.
pub(crate) fn admit(
    cx: &mut Context,
    joining: &mut Joining,
    is_busy: bool,
    node: &Profile,
) -> Result<(), String> {
    let (id, membership) = (node.node_id, cx.raft.membership());
    if node.cluster_id.is_some() && node.cluster_id != cx.store.cluster_id() {
        return Err("its data directory belongs to another cluster of the same name".into());
    }
    let recorded = membership.addresses.get(&id);
    match (recorded, membership.incarnations.get(&id)) {
        (Some(_), Some(bound)) if *bound == node.incarnation => return Ok(()),
        (Some(recorded), _) if recorded.peer != node.addresses.peer => {
            return Err(format!(
                "node {id} is already a member at {}: choose another node.id, or run RAFT REMOVE {id} if that node \
                 is gone",
                recorded.peer
            ));
        }
        // It is bound as soon as it responds to the leader.
        (Some(_), None) => return Ok(()),
        (None, _) if !joining.allows(id) => {
            return Err(format!(
                "the leader's cluster.members lacks node {id} and has fewer than three entries, so one or two lost \
                 volumes could found a second cluster: list at least three initial members on all nodes"
            ));
        }
        // It was removed before it could record that it had become a member.
        (None, _) if node.was_bound => {
            return Err(format!(
                "node {id} was removed: to rejoin, start it with an empty data directory"
            ));
        }
        (None, _) if membership.addresses.len() >= MEMBERS_MAX => {
            return Err(format!("the cluster already has {MEMBERS_MAX} members"));
        }
        _ => {}
    }
    // The founding membership is recorded first.
    if is_busy || cx.raft.membership_index() == Index(0) {
        return Err(BUSY.into());
    }
    joining.confirm(node)?;
    let (addresses, is_wiped) = (node.addresses.clone(), recorded.is_some());
    match cx.raft.change_membership(Change::Add {
        id,
        addresses,
        is_wiped,
    }) {
        Ok(()) => {
            let (peer, client) = (&node.addresses.peer, &node.addresses.client);
            tracing::info!(target: "raftline::audit", node = %id, peer, client, was_wiped = is_wiped, "join accepted");
            Ok(())
        }
        Err(ChangeError::Refused(reason)) => Err(reason),
        Err(ChangeError::InProgress | ChangeError::NotLeader | ChangeError::Transferring) => Err(BUSY.into()),
        Err(ChangeError::TooMuchUncommitted | ChangeError::LogFull) => Err("the leader's log is full".into()),
    }
}
