//! Makes the copy of a running single node's directory fit together, so that recovery accepts it.
//!
//! Each file was copied at another moment, and a segment from its start to its end. So the end mark can be ahead of the
//! log, a segment can lack batches or its successor, a file can be in `history/` instead of its place, and a spare can
//! hold a later segment. The copy keeps its newest snapshot, and the batches that follow it without a gap.
//!
//! Only the origin mark shows that a directory is such a copy. In the original, the same gaps are corruption. They also
//! are for a member of a cluster, whose peers rely on what it acknowledged. No copy explains an invalid checksum.
//!
//! The segments that it does not keep move to `damaged/`, with a warning.

use std::path::{Path, PathBuf};

use super::{DataDir, frozen_options, quarantine, salvage, segment_ids};
use crate::raft::{EntryId, Index};
use crate::storage::datadir::identity::{self, Identity, LogState};
use crate::storage::datadir::{HISTORY_DIR_NAME, create_dir, list, origin, sync_dir};
use crate::storage::error::{DiskError, OpenError};
use crate::storage::fs::{Fs, RealFs, parent_of};
use crate::storage::snapshot;
use crate::storage::wal::end_mark::{self, EndMark};
use crate::storage::wal::format::{self, Header, Record, Sector};
use crate::storage::wal::replay::{Reader, erase_tail, read_batch};
use crate::storage::wal::segment::{Name, Segment};

type Opened<F> = (Segment<<F as Fs>::File>, Header);

/// What was copied of a segment.
struct Copied<F: Fs> {
    /// Its `next` is the sector of the seal, or of the first batch that is incomplete.
    segment: Segment<F::File>,
    /// The last entry before that sector.
    last: Index,
    is_sealed: bool,
}

struct Copy<'a, F: Fs> {
    data_dir: DataDir<'a, F>,
    identity: &'a Identity,
    history_dir: PathBuf,
}

/// Does nothing to any other directory, or to a copy from which no state can be rebuilt.
pub(crate) fn mend_copy(dir: &Path) -> Result<(), OpenError> {
    if !origin::is_copy(&RealFs, dir) {
        return Ok(());
    }
    let Some((identity, _)) = identity::read(&RealFs, dir)? else {
        return Ok(());
    };
    let options = frozen_options(dir, &identity);
    let copy = Copy {
        data_dir: DataDir::lock(RealFs, &options)?,
        identity: &identity,
        history_dir: dir.join(HISTORY_DIR_NAME),
    };
    if identity.log == LogState::Whole && copy.is_of_single_node()? {
        copy.mend()?;
    }
    Ok(())
}

impl<F: Fs> Copy<'_, F> {
    fn is_of_single_node(&self) -> Result<bool, DiskError> {
        let DataDir { fs, wal_options, .. } = &self.data_dir;
        let read = |log, snapshots| salvage::read(fs, log, snapshots, self.identity);
        let snapshots_dir = self.data_dir.snapshots_dir();
        let membership = match read(&wal_options.dir, &snapshots_dir)?.membership {
            None => read(&self.history_dir, &self.history_dir)?.membership,
            found => found,
        };
        Ok(membership.is_some_and(|membership| membership.has_only(self.identity.node_id)))
    }

    fn mend(&self) -> Result<(), OpenError> {
        let DataDir {
            fs,
            wal_options,
            options,
            ..
        } = &self.data_dir;
        let snapshot = self.newest_snapshot()?;
        let base = snapshot.as_ref().map_or(Index(0), |(last, _)| last.index);
        let mut log = match self.connected_segments(base) {
            // Recovery reports it.
            Err(OpenError::Damage(_)) => return Ok(()),
            log => log?,
        };
        let is_corrupt = log.last().map(has_invalid_sector).transpose()?;
        if is_corrupt.unwrap_or(snapshot.is_none()) {
            return Ok(());
        }
        let end = log.last().map_or(base, |copied| copied.last.max(base));
        let mark = EndMark::read(fs, &wal_options.dir, self.identity.incarnation)?;
        self.set_aside_others(&log)?;
        if let Some((last, dir)) = snapshot {
            self.rename(
                &snapshot::path(&dir, last),
                &snapshot::path(&self.data_dir.snapshots_dir(), last),
            )?;
        }
        for Copied { segment, .. } in &log {
            self.rename(&segment.path, &Name::segment(&wal_options.dir, segment.id))?;
        }
        quarantine::remove_spares(fs, &options.dir)?;
        match log.last_mut() {
            Some(copied) => self.erase_rest(copied)?,
            None => self.data_dir.begin_log(self.identity)?,
        }
        let mark_path = wal_options.dir.join(end_mark::NAME);
        if fs.exists(&mark_path) {
            fs.remove(&mark_path)
                .map_err(DiskError::with("remove", &mark_path))?;
        }
        sync_dir(fs, &wal_options.dir, true)?;
        origin::remove(fs, &options.dir)?;
        let reached = mark.map(|mark| mark.last_index).filter(|reached| *reached > end);
        tracing::warn!(
            "{} is a copy that was made before its node stopped. It has the writes up to revision {end}, and {}",
            options.dir.display(),
            reached.map_or("may lack later ones".into(), |reached| format!(
                "lacks later ones, at least up to revision {reached}"
            )),
        );
        Ok(())
    }

    /// The last entry and the directory of the newest valid snapshot.
    fn newest_snapshot(&self) -> Result<Option<(EntryId, PathBuf)>, OpenError> {
        let (fs, mut newest) = (&self.data_dir.fs, None::<(EntryId, PathBuf)>);
        for dir in [self.data_dir.snapshots_dir(), self.history_dir.clone()] {
            let floor = newest.as_ref().map_or(Index(0), |(last, _)| last.index);
            let mut names = list(fs, &dir)?;
            names.retain(|name| snapshot::parse(name).is_some_and(|last| last.index > floor));
            if let Some(reader) = snapshot::find(fs, &dir, &names)?.newest {
                newest = Some((reader.header().last, dir));
            }
        }
        Ok(newest)
    }

    /// The segments that lead from `base` as far as possible, and those in the log that lead to them.
    fn connected_segments(&self, base: Index) -> Result<Vec<Copied<F>>, OpenError> {
        let fs = &self.data_dir.fs;
        let live = segment_ids(&list(fs, &self.data_dir.wal_options.dir)?);
        let mut ids = [live.clone(), segment_ids(&list(fs, &self.history_dir)?)].concat();
        ids.sort_unstable();
        let mut log = Vec::new();
        for id in ids.into_iter().rev().filter(|id| base > Index(0) || *id == 1) {
            if let Some(opened) = self.open(id)?.filter(|(_, header)| header.last.index <= base) {
                log.push(read(opened)?);
                break;
            }
        }
        while let Some(last) = log.last().filter(|last| last.is_sealed)
            && let Some(opened) = self.open(last.segment.id.saturating_add(1))?
        {
            log.push(read(opened)?);
        }
        while let Some(id) = log.first().map(|first| first.segment.id.saturating_sub(1))
            && live.contains(&id)
            && let Some(earlier) = self.open(id)?.map(read).transpose()?
            && earlier.is_sealed
        {
            log.insert(0, earlier);
        }
        Ok(log)
    }

    /// Prefers the history, which gets a segment only once it is complete. One that was recycled has another header.
    fn open(&self, id: u32) -> Result<Option<Opened<F>>, OpenError> {
        for dir in [&self.history_dir, &self.data_dir.wal_options.dir] {
            match Segment::open(&self.data_dir.fs, dir, id) {
                Ok(opened) if opened.1.incarnation == self.identity.incarnation => return Ok(Some(opened)),
                Ok(_) => {}
                Err(OpenError::Damage(_)) if self.is_recycled(dir, id)? => {}
                Err(OpenError::Disk(error)) if error.is_missing() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Whether the file begins with a blank sector, or with an intact one of another segment.
    fn is_recycled(&self, dir: &Path, id: u32) -> Result<bool, OpenError> {
        let (segment, size_bytes) = Segment::open_unchecked(&self.data_dir.fs, dir, id)?;
        let mut first = [0; format::SECTOR_BYTES];
        if size_bytes < first.len() as u64 {
            return Ok(false);
        }
        segment.read(&mut first, 0)?;
        let first = format::read_sector(&first, id, 0);
        Ok(matches!(
            first,
            Sector::Unwritten | Sector::Earlier | Sector::Later(_)
        ))
    }

    /// Erases what follows the complete batches. If that has later ones, the quarantine gets the whole segment first.
    fn erase_rest(&self, Copied { segment, .. }: &mut Copied<F>) -> Result<(), DiskError> {
        let (mut reader, aside) = (Reader::new(segment), quarantine::dir(&self.data_dir));
        // The first may be the seal, or the start of a batch that the node was writing.
        for sector in segment.next.saturating_add(1)..segment.sectors {
            if matches!(reader.sector(sector)?, Sector::Current { .. }) {
                create_dir(&self.data_dir.fs, &aside)?;
                let copied = std::fs::copy(&segment.path, Name::segment(&aside, segment.id));
                copied.map_err(DiskError::with("copy", &segment.path))?;
                break;
            }
        }
        erase_tail(segment, segment.sectors, true)
    }

    /// Quarantines the segments that are not part of `log`, except for the history before it.
    fn set_aside_others(&self, log: &[Copied<F>]) -> Result<(), DiskError> {
        let (fs, aside) = (&self.data_dir.fs, quarantine::dir(&self.data_dir));
        let first = log.first().map_or(0, |copied| copied.segment.id);
        for (dir, from) in [(&self.data_dir.wal_options.dir, 0), (&self.history_dir, first)] {
            for id in segment_ids(&list(fs, dir)?) {
                if id >= from && log.iter().all(|copied| copied.segment.id != id) {
                    self.rename(&Name::segment(dir, id), &Name::segment(&aside, id))?;
                }
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        let fs = &self.data_dir.fs;
        if from != to {
            create_dir(fs, parent_of(to))?;
            fs.rename(from, to).map_err(DiskError::with("rename", from))?;
            sync_dir(fs, parent_of(to), true)?;
            sync_dir(fs, parent_of(from), true)?;
        }
        Ok(())
    }
}

fn read<F: Fs>((mut segment, header): Opened<F>) -> Result<Copied<F>, DiskError> {
    let (mut at, mut batch, mut last, mut is_sealed) = (1, header.first_batch, header.last.index, false);
    let mut reader = Reader::new(&segment);
    while !is_sealed && let Some((data, sectors)) = read_batch(&mut reader, at, batch)? {
        // Recovery reports a batch that does not parse.
        for record in format::read_batch(data).unwrap_or_default() {
            match record {
                Record::Entry(entry) => last = entry.id.index,
                Record::Base(base) => last = base.index,
                Record::Seal(_) => is_sealed = true,
                Record::HardState(_) => {}
            }
        }
        if !is_sealed {
            (at, batch) = (at + sectors, batch + 1);
        }
    }
    segment.next = at;
    Ok(Copied {
        segment,
        last,
        is_sealed,
    })
}

/// Whether the part of an unsealed segment that would be erased has a sector with an invalid checksum.
fn has_invalid_sector<F: Fs>(copied: &Copied<F>) -> Result<bool, DiskError> {
    let mut reader = Reader::new(&copied.segment);
    for sector in copied.segment.next..copied.segment.sectors {
        if reader.sector(sector)? == Sector::Unreadable {
            return Ok(!copied.is_sealed);
        }
    }
    Ok(false)
}
