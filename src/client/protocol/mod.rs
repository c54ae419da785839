//! The wire protocols: bytes to argument lists, and replies to bytes.

pub(super) mod codec;
pub(crate) mod line;
pub(super) mod reply;
pub(crate) mod resp;

/// The Redis version that is reported to clients, which choose their features by it.
pub(super) const REDIS_VERSION: &str = "7.4.0";
