//! The wire protocols: bytes to argument lists, and replies to bytes.

pub(super) mod codec;
pub(crate) mod line;
pub(super) mod reply;
pub(crate) mod resp;
pub(super) mod words;
