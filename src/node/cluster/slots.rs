//! Records `shard.slots` in the log of a new shard. From then on, only the log counts.

use super::Directory;
use crate::base::slot::SlotRange;
use crate::kv::{AssignSlots, Code, Reply, Shard, Split};
use crate::node::context::{Context, OpenLog};

/// Call it regularly. A repeated entry has no effect.
pub(crate) fn assign_slots(cx: &mut Context) {
    if let Some(slots) = cx.awaited_slots()
        && cx.founding.is_done()
        && cx.has_applied_in_term()
    {
        // Only a leader succeeds.
        let _ = OpenLog::interrupting(cx).propose(AssignSlots { slots });
    }
}

/// The error for a write while the state cannot tell whether another shard owns its keys.
#[inline]
pub(crate) fn unassigned_error(cx: &Context) -> Option<Reply> {
    let is_unassigned = cx.options.slots? != SlotRange::ALL && cx.store.shard().is_none();
    let text = "shard.slots is not in this cluster's log: see STATUS on the leader; nothing was written";
    is_unassigned.then(|| Reply::error(Code::ClusterDown, text))
}

/// Why this node is not ready as a member of the configured shard.
pub(crate) fn unassigned_problem(cx: &Context) -> Option<String> {
    let slots = cx
        .options
        .slots
        .filter(|_| cx.store.shard().is_none() && cx.has_applied_in_term())?;
    Some(match cx.awaited_slots() {
        Some(_) => format!("slots {slots} are not in the log yet: the leader needs shard.slots too"),
        None => format!(
            "shard.slots is {slots}, but this cluster has keys or leases from before: remove the setting, or split \
             the cluster with raftline restore --slots"
        ),
    })
}

pub(in crate::node) fn slots_problem(cx: &Context, directory: &Directory) -> Option<String> {
    let Shard { slots, is_fenced } = cx.store.shard()?;
    if is_fenced {
        let split = cx.store.own_split();
        let is_complete =
            split.as_ref().is_some_and(|split| split.is_complete) || directory.map().has_successors();
        return Some(match split {
            _ if is_complete => format!("{}: its nodes can be stopped", Split::COMPLETE),
            Some(split) => format!(
                "{}: if raftline split has stopped, run it again for the parts {}",
                Shard::FENCED,
                split.describe()
            ),
            None => format!(
                "{}: move slots {slots} to new nodes with raftline split, or with raftline restore --slots",
                Shard::FENCED
            ),
        });
    }
    let configured = cx.options.slots.filter(|configured| *configured != slots)?;
    Some(format!(
        "shard.slots is {configured}, but this shard owns {slots}: correct the setting; only raftline restore --slots \
         changes a range"
    ))
}
