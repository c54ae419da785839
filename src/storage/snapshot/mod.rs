//! Snapshot files, each of which holds the state after one entry and is written atomically.
//!
//! ```text
//! file      | head | chunk | chunk | ... | end |
//! head      | "raftsnap" | version u32 | length u32 | header, `length` bytes | crc32c u32 |
//! chunk     | length u32, not 0 | raw length u32 | lz4 block, `length` bytes | crc32c u32 |
//! end       | 0 u32 | chunks u64 | raw bytes u64 | crc32c u32 |
//! ```
//!
//! Numbers are little-endian, and the header is `SnapshotHeader` of `disk.proto`. Each checksum covers its part and is
//! seeded with the previous checksum, or with 0. This detects missing, duplicated and reordered parts, and the last
//! checksum proves that the file is complete. The contents of a chunk are opaque here.
//!
//! A file is written under a temporary name, synced and renamed, and then its directory is synced. An incomplete file
//! with a snapshot's name is therefore corrupt.

pub(super) mod history;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::datadir::{Fsync, ballast, sync, sync_dir};
use super::error::{Damage, DiskError, OpenError};
use super::fs::{File, Fs, RealFs, parent_of};
use crate::raft::{EntryId, Index, SnapshotHeader, Term};
use crate::wire::disk::{decode_snapshot_header, encode_snapshot_header};

/// The version of this format.
const VERSION: u32 = 1;

const MAGIC: &[u8; 8] = b"raftsnap";

/// A chunk has 1 to this many bytes.
pub const CHUNK_MAX_BYTES: usize = 4 << 20;

/// Far above a header of hundreds of servers.
const HEADER_MAX_BYTES: usize = 1 << 20;

/// The size of the write buffer.
const WRITE_BYTES: usize = 256 * 1024;

/// The bytes written between two syncs, which bounds how long a log append waits behind a snapshot.
const SYNC_BYTES: u64 = 1024 * 1024;

const HEAD_BYTES: usize = 16;
const CHUNK_HEAD_BYTES: usize = 8;
const END_BYTES: usize = 20;
const CRC_BYTES: usize = 4;

/// The directory of a node's snapshots. Clones are handles to the same one; for any thread.
pub struct Snapshots<F: Fs = RealFs> {
    fs: F,
    pub(super) dir: PathBuf,
    pub(super) fsync: Fsync,
    /// Whether the data directory was blank when it was opened.
    pub(super) was_blank: bool,
    /// The free space that a snapshot must leave to the log; `None` outside a running node.
    log_share_bytes: Option<u64>,
    /// The data directory, if it is in one, stays locked until nothing writes to it any more.
    _lock: Option<Arc<F::Lock>>,
}

impl<F: Fs> Clone for Snapshots<F> {
    fn clone(&self) -> Self {
        Snapshots {
            fs: self.fs.clone(),
            dir: self.dir.clone(),
            fsync: self.fsync.clone(),
            was_blank: self.was_blank,
            log_share_bytes: self.log_share_bytes,
            _lock: self._lock.clone(),
        }
    }
}

impl<F: Fs> Snapshots<F> {
    pub(super) fn new(fs: F, dir: PathBuf, fsync: bool, lock: Option<Arc<F::Lock>>) -> Snapshots<F> {
        Snapshots {
            fs,
            dir,
            fsync: Fsync::new(fsync),
            was_blank: false,
            log_share_bytes: None,
            _lock: lock,
        }
    }

    /// Whether the node must write none, because its data directory is blank.
    pub(crate) fn are_skipped(&self) -> bool {
        self.was_blank && !self.fsync.is_on()
    }

    /// Makes snapshots fail rather than leave less than `bytes` free. One that fits into a single write is exempt.
    pub(super) fn leave_free(&mut self, bytes: u64) {
        self.log_share_bytes = Some(bytes);
    }

    /// Fails if writing `bytes` more would take space that is kept for the log.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let Some(kept) = self.log_share_bytes else {
            return Ok(());
        };
        if self
            .fs
            .free_space_bytes(&self.dir)
            .is_ok_and(|free| free < kept + bytes)
        {
            let text = format!("No space left on device (the last {kept} bytes are reserved for the log)");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }

    /// Runs `write`, in a running node at the cost of the ballast if the disk is full.
    fn with_ballast<T>(&self, mut write: impl FnMut() -> Result<T, DiskError>) -> Result<T, DiskError> {
        match self.log_share_bytes {
            Some(_) => ballast::spend_on(&self.fs, parent_of(&self.dir), write),
            None => write(),
        }
    }

    /// Starts a snapshot file under a temporary name.
    ///
    /// # Errors
    /// An I/O error. No file remains and the log is unaffected, so the call may be retried.
    pub fn begin(&self, header: &SnapshotHeader) -> Result<SnapshotWriter<F>, DiskError> {
        let (file, path) = self.with_ballast(|| self.create(header.last))?;
        Ok(self.begin_in(file, path, header))
    }

    /// Starts a snapshot in an existing empty file.
    pub(super) fn begin_in(
        &self,
        file: F::File,
        path: PathBuf,
        header: &SnapshotHeader,
    ) -> SnapshotWriter<F> {
        SnapshotWriter {
            snapshots: self.clone(),
            last: header.last,
            file,
            path,
            encoder: Encoder::new(header),
            written: 0,
            unsynced: 0,
            is_complete: false,
            committed: false,
        }
    }

    /// Opens the snapshot that ends with this entry.
    ///
    /// # Errors
    /// The snapshot is missing, or its header is corrupt.
    pub fn open(&self, last: EntryId) -> Result<SnapshotReader<F>, OpenError> {
        SnapshotReader::open(&self.fs, &self.dir, last)
    }

    /// Creates a unique temporary file, since a snapshot of the same entry may be arriving from the leader.
    fn create(&self, last: EntryId) -> Result<(F::File, PathBuf), DiskError> {
        let mut number = 1;
        loop {
            let path = path(&self.dir, last).with_extension(format!("{number}.tmp"));
            match self.fs.create(&path) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists && number < 1000 => number += 1,
                other => return Ok((other.map_err(DiskError::with("create", &path))?, path)),
            }
        }
    }
}

impl<F: Fs> std::fmt::Debug for Snapshots<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

/// Produces the bytes of a snapshot file, in order.
pub(super) struct Encoder {
    /// Bytes not yet written. The caller empties it.
    pub(super) buffer: Vec<u8>,
    compressed: Vec<u8>,
    /// The checksum of the last part.
    crc: u32,
    chunks: u64,
    raw_bytes: u64,
}

impl Encoder {
    pub(super) fn new(header: &SnapshotHeader) -> Encoder {
        let mut payload = BytesMut::new();
        encode_snapshot_header(header, &mut payload);
        let mut encoder = Encoder {
            buffer: MAGIC.to_vec(),
            compressed: Vec::new(),
            crc: 0,
            chunks: 0,
            raw_bytes: 0,
        };
        encoder.buffer.put_u32_le(VERSION);
        encoder.buffer.put_u32_le(to_u32(payload.len()));
        encoder.buffer.extend_from_slice(&payload);
        encoder.finish_part(0);
        encoder
    }

    /// Appends a chunk of 1 to [`CHUNK_MAX_BYTES`] bytes.
    pub(super) fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        if chunk.is_empty() || chunk.len() > CHUNK_MAX_BYTES {
            let text = format!("a chunk of {} bytes", chunk.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        self.compressed
            .resize(lz4_flex::block::get_maximum_output_size(chunk.len()), 0);
        let length = lz4_flex::block::compress_into(chunk, &mut self.compressed).map_err(io::Error::other)?;
        let at = self.buffer.len();
        self.buffer.put_u32_le(to_u32(length));
        self.buffer.put_u32_le(to_u32(chunk.len()));
        let compressed = self.compressed.get(..length).unwrap_or_default();
        self.buffer.extend_from_slice(compressed);
        self.finish_part(at);
        self.chunks += 1;
        self.raw_bytes += chunk.len() as u64;
        Ok(())
    }

    /// Appends the end marker.
    pub(super) fn finish(&mut self) {
        let at = self.buffer.len();
        self.buffer.put_u32_le(0);
        self.buffer.put_u64_le(self.chunks);
        self.buffer.put_u64_le(self.raw_bytes);
        self.finish_part(at);
    }

    /// Appends the checksum of the part that begins at `at` in the buffer.
    fn finish_part(&mut self, at: usize) {
        let part = self.buffer.get(at..).unwrap_or_default();
        self.crc = crc32c::crc32c_append(self.crc, part);
        self.buffer.put_u32_le(self.crc);
    }
}

/// A snapshot being written. Dropped before [`SnapshotWriter::commit`], it leaves nothing.
pub struct SnapshotWriter<F: Fs = RealFs> {
    snapshots: Snapshots<F>,
    last: EntryId,
    file: F::File,
    path: PathBuf,
    encoder: Encoder,
    written: u64,
    unsynced: u64,
    /// Whether the end of the file is written.
    is_complete: bool,
    committed: bool,
}

impl<F: Fs> SnapshotWriter<F> {
    /// Appends a chunk of 1 to [`CHUNK_MAX_BYTES`] bytes. After an error, the writer must be discarded.
    ///
    /// # Errors
    /// An I/O error, or a chunk of another length.
    pub fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        let encoded = self.encoder.push(chunk);
        encoded.map_err(DiskError::with("write", &self.path))?;
        if self.encoder.buffer.len() >= WRITE_BYTES {
            let space = self.snapshots.check_space(self.encoder.buffer.len() as u64);
            space.map_err(DiskError::with("write", &self.path))?;
            self.flush()?;
        }
        Ok(())
    }

    /// Makes the snapshot durable under its final name, replacing any existing file. Recovery finds it from then on.
    /// Report it to [`Storage`] with `adopt_snapshot` or `install_snapshot`.
    ///
    /// # Errors
    /// An I/O error. The snapshot may still exist, in which case the next start uses it.
    ///
    /// [`Storage`]: super::Storage
    pub fn commit(self) -> Result<Committed, DiskError> {
        let path = path(&self.snapshots.dir, self.last);
        self.commit_as(&path)
    }

    /// Opens the complete file under its temporary name, so that it can be verified before the commit.
    pub(crate) fn read_back(&self) -> Result<SnapshotReader<F>, OpenError> {
        SnapshotReader::open_file(&self.snapshots.fs, self.path.clone())
    }

    /// Writes the end of the file and syncs it. No chunk may follow.
    pub(crate) fn complete(&mut self) -> Result<(), DiskError> {
        if !self.is_complete {
            self.encoder.finish();
            self.flush()?;
            sync(&mut self.file, &self.path, self.snapshots.fsync.is_on())?;
            self.is_complete = true;
        }
        Ok(())
    }

    /// Commits under another name in the same directory.
    pub(super) fn commit_as(mut self, path: &Path) -> Result<Committed, DiskError> {
        let was_on = self.snapshots.fsync.is_on();
        self.complete()?;
        let Snapshots { fs, dir, fsync, .. } = &self.snapshots;
        let renamed = fs.rename(&self.path, path);
        renamed.map_err(DiskError::with("rename", &self.path))?;
        self.committed = true;
        // `Storage::start_syncing` can miss a file that is being renamed.
        sync(&mut self.file, path, !was_on && fsync.is_on())?;
        sync_dir(fs, dir, fsync.is_on())?;
        Ok(Committed {
            last: self.last,
            size_bytes: self.written,
        })
    }

    /// The number of chunks written, which is where an interrupted transfer resumes.
    pub fn chunks(&self) -> u64 {
        self.encoder.chunks
    }

    /// The last entry that the snapshot covers.
    pub fn last(&self) -> EntryId {
        self.last
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.snapshots.with_ballast(|| {
            let written = self.file.write_at(&self.encoder.buffer, self.written);
            written.map_err(DiskError::with("write", &self.path))
        })?;
        let length = self.encoder.buffer.len() as u64;
        self.encoder.buffer.clear();
        self.written += length;
        self.unsynced += length;
        if self.unsynced >= SYNC_BYTES {
            sync(&mut self.file, &self.path, self.snapshots.fsync.is_on())?;
            self.unsynced = 0;
        }
        Ok(())
    }
}

impl<F: Fs> Drop for SnapshotWriter<F> {
    fn drop(&mut self) {
        if !self.committed {
            // If this fails, the next start removes it.
            let _ = self.snapshots.fs.remove(&self.path);
        }
    }
}

impl<F: Fs> std::fmt::Debug for SnapshotWriter<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotWriter")
            .field("path", &self.path)
            .field("chunks", &self.encoder.chunks)
            .finish_non_exhaustive()
    }
}

/// A durable snapshot that must be reported to [`Storage`](super::Storage).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Committed {
    /// The last entry it covers.
    pub last: EntryId,
    /// The length of its file.
    pub size_bytes: u64,
}

/// Reads a snapshot chunk by chunk, even if its file is removed meanwhile.
pub struct SnapshotReader<F: Fs = RealFs> {
    file: F::File,
    path: PathBuf,
    header: SnapshotHeader,
    size_bytes: u64,
    /// Where the next part begins.
    at: u64,
    /// The checksum of the previous part.
    crc: u32,
    chunks: u64,
    raw_bytes: u64,
    ended: bool,
}

impl<F: Fs> SnapshotReader<F> {
    pub(super) fn open(fs: &F, dir: &Path, last: EntryId) -> Result<SnapshotReader<F>, OpenError> {
        let reader = SnapshotReader::open_file(fs, path(dir, last))?;
        if reader.header.last != last {
            let found = format!("unexpected snapshot: it ends with entry {}", reader.header.last);
            return Err(Damage::new(&reader.path, 0, found).into());
        }
        Ok(reader)
    }

    /// Opens a snapshot of any name.
    pub(super) fn open_file(fs: &F, path: PathBuf) -> Result<SnapshotReader<F>, OpenError> {
        let file = fs.open(&path).map_err(DiskError::with("open", &path))?;
        let size_bytes = file.size_bytes().map_err(DiskError::with("read", &path))?;
        let mut reader = SnapshotReader {
            file,
            path,
            header: SnapshotHeader::default(),
            size_bytes,
            at: 0,
            crc: 0,
            chunks: 0,
            raw_bytes: 0,
            ended: false,
        };
        reader.read_head()?;
        Ok(reader)
    }

    /// The snapshot's metadata.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// The length of the file.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The number of chunks read or skipped.
    pub fn chunks(&self) -> u64 {
        self.chunks
    }

    /// Reads and verifies the next chunk. At the end, verifies the end marker and returns `None`.
    ///
    /// # Errors
    /// An I/O error, or corruption.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, OpenError> {
        let offset = self.at;
        let Some((compressed, raw_length)) = self.next_part()? else {
            return Ok(None);
        };
        let raw = lz4_flex::block::decompress(&compressed, raw_length)
            .ok()
            .filter(|raw| raw.len() == raw_length);
        // The checksum is valid, so a failure means that the writer had a bug.
        let raw = raw.ok_or_else(|| self.damage(offset, "cannot decompress this chunk"))?;
        Ok(Some(raw.into()))
    }

    /// Skips a chunk without reading its data; `false` at the end. It is verified only through the checksum chain.
    ///
    /// # Errors
    /// See [`SnapshotReader::next_chunk`].
    pub fn skip_chunk(&mut self) -> Result<bool, OpenError> {
        let offset = self.at;
        if self.ended || self.bytes_at(offset, CRC_BYTES)?.as_ref() == [0; 4] {
            return Ok(self.next_part()?.is_some());
        }
        let (length, raw_length) = self.chunk_lengths()?;
        let crc_at = offset + (CHUNK_HEAD_BYTES + length) as u64;
        self.crc = self.bytes_at(crc_at, CRC_BYTES)?.get_u32_le();
        self.at = crc_at + CRC_BYTES as u64;
        self.chunks += 1;
        self.raw_bytes += raw_length as u64;
        Ok(true)
    }

    /// Returns to the first chunk, even if the file has been removed.
    ///
    /// # Errors
    /// See [`SnapshotReader::next_chunk`].
    pub fn rewind(&mut self) -> Result<(), OpenError> {
        (self.at, self.crc, self.chunks, self.raw_bytes, self.ended) = (0, 0, 0, 0, false);
        self.read_head()
    }

    /// Reads everything once, without decompressing it.
    pub(super) fn verify(mut self) -> Result<(), OpenError> {
        while self.next_part()?.is_some() {}
        Ok(())
    }

    fn read_head(&mut self) -> Result<(), OpenError> {
        let mut head = self.bytes_at(0, HEAD_BYTES)?;
        if !head.starts_with(MAGIC) {
            return Err(self.damage(0, "not a snapshot file"));
        }
        head.advance(MAGIC.len());
        let version = head.get_u32_le();
        let length = head.get_u32_le() as usize;
        if length > HEADER_MAX_BYTES {
            return Err(self.damage(0, "invalid header length"));
        }
        let header = self.read_part(HEAD_BYTES, length)?;
        // Trust the version only after verifying the checksum.
        if version != VERSION {
            return Err(OpenError::Format {
                path: self.path.clone(),
                found: version.to_string(),
                supported: VERSION,
            });
        }
        self.header = decode_snapshot_header(header).map_err(|e| self.damage(0, e.reason))?;
        Ok(())
    }

    /// The next chunk as it is in the file, with its length when decompressed; `None` at the end.
    fn next_part(&mut self) -> Result<Option<(Bytes, usize)>, OpenError> {
        if self.ended {
            return Ok(None);
        }
        if self.bytes_at(self.at, CRC_BYTES)?.as_ref() == [0; 4] {
            return self.read_end().map(|()| None);
        }
        let (length, raw_length) = self.chunk_lengths()?;
        let compressed = self.read_part(CHUNK_HEAD_BYTES, length)?;
        self.chunks += 1;
        self.raw_bytes += raw_length as u64;
        Ok(Some((compressed, raw_length)))
    }

    fn read_end(&mut self) -> Result<(), OpenError> {
        let offset = self.at;
        let mut end = self.read_part(0, END_BYTES)?;
        end.advance(4);
        if (end.get_u64_le(), end.get_u64_le()) != (self.chunks, self.raw_bytes) {
            return Err(self.damage(offset, "chunks are missing before the end marker"));
        }
        if self.at != self.size_bytes {
            return Err(self.damage(self.at, "trailing data after the end of the snapshot"));
        }
        self.ended = true;
        Ok(())
    }

    fn chunk_lengths(&self) -> Result<(usize, usize), OpenError> {
        let mut head = self.bytes_at(self.at, CHUNK_HEAD_BYTES)?;
        let (length, raw_length) = (head.get_u32_le() as usize, head.get_u32_le() as usize);
        let most = lz4_flex::block::get_maximum_output_size(CHUNK_MAX_BYTES);
        if length > most || raw_length == 0 || raw_length > CHUNK_MAX_BYTES {
            return Err(self.damage(self.at, "invalid chunk length"));
        }
        Ok((length, raw_length))
    }

    /// Verifies and consumes the next part. Returns its body, which follows `head` bytes.
    fn read_part(&mut self, head: usize, length: usize) -> Result<Bytes, OpenError> {
        let offset = self.at;
        let mut bytes = self.bytes_at(offset, head + length + CRC_BYTES)?;
        let mut stored = bytes.split_off(head + length);
        let crc = crc32c::crc32c_append(self.crc, &bytes);
        if stored.get_u32_le() != crc {
            return Err(self.damage(offset, "checksum mismatch in the data starting here"));
        }
        (self.at, self.crc) = (offset + (bytes.len() + CRC_BYTES) as u64, crc);
        bytes.advance(head);
        Ok(bytes)
    }

    fn bytes_at(&self, offset: u64, length: usize) -> Result<Bytes, OpenError> {
        let end = offset.saturating_add(length as u64);
        if end > self.size_bytes {
            let found = "the snapshot file is truncated";
            return Err(self.damage(self.size_bytes, found));
        }
        let mut bytes = vec![0; length];
        self.file
            .read_at(&mut bytes, offset)
            .map_err(DiskError::with("read", &self.path))?;
        Ok(bytes.into())
    }

    fn damage(&self, offset: u64, found: impl Into<String>) -> OpenError {
        Damage::new(&self.path, offset, found).into()
    }
}

impl<F: Fs> std::fmt::Debug for SnapshotReader<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("path", &self.path)
            .field("header", &self.header)
            .field("chunks", &self.chunks)
            .finish_non_exhaustive()
    }
}

/// The file of the snapshot that ends with this entry.
pub(super) fn path(dir: &Path, last: EntryId) -> PathBuf {
    dir.join(format!("{:020}-{:020}.snapshot", last.index.0, last.term.0))
}

/// Syncs snapshots that were written without fsync, and drops them from the page cache.
pub(super) fn sync_all<F: Fs>(fs: &F, dir: &Path, names: &[String], fsync: bool) -> Result<(), DiskError> {
    for last in names.iter().filter_map(|name| parse(name)) {
        let path = path(dir, last);
        let mut file = fs.open(&path).map_err(DiskError::with("open", &path))?;
        sync(&mut file, &path, fsync)?;
        file.drop_cache().map_err(DiskError::with("read again", &path))?;
    }
    Ok(())
}

/// The last entry of the snapshot in a file of this name.
pub(super) fn parse(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_suffix(".snapshot")?.split_once('-')?;
    let last = EntryId {
        index: Index(index.parse().ok()?),
        term: Term(term.parse().ok()?),
    };
    (path(Path::new(""), last) == Path::new(name)).then_some(last)
}

/// What the directory of snapshots holds at a start.
pub(super) struct Found<F: Fs> {
    /// The newest snapshot that passes verification.
    pub(super) newest: Option<SnapshotReader<F>>,
    /// That one and the older ones, which were not read, by index.
    pub(super) known: Vec<EntryId>,
    /// The newer snapshots, which are corrupt.
    pub(super) corrupt: Vec<EntryId>,
    /// The corruption found in each of them.
    pub(super) damage: Vec<Damage>,
    /// Files that a crash left.
    pub(super) leftovers: Vec<PathBuf>,
}

/// Looks for the newest snapshot that can be read. Changes nothing.
pub(super) fn find<F: Fs>(fs: &F, dir: &Path, names: &[String]) -> Result<Found<F>, OpenError> {
    let mut found = Found {
        newest: None,
        known: names.iter().filter_map(|name| parse(name)).collect(),
        corrupt: Vec::new(),
        damage: Vec::new(),
        leftovers: Vec::new(),
    };
    let unfinished = names.iter().filter(|name| name.ends_with(".tmp"));
    found.leftovers.extend(unfinished.map(|name| dir.join(name)));
    found.known.sort_by_key(|last| (last.index, last.term));
    while let Some(&last) = found.known.last() {
        let verified = SnapshotReader::open(fs, dir, last)
            .and_then(SnapshotReader::verify)
            .and_then(|()| SnapshotReader::open(fs, dir, last));
        match verified {
            Ok(reader) => {
                found.newest = Some(reader);
                break;
            }
            Err(OpenError::Damage(damage)) => {
                found.damage.push(damage);
                found.corrupt.extend(found.known.pop());
            }
            Err(other) => return Err(other),
        }
    }
    Ok(found)
}

/// Verifies every snapshot and returns the corruption found.
pub(super) fn verify_all<F: Fs>(fs: &F, dir: &Path, names: &[String]) -> Result<Vec<Damage>, OpenError> {
    let mut damage = Vec::new();
    for last in names.iter().filter_map(|name| parse(name)) {
        match SnapshotReader::open(fs, dir, last).and_then(SnapshotReader::verify) {
            Err(OpenError::Damage(found)) => damage.push(found),
            verified => verified?,
        }
    }
    Ok(damage)
}

/// Never saturates, because chunks and headers are far smaller than 4 GiB.
fn to_u32(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::fs::SimFs;
    use super::*;
    use crate::base::rng::Rng;
    use crate::raft::{Membership, NodeId};

    const DIR: &str = "data/snapshots";

    fn snapshots(fs: &SimFs) -> Snapshots<SimFs> {
        fs.create_dir_all(Path::new(DIR)).unwrap();
        Snapshots::new(fs.clone(), DIR.into(), true, None)
    }

    fn header(index: u64) -> SnapshotHeader {
        SnapshotHeader {
            last: EntryId {
                term: Term(2),
                index: Index(index),
            },
            membership: Membership {
                voters: [NodeId(1), NodeId(3)].into(),
                ..Membership::default()
            },
            membership_index: Index(1),
        }
    }

    fn write(fs: &SimFs, index: u64, chunks: &[Bytes]) -> Result<Committed, DiskError> {
        let mut writer = snapshots(fs).begin(&header(index))?;
        for chunk in chunks {
            writer.write_chunk(chunk)?;
        }
        assert_eq!(writer.chunks(), chunks.len() as u64);
        writer.commit()
    }

    fn read(fs: &SimFs, index: u64) -> Result<Vec<Bytes>, OpenError> {
        let mut reader = snapshots(fs).open(header(index).last)?;
        let mut chunks = Vec::new();
        while let Some(chunk) = reader.next_chunk()? {
            chunks.push(chunk);
        }
        assert_eq!(reader.header(), &header(index));
        assert!(reader.next_chunk()?.is_none());
        Ok(chunks)
    }

    fn some_chunks(seed: u64) -> Vec<Bytes> {
        let mut rng = Rng::new(seed);
        let count = rng.below(5);
        let chunk = |rng: &mut Rng| {
            let range = 1 + rng.below(255);
            (0..1 + rng.below(300)).map(|_| rng.below(range) as u8).collect()
        };
        (0..count).map(|_| chunk(&mut rng)).collect()
    }

    fn list(fs: &SimFs) -> Vec<String> {
        fs.list(Path::new(DIR)).unwrap()
    }

    #[test]
    fn a_snapshot_can_be_read_from_any_chunk() {
        for seed in 0..30 {
            let fs = SimFs::new();
            let chunks = some_chunks(seed);
            let _ = write(&fs, 9, &chunks).unwrap();
            fs.crash(seed);
            assert_eq!(read(&fs, 9).unwrap(), chunks);
            for start in 0..=chunks.len() {
                let mut reader = snapshots(&fs).open(header(9).last).unwrap();
                for _ in 0..start {
                    assert!(reader.skip_chunk().unwrap());
                }
                for chunk in &chunks[start..] {
                    assert_eq!(reader.next_chunk().unwrap().as_ref(), Some(chunk));
                }
                assert!(!reader.skip_chunk().unwrap());
                assert!(reader.next_chunk().unwrap().is_none());
                assert!(!reader.skip_chunk().unwrap());
                fs.remove(&path(Path::new(DIR), header(9).last)).ok();
                reader.rewind().unwrap();
                assert_eq!(reader.chunks(), 0);
                for chunk in &chunks {
                    assert_eq!(reader.next_chunk().unwrap().as_ref(), Some(chunk));
                }
                assert!(reader.next_chunk().unwrap().is_none());
                let _ = write(&fs, 9, &chunks).unwrap();
            }
        }
    }

    #[test]
    fn large_chunks_round_trip_and_oversized_ones_are_rejected() {
        let fs = SimFs::new();
        let mut rng = Rng::new(1);
        let noise: Bytes = (0..CHUNK_MAX_BYTES).map(|_| rng.below(256) as u8).collect();
        let chunks = [noise, Bytes::from(vec![7; CHUNK_MAX_BYTES])];
        let size = write(&fs, 9, &chunks).unwrap().size_bytes;
        assert_eq!(read(&fs, 9).unwrap(), chunks);
        assert!(size < 5 << 20, "{size} bytes");
        let mut writer = snapshots(&fs).begin(&header(10)).unwrap();
        assert!(writer.write_chunk(&[]).is_err());
        assert!(writer.write_chunk(&vec![0; CHUNK_MAX_BYTES + 1]).is_err());
    }

    #[test]
    fn every_flipped_byte_and_every_truncation_is_detected() {
        let fs = SimFs::new();
        let chunks = [Bytes::from(vec![1; 900]), Bytes::from_static(b"and another")];
        let size = write(&fs, 9, &chunks).unwrap().size_bytes as usize;
        let file = path(Path::new(DIR), header(9).last);
        for offset in 0..size {
            for bits in [1, 0x80, 0xff] {
                assert!(fs.flip(&file, offset, bits));
                assert!(read(&fs, 9).is_err(), "byte {offset}");
                let found = find(&fs, Path::new(DIR), &list(&fs)).unwrap();
                assert!(found.newest.is_none() && found.damage.len() == 1);
                fs.flip(&file, offset, bits);
            }
            let cut = fs.copy();
            cut.truncate(&file, offset);
            assert!(read(&cut, 9).is_err(), "cut at {offset}");
        }
        let mut longer = fs.open(&file).unwrap();
        longer.write_at(&[0], size as u64).unwrap();
        assert!(read(&fs, 9).is_err(), "a byte too many");
    }

    #[test]
    fn a_crash_leaves_the_whole_snapshot_or_none() {
        let chunks = vec![Bytes::from(vec![1; 900]), Bytes::from_static(b"and another")];
        for n in 1..=6 {
            for seed in 0..20 {
                let fs = SimFs::new();
                let _ = write(&fs, 5, &chunks).unwrap();
                fs.power_fails_at(n);
                let written = write(&fs, 9, &chunks).is_ok();
                assert_eq!(written, n > 5, "five changes of the disk");
                fs.crash(seed);
                let found = find(&fs, Path::new(DIR), &list(&fs)).unwrap();
                assert!(found.damage.is_empty());
                let newest = found.newest.unwrap().header().last.index.0;
                assert!(newest == 9 || !written);
                assert_eq!(read(&fs, newest).unwrap(), chunks);
                assert_eq!(read(&fs, 5).unwrap(), chunks);
            }
        }
    }

    #[test]
    fn trap_3_34_a_failed_snapshot_leaves_no_file() {
        let fs = SimFs::new();
        snapshots(&fs);
        fs.set_free_space_bytes(Some(100));
        let chunks = [Bytes::from(vec![1; 900]), Bytes::from(vec![2; 20_000])];
        assert!(write(&fs, 9, &chunks).is_err());
        assert!(list(&fs).is_empty());
        fs.set_free_space_bytes(None);
        fs.sync_fails_at(1);
        assert!(write(&fs, 9, &chunks).is_err());
        assert!(list(&fs).is_empty());
        let (first, second) = (snapshots(&fs).begin(&header(9)), snapshots(&fs).begin(&header(9)));
        assert_eq!(list(&fs).len(), 2, "two at a time do not meet");
        drop((first, second));
        assert!(list(&fs).is_empty());
    }

    /// What version 1 looks like on disk. When this fails, old snapshots can no longer be read.
    #[test]
    fn golden_version_1() {
        let fs = SimFs::new();
        let size = write(&fs, 9, &[Bytes::from_static(b"state")]).unwrap().size_bytes as usize;
        let mut bytes = vec![0; size];
        let file = path(Path::new(DIR), header(9).last);
        assert_eq!(
            file.file_name().unwrap(),
            "00000000000000000009-00000000000000000002.snapshot"
        );
        fs.open(&file).unwrap().read_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes[..16], *b"raftsnap\x01\0\0\0\x0c\0\0\0");
        assert_eq!(
            bytes[16..28],
            *b"\x08\x02\x10\x09\x1a\x04\x0a\x02\x01\x03\x20\x01"
        );
        assert_eq!(bytes[32..46], *b"\x06\0\0\0\x05\0\0\0\x50state");
        assert_eq!(bytes[50..70], *b"\0\0\0\0\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
        assert_eq!(bytes.len(), 74);
        assert_eq!(bytes[28..32], 3_031_290_731_u32.to_le_bytes());
        assert_eq!(bytes[46..50], 2_688_812_718_u32.to_le_bytes());
        assert_eq!(bytes[70..74], 3_579_480_874_u32.to_le_bytes());
    }
}
