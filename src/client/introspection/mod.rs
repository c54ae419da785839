//! Commands that inspect or administer this node: INFO, STATUS, CONFIG, CLIENT, SLOWLOG and others.

pub(super) mod administration;
pub(super) mod config;
pub(super) mod directives;
pub(super) mod info;
mod memory;
pub(super) mod pages;
pub(super) mod polling;
pub(super) mod pubsub;
pub(super) mod replicated;
