//! Connections to the other members, and membership changes.

pub(super) mod changes;
pub(super) mod roster;
