//! A server with persistence turned off: it waits for no sync, keeps no history, and discards corrupt data.
//!
//! The flags alone do not decide that. Release 0.1.4 synced in spite of them, and users may rely on it, so a data
//! directory that has ever synced continues to. So does a node that can have peers, because Raft relies on it.

use std::time::Duration;

use anyhow::Result;

use super::prepare::{is_single, remove, rename};
use super::settings::is_unset;
use crate::cmd::warn;
use crate::config::Settings;
use crate::storage::volatile;

/// Turns syncing off if this node may. Returns the notice for the user.
pub(super) fn configure(settings: &mut Settings) -> String {
    let is_single = is_single(settings);
    let (config, extensions) = (&mut settings.config, &mut settings.extensions);
    let dir = &config.node.data_dir;
    let obstacle = if !is_single || !extensions.rejects_peers {
        "this node can have peers".into()
    } else if config.storage.fsync && !is_unset("RAFTLINE_STORAGE__FSYNC") {
        "RAFTLINE_STORAGE__FSYNC is set".into()
    } else if extensions
        .persistence
        .as_ref()
        .is_some_and(|saved| saved.dir == *dir)
    {
        // They would be discarded with it.
        "saves go to the data directory".into()
    } else if !matches!(dir.try_exists(), Ok(false)) && !volatile::is_marked(dir) {
        format!("{} may hold writes that were synced", dir.display())
    } else {
        (config.storage.fsync, extensions.is_volatile) = (false, true);
        if is_unset("RAFTLINE_STORAGE__HISTORY") {
            extensions.history = Some(Duration::ZERO);
        }
        return "persistence is off: writes wait for no sync, and by default there is no history to undo them. The data \
                survives a restart. After a power failure, the node starts with older data or none"
            .into();
    };
    format!("persistence stays on, because {obstacle}")
}

/// Removes a volatile data directory that is corrupt, so that the node starts as it did the first time.
pub(super) fn discard_if_corrupt(settings: &Settings) -> Result<()> {
    if !settings.extensions.is_volatile {
        return Ok(());
    }
    let dir = &settings.config.node.data_dir;
    let discarded = dir.with_extension("discarded");
    remove(&discarded)?;
    if let Some(corruption) = volatile::find_corruption(dir)? {
        warn(format_args!(
            "{corruption}. A power failure can cause this while persistence is off; discarding {}",
            dir.display()
        ));
        // An interrupted removal could leave files without the mark.
        rename(dir, &discarded)?;
    }
    remove(&discarded)
}
