//! A server with persistence turned off: it stores no data, and each start is like its first.
//!
//! The flags alone do not decide that. Earlier releases stored the data in spite of them, and users may rely on it, so
//! a data directory that has data keeps it. One that has ever synced continues to, and so does a node that can have
//! peers, because Raft relies on it. One that has not waits for no sync, and is discarded if it is corrupt.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::prepare::{ensure_stopped, is_single, lock, remove, rename};
use super::settings::is_unset;
use crate::cmd::warn;
use crate::config::Config;
use crate::storage::{blank, owner, volatile};

/// Turns syncing off if this node may. Returns the notice for the user.
pub(super) fn configure(config: &mut Config) -> String {
    let is_single = is_single(config);
    let dir = &config.node.data_dir;
    let obstacle = if !is_single || !config.launch.rejects_peers {
        "this node can have peers".into()
    } else if config.storage.fsync && !is_unset("RAFTLINE_STORAGE__FSYNC") {
        "RAFTLINE_STORAGE__FSYNC is set".into()
    } else if config
        .launch
        .persistence
        .as_ref()
        .is_some_and(|saved| saved.dir == *dir)
    {
        // They would be discarded with it.
        "saves go to the data directory".into()
    } else if !matches!(dir.try_exists(), Ok(false)) && !volatile::is_marked(dir) {
        format!("{} may hold writes that were synced", dir.display())
    } else {
        (config.storage.fsync, config.launch.is_volatile) = (false, true);
        if is_unset("RAFTLINE_STORAGE__HISTORY") {
            config.storage.history = Some(Duration::ZERO);
        }
        return match stores_nothing(config) {
            true => "persistence is off: the data is only in memory, and a restart loads the last save, if any",
            false => "persistence is off: writes wait for no sync. This data directory still stores the data, or its \
                      history, so it survives a restart. After a power failure, the node starts with older data or \
                      none",
        }
        .into();
    };
    format!("persistence stays on, because {obstacle}")
}

/// Whether the node must start with a blank data directory. A history needs the log.
pub(super) fn stores_nothing(config: &Config) -> bool {
    let dir = &config.node.data_dir;
    config.launch.is_volatile
        && config.storage.history == Some(Duration::ZERO)
        && (!dir.exists() || blank::is_marked(dir))
}

/// A node that has been a cluster of its own does not wait to be added, although its data directory is blank.
pub(super) fn found_again(config: &mut Config) {
    let (node, cluster) = (&config.node, &mut config.cluster);
    if blank::is_marked(&node.data_dir) && owner(&node.data_dir) == Some(node.id) {
        cluster.join = false;
    }
}

/// Removes a blank data directory, so that the node starts as it did the first time. `dir` is that of the directive.
pub(super) fn discard_if_blank(dir: &Path, data_dir: &Path) -> Result<()> {
    if !blank::is_marked(data_dir) {
        return Ok(());
    }
    let _lock = lock(dir)?;
    ensure_stopped(data_dir)?;
    discard(data_dir)
}

fn discard(dir: &Path) -> Result<()> {
    // An interrupted removal could leave files without the mark.
    let discarded = dir.with_extension("discarded");
    remove(&discarded)?;
    rename(dir, &discarded)?;
    remove(&discarded)
}

/// Removes a volatile data directory that is corrupt, so that the node starts as it did the first time.
pub(super) fn discard_if_corrupt(config: &Config) -> Result<()> {
    if !config.launch.is_volatile {
        return Ok(());
    }
    let dir = &config.node.data_dir;
    remove(&dir.with_extension("discarded"))?;
    if let Some(corruption) = volatile::find_corruption(dir)? {
        warn(format_args!(
            "{corruption}. A power failure can cause this while persistence is off; discarding {}",
            dir.display()
        ));
        discard(dir)?;
    }
    Ok(())
}
