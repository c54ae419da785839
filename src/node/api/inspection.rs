//! Requests for diagnostics. A node serves them without a leader or a quorum.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Inspection {
    /// The latest events of the flight recorder, as lines.
    Events(usize),
    /// This node's `MemberView`, as JSON. See [`Cursor`].
    Member(Option<Cursor>),
    /// The `ClusterView`, as JSON. See [`Cursor`].
    Cluster(Option<Cursors>),
    /// Users' data, as JSON. Only the admin port of a node of `raftline dev` may request it.
    Browse(Browse),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Browse {
    /// A page of the keys that start with `prefix` and are not below `from`.
    Keys { db: u16, prefix: Vec<u8>, from: Vec<u8> },
    /// The commands in a log entry, as lines.
    Entry { index: u64, term: u64 },
}

impl Inspection {
    /// How long a node waits for another member.
    pub(crate) const PEER_TIMEOUT_MS: u64 = 1000;
}

/// How much of a member's history a viewer has seen.
///
/// A request with a cursor gets the rest, and makes the member trace its messages for a few seconds. A request without
/// one gets only the latest events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// When the process started, in Unix milliseconds. The counts of another process do not apply.
    pub(crate) started_ms: u64,
    pub(crate) events: u64,
    pub(crate) samples: u64,
    pub(crate) messages: u64,
}

/// Cursors by node id. A member without one is read from the start.
pub(crate) type Cursors = BTreeMap<u64, Cursor>;
