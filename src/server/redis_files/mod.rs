//! Keeps Redis's own files beside the data directory, under the name `redis-server`.
//!
//! The data directory has every write. Redis's files are a second copy, for backup scripts and for a return to Redis.
//! `content` identifies those files, `record` remembers them, and `current` decides at a start which copy to serve.
//! `saver` decides when to save, `replace` puts the files in place, and `watch` notices when another program does.
//! `properties` has the settings that a save carries. `names` records whose files they are, and `nosave` that a client
//! has chosen them.

mod content;
mod current;
mod manifest;
mod names;
mod nosave;
mod properties;
mod record;
mod replace;
mod saver;
mod watch;

pub(crate) use content::Found;
pub(crate) use current::{
    Current, RESTORE_REMEDY, Reload, archive_remedy, compare, inheritance, is_configured_single,
};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use manifest::Manifest;
pub(crate) use manifest::append_only_files;
pub(crate) use names::{ensure_same_instance, record_instance};
pub(crate) use nosave::{replaced_directories, set_nosave, set_unsaved};
pub(crate) use properties::{Properties, Raised};
pub(crate) use record::{record_load, write_atomically};
pub(super) use saver::Saver;
