//! Keeps Redis's own files beside the data directory, under the name `redis-server`.
//!
//! The data directory has every write. Redis's files are a second copy, for backup scripts and for a return to Redis.
//! `saver` decides when to save, `replace` puts the files in place, and `record` knows which copy is current.

mod manifest;
mod record;
mod replace;
mod saver;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use manifest::Manifest;
pub(crate) use manifest::append_only_files;
pub(crate) use record::{Current, Found, archive_remedy, write_atomically};
pub(super) use saver::Saver;
