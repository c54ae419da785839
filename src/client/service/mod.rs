//! The state that all connections of a node share.

pub(super) mod budget;
pub(super) mod counters;
pub(super) mod pins;
pub(super) mod registry;
pub(super) mod settings;
pub(super) mod slowlog;
pub(super) mod stats;
