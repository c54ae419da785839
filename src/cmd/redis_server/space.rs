//! Scales the defaults of `[storage]`, which suit a dedicated disk, to the volume. The history follows the free space.
//! A container sees the disk of its host, so the files of a cache follow its `maxmemory` too.
//!
//! The kernel charges files on a tmpfs to the container. They get a fixed share of its memory, which storage sees as
//! the size of the volume, and the process gets the rest unless its limit is set.

use std::fs::{self, File};
use std::path::Path;

use super::flags::Flags;
use super::settings::is_unset;
use crate::base::platform;
use crate::config::Config;
use crate::kv::Policy;
use crate::node::Limit;
use crate::storage::fs::{Fs, RealFs};

const MIB: u64 = 1 << 20;
/// A log that is not synced, or is in memory, gains nothing from large files. It has those of a volume of this size.
const SMALL_VOLUME_BYTES: u64 = 256 * MIB;
/// The least log between the snapshots of a cache: twice the feed history that each of them saves.
const CACHE_LOG_MIN_BYTES: u64 = 32 * MIB;

/// Returns a warning if the volume is too small for `maxmemory` of data.
pub(super) fn fit(config: &mut Config, flags: &Flags) -> Option<String> {
    let stores_data = !super::volatile::stores_nothing(config);
    let data_dir = &config.node.data_dir;
    // The node reports a directory that it cannot use.
    let existing = data_dir.ancestors().find(|dir| dir.exists())?;
    let mut volume = RealFs.disk_size_bytes(existing)?;
    let is_in_memory = !platform::is_on_disk(&File::open(existing).ok()?);
    let available = platform::available_memory_bytes();
    if let Some(available) =
        available.filter(|_| is_in_memory && config.limits.max_resident_memory != Some(0))
    {
        let own = &config.launch.persistence.as_ref()?.dir;
        let usable = volume.min(RealFs.free_space_bytes(existing).ok()? + size_bytes(own));
        // Beside an explicit limit, the files get what it leaves, but enough to work.
        let left = |explicit| available.saturating_sub(explicit).max(available / 8);
        let wanted = usable.min(config.limits.max_resident_memory.map_or(usable, left));
        let (process, files) = Limit::within(available).share_with_files(wanted);
        RealFs::withhold(usable - files);
        config.limits.max_resident_memory.get_or_insert(process);
        volume = files;
    }
    let for_log = match is_in_memory || config.launch.is_volatile {
        true => volume.min(SMALL_VOLUME_BYTES),
        false => volume,
    };
    let log_bytes = match flags.effective_policy() {
        Policy::NoEviction => for_log / 16,
        _ => (for_log / 16).min(flags.max_memory_bytes.max(CACHE_LOG_MIN_BYTES)),
    };
    let storage = &mut config.storage;
    let snapshot_log_bytes = storage
        .snapshot_log_bytes
        .as_mut()
        .unwrap_or(&mut storage.default_log_bytes);
    for (key, value, bytes) in [
        ("MIN_FREE_SPACE", &mut storage.min_free_space, volume / 16),
        ("SNAPSHOT_LOG_BYTES", snapshot_log_bytes, log_bytes),
        ("SEGMENT_SIZE", &mut storage.segment_size, log_bytes / 4),
    ] {
        if is_unset(&format!("RAFTLINE_STORAGE__{key}")) {
            *value = ((bytes / MIB).max(1) * MIB).min(*value);
        }
    }
    config.launch.bounds_cache_history = is_unset("RAFTLINE_STORAGE__HISTORY");
    config.launch.log_share_bytes = Some(volume / 4);
    config.launch.skips_feed_history = for_log <= SMALL_VOLUME_BYTES;
    // Two snapshots, and the log between them.
    (stores_data && flags.max_memory_bytes > volume / 3).then(|| {
        format!(
            "{} has space for {} MiB, but can need three times --maxmemory; writes get READONLY when it is full",
            data_dir.display(),
            volume / MIB
        )
    })
}

/// The size of the files below `dir`.
pub(super) fn size_bytes(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}
