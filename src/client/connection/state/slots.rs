//! Redirects the requests for other shards.
//!
//! The state machine has the check that counts. This one spares the log such requests, covers those that never reach
//! it, and rejects a transaction's commands when they are queued, as Cluster clients expect.
//!
//! `CLUSTER SLOTS` lists a failed shard's slots under a working one, so a command that a client sends to every master
//! misses them. One on the whole keyspace is therefore rejected there. A change to users, functions or settings is
//! applied, so that an operator can still revoke a user, but every shard replies `UNKNOWNRESULT`, the only error that
//! allows an effect. Transactions and raftline's tools address one shard, and get neither error.

use super::session::Session;
use super::trace::Trace;
use crate::base::address::split_address;
use crate::base::slot::{SlotRange, key_slot};
use crate::client::commands::{self, Action, CommandId, Local, flag};
use crate::client::protocol::codec::decode_arguments;
use crate::client::protocol::reply::Response;
use crate::kv::{Code, Error, Shard};
use crate::node::{Node, TopicKind};

/// How many ranges of slots an error names.
const RANGES_MAX: usize = 8;

const NOT_SERVED: &str = "Hash slot not served";
const COVERS: &str = "this command covers slots";

/// Replaces the action with an error unless this shard serves it.
pub(crate) fn check(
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
        Ok(None) if !session.is_tool() => check_coverage(action, command, shard, node),
        Ok(_) => {}
        Err(mut error) => {
            add_owner(&mut error, node);
            *action = Err(error);
        }
    }
}

fn check_coverage(action: &mut Result<Action, Error>, command: Option<CommandId>, shard: Shard, node: &Node) {
    if command
        .and_then(commands::at)
        .is_some_and(|spec| spec.has(flag::WHOLE_KEYSPACE))
        && node.directory().map().stands_in()
        && let Some(slots) = unserved(shard, node)
    {
        let text = format!("{COVERS} {slots}, whose shard is down; nothing was done");
        *action = Err(Error::new(Code::ClusterDown, text));
    }
}

/// Replaces the reply to a successful change for all shards with an error if one of them is down.
#[inline]
pub(crate) fn check_change(response: &mut Response, trace: &Trace, session: &Session, node: &Node) {
    if let Some(shard) = node.shard()
        && let Some(spec) = trace.command().filter(|spec| !spec.subcommands.is_empty())
        && response.error().is_none()
        && !session.is_tool()
        && spec
            .subcommands
            .iter()
            .any(|sub| sub.has(flag::CHANGES_ALL_SHARDS))
        && let Some(slots) = unserved(shard, node)
        && let Some(sub) = decode_arguments(trace.text())
            .get(1)
            .and_then(|name| spec.subcommand(name))
        && sub.has(flag::CHANGES_ALL_SHARDS)
    {
        let text = format!(
            "this shard applied the change, but the shard with slots {slots} is down: repeat the change there when \
             it is back"
        );
        *response = Error::new(Code::UnknownResult, text).into();
    }
}

/// Names the slots outside this shard that no working shard has, if there are any.
fn unserved(shard: Shard, node: &Node) -> Option<String> {
    let mut ranges = node.directory().map().unserved();
    ranges.retain(|range| !(shard.slots.contains(range.first) && shard.slots.contains(range.last)));
    let more = (ranges.len() > RANGES_MAX).then(|| "…".to_owned());
    let names = ranges
        .iter()
        .take(RANGES_MAX)
        .map(SlotRange::to_string)
        .chain(more);
    (!ranges.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

/// Completes a `MOVED` from the state machine.
#[cold]
pub(crate) fn add_owner(error: &mut Error, node: &Node) {
    if let Some(slot) = error.moved_slot().filter(|_| node.shard().is_some()) {
        *error = match node.slot_owner(slot) {
            Some(address) => moved(slot, &address),
            None => Error::new(Code::ClusterDown, NOT_SERVED),
        };
    }
}

/// As in Redis, an IPv6 address has no brackets: clients split it at the last colon.
pub(crate) fn moved(slot: u16, address: &str) -> Error {
    let (host, port) = split_address(address);
    Error::custom(format!("MOVED {slot} {host}:{port}"))
}

/// Whether the error says that another shard is down, and so nothing about this node.
pub(crate) fn blames_other_shard(error: &Error) -> bool {
    error.code == Code::ClusterDown && (error.text == NOT_SERVED || error.text.starts_with(COVERS))
}
