//! The state machine's side of scripts. No Lua runs here.
//!
//! A `request` travels to the leader as a write. The leader runs it against a `draft` of the next entry, and logs the
//! resulting `effects` in its place. The `cache` of sources is part of the replicated state.

pub(super) mod cache;
pub(super) mod draft;
pub(super) mod effects;
pub(super) mod request;
pub(super) mod sha;
