//! What a data directory shows of its size before it is recovered.

use std::path::Path;

use bytes::Bytes;

use super::datadir::{LOG_DIR_NAME, SNAPSHOTS_DIR_NAME, list};
use super::fs::FrozenFs;
use super::snapshot::{self, SnapshotReader};
use super::wal::segment::Name;

/// The first chunk of the newest snapshot.
pub(crate) fn snapshot_head(dir: &Path) -> Option<Bytes> {
    let dir = dir.join(SNAPSHOTS_DIR_NAME);
    let names = list(&FrozenFs, &dir).ok()?;
    let last = names
        .iter()
        .filter_map(|name| snapshot::parse(name))
        .max_by_key(|last| last.index)?;
    SnapshotReader::open(&FrozenFs, &dir, last)
        .ok()?
        .next_chunk()
        .ok()?
}

/// The size of the log's segments, including their unused parts.
pub(crate) fn log_bytes(dir: &Path) -> u64 {
    let dir = dir.join(LOG_DIR_NAME);
    let names = list(&FrozenFs, &dir).unwrap_or_default();
    let segments = names
        .iter()
        .filter(|name| matches!(Name::parse(name), Some(Name::Segment(_))));
    segments
        .filter_map(|name| Some(dir.join(name).metadata().ok()?.len()))
        .sum()
}
