//! Decodes log entries and runs them.

pub(super) mod absent;
mod authorize;
mod carried;
pub(super) mod control;
mod copying;
pub(super) mod dedup;
pub(super) mod deleted;
mod describe;
pub(super) mod encoding;
pub(super) mod entry;
pub(super) mod impact;
pub(super) mod load;
mod lookups;
pub(super) mod mutation;
mod noop;
pub(super) mod pace;
pub(super) mod pending;
pub(super) mod read;
mod returns;
mod rollback;
pub(super) mod scripts;
mod serve;
mod sources;
mod string_copies;
pub(super) mod transaction;
pub(super) mod write;
