//! What the log and the snapshots share: the layout of the data directory, its identity and its reserved space.

pub(super) mod ballast;
pub(super) mod identity;
