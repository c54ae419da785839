//! What a blocking command of a proxy's client needs in order to continue on another link.

use std::sync::{Arc, OnceLock};

use crate::kv::{Note, Reply};

/// Shared by the connection and the node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LinkedWait {
    /// For each entry that may give the command its reply.
    pub(crate) note: Arc<Note>,
    /// The time that it has waited on earlier links, which counts for its timeout and its rank.
    pub(crate) waited_ms: u64,
    /// The first reply to [`Blocking::anchor`](crate::kv::Blocking::anchor), on any link.
    pub(crate) anchor: Arc<OnceLock<Reply>>,
}
