//! Redirects the requests for other shards.
//!
//! The state machine has the check that counts. This one spares the log such requests, covers those that never reach
//! it, and rejects a transaction's commands when they are queued, as Cluster clients expect.

use crate::base::slot::key_slot;
use crate::client::commands::{Action, Local};
use crate::kv::{Code, Error, Shard};
use crate::node::{Node, TopicKind};

/// Replaces the action with an error unless this shard serves it.
#[inline]
pub(super) fn check(action: &mut Result<Action, Error>, node: &Node) {
    if let Some(shard) = node.shard() {
        check_in(shard, action, node);
    }
}

#[inline(never)]
fn check_in(shard: Shard, action: &mut Result<Action, Error>, node: &Node) {
    let checked = match action {
        Ok(Action::Local(Local::Subscription(change)))
            if change.subscribes && change.kind == TopicKind::Shard =>
        {
            shard.check_slots(change.names.iter().map(|name| key_slot(name)))
        }
        Ok(action) => action.scope().map_or(Ok(None), |scope| shard.check(scope)),
        Err(_) => return,
    };
    if let Err(mut error) = checked {
        add_owner(&mut error, node);
        *action = Err(error);
    }
}

/// Completes a `MOVED` from the state machine.
#[cold]
pub(super) fn add_owner(error: &mut Error, node: &Node) {
    if let Some(slot) = error.moved_slot().filter(|_| node.shard().is_some()) {
        *error = match node.slot_owner(slot) {
            Some(address) => Error::custom(format!("MOVED {slot} {address}")),
            None => Error::new(Code::ClusterDown, "Hash slot not served"),
        };
    }
}
