//! Finds the files of an open log that were deleted or truncated, and replaces such a log.

use std::path::{Path, PathBuf};

use super::replay::{End, SegmentInfo};
use super::segment::{Name, Segment, offset};
use super::{SHORT_BYTES, Wal, allocate, header};
use crate::raft::{Batch, Entry, EntryId};
use crate::storage::datadir::{remove_files, sync_dir};
use crate::storage::error::{DiskError, PersistError};
use crate::storage::fs::{File, Fs, is_absent};

impl<F: Fs> Wal<F> {
    /// The path of the segment that is being written, if that is gone or has been truncated.
    pub(in crate::storage) fn lost_active_segment(&self) -> Option<&Path> {
        let Segment {
            file, path, sectors, ..
        } = &self.active;
        let is_truncated = file.size_bytes().is_ok_and(|bytes| bytes < offset(*sectors));
        (is_truncated || !self.fs.exists(path)).then_some(path)
    }

    /// Returns a segment that is missing or has another length, or the active one if another file has its name.
    pub(in crate::storage) fn lost_segment(&self) -> Option<PathBuf> {
        let path = |id| Name::segment(&self.options.dir, id);
        let is_lost =
            |part: &&SegmentInfo| match self.fs.open(&path(part.id)).and_then(|file| file.size_bytes()) {
                Ok(size_bytes) => size_bytes != part.size_bytes,
                Err(error) => is_absent(&error),
            };
        let lost = self.parts.iter().find(is_lost).map(|part| path(part.id));
        lost.or_else(|| Some(path(self.active.id)).filter(|path| !self.active.file.is_at(path)))
    }

    pub(in crate::storage) fn lost_mark(&self) -> Option<PathBuf> {
        let marks = [&self.mark, &self.applied_mark, &self.commit_mark];
        marks.into_iter().find_map(|mark| mark.lost_file())
    }

    /// Forgets the spares that are gone, and lets the marks create their files again.
    pub(in crate::storage) fn forget_lost_files(&mut self) {
        self.pool.retain(|spare| self.fs.exists(spare));
        for mark in [&mut self.mark, &mut self.applied_mark, &mut self.commit_mark] {
            mark.close();
        }
    }

    /// Replaces all segments with one that starts after `base`, which a durable snapshot covers, and holds `tail`. It
    /// keeps the term and the vote. After an error, only another call may write to the log.
    pub(in crate::storage) fn rewrite(&mut self, base: EntryId, tail: &Batch) -> Result<(), PersistError> {
        let bytes = tail.entries.iter().map(Entry::size_bytes).sum::<usize>() as u64;
        // The sectors' trailers take less than an eighth.
        let size_bytes = (bytes + bytes / 8 + SHORT_BYTES).next_multiple_of(4096);
        let (spare, _) = allocate(&self.fs, &self.options, &self.pool, [size_bytes; 2])?;
        // A crash must not leave a spare that has sectors of a current segment.
        let temporary = spare.with_extension("tmp");
        self.fs
            .rename(&spare, &temporary)
            .map_err(DiskError::with("rename", &spare))?;
        let written = self.rewrite_in(&temporary, size_bytes, base, tail);
        if written.is_err() {
            let _ = self.fs.remove(&temporary);
        }
        written
    }

    fn rewrite_in(
        &mut self,
        file: &Path,
        size_bytes: u64,
        base: EntryId,
        tail: &Batch,
    ) -> Result<(), PersistError> {
        let (dir, fsync) = (self.options.dir.clone(), self.options.fsync.is_on());
        // Only the first segment of a new log has the number 1.
        let id = self.active.id.max(2);
        let end = End {
            last: base,
            ..self.end
        };
        let header = header(size_bytes, &self.identity, self.next_batch, end);
        self.active = Segment::format(&self.fs, file, id, &header, fsync)?;
        self.parts = vec![SegmentInfo::new(id, &header)];
        self.restart_after(base)?;
        self.append(tail)?;
        // The rename replaces the last segment, so no crash leaves a log that is valid but incomplete.
        let is_other = |name: &str| matches!(Name::parse(name), Some(Name::Segment(other)) if other != id);
        remove_files(&self.fs, &dir, is_other)?;
        sync_dir(&self.fs, &dir, fsync)?;
        let published = self.active.publish(&self.fs, &dir, fsync);
        // A name that may not be durable must still count as lost.
        Ok(published.inspect_err(|_| drop(self.fs.remove(&self.active.path)))?)
    }
}
