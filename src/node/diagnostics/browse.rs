//! Keys and log entries from this node's own state and log, as JSON. Only the nodes of `raftline dev` serve them.

use std::collections::BTreeSet;

use super::survey::to_json;
use crate::kv::{Code, DbIndex, LogEntry, Reply};
use crate::node::api::Browse;
use crate::node::context::Context;
use crate::raft::{Index, Membership, NodeId, Payload};

/// A larger entry could take too long to decode on the event loop.
const ENTRY_MAX_BYTES: usize = 1 << 20;

pub(super) fn browse(cx: &Context, request: &Browse) -> Reply {
    match request {
        Browse::Keys { db, prefix, from } => match DbIndex::new(*db) {
            Some(db) => Reply::Value(to_json(&cx.store.db(db).browse(prefix, from, cx.time_ms()))),
            None => Reply::Error(DbIndex::out_of_range()),
        },
        Browse::Entry { index, term } => {
            let entry = cx.raft.log().entry(Index(*index));
            match entry.filter(|entry| entry.id.term.0 == *term) {
                Some(entry) => Reply::Value(to_json(&describe(&entry.payload))),
                None => Reply::error(Code::Err, "the entry is no longer in this node's log"),
            }
        }
    }
}

fn describe(payload: &Payload) -> Vec<String> {
    let remark = match payload {
        Payload::Noop => {
            "the empty entry with which a leader begins its term or tests the other disks".into()
        }
        Payload::Membership(membership) => describe_membership(membership),
        Payload::Command(bytes) if bytes.len() > ENTRY_MAX_BYTES => {
            format!("a write of {} bytes, which is too large to show", bytes.len())
        }
        Payload::Command(bytes) => match LogEntry::decode(bytes.clone()) {
            Ok((_, entry)) => return entry.describe(),
            Err(error) => error.to_string(),
        },
    };
    vec![format!("# {remark}")]
}

fn describe_membership(membership: &Membership) -> String {
    let list = |(role, ids): (&str, &BTreeSet<NodeId>)| {
        let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
        (!ids.is_empty()).then(|| format!("{role} {}", ids.join(", ")))
    };
    let roles = [
        ("voters", &membership.voters),
        ("outgoing voters", &membership.outgoing),
        ("learners", &membership.learners),
    ];
    let roles: Vec<String> = roles.into_iter().filter_map(list).collect();
    format!("membership: {}", roles.join("; "))
}
