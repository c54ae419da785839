//! The history: segments and snapshots that compaction has released, kept so that a recent state can be rebuilt.
//!
//! The files keep their names and move to `history/`. Recovery never looks there, and a file never moves back, so no
//! failure here is fatal. The history is one unbroken range. It starts at a *base*, which is a snapshot or the empty
//! state, and its segments lead from there to the live log. It shrinks by dropping its oldest base.
//!
//! It uses only spare space: what is free beyond `storage.min_free_space` and a second copy of the log and the
//! snapshots. It is given up before a write is rejected for lack of space, and when a snapshot does not fit. Segments
//! that it holds cannot be reused, so each new one is zero-filled, which doubles the bytes written for the log.
//!
//! The history of a cache can also have a [`CacheBound`].

pub(super) mod deletions;
pub(crate) mod files;
pub(super) mod reader;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::deletions::Deletions;
use super::datadir::identity::LogState;
use super::datadir::{HISTORY_DIR_NAME as DIR_NAME, list};
use super::error::{DiskError, OpenError};
use super::fs::Fs;
use super::recovery::is_data_file;
use super::snapshot::{self, SnapshotReader};
use super::wal::replay::SegmentInfo;
use super::wal::segment::{Name, Segment};
use super::{ObsoleteFiles, Storage};
use crate::kv::Restore;
use crate::raft::{EntryId, Index};

/// The default of `storage.history`.
pub(crate) const HISTORY_DEFAULT: Duration = Duration::from_secs(3600);

/// The history takes at most one in this many bytes of the space that the node can spare.
const SPACE_ONE_IN: u64 = 4;

/// The files that one call removes when space is low. Removing thousands would stall the log.
const RELEASE_FILES: usize = 8;

/// A state that can be rebuilt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    /// Its last entry; the default for the empty state.
    pub(crate) last: EntryId,
    /// The cluster time of its last command, or 0 without one.
    pub(crate) time_ms: u64,
}

/// How far back the history reaches, and the size of its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryExtent {
    pub(crate) earliest: Point,
    pub(crate) size_bytes: u64,
}

/// A limit on the size of a cache's history. It yields to the base that a bulk deletion within the window needs.
#[derive(Clone, Debug)]
pub(crate) struct CacheBound {
    pub(crate) max_bytes: u64,
    pub(crate) deletions: Deletions,
}

/// The files in `history/`.
#[derive(Debug)]
pub(super) struct Retention {
    dir: PathBuf,
    window: Duration,
    cache_bound: Option<CacheBound>,
    /// The files of an earlier process that have not been read yet.
    unread: Vec<String>,
    segments: BTreeMap<u32, KeptSegment>,
    snapshots: BTreeMap<Index, KeptSnapshot>,
    /// The snapshots outside the history at the last trim, so that each is read once.
    live: Vec<Point>,
    /// Files that the next trim removes.
    obsolete: Vec<PathBuf>,
    /// Whether there was space for more files at the last trim.
    accepts_files: bool,
    /// Whether the directory may hold files, including those whose removal is still queued.
    may_have_files: bool,
}

#[derive(Debug)]
struct KeptSegment {
    /// See [`SegmentInfo::after`].
    after: Index,
    size_bytes: u64,
}

#[derive(Debug, Default)]
struct KeptSnapshot {
    point: Point,
    size_bytes: u64,
}

impl KeptSnapshot {
    fn read<F: Fs>(fs: &F, dir: &Path, last: EntryId) -> Option<KeptSnapshot> {
        if last == EntryId::default() {
            return Some(KeptSnapshot::default());
        }
        let mut reader = SnapshotReader::open(fs, dir, last).ok()?;
        let time_ms = time_of(&mut reader).ok()??;
        Some(KeptSnapshot {
            point: Point { last, time_ms },
            size_bytes: reader.size_bytes(),
        })
    }
}

/// The cluster time of a snapshot's state, from its first chunk.
fn time_of<F: Fs>(reader: &mut SnapshotReader<F>) -> Result<Option<u64>, OpenError> {
    Ok(reader.next_chunk()?.and_then(Restore::time_in_head))
}

impl Retention {
    /// Moves a file into the history, and returns whether it did.
    fn take<F: Fs>(&mut self, fs: &F, from: &Path, to: &Path, fsync: bool) -> bool {
        let is_moved =
            self.accepts_files && fs.create_dir_all(&self.dir).is_ok() && fs.rename(from, to).is_ok();
        self.may_have_files |= is_moved;
        if is_moved && fsync {
            // A failure can only lose history.
            let _ = fs.sync_dir(&self.dir);
        }
        is_moved
    }

    /// Moves the log's first segment into the history, and returns whether it did.
    pub(super) fn keep_segment<F: Fs>(
        &mut self,
        fs: &F,
        path: &Path,
        part: &SegmentInfo,
        fsync: bool,
    ) -> bool {
        if !self.take(fs, path, &Name::segment(&self.dir, part.id), fsync) {
            return false;
        }
        let (after, size_bytes) = (part.after.index, part.size_bytes);
        self.segments.insert(part.id, KeptSegment { after, size_bytes });
        // An empty file stands for the empty state, because a header does not show whether the log starts there.
        if part.id == 1 && after == Index(0) && fs.create(&snapshot::path(&self.dir, part.after)).is_ok() {
            self.snapshots.insert(Index(0), KeptSnapshot::default());
        }
        true
    }

    /// Moves an obsolete snapshot from `dir` into the history, and returns whether it did.
    pub(super) fn keep_snapshot<F: Fs>(&mut self, fs: &F, dir: &Path, last: EntryId, fsync: bool) -> bool {
        let (from, to) = (snapshot::path(dir, last), snapshot::path(&self.dir, last));
        let kept = KeptSnapshot::read(fs, dir, last).filter(|_| self.take(fs, &from, &to, fsync));
        kept.map(|kept| self.snapshots.insert(last.index, kept)).is_some()
    }

    fn size_bytes(&self) -> u64 {
        let segments = self.segments.values().map(|kept| kept.size_bytes);
        let snapshots = self.snapshots.values().map(|kept| kept.size_bytes);
        segments.chain(snapshots).sum()
    }

    /// Forgets the files that something else has deleted.
    fn forget_missing<F: Fs>(&mut self, fs: &F) {
        let Ok(names) = list(fs, &self.dir) else {
            return;
        };
        let exists = |path: PathBuf| names.binary_search_by(|name| Path::new(name).cmp(&path)).is_ok();
        let here = Path::new("");
        self.segments.retain(|id, _| exists(Name::segment(here, *id)));
        self.snapshots
            .retain(|_, kept| exists(snapshot::path(here, kept.point.last)));
    }

    fn drop_segments_before(&mut self, id: u32) {
        let kept = self.segments.split_off(&id);
        let dropped = std::mem::replace(&mut self.segments, kept).into_keys();
        self.obsolete
            .extend(dropped.map(|id| Name::segment(&self.dir, id)));
    }

    fn drop_snapshots_before(&mut self, index: Index) {
        let kept = self.snapshots.split_off(&index);
        let dropped = std::mem::replace(&mut self.snapshots, kept).into_values();
        self.obsolete
            .extend(dropped.map(|kept| snapshot::path(&self.dir, kept.point.last)));
    }

    /// Drops the files that only bases before `base` need. `live` is the log's first segment.
    fn start_at(&mut self, base: Index, live: &SegmentInfo) {
        self.drop_snapshots_before(base);
        let starts = self.segments.iter().map(|(id, kept)| (*id, kept.after));
        let mut starts = starts.chain([(live.id, live.after.index)]);
        if let Some((id, _)) = starts.rfind(|(_, after)| *after <= base) {
            self.drop_segments_before(id);
        }
    }

    /// Drops the segments that do not lead to `live`, and returns the index that the others follow.
    fn drop_disconnected(&mut self, live: &SegmentInfo) -> Index {
        let (mut first, mut after) = (live.id, live.after.index);
        while let Some(kept) = first.checked_sub(1).and_then(|id| self.segments.get(&id)) {
            (first, after) = (first - 1, kept.after);
        }
        self.drop_segments_before(first);
        after
    }

    /// The bases from `floor` on, oldest first, including the `live` ones.
    fn bases(&self, floor: Index, live: &[Point]) -> Vec<Point> {
        let kept = self.snapshots.values().map(|kept| &kept.point);
        let mut bases: Vec<Point> = kept.chain(live).copied().collect();
        bases.retain(|base| base.last.index >= floor);
        bases.sort_by_key(|base| base.last.index);
        bases
    }

    /// Drops the oldest bases while a later one is old enough, or the files exceed `max_bytes` or the cache's bound.
    fn shrink(&mut self, bases: &[Point], live: &SegmentInfo, now_ms: u64, max_bytes: u64) {
        let window_ms = u64::try_from(self.window.as_millis()).unwrap_or(u64::MAX);
        let is_old = |time_ms: u64| time_ms.saturating_add(window_ms) <= now_ms;
        let old = bases.iter().take_while(|base| is_old(base.time_ms)).count();
        let bound = self.cache_bound.as_ref();
        let cache_bytes = bound.map_or(u64::MAX, |bound| bound.max_bytes);
        let mut deletions = bound.map(|bound| bound.deletions.list()).unwrap_or_default();
        deletions.retain(|deletion| !is_old(deletion.time_ms));
        for (position, base) in bases.iter().enumerate().skip(old.saturating_sub(1)) {
            self.start_at(base.last.index, live);
            let (size_bytes, next) = (self.size_bytes(), bases.get(position + 1));
            let revisions = base.last.index.next().0..=next.map_or(u64::MAX, |next| next.last.index.0);
            let is_needed = || {
                deletions
                    .iter()
                    .any(|deletion| revisions.contains(&deletion.revision))
            };
            if size_bytes <= max_bytes && (size_bytes <= cache_bytes || is_needed()) {
                return;
            }
        }
        self.start_at(Index(u64::MAX), live);
    }
}

impl<F: Fs> Storage<F> {
    /// Sets how far back the history reaches. With zero, an existing history is removed. Does no I/O.
    pub(crate) fn set_history(&mut self, window: Duration) {
        self.history = Some(Retention {
            dir: self.options.dir.join(DIR_NAME),
            window,
            cache_bound: None,
            unread: Vec::new(),
            segments: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            live: Vec::new(),
            obsolete: Vec::new(),
            accepts_files: false,
            may_have_files: true,
        });
    }

    /// Sets or lifts the bound of a cache. It takes effect at the next trim.
    pub(crate) fn bound_history(&mut self, bound: Option<CacheBound>) {
        if let Some(history) = &mut self.history {
            history.cache_bound = bound;
        }
    }

    /// Lists the files that an earlier process has kept. Follow it with [`Storage::read_history_file`].
    pub(crate) fn open_history(&mut self) {
        let Some(history) = &mut self.history else {
            return;
        };
        let mut names = list(&self.fs, &history.dir).unwrap_or_default();
        names.retain(|name| is_data_file(name));
        // A rebuild discards a state that may be wrong, and numbers its segments from 1 again.
        let first_live = self.wal.first_segment().map_or(0, |part| part.id);
        let overlaps =
            |name: &String| matches!(Name::parse(name), Some(Name::Segment(id)) if id >= first_live);
        if history.window.is_zero() || self.identity.log != LogState::Whole || names.iter().any(overlaps) {
            history.obsolete = names.iter().map(|name| history.dir.join(name)).collect();
        } else {
            history.unread = names;
        }
    }

    /// Whether [`Storage::read_history_file`] has more to do.
    pub(crate) fn has_unread_history(&self) -> bool {
        self.history
            .as_ref()
            .is_some_and(|history| !history.unread.is_empty())
    }

    /// Reads the header of one listed file, so that no batch has to wait for all of them.
    pub(crate) fn read_history_file(&mut self) {
        let Some(history) = &mut self.history else {
            return;
        };
        let Some(name) = history.unread.pop() else {
            return;
        };
        if let Some(Name::Segment(id)) = Name::parse(&name)
            && let Ok((_, header)) = Segment::open(&self.fs, &history.dir, id)
            && header.incarnation == self.identity.incarnation
        {
            let (after, size_bytes) = (header.last.index, header.size_bytes);
            history.segments.insert(id, KeptSegment { after, size_bytes });
        } else if let Some(last) = snapshot::parse(&name)
            && let Some(kept) = KeptSnapshot::read(&self.fs, &history.dir, last)
        {
            history.snapshots.insert(last.index, kept);
        } else {
            history.obsolete.push(history.dir.join(name));
        }
    }

    /// Gives up the history that is too old, too large or cut off from the log. Returns its files, and the extent of
    /// the rest unless the history is off or not read yet.
    pub(crate) fn trim_history(&mut self, now_ms: u64) -> (ObsoleteFiles<F>, Option<HistoryExtent>) {
        let extent = self.history.take().and_then(|mut history| {
            let extent = self.trim(&mut history, now_ms);
            self.history = Some(history);
            extent
        });
        let files = self
            .history
            .as_mut()
            .map(|history| std::mem::take(&mut history.obsolete));
        (self.obsolete(files.unwrap_or_default()), extent)
    }

    fn trim(&self, history: &mut Retention, now_ms: u64) -> Option<HistoryExtent> {
        let first = self.wal.first_segment().filter(|_| !history.window.is_zero())?;
        history.forget_missing(&self.fs);
        // The remainder keeps `is_space_tight` false, so the history never displaces a snapshot or the log.
        let unused = self.free_space_bytes().ok()?.saturating_add(history.size_bytes());
        let needed = self.reserve_bytes.saturating_add(self.used_bytes());
        let max_bytes = unused.saturating_sub(needed) / SPACE_ONE_IN;
        history.accepts_files = max_bytes >= self.options.segment_size_bytes;
        if !history.unread.is_empty() {
            return None;
        }
        let point = |last: &EntryId| {
            let cached = history.live.iter().find(|point| point.last == *last).copied();
            cached.or_else(|| Some(KeptSnapshot::read(&self.fs, &self.snapshots.dir, *last)?.point))
        };
        let mut live: Vec<Point> = self.known.iter().filter_map(point).collect();
        history.live.clone_from(&live);
        live.extend((first.id == 1).then(Point::default));
        let restarted_after = self.wal.restarted_after();
        let floor = history.drop_disconnected(first).max(restarted_after);
        history.shrink(&history.bases(floor, &live), first, now_ms, max_bytes);
        let floor = history.drop_disconnected(first).max(restarted_after);
        Some(HistoryExtent {
            earliest: *history.bases(floor, &live).first()?,
            size_bytes: history.size_bytes(),
        })
    }

    /// Gives up the whole history, including the files that are still queued for removal, and keeps no more until the
    /// next trim. Removes a few files at once and returns the others, or `None` if it has freed nothing.
    pub(crate) fn release_history(&mut self) -> Option<ObsoleteFiles<F>> {
        let history = self.history.as_mut()?;
        history.accepts_files = false;
        if !std::mem::take(&mut history.may_have_files) {
            return None;
        }
        history.unread.clear();
        history.segments.clear();
        history.snapshots.clear();
        let names = list(&self.fs, &history.dir).unwrap_or_default();
        let names = names.iter().filter(|name| is_data_file(name));
        let mut files = names.map(|name| history.dir.join(name));
        let removed = files.by_ref().filter(|path| self.fs.remove(path).is_ok());
        let has_freed = removed.take(RELEASE_FILES).count() > 0;
        let rest: Vec<PathBuf> = files.collect();
        history.may_have_files = !rest.is_empty();
        has_freed.then(|| self.obsolete(rest))
    }

    /// Records that this entry is committed, in the commit mark. Ignores an entry that is not in the log.
    pub(crate) fn mark_committed(&mut self, id: EntryId) -> Result<(), DiskError> {
        if self.poisoned.is_some() || !self.wal.holds(id) {
            return Ok(());
        }
        self.wal.mark_committed(id)
    }
}
