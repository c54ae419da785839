//! Access control: `auth` identifies the user of a connection, and `permissions` checks each request.

pub(super) mod auth;
pub(super) mod changes;
pub(super) mod channels;
pub(super) mod exact;
mod inspect;
mod key_patterns;
mod level8;
pub(super) mod migration;
pub(super) mod password;
pub(super) mod permissions;
pub(crate) mod recheck;
pub(super) mod rule;
mod verifier;
