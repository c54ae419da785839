//! Parsed reads and writes.

pub(super) mod base;
pub(super) mod compat;
pub(super) mod control;
pub(super) mod entry;
pub(super) mod mutation;
pub(super) mod read;
pub(super) mod write;
