//! Replays the log at startup, distinguishing torn writes from corruption.
//!
//! Only one batch is in flight, at the end of the log. A crash can therefore leave only a subset of that batch's
//! sectors, among unwritten or stale ones. That batch was never acknowledged and is dropped. Anything else is
//! corruption, and truncating there could lose acknowledged entries ("Protocol-Aware Recovery", FAST '18). `recovery`
//! decides whether the node then starts without its log.
//!
//! A log that ends before its end mark is corrupt too, even if what remains looks like the result of a crash.
//!
//! If a snapshot has replaced the start of the log, the first segment's header gives the state at that point.

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};

use super::end_mark::EndMark;
use super::format::{self, Header, Record, SECTOR_BYTES, Sector};
use super::segment::{self, Segment};
use super::terms::Terms;
use crate::raft::{Entry, EntryId, HardState, Index};
use crate::storage::datadir;
use crate::storage::datadir::identity::Identity;
use crate::storage::error::{Damage, DiskError, OpenError};
use crate::storage::fs::{File, Fs};

/// How much is read at once.
const WINDOW_SECTORS: u32 = 2048;

/// The unfinished last batch that a crash left and recovery dropped. It was never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// The segment's file.
    pub path: PathBuf,
    /// Where the batch began, in bytes.
    pub offset: u64,
    /// How many bytes of it were there.
    pub found_bytes: u64,
}

impl fmt::Display for Torn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, byte {}: a crash interrupted the last write here, and {} bytes of it were found; it was \
             never acknowledged and has been dropped",
            self.path.display(),
            self.offset,
            self.found_bytes
        )
    }
}

/// A segment's metadata.
#[derive(Clone, Debug)]
pub(crate) struct SegmentInfo {
    /// Its number.
    pub(crate) id: u32,
    /// The length of its file.
    pub(crate) size_bytes: u64,
    /// The log's last entry when the segment was started. Its entries follow that one or replace earlier ones.
    pub(crate) after: EntryId,
    /// No entry in it that may be needed has a larger index.
    pub(crate) max: Index,
    /// Whether the log restarts in it. `after` is then the entry that it restarts after.
    pub(crate) has_base: bool,
}

impl SegmentInfo {
    pub(crate) fn new(id: u32, header: &Header) -> SegmentInfo {
        SegmentInfo {
            id,
            size_bytes: header.size_bytes,
            after: header.last,
            max: Index(0),
            has_base: false,
        }
    }
}

/// Records that the log restarts after `base` in the last segment, which makes the earlier ones obsolete.
pub(crate) fn rebase_segments(parts: &mut [SegmentInfo], base: EntryId) {
    if let Some((current, before)) = parts.split_last_mut() {
        before.iter_mut().for_each(|part| part.max = Index(0));
        (current.after, current.max, current.has_base) = (base, base.index, true);
    }
}

/// The newest snapshot that can be read, and what is wrong with newer ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Covered<'a> {
    pub(crate) snapshot: Option<EntryId>,
    pub(crate) snapshot_errors: &'a [Damage],
    /// Entries up to here are checked but not kept, because the caller reads them again.
    pub(crate) skipped: Option<EntryId>,
}

impl Covered<'_> {
    fn index(&self) -> Index {
        self.snapshot.unwrap_or_default().index
    }

    fn kept_after(&self) -> Index {
        self.skipped.map_or(self.index(), |skipped| skipped.index)
    }
}

/// The state of the log after replaying some of its batches.
///
/// Invariants: `entries` are consecutive and follow the snapshot. Their terms never decrease or exceed `hard_state`'s.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) hard_state: HardState,
    /// The entries after `covered`.
    pub(crate) entries: Vec<Entry>,
    /// The terms of all entries that the log holds.
    pub(crate) terms: Terms,
    /// The number of the batch that comes next; the first is 1.
    pub(crate) next_batch: u64,
    /// The segments read so far.
    pub(crate) parts: Vec<SegmentInfo>,
    /// The log holds all entries after this index, up to its end.
    begin: Index,
    /// Entries up to here are not kept: the snapshot covers them, or they are skipped.
    covered: Index,
}

/// What is known of the log's end; enough to check what is appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) hard_state: HardState,
    pub(crate) last: EntryId,
}

impl End {
    /// Validates and records a new term and vote (Raft figure 2, 5.2).
    pub(crate) fn accept_hard_state(&mut self, new: HardState) -> Result<(), String> {
        let old = self.hard_state;
        if new.term < old.term {
            return Err(format!("term {} after term {}", new.term, old.term));
        }
        if new.term == old.term && old.vote.is_some() && new.vote != old.vote {
            return Err(format!("a second vote in term {}", new.term));
        }
        self.hard_state = new;
        Ok(())
    }

    /// Validates and records that the log is empty and restarts after `base`.
    pub(crate) fn accept_base(&mut self, base: EntryId) -> Result<(), String> {
        if base.index == Index(0) || base.term > self.hard_state.term {
            return Err(format!(
                "a log after entry {base} in term {}",
                self.hard_state.term
            ));
        }
        self.last = base;
        Ok(())
    }

    /// Validates and records an entry, which replaces any at or after its index. `prev` is its predecessor, if known.
    pub(crate) fn accept_entry(&mut self, id: EntryId, prev: Option<EntryId>) -> Result<(), String> {
        if id.index == Index(0) || id.index > self.last.index.next() {
            return Err(format!("entry {id} after entry {}", self.last));
        }
        if prev.is_some_and(|prev| id.term < prev.term) {
            return Err(format!("entry {id} of an earlier term than the one before it"));
        }
        // Terms, votes and entries share one log, so an entry's term is durable before the entry.
        if id.term > self.hard_state.term {
            return Err(format!("entry {id} while the term is {}", self.hard_state.term));
        }
        self.last = id;
        Ok(())
    }
}

impl Replay {
    /// Starts at the first segment. The header of an uncompacted log is checked against the defaults, just as later
    /// headers are checked against their predecessors.
    fn new(first_id: u32, first: &Header, covered: Index) -> Replay {
        let mut replay = Replay {
            hard_state: HardState::default(),
            entries: Vec::new(),
            terms: Terms::default(),
            next_batch: 1,
            parts: Vec::new(),
            begin: Index(0),
            covered,
        };
        if first_id != 1 {
            replay.hard_state = first.hard_state;
            replay.terms = Terms::after(first.last);
            replay.next_batch = first.first_batch;
            replay.begin = first.last.index;
        }
        replay
    }

    pub(crate) fn end(&self) -> End {
        End {
            hard_state: self.hard_state,
            last: self.terms.last(),
        }
    }

    fn put(&mut self, entry: Entry) {
        let index = entry.id.index;
        self.begin = self.begin.min(index.prev());
        self.terms.put(entry.id);
        if let Some(part) = self.parts.last_mut() {
            part.max = part.max.max(index);
        }
        let first = self.entries.first().map_or(index, |first| first.id.index);
        let kept = index.0.saturating_sub(first.0);
        self.entries.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        if index > self.covered {
            self.entries.push(entry);
        }
    }

    fn restart_after(&mut self, base: EntryId) {
        self.begin = base.index;
        self.terms = Terms::after(base);
        self.entries.clear();
        rebase_segments(&mut self.parts, base);
    }

    /// Applies the records of a batch. Returns the next segment's number if they seal this one.
    fn apply(&mut self, records: Vec<Record>) -> Result<Option<u32>, String> {
        let mut sealed = None;
        for record in records {
            let mut end = self.end();
            if sealed.is_some() {
                return Err("a record after the end of the segment".into());
            }
            match record {
                Record::HardState(hard_state) => {
                    end.accept_hard_state(hard_state)?;
                    self.hard_state = hard_state;
                }
                Record::Entry(entry) => {
                    end.accept_entry(entry.id, self.terms.before(entry.id.index))?;
                    self.put(entry);
                }
                Record::Base(base) => {
                    end.accept_base(base)?;
                    self.restart_after(base);
                }
                Record::Seal(next) => sealed = Some(next),
            }
        }
        self.next_batch = self.next_batch.saturating_add(1);
        Ok(sealed)
    }
}

/// A log that was read to its end.
pub(crate) struct Recovery<F: File> {
    /// The last segment, ready for the next batch.
    pub(crate) active: Segment<F>,
    pub(crate) replay: Replay,
    pub(crate) torn: Option<Torn>,
}

/// How a segment ends.
enum Tail {
    /// Sealed: the log continues in the next segment.
    Sealed,
    /// Not sealed. A torn batch, if there is one, occupies the sectors up to `until`.
    Open { torn: Option<Torn>, until: u32 },
}

/// Reads the segments of these numbers, in their order, and makes the last one ready to be written.
pub(crate) fn recover<F: Fs>(
    fs: &F,
    dir: &Path,
    ids: &[u32],
    identity: &Identity,
    covered: Covered<'_>,
    fsync: bool,
) -> Result<Recovery<F::File>, OpenError> {
    check_numbers(dir, ids, covered)?;
    // A killed process may have left directory entries unsynced.
    datadir::sync_dir(fs, dir, fsync)?;
    let mut begun: Option<Replay> = None;
    let mut previous: Option<(Segment<F::File>, Tail)> = None;
    for (left, &id) in (0..ids.len()).rev().zip(ids) {
        let (mut segment, header) = Segment::open(fs, dir, id)?;
        let replay = begun.get_or_insert_with(|| Replay::new(id, &header, covered.kept_after()));
        if left < 2 || identity.fsync_was_off {
            // The last batch is in one of these segments. Read it from the disk itself: a killed process or a failed
            // sync may have left it only in the page cache.
            datadir::sync(&mut segment.file, &segment.path, fsync)?;
            let dropped = segment.file.drop_cache();
            dropped.map_err(DiskError::with("read again", &segment.path))?;
        }
        if let Some((before, tail @ Tail::Open { .. })) = previous {
            check_header(&segment, &header, identity, replay, 1)?;
            check_interrupted(&before, &tail, &mut segment, left, replay.next_batch)?;
            check_covered(dir, replay, covered)?;
            check_end(fs, dir, identity, &before, replay)?;
            replay.parts.push(SegmentInfo::new(id, &header));
            return finish_interrupted(before, segment, begun, fsync);
        }
        check_header(&segment, &header, identity, replay, 0)?;
        replay.parts.push(SegmentInfo::new(id, &header));
        let tail = read_segment(&mut segment, replay)?;
        previous = Some((segment, tail));
    }
    match (previous, begun) {
        (Some((mut active, Tail::Open { torn, until })), Some(replay)) => {
            check_covered(dir, &replay, covered)?;
            check_end(fs, dir, identity, &active, &replay)?;
            if torn.is_some() {
                erase_tail(&mut active, until, fsync)?;
            }
            Ok(Recovery { active, replay, torn })
        }
        (Some((last, Tail::Sealed)), _) => {
            let found = format!(
                "segment {} ends here and the log continues in the next one, {}, which is missing",
                last.id,
                segment::Name::segment(dir, last.id.saturating_add(1)).display()
            );
            Err(Damage::new(&last.path, segment::offset(last.next), found).into())
        }
        _ => Err(no_segment(dir).into()),
    }
}

/// The log, which ends in `last`, must reach its end mark. Checked before anything is repaired.
fn check_end<F: Fs>(
    fs: &F,
    dir: &Path,
    identity: &Identity,
    last: &Segment<F::File>,
    replay: &Replay,
) -> Result<(), OpenError> {
    if let Some(mark) = EndMark::read(fs, dir, identity.incarnation)? {
        mark.check(last, replay.next_batch, replay.end().last.index)?;
    }
    Ok(())
}

fn no_segment(dir: &Path) -> Damage {
    Damage::new(dir, 0, "no log segments found")
}

/// Segments are dropped from the first on, and only where a snapshot covers what is in them.
fn check_numbers(dir: &Path, ids: &[u32], covered: Covered<'_>) -> Result<(), Damage> {
    let missing = |id, detail: &str| {
        let found = format!("this segment is missing, {detail}");
        Damage::new(&segment::Name::segment(dir, id), 0, found)
    };
    let Some(&lowest) = ids.first() else {
        return Err(missing(1, "and no other segment exists"));
    };
    if lowest != 1 && covered.snapshot.is_none() {
        let gap = missing(1, &format!("but segment {lowest} exists"));
        return Err(not_covered(covered, gap));
    }
    for (expected, &id) in (lowest..).zip(ids) {
        if id != expected {
            return Err(missing(expected, &format!("but segment {id} exists")));
        }
    }
    Ok(())
}

/// The log must contain every entry that the snapshot does not cover.
fn check_covered(dir: &Path, replay: &Replay, covered: Covered<'_>) -> Result<(), Damage> {
    if replay.begin <= covered.index() {
        return Ok(());
    }
    let newest = match covered.snapshot {
        Some(last) => format!("the newest snapshot ends with entry {last}"),
        None => "there is no snapshot".into(),
    };
    let found = format!(
        "the log begins after index {}, and {newest}: the entries in between are missing",
        replay.begin
    );
    let first = replay.parts.first().map_or(0, |part| part.id);
    let gap = Damage::new(&segment::Name::segment(dir, first), 0, found);
    Err(not_covered(covered, gap))
}

/// Attributes a gap in the log to the corrupt snapshot that would have covered it, if there is one.
fn not_covered(covered: Covered<'_>, gap: Damage) -> Damage {
    match covered.snapshot_errors.first() {
        Some(newest) => {
            let found = format!(
                "{}; no other snapshot can replace this one ({}: {})",
                newest.found,
                gap.path.display(),
                gap.found
            );
            Damage::new(&newest.path, newest.offset, found)
        }
        None => gap,
    }
}

/// Checks that the header continues the previous segments. `seals` is 1 if the previous segment's seal is not written
/// yet.
fn check_header<F: File>(
    segment: &Segment<F>,
    header: &Header,
    identity: &Identity,
    replay: &Replay,
    seals: u64,
) -> Result<(), Damage> {
    let damage = |found: String| Err(Damage::new(&segment.path, 0, found));
    if (header.node_id, header.incarnation) != (identity.node_id, identity.incarnation) {
        return damage(format!(
            "the segment belongs to another data directory (node {}, incarnation {:016x}); expected node {}, \
             incarnation {:016x}",
            header.node_id, header.incarnation, identity.node_id, identity.incarnation
        ));
    }
    let expected = replay.next_batch.saturating_add(seals);
    if header.first_batch != expected {
        return damage(format!(
            "the segment begins with batch {}, but batch {expected} should follow the previous segment",
            header.first_batch
        ));
    }
    let end = replay.end();
    if header.hard_state != end.hard_state || header.last != end.last {
        return damage(format!(
            "the segment starts after entry {} in term {}, but the previous segment ends with entry {} in term {}",
            header.last, header.hard_state.term, end.last, end.hard_state.term
        ));
    }
    Ok(())
}

/// An unsealed segment with a successor means a crash during rotation. The successor must then be empty and last.
fn check_interrupted<F: File>(
    before: &Segment<F>,
    tail: &Tail,
    segment: &mut Segment<F>,
    left: usize,
    batch: u64,
) -> Result<(), OpenError> {
    let at = segment::offset(before.next);
    let incomplete = matches!(tail, Tail::Open { torn: Some(_), .. });
    if left > 0 || incomplete {
        let found = format!("batch {batch} is missing here, but later segments exist");
        return Err(Damage::new(&before.path, at, found).into());
    }
    let mut reader = Reader::new(segment);
    match read_tail(&mut reader, 1, batch.saturating_add(1))? {
        Tail::Open { torn: None, .. } => Ok(()),
        _ => {
            let found = "the end of this segment is missing, but the next segment contains data";
            Err(Damage::new(&before.path, at, found).into())
        }
    }
}

/// Completes an interrupted rotation.
fn finish_interrupted<F: File>(
    mut before: Segment<F>,
    active: Segment<F>,
    replay: Option<Replay>,
    fsync: bool,
) -> Result<Recovery<F>, OpenError> {
    let mut replay = replay.ok_or_else(|| no_segment(&active.path))?;
    seal(&mut before, active.id, replay.next_batch, fsync)?;
    replay.next_batch = replay.next_batch.saturating_add(1);
    Ok(Recovery {
        active,
        replay,
        torn: None,
    })
}

/// Marks the end of a segment. A seal is one sector, so the write is atomic.
pub(crate) fn seal<F: File>(
    segment: &mut Segment<F>,
    next_segment: u32,
    batch: u64,
    fsync: bool,
) -> Result<(), DiskError> {
    let (mut records, mut sectors) = (BytesMut::new(), Vec::new());
    format::begin_batch(&mut records);
    format::put_seal(next_segment, &mut records);
    format::finish_batch(&mut records);
    format::write_sectors(&records, segment.id, segment.next, batch, &mut sectors);
    segment.append(&mut sectors, fsync)
}

/// Durably erases a torn batch. The next batch gets the same number, so their sectors could otherwise be confused.
pub(crate) fn erase_tail<F: File>(
    segment: &mut Segment<F>,
    until: u32,
    fsync: bool,
) -> Result<(), DiskError> {
    let zeroes = vec![0; WINDOW_SECTORS as usize * SECTOR_BYTES];
    let mut at = segment.next;
    while at < until {
        let count = (until - at).min(WINDOW_SECTORS);
        let bytes = zeroes.get(..count as usize * SECTOR_BYTES).unwrap_or_default();
        let written = segment.file.write_at(bytes, segment::offset(at));
        written.map_err(DiskError::with("write", &segment.path))?;
        at += count;
    }
    datadir::sync(&mut segment.file, &segment.path, fsync)
}

/// Replays a segment's batches and sets where the next one goes.
fn read_segment<F: File>(segment: &mut Segment<F>, replay: &mut Replay) -> Result<Tail, OpenError> {
    let mut at = 1;
    let mut reader = Reader::new(segment);
    let tail = loop {
        let Some((data, sectors)) = read_batch(&mut reader, at, replay.next_batch)? else {
            break read_tail(&mut reader, at, replay.next_batch)?;
        };
        let (batch, offset) = (replay.next_batch, segment::offset(at));
        let invalid = |found: String| {
            let found = format!("batch {batch} is complete but invalid: {found}");
            OpenError::Senseless(Damage::new(&reader.segment.path, offset, found))
        };
        let records = format::read_batch(data).map_err(|e| invalid(e.reason))?;
        let sealed = replay.apply(records).map_err(invalid)?;
        at += sectors;
        match sealed {
            Some(next) if next == reader.segment.id.saturating_add(1) => break Tail::Sealed,
            Some(next) => return Err(invalid(format!("it points to segment {next}"))),
            None => {}
        }
    };
    segment.next = at;
    Ok(tail)
}

/// Returns the data and sector count of the given batch, or `None` if it is incomplete.
pub(crate) fn read_batch<F: File>(
    reader: &mut Reader<'_, F>,
    at: u32,
    number: u64,
) -> Result<Option<(Bytes, u32)>, DiskError> {
    let mut bytes = BytesMut::new();
    let mut sector = at;
    let mut expected = None;
    let most = reader.segment.sectors.saturating_sub(at);
    while sector < reader.segment.sectors {
        let Sector::Current {
            batch,
            remaining,
            data,
        } = reader.sector(sector)?
        else {
            return Ok(None);
        };
        if batch != number || expected.is_some_and(|expected| remaining != expected) {
            return Ok(None);
        }
        if expected.is_none() {
            // Entries keep this buffer alive, so size it exactly, up to the size of the segment.
            bytes.reserve(remaining.saturating_add(1).min(most) as usize * data.len());
        }
        bytes.extend_from_slice(data);
        sector += 1;
        if remaining == 0 {
            return Ok(Some((bytes.freeze(), sector - at)));
        }
        expected = Some(remaining - 1);
    }
    Ok(None)
}

/// Scans the sectors after the end of the log. Each must be unwritten, stale, or part of the batch that was in flight,
/// whose sectors must agree on where it ends.
fn read_tail<F: File>(reader: &mut Reader<'_, F>, at: u32, number: u64) -> Result<Tail, OpenError> {
    let mut last = None;
    let mut count = 0;
    for sector in at..reader.segment.sectors {
        let found = match reader.sector(sector)? {
            Sector::Unwritten | Sector::Earlier => continue,
            Sector::Current { batch, remaining, .. }
                if batch == number && last.is_none_or(|last| last == sector.saturating_add(remaining)) =>
            {
                last = Some(sector.saturating_add(remaining));
                count += 1;
                continue;
            }
            Sector::Current { batch, .. } if batch > number => format!(
                "found part of batch {batch}, but the earlier batch {number} is incomplete at byte {}",
                segment::offset(at)
            ),
            Sector::Current { batch, .. } => {
                format!("found part of batch {batch}; expected batch {number} or unused space")
            }
            Sector::Later(id) => format!("found part of segment {id}"),
            Sector::Unreadable => format!(
                "this sector is in use but has an invalid checksum; it may belong to batch {number} or a later one"
            ),
        };
        let path = &reader.segment.path;
        return Err(Damage::new(path, segment::offset(sector), found).into());
    }
    let torn = last.map(|_| Torn {
        path: reader.segment.path.clone(),
        offset: segment::offset(at),
        found_bytes: segment::offset(count),
    });
    let until = last
        .map_or(at, |last| last.saturating_add(1))
        .min(reader.segment.sectors);
    Ok(Tail::Open { torn, until })
}

/// Reads a segment's sectors, many at a time.
pub(crate) struct Reader<'a, F: File> {
    segment: &'a Segment<F>,
    window: Vec<u8>,
    /// The first sector in the window.
    start: u32,
}

impl<'a, F: File> Reader<'a, F> {
    pub(crate) fn new(segment: &'a Segment<F>) -> Reader<'a, F> {
        Reader {
            segment,
            window: Vec::new(),
            start: 0,
        }
    }

    /// Classifies a sector, which must be within the file.
    pub(crate) fn sector(&mut self, number: u32) -> Result<Sector<'_>, DiskError> {
        let in_window = |start: u32, window: &[u8]| {
            let at = number.checked_sub(start)? as usize * SECTOR_BYTES;
            window.get(at..at + SECTOR_BYTES).map(|_| at)
        };
        let at = match in_window(self.start, &self.window) {
            Some(at) => at,
            None => {
                let count = self.segment.sectors.saturating_sub(number).min(WINDOW_SECTORS);
                self.window.resize(count as usize * SECTOR_BYTES, 0);
                self.segment.read(&mut self.window, number)?;
                self.start = number;
                0
            }
        };
        let bytes = self.window.get(at..).and_then(<[u8]>::first_chunk);
        Ok(match bytes {
            Some(bytes) => format::read_sector(bytes, self.segment.id, number),
            None => Sector::Unreadable,
        })
    }
}
