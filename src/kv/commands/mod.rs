//! The commands, one file per family.

pub(super) mod decimal;
pub(super) mod expiry;
pub(super) mod keys;
pub(super) mod strings;
pub(super) mod transaction;
