//! Redirects the requests for other shards.
//!
//! The state machine has the check that counts. This one spares the log such requests, covers those that never reach
//! it, and rejects a transaction's commands when they are queued, as Cluster clients expect.

use super::session::Session;
use crate::base::slot::key_slot;
use crate::client::commands::{Action, CommandId, Local, sorted};
use crate::kv::{Code, Error, Shard};
use crate::node::{Node, TopicKind};

/// Cluster clients send these to every master, and take the replies for the whole keyspace.
const FOR_ALL_MASTERS: [&str; 4] = ["FLUSHALL", "FLUSHDB", "KEYS", "SCAN"];

/// Replaces the action with an error unless this shard serves it.
#[inline]
pub(super) fn check(
    action: &mut Result<Action, Error>,
    command: Option<CommandId>,
    session: &Session,
    node: &Node,
) {
    if let Some(shard) = node.shard() {
        check_in(shard, action, command, session, node);
    }
}

#[inline(never)]
fn check_in(
    shard: Shard,
    action: &mut Result<Action, Error>,
    command: Option<CommandId>,
    session: &Session,
    node: &Node,
) {
    let checked = match action {
        Ok(Action::Local(Local::Subscription(change)))
            if change.subscribes && change.kind == TopicKind::Shard =>
        {
            shard.check_slots(change.names.iter().map(|name| key_slot(name)))
        }
        Ok(action) => action.scope().map_or(Ok(None), |scope| shard.check(scope)),
        Err(_) => return,
    };
    match checked {
        // The tools address each shard by its slots, so they notice a failed one.
        Ok(None) if !session.is_tool() => check_coverage(action, command, node),
        Ok(_) => {}
        Err(mut error) => {
            add_owner(&mut error, node);
            *action = Err(error);
        }
    }
}

/// CLUSTER SLOTS lists a failed shard's slots under a working one, whose success would hide the missing keys.
fn check_coverage(action: &mut Result<Action, Error>, command: Option<CommandId>, node: &Node) {
    if let Some(spec) = command.and_then(|id| sorted().get(id.index()))
        && FOR_ALL_MASTERS.contains(&spec.name)
        && let Some(slots) = node.directory().map().stands_in_for()
    {
        let text = format!("this command covers slots {slots}, whose shard is down; nothing was done");
        *action = Err(Error::new(Code::ClusterDown, text));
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
