//! The write-ahead log: a sequence of segments, of which only the last is written.
//!
//! An append is one write with `O_DIRECT` and `O_DSYNC`. Batches over 4 MiB, and file systems without direct I/O, use a
//! buffered write and `fdatasync`.
//!
//! A new segment starts in these steps:
//!
//! 1. Write the header into a spare, and sync it.
//! 2. Rename the spare, and sync the directory.
//! 3. Write a seal into the old segment, and sync it. The seal makes a missing last segment detectable.
//! 4. Write the batch into the new segment.

pub(super) mod applied_mark;
pub(super) mod end_mark;
pub(super) mod format;
pub(super) mod replay;
mod rewrite;
pub(super) mod segment;
pub(super) mod spares;
pub(super) mod terms;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;

use self::end_mark::{EndMark, MarkWriter};
use self::format::{BATCH_MAX_BYTES, Header, Record, SECTOR_BYTES};
use self::replay::{End, Reader, Replay, SegmentInfo, read_batch, rebase_segments, seal};
use self::segment::{Name, Segment};
use self::spares::Pool;
use self::terms::Terms;
use super::datadir::identity::Identity;
use super::datadir::{Fsync, ballast, sync, sync_dir};
use super::error::{Damage, DiskError, OpenError, PersistError};
use super::fs::{Fs, parent_of};
use crate::raft::{Batch, Entry, EntryId, HardState, Index};

/// The first segment is short, because startup waits for its allocation.
const FIRST_SEGMENT_MAX_BYTES: u64 = 4 * 1024 * 1024;
/// The length of a segment allocated when no spare is ready.
const SHORT_BYTES: u64 = 1024 * 1024;
/// The length of the first segment on a full disk.
const FIRST_SEGMENT_MIN_BYTES: u64 = 128 * 1024;
/// A longer batch is written without a copy of it. It would not be written directly anyway.
const COPIED_MAX_BYTES: usize = 4 << 20;

/// The most that each buffer keeps between two batches.
const KEPT_BYTES: usize = 1 << 20;

/// The upper bound of [`WalOptions::headroom_sectors`].
const HEADROOM_MAX_BYTES: u64 = 64 * 1024;

/// Where and how segments are written.
#[derive(Clone, Debug)]
pub(crate) struct WalOptions {
    /// The directory of the segments.
    pub(super) dir: PathBuf,
    /// The length of a segment, unless a batch needs a longer one.
    pub(super) segment_size_bytes: u64,
    pub(super) fsync: Fsync,
}

impl WalOptions {
    /// The end of a segment is used only if the next one cannot be allocated. On a full disk it takes the votes and the
    /// new leader's entry that reads depend on, and the deletes that free space.
    fn headroom_sectors(&self) -> u32 {
        segment::sectors_in((self.segment_size_bytes / 32).min(HEADROOM_MAX_BYTES))
    }
}

/// The log, open for writing.
pub(super) struct Wal<F: Fs> {
    fs: F,
    options: WalOptions,
    identity: Identity,
    active: Segment<F::File>,
    /// The number of the next batch.
    next_batch: u64,
    end: End,
    mark: MarkWriter<F>,
    applied_mark: MarkWriter<F>,
    commit_mark: MarkWriter<F>,
    /// The entry in the applied mark, until [`Wal::mark_end`] has synced it.
    unsynced_applied: Option<EntryId>,
    terms: Terms,
    /// The segments, the active one last.
    parts: Vec<SegmentInfo>,
    pool: Arc<Pool>,
    /// Dropped segments that were not recycled.
    obsolete: Vec<PathBuf>,
    /// A reusable buffer for the batch being encoded.
    records: BytesMut,
    /// A reusable buffer for that batch's sectors.
    sectors: Vec<u8>,
}

/// Creates the first segment of a new log. A crash leaves either none or an empty one.
pub(super) fn create<F: Fs>(fs: &F, options: &WalOptions, identity: &Identity) -> Result<(), DiskError> {
    let pool = Pool::new(Vec::new(), 1);
    let sizes =
        [FIRST_SEGMENT_MAX_BYTES, FIRST_SEGMENT_MIN_BYTES].map(|size| size.min(options.segment_size_bytes));
    let (spare, size_bytes) = ballast::spend_on(fs, parent_of(&options.dir), || {
        allocate(fs, options, &pool, sizes)
    })?;
    let header = header(size_bytes, identity, 1, End::default());
    Segment::begin(fs, &spare, &options.dir, 1, &header, options.fsync.is_on())?;
    Ok(())
}

/// Allocates a file for a segment, with the preferred length or, on a full disk, the minimal one. Returns its path and
/// length.
fn allocate<F: Fs>(
    fs: &F,
    options: &WalOptions,
    pool: &Pool,
    [preferred, minimal]: [u64; 2],
) -> Result<(PathBuf, u64), DiskError> {
    let make = |size| spares::make_now(fs, options, size, pool).map(|path| (path, size));
    match make(preferred) {
        Err(error) if error.is_retryable() && minimal < preferred => make(minimal),
        made => made,
    }
}

/// Whether this is a first segment into which nothing was ever written.
pub(super) fn is_unused<F: Fs>(fs: &F, dir: &Path, segments: &[u32]) -> Result<bool, DiskError> {
    if segments != [1] {
        return Ok(false);
    }
    let (segment, size) = Segment::open_unchecked(fs, dir, 1)?;
    if size > FIRST_SEGMENT_MAX_BYTES {
        return Ok(false);
    }
    let mut bytes = vec![0; usize::try_from(size).unwrap_or_default()];
    segment.read(&mut bytes, 0)?;
    Ok(bytes.iter().skip(SECTOR_BYTES).all(|byte| *byte == 0))
}

fn header(size_bytes: u64, identity: &Identity, first_batch: u64, end: End) -> Header {
    Header {
        size_bytes,
        node_id: identity.node_id,
        incarnation: identity.incarnation,
        first_batch,
        hard_state: end.hard_state,
        last: end.last,
    }
}

impl<F: Fs> Wal<F> {
    pub(super) fn new(
        fs: F,
        options: WalOptions,
        identity: Identity,
        replay: &mut Replay,
        active: Segment<F::File>,
        pool: Arc<Pool>,
    ) -> Wal<F> {
        Wal {
            mark: MarkWriter::new(options.dir.join(end_mark::NAME)),
            applied_mark: MarkWriter::new(options.dir.join(applied_mark::NAME)),
            commit_mark: MarkWriter::new(options.dir.join(applied_mark::COMMIT_NAME)),
            unsynced_applied: None,
            fs,
            options,
            identity,
            end: replay.end(),
            terms: std::mem::take(&mut replay.terms),
            parts: std::mem::take(&mut replay.parts),
            next_batch: replay.next_batch,
            active,
            pool,
            obsolete: Vec::new(),
            records: BytesMut::new(),
            sectors: Vec::new(),
        }
    }

    /// Makes a batch durable. Nothing of it was written when it is [`PersistError::Refused`].
    pub(super) fn append(&mut self, batch: &Batch) -> Result<(), PersistError> {
        let end = check(self.end, &self.terms, batch).map_err(PersistError::Refused)?;
        let bytes: usize = batch.entries.iter().map(|entry| entry.size_bytes()).sum();
        if bytes > BATCH_MAX_BYTES {
            let reason = format!("its {bytes} bytes exceed the limit of {BATCH_MAX_BYTES}");
            return Err(PersistError::Refused(reason));
        } else if bytes > COPIED_MAX_BYTES {
            self.write_long(batch)?;
        } else {
            self.encode(batch);
            self.write()?;
        }
        // Update memory only after the write succeeds.
        self.end = end;
        for entry in &batch.entries {
            self.terms.put(entry.id);
            if let Some(part) = self.parts.last_mut() {
                part.max = part.max.max(entry.id.index);
            }
        }
        Ok(())
    }

    /// Discards the log and restarts it after an entry that a durable snapshot covers. A higher term is adopted without
    /// a vote, since any vote in it would have been logged.
    pub(super) fn restart_after(&mut self, base: EntryId) -> Result<(), PersistError> {
        let mut end = self.end;
        format::begin_batch(&mut self.records);
        if base.term > end.hard_state.term {
            end.hard_state = HardState {
                term: base.term,
                vote: None,
            };
            format::put_hard_state(&end.hard_state, &mut self.records);
        }
        end.accept_base(base).map_err(PersistError::Refused)?;
        format::put_base(base, &mut self.records);
        format::finish_batch(&mut self.records);
        self.write()?;
        self.end = end;
        self.terms = Terms::after(base);
        rebase_segments(&mut self.parts, base);
        Ok(())
    }

    /// Drops the first segment if it has no entry after `upto`, and returns whether it did. The next segment's header
    /// summarizes it. The file is recycled or removed, unless `keep` moves it elsewhere and returns `true`.
    pub(super) fn drop_first(
        &mut self,
        upto: Index,
        keep: impl FnOnce(&Path, &SegmentInfo) -> bool,
    ) -> Result<bool, DiskError> {
        let WalOptions { dir, fsync, .. } = &self.options;
        let [part, after, ..] = self.parts.as_slice() else {
            return Ok(false);
        };
        if part.max > upto {
            return Ok(false);
        }
        // Entries after the snapshot may still be replaced.
        let forgotten = after.after.index.min(upto);
        let from = Name::segment(dir, part.id);
        // Sync each rename, so that a crash cannot leave a gap in the log or turn a reused spare back into a segment.
        if keep(&from, part) {
            sync_dir(&self.fs, dir, fsync.is_on())?;
        } else {
            let usual = part.size_bytes == self.options.segment_size_bytes;
            let recycled = usual.then(|| self.pool.reserve_for_recycled(dir)).flatten();
            let to = match &recycled {
                Some(spare) => spare.clone(),
                None => self.pool.reserve(dir).with_extension("tmp"),
            };
            let renamed = self.fs.rename(&from, &to);
            renamed.map_err(DiskError::with("rename", &from))?;
            sync_dir(&self.fs, dir, fsync.is_on())?;
            match recycled {
                Some(spare) => self.pool.put(spare),
                None => self.obsolete.push(to),
            }
        }
        self.terms.forget_before(forgotten);
        self.parts.remove(0);
        Ok(true)
    }

    pub(super) fn first_segment(&self) -> Option<&SegmentInfo> {
        self.parts.first()
    }

    /// The index after which the log last restarted, or 0 if that was in none of its segments.
    pub(super) fn restarted_after(&self) -> Index {
        let part = self.parts.iter().rfind(|part| part.has_base);
        part.map_or(Index(0), |part| part.after.index)
    }

    /// Takes the dropped segments, now under temporary names, for removal in the background.
    pub(super) fn take_obsolete(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.obsolete)
    }

    /// Removes the surplus spares from the pool and returns them.
    pub(super) fn release_spares(&self) -> Vec<PathBuf> {
        self.pool.release()
    }

    /// Deletes one spare, even the last. Returns whether that freed space.
    pub(super) fn remove_spare(&self) -> bool {
        let spare = self.pool.take();
        spare.is_some_and(|path| self.fs.remove(&path).is_ok())
    }

    /// Every entry after this one is in the log or covered by a snapshot.
    pub(super) fn begin(&self) -> EntryId {
        self.parts.first().map_or(EntryId::default(), |part| part.after)
    }

    /// Whether the log holds this entry, or held it when its head was dropped.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.terms.holds(id)
    }

    /// Term and vote, as they are on disk.
    pub(super) fn hard_state(&self) -> HardState {
        self.end.hard_state
    }

    pub(super) fn active_id(&self) -> u32 {
        self.active.id
    }

    /// The total length of the segments.
    pub(super) fn size_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.size_bytes).sum()
    }

    /// Writes the end mark. Every batch so far must be durable.
    pub(super) fn mark_end(&mut self, sync: bool) -> Result<(), DiskError> {
        let mark = EndMark {
            incarnation: self.identity.incarnation,
            next_batch: self.next_batch,
            last_index: self.end.last.index,
            hard_state: self.end.hard_state,
        };
        self.mark.write(&self.fs, &mark.encode(), sync)?;
        match self.unsynced_applied {
            Some(id) if sync => self.mark_applied(id, true),
            _ => Ok(()),
        }
    }

    /// Returns a job that syncs the marks through descriptors of its own.
    pub(super) fn mark_sync(&self) -> impl FnOnce() -> Result<(), DiskError> + Send + use<F> {
        let (fs, dir) = (self.fs.clone(), self.options.dir.clone());
        let names = [
            Some(end_mark::NAME),
            self.unsynced_applied.map(|_| applied_mark::NAME),
        ];
        move || {
            names.into_iter().flatten().try_for_each(|name| {
                let path = dir.join(name);
                let mut file = fs.open(&path).map_err(DiskError::with("open", &path))?;
                sync(&mut file, &path, true)
            })
        }
    }

    /// Writes the applied mark.
    pub(super) fn mark_applied(&mut self, id: EntryId, sync: bool) -> Result<(), DiskError> {
        self.unsynced_applied = (!sync).then_some(id);
        let record = applied_mark::encode(self.identity.incarnation, id);
        self.applied_mark.write(&self.fs, &record, sync)
    }

    /// Writes the commit mark. It is never synced, because an outdated one is still true.
    pub(super) fn mark_committed(&mut self, id: EntryId) -> Result<(), DiskError> {
        let record = applied_mark::encode(self.identity.incarnation, id);
        self.commit_mark.write(&self.fs, &record, false)
    }

    /// Reads the entries after `after` from the disk, up to `upto` or the end of the log. Holds one batch at a time.
    pub(super) fn read_entries<E: From<OpenError>>(
        &self,
        after: Index,
        upto: Index,
        mut visit: impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut next, upto) = (after.next(), upto.min(self.end.last.index));
        for part in &self.parts {
            if next > upto.min(part.max) {
                continue;
            }
            let (segment, header) = Segment::open(&self.fs, &self.options.dir, part.id)?;
            let (mut reader, mut at, mut batch) = (Reader::new(&segment), 1, header.first_batch);
            while next <= upto
                && let Some((data, sectors)) = read_batch(&mut reader, at, batch).map_err(OpenError::from)?
            {
                for record in format::read_batch(data).unwrap_or_default() {
                    // An entry that was replaced later has another term than the log has at its index now.
                    if let Record::Entry(entry) = record
                        && entry.id.index == next
                        && next <= upto
                        && self.terms.holds(entry.id)
                    {
                        visit(entry)?;
                        next = next.next();
                    }
                }
                (at, batch) = (at + sectors, batch + 1);
            }
        }
        if next <= upto {
            let found = format!("entry {next} was in the log a moment ago, but cannot be read again");
            return Err(OpenError::from(Damage::new(&self.options.dir, 0, found)).into());
        }
        Ok(())
    }

    /// Starts a new segment if the active one holds more than a short segment would, and no entry after `upto`. Returns
    /// whether it did.
    pub(super) fn retire_active(&mut self, upto: Index) -> Result<bool, DiskError> {
        let is_covered = self.parts.iter().all(|part| part.max <= upto);
        if !is_covered || segment::offset(self.active.next) <= SHORT_BYTES {
            return Ok(false);
        }
        self.begin_segment(self.options.headroom_sectors())?;
        Ok(true)
    }

    /// Writes the encoded batch.
    fn write(&mut self) -> Result<(), DiskError> {
        self.reserve(format::sectors_for(self.records.len()))?;
        self.sectors.clear();
        format::write_sectors(
            &self.records,
            self.active.id,
            self.active.next,
            self.next_batch,
            &mut self.sectors,
        );
        self.active
            .append(&mut self.sectors, self.options.fsync.is_on())?;
        self.end_batch();
        Ok(())
    }

    fn write_long(&mut self, batch: &Batch) -> Result<(), DiskError> {
        let batch = format::LongBatch::new(batch.hard_state.as_ref(), &batch.entries);
        self.reserve(batch.sectors)?;
        self.active.append_long(
            batch,
            self.next_batch,
            &mut self.sectors,
            self.options.fsync.is_on(),
        )?;
        self.end_batch();
        Ok(())
    }

    /// A batch never spans segments, so that a torn one is looked for in one file only.
    fn reserve(&mut self, sectors: u32) -> Result<(), DiskError> {
        let wanted = sectors.saturating_add(self.options.headroom_sectors());
        if self.active.has_space(wanted) {
            return Ok(());
        }
        match self.begin_segment(wanted) {
            Err(error) if error.is_retryable() && self.active.has_space(sectors) => Ok(()),
            begun => begun,
        }
    }

    /// Also frees the buffers after a large batch.
    fn end_batch(&mut self) {
        self.next_batch += 1;
        self.pool.note_free_space(self.active.free_bytes());
        if self.sectors.capacity() > KEPT_BYTES {
            self.sectors = Vec::new();
            self.records = BytesMut::new();
        }
    }

    fn encode(&mut self, batch: &Batch) {
        format::begin_batch(&mut self.records);
        // Before the entries: they may be of this term.
        if let Some(hard_state) = &batch.hard_state {
            format::put_hard_state(hard_state, &mut self.records);
        }
        for entry in &batch.entries {
            format::put_entry(entry, &mut self.records);
        }
        format::finish_batch(&mut self.records);
    }

    /// Rotates to a new segment that fits `sectors`. Recovery relies on the order: make the new segment durable, seal
    /// the old one, then write to the new one.
    fn begin_segment(&mut self, sectors: u32) -> Result<(), DiskError> {
        let WalOptions { dir, fsync, .. } = &self.options;
        // The header, the batch, the seal.
        let needed_bytes = (u64::from(sectors) + 2) * SECTOR_BYTES as u64;
        let usual_bytes = self.options.segment_size_bytes;
        let ready = (needed_bytes <= usual_bytes).then(|| self.pool.take());
        let (spare, size_bytes) = match ready.flatten() {
            Some(path) => (path, usual_bytes),
            None => self.make_spare(needed_bytes)?,
        };
        let id = self.active.id.saturating_add(1);
        let header = header(size_bytes, &self.identity, self.next_batch + 1, self.end);
        let segment = Segment::begin(&self.fs, &spare, dir, id, &header, fsync.is_on())?;
        seal(&mut self.active, id, self.next_batch, fsync.is_on())?;
        self.next_batch += 1;
        self.parts.push(SegmentInfo::new(id, &header));
        self.active = segment;
        Ok(())
    }

    /// Allocates the next segment synchronously and returns its path and length. Writes wait for this, so it is short
    /// unless the batch needs more. It lasts until a spare is ready or a snapshot frees space.
    fn make_spare(&self, needed_bytes: u64) -> Result<(PathBuf, u64), DiskError> {
        let short_bytes = SHORT_BYTES.min(self.options.segment_size_bytes);
        // Twice the headroom, or every further batch would start a segment of its own.
        let minimal_bytes = needed_bytes + segment::offset(self.options.headroom_sectors());
        let sizes = [needed_bytes.max(short_bytes), minimal_bytes]
            .map(|size| size.max(format::SEGMENT_MIN_BYTES).next_multiple_of(4096));
        allocate(&self.fs, &self.options, &self.pool, sizes)
    }
}

impl<F: Fs> Drop for Wal<F> {
    fn drop(&mut self) {
        self.pool.close();
    }
}

/// Validates a batch and returns the log's new end, so that nothing is written that replay would reject.
fn check(mut end: End, terms: &Terms, batch: &Batch) -> Result<End, String> {
    if let Some(hard_state) = batch.hard_state {
        end.accept_hard_state(hard_state)?;
    }
    let mut prev = None;
    for entry in &batch.entries {
        if prev.is_some() && entry.id.index != end.last.index.next() {
            return Err(format!("entry {} right after entry {}", entry.id, end.last));
        }
        end.accept_entry(entry.id, prev.or_else(|| terms.before(entry.id.index)))?;
        prev = Some(entry.id);
    }
    Ok(end)
}
