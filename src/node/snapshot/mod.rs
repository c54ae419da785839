//! Snapshots: when to take them, and how they are written, sent and received.

pub(super) mod policy;
pub(super) mod stream;
