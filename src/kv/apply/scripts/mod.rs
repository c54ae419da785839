//! The state machine's side of scripts. No Lua runs here.
//!
//! A `request` travels to the leader as a write. The leader runs it against a `draft` of the next entry, and logs the
//! resulting `effects` in its place. The `cache` of sources is part of the replicated state.

mod charges;
pub(in crate::kv) mod commands;
pub(in crate::kv) mod draft;
pub(in crate::kv) mod effects;
mod oversized;
pub(in crate::kv) mod prepared;
pub(in crate::kv) mod request;
