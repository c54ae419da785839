//! One file of the log. Its length is fixed, so an append only overwrites bytes: it allocates no blocks and syncs no
//! metadata.

use std::io;
use std::path::{Path, PathBuf};

use super::format::{Header, HeaderError, LongBatch, PAGE_SECTORS, SECTOR_BYTES};
use super::{applied_mark, end_mark};
use crate::storage::datadir::{BLANK_NAME, VERSION, VOLATILE_NAME, sync, sync_dir};
use crate::storage::error::{Damage, DiskError, OpenError};
use crate::storage::fs::{File, Fs};

/// The kind of file that a name denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    /// A segment of the log.
    Segment(u32),
    /// A file ready to become one.
    Spare(u32),
    /// The record of how far the log is durable, committed or applied.
    Mark,
    /// An unfinished file, which recovery removes.
    Temporary,
}

impl Name {
    pub(crate) fn parse(name: &str) -> Option<Name> {
        let (stem, kind) = name.rsplit_once('.')?;
        let number = stem.parse().ok();
        match kind {
            "log" => Some(Name::Segment(number?)),
            "spare" => Some(Name::Spare(number?)),
            _ if [
                end_mark::NAME,
                applied_mark::NAME,
                applied_mark::COMMIT_NAME,
                VOLATILE_NAME,
                BLANK_NAME,
            ]
            .contains(&name) =>
            {
                Some(Name::Mark)
            }
            "tmp" => Some(Name::Temporary),
            _ => None,
        }
    }

    pub(crate) fn segment(dir: &Path, id: u32) -> PathBuf {
        dir.join(format!("{id:010}.log"))
    }

    pub(crate) fn spare(dir: &Path, number: u32) -> PathBuf {
        dir.join(format!("{number:010}.spare"))
    }
}

/// An open segment.
pub(crate) struct Segment<F: File> {
    pub(crate) file: F,
    pub(crate) path: PathBuf,
    /// The segment's number; numbers are consecutive from 1. Sectors left by an earlier use of the file have a smaller
    /// one.
    pub(crate) id: u32,
    /// The file's length.
    pub(crate) sectors: u32,
    /// The sector where the next batch goes. Starts at 1, after the header.
    pub(crate) next: u32,
}

/// The offset of a sector.
pub(crate) fn offset(sector: u32) -> u64 {
    u64::from(sector) * SECTOR_BYTES as u64
}

/// Writes, durably unless the node runs without fsync.
pub(crate) fn write<F: File>(file: &mut F, bytes: &[u8], at: u64, fsync: bool) -> io::Result<()> {
    if fsync {
        file.write_durably_at(bytes, at)
    } else {
        file.write_at(bytes, at)
    }
}

impl<F: File> Segment<F> {
    /// Turns the file at `from`, which is full of zeroes or of an earlier segment, into an empty segment.
    /// When this returns it will be found after any crash.
    pub(crate) fn begin<S: Fs<File = F>>(
        fs: &S,
        from: &Path,
        dir: &Path,
        id: u32,
        header: &Header,
        fsync: bool,
    ) -> Result<Segment<F>, DiskError> {
        let mut segment = Segment::format(fs, from, id, header, fsync)?;
        segment.publish(fs, dir, fsync)?;
        Ok(segment)
    }

    /// The first part of [`Segment::begin`], which leaves the file its name.
    pub(crate) fn format<S: Fs<File = F>>(
        fs: &S,
        from: &Path,
        id: u32,
        header: &Header,
        fsync: bool,
    ) -> Result<Segment<F>, DiskError> {
        let mut file = fs.open(from).map_err(DiskError::with("open", from))?;
        // Sync the header before renaming, since a segment without one is corrupt. Write a whole page, or the kernel
        // would first read the rest, which may be unreadable.
        let mut page = header.write(id);
        page.resize(PAGE_SECTORS as usize * SECTOR_BYTES, 0);
        file.write_at(&page, 0).map_err(DiskError::with("write", from))?;
        sync(&mut file, from, fsync)?;
        Ok(Segment {
            file,
            path: from.into(),
            id,
            sectors: sectors_in(header.size_bytes),
            next: 1,
        })
    }

    /// Durably gives the file the name of its segment.
    pub(crate) fn publish<S: Fs<File = F>>(
        &mut self,
        fs: &S,
        dir: &Path,
        fsync: bool,
    ) -> Result<(), DiskError> {
        let path = Name::segment(dir, self.id);
        fs.rename(&self.path, &path)
            .map_err(DiskError::with("rename", &self.path))?;
        self.path = path;
        sync_dir(fs, dir, fsync)?;
        Ok(())
    }

    /// Opens a segment without validating it. Also returns the length of its file.
    pub(crate) fn open_unchecked<S: Fs<File = F>>(
        fs: &S,
        dir: &Path,
        id: u32,
    ) -> Result<(Segment<F>, u64), DiskError> {
        let path = Name::segment(dir, id);
        let file = fs.open(&path).map_err(DiskError::with("open", &path))?;
        let size_bytes = file.size_bytes().map_err(DiskError::with("read", &path))?;
        let segment = Segment {
            file,
            path,
            id,
            sectors: sectors_in(size_bytes),
            next: 1,
        };
        Ok((segment, size_bytes))
    }

    /// Opens a segment and reads its header.
    pub(crate) fn open<S: Fs<File = F>>(
        fs: &S,
        dir: &Path,
        id: u32,
    ) -> Result<(Segment<F>, Header), OpenError> {
        let (segment, size_bytes) = Segment::open_unchecked(fs, dir, id)?;
        let path = &segment.path;
        if size_bytes < SECTOR_BYTES as u64 {
            let found = format!("the file ends after {size_bytes} bytes, before the end of its header");
            return Err(Damage::new(path, size_bytes, found).into());
        }
        let header = segment.read_header()?.map_err(|error| match error {
            HeaderError::Malformed(found) => OpenError::Damage(Damage::new(path, 0, found)),
            HeaderError::Version(version) => OpenError::Format {
                path: path.clone(),
                found: version.to_string(),
                supported: VERSION,
            },
        })?;
        if header.size_bytes != size_bytes {
            let found = format!(
                "the file is {size_bytes} bytes long, but was created with a fixed length of {}",
                header.size_bytes
            );
            return Err(Damage::new(path, size_bytes.min(header.size_bytes), found).into());
        }
        Ok((segment, header))
    }

    /// Reads and parses the first sector, which must exist.
    pub(crate) fn read_header(&self) -> Result<Result<Header, HeaderError>, DiskError> {
        let mut sector = [0; SECTOR_BYTES];
        self.read(&mut sector, 0)?;
        Ok(Header::read(&sector, self.id))
    }

    /// Fills `buf`, starting at this sector.
    pub(crate) fn read(&self, buf: &mut [u8], sector: u32) -> Result<(), DiskError> {
        let read = self.file.read_at(buf, offset(sector));
        read.map_err(DiskError::with("read", &self.path))
    }

    /// The size of the unwritten part.
    pub(crate) fn free_bytes(&self) -> u64 {
        offset(self.sectors.saturating_sub(self.next))
    }

    /// Whether a batch of `sectors` fits, followed by a seal.
    pub(crate) fn has_space(&self, sectors: u32) -> bool {
        u64::from(self.next) + u64::from(sectors) < u64::from(self.sectors)
    }

    /// Appends a batch's sectors in one write, and makes them durable.
    pub(crate) fn append(&mut self, bytes: &mut Vec<u8>, fsync: bool) -> Result<(), DiskError> {
        let sectors = u32::try_from(bytes.len() / SECTOR_BYTES).unwrap_or(u32::MAX);
        let end = self.next.saturating_add(sectors);
        // A page that is written whole need not be read first; in a recycled file it often is not in memory.
        let page_end = end.next_multiple_of(PAGE_SECTORS).min(self.sectors);
        let padding = page_end.saturating_sub(end) as usize * SECTOR_BYTES;
        bytes.resize(bytes.len() + padding, 0);
        let at = offset(self.next);
        write(&mut self.file, bytes, at, fsync).map_err(DiskError::with("write", &self.path))?;
        // Update memory only after the write succeeds.
        self.next = end;
        Ok(())
    }

    /// The same in several writes, through `buffer`. Until the sync, any of them may be lost, like the sectors of one.
    pub(crate) fn append_long(
        &mut self,
        mut batch: LongBatch,
        number: u64,
        buffer: &mut Vec<u8>,
        fsync: bool,
    ) -> Result<(), DiskError> {
        /// A megabyte.
        const WRITE_SECTORS: u32 = 2048;
        let mut next = self.next;
        while batch.sectors > 0 {
            // Later writes start at a page, so that none is read first.
            let count = (WRITE_SECTORS - next % PAGE_SECTORS).min(batch.sectors);
            buffer.clear();
            batch.write_sectors(count, self.id, next, number, buffer);
            let written = self.file.write_at(buffer, offset(next));
            written.map_err(DiskError::with("write", &self.path))?;
            next = next.saturating_add(count);
        }
        if fsync {
            self.file
                .sync_data()
                .map_err(DiskError::with("write", &self.path))?;
        }
        self.next = next;
        Ok(())
    }
}

/// The number of whole sectors in a file, capped at 32 bits.
pub(crate) fn sectors_in(size_bytes: u64) -> u32 {
    u32::try_from(size_bytes / SECTOR_BYTES as u64).unwrap_or(u32::MAX)
}
