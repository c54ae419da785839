//! Commands on streams and their consumer groups.
//!
//! IDs and the times of deliveries come from the entry's time, so all nodes, and the replay of a script's effects,
//! compute the same ones. A command that delivers entries changes a copy of the group while it pays for its reply, and
//! stores the copy at the end. An error therefore changes nothing.

mod access;
mod arguments;
pub(super) mod claims;
pub(in crate::kv) mod deletion;
pub(in crate::kv) mod delivery;
pub(in crate::kv) mod entries;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod pending;
pub(in crate::kv) mod reading;
mod replies;
pub(super) mod restoring;
mod returned;

/// The items that the commands on streams need.
mod prelude {
    pub(super) use super::access::{check_name, unix_ms};
    pub(super) use super::replies::{entry_reply, id_reply, no_group};
    pub(super) use crate::kv::commands::collections::access::Streams;
    pub(super) use crate::kv::commands::collections::prelude::*;
    pub(super) use crate::kv::types::stream::{Group, Stream, StreamId};
}
