//! Access control: `auth` identifies the user of a connection, and `permissions` checks each request.

pub(super) mod auth;
pub(super) mod channels;
pub(super) mod password;
pub(super) mod permissions;
mod verifier;
