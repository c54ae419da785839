//! The operating system's file system.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use rustix::fs::{Access, FlockOperation, SeekFrom};

use super::{File, Fs, UNREADABLE, is_absent, parent_of};
use crate::base::platform;

/// The real file system. New files are readable only by their owner, because they contain user data.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

/// See [`RealFs::withhold`]. Like the memory that it protects, it belongs to the process.
static WITHHELD_BYTES: OnceLock<u64> = OnceLock::new();

impl RealFs {
    /// Has this process treat its file system as smaller by `bytes`, because a tmpfs can be larger than the memory.
    pub(crate) fn withhold(bytes: u64) {
        WITHHELD_BYTES.get_or_init(|| bytes);
    }
}

fn usable_bytes(blocks: u64, block_bytes: u64) -> u64 {
    let withheld = WITHHELD_BYTES.get().copied().unwrap_or(0);
    blocks.saturating_mul(block_bytes).saturating_sub(withheld)
}

/// An open file of the operating system.
#[derive(Debug)]
pub struct RealFile {
    file: fs::File,
    direct: Direct,
}

/// The same file opened for direct, synchronous writes. That takes one system call instead of two, and a third less
/// time when several nodes share a disk.
#[derive(Debug)]
enum Direct {
    Untried,
    /// With a buffer for an aligned copy of the data.
    Open(fs::File, Vec<u8>),
    /// The file system does not support direct I/O.
    Unavailable,
}

/// The alignment of a direct write's offset, length and memory.
const SECTOR_BYTES: usize = 512;
const MEMORY_ALIGN_BYTES: usize = 4096;
/// The smallest unit that the kernel reads.
const PAGE_BYTES: usize = 4096;
/// A larger write is not copied.
const DIRECT_MAX_BYTES: usize = 4 * 1024 * 1024;

/// A larger buffer for an aligned copy is freed after the write.
const DIRECT_KEPT_BYTES: usize = DIRECT_MAX_BYTES / 4 + MEMORY_ALIGN_BYTES;

/// A locked file. The lock is released on drop, or when the process exits for any reason.
#[derive(Debug)]
pub struct RealLock(#[allow(dead_code)] fs::File);

const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(FILE_MODE);
    options
}

impl Fs for RealFs {
    type File = RealFile;
    type Lock = RealLock;

    fn open(&self, path: &Path) -> io::Result<RealFile> {
        options().open(path).map(RealFile::new)
    }

    fn create(&self, path: &Path) -> io::Result<RealFile> {
        options().create_new(true).open(path).map(RealFile::new)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match fs::File::open(dir)?.sync_all() {
            // This file system cannot sync a directory, as with some that a virtual machine shares with its host.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.as_os_str().is_empty() || dir.is_dir() {
            return Ok(());
        }
        self.create_dir_all(parent_of(dir))?;
        match DirBuilder::new().mode(DIR_MODE).create(dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => return Err(e),
            _ => {}
        }
        self.sync_dir(parent_of(dir))
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        // `f_bavail`: without the share that is kept for root.
        Ok(usable_bytes(stat.f_bavail, stat.f_frsize))
    }

    fn disk_size_bytes(&self, path: &Path) -> Option<u64> {
        let stat = rustix::fs::statvfs(path).ok()?;
        Some(usable_bytes(stat.f_blocks, stat.f_frsize)).filter(|bytes| *bytes > 0)
    }

    fn exists(&self, path: &Path) -> bool {
        // Not `stat`: once the times of a file have been read, Linux updates its inode at the next write.
        !rustix::fs::access(path, Access::EXISTS).is_err_and(|error| is_absent(&error.into()))
    }

    fn birth(&self, path: &Path) -> Option<u128> {
        let metadata = fs::metadata(path).ok()?;
        let created = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created = created.filter(|time| !time.is_zero());
        Some(created.map_or(metadata.ino().into(), |time| time.as_nanos()))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<RealLock>> {
        lock_if_free(options().create(true).truncate(false).open(path)?)
    }
}

/// Locks this file. Returns `None` if another process holds the lock.
pub(super) fn lock_if_free(file: fs::File) -> io::Result<Option<RealLock>> {
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(RealLock(file))),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

impl RealFile {
    fn new(file: fs::File) -> RealFile {
        RealFile {
            file,
            direct: Direct::Untried,
        }
    }

    /// Writes durably, bypassing the page cache. Returns `false` if unsupported, possibly after a partial write.
    fn write_direct_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<bool> {
        if let Direct::Untried = self.direct {
            let reopened = platform::reopen_direct(&self.file);
            self.direct = reopened.map_or(Direct::Unavailable, |file| Direct::Open(file, Vec::new()));
        }
        let Direct::Open(file, buffer) = &mut self.direct else {
            return Ok(false);
        };
        let Some(aligned) = page_aligned(bytes, buffer) else {
            return Ok(false);
        };
        let written = file.write_at(aligned, offset);
        if buffer.len() > DIRECT_KEPT_BYTES {
            *buffer = Vec::new();
        }
        match written {
            Ok(written) => Ok(written == bytes.len()),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.direct = Direct::Unavailable;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns `bytes` at an address that suits direct I/O, as a copy in `buffer` if necessary. Large allocations usually
/// need no copy.
fn page_aligned<'a>(bytes: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    if bytes.as_ptr().align_offset(MEMORY_ALIGN_BYTES) == 0 {
        return Some(bytes);
    }
    buffer.resize(buffer.len().max(bytes.len() + MEMORY_ALIGN_BYTES), 0);
    let start = buffer.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
    let copy = buffer.get_mut(start..start.saturating_add(bytes.len()))?;
    copy.copy_from_slice(bytes);
    Some(copy)
}

/// Whether the error reports lost data. Checksumming file systems report any flipped bit this way.
fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// Fills `buf` from `offset`. Unreadable ranges are filled with bytes that fail every checksum, so they are located and
/// handled as corruption.
pub(super) fn read_at(file: &fs::File, buf: &mut [u8], offset: u64) -> io::Result<()> {
    match file.read_exact_at(buf, offset) {
        Err(error) if is_unreadable(&error) => {
            tracing::error!(%error, offset, bytes = buf.len(), "read error in part of the data directory");
        }
        other => return other,
    }
    // Retry page by page, so that a bad page does not make its neighbours unreadable.
    let (mut rest, mut at) = (buf, offset);
    while !rest.is_empty() {
        let before_next = PAGE_BYTES as u64 - at % PAGE_BYTES as u64;
        let length = rest.len().min(before_next as usize);
        let (part, after) = rest.split_at_mut(length);
        match file.read_exact_at(part, at) {
            Err(error) if is_unreadable(&error) => part.fill(UNREADABLE),
            other => other?,
        }
        (rest, at) = (after, at.saturating_add(length as u64));
    }
    Ok(())
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        read_at(&self.file, buf, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_durably_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let is_aligned =
            bytes.len().is_multiple_of(SECTOR_BYTES) && offset.is_multiple_of(SECTOR_BYTES as u64);
        if is_aligned && bytes.len() <= DIRECT_MAX_BYTES && self.write_direct_at(bytes, offset)? {
            return Ok(());
        }
        self.write_at(bytes, offset)?;
        self.sync_data()
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn size_bytes(&self) -> io::Result<u64> {
        // Not `stat`, for the reason in `exists`. No read or write uses the position.
        Ok(rustix::fs::seek(&self.file, SeekFrom::End(0))?)
    }

    fn drop_cache(&self) -> io::Result<()> {
        platform::drop_cache(&self.file)
    }

    fn is_at(&self, path: &Path) -> bool {
        match (fs::metadata(path), self.file.metadata()) {
            (Err(error), _) => !is_absent(&error),
            (Ok(named), Ok(own)) => (named.dev(), named.ino()) == (own.dev(), own.ino()),
            (Ok(_), Err(_)) => true,
        }
    }

    fn has_name(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durable_writes_of_any_length_and_offset_are_read_back() {
        write_and_read_back(Direct::Untried);
        write_and_read_back(Direct::Unavailable);
    }

    fn write_and_read_back(direct: Direct) {
        let dir = tempfile::tempdir().unwrap();
        let mut file = RealFs.create(&dir.path().join("file")).unwrap();
        file.direct = direct;
        let mut model = vec![0; 8 << 20];
        file.write_at(&model, 0).unwrap();
        file.sync_data().unwrap();
        let places = [
            (0, 512),
            (512, 4096),
            (4608, 100),
            (4608, 512),
            (1 << 20, 5 << 20),
            (5632, 9 * 512),
        ];
        for (n, (offset, len)) in places.into_iter().enumerate() {
            let bytes = vec![n as u8 + 1; len];
            file.write_durably_at(&bytes, offset as u64).unwrap();
            model[offset..offset + len].copy_from_slice(&bytes);
            let mut read = vec![0; model.len()];
            file.read_at(&mut read, 0).unwrap();
            assert!(read == model, "after {len} bytes at {offset}");
        }
    }

    #[test]
    fn only_unaligned_data_is_copied_for_a_direct_write() {
        let memory: Vec<u8> = (0..=250).cycle().take(3 * MEMORY_ALIGN_BYTES).collect();
        let start = memory.as_ptr().align_offset(MEMORY_ALIGN_BYTES);
        let mut buffer = Vec::new();
        for (shift, length) in [(0, 4096), (1, 512), (512, 4096), (1, 1024)] {
            let bytes = &memory[start + shift..][..length];
            let aligned = page_aligned(bytes, &mut buffer).unwrap();
            assert_eq!(aligned, bytes);
            assert_eq!(aligned.as_ptr().align_offset(MEMORY_ALIGN_BYTES), 0);
            assert_eq!(aligned.as_ptr() == bytes.as_ptr(), shift == 0);
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_directory_sync_tolerates_only_a_file_system_without_it() {
        let unsupported = fs::File::open("/proc").unwrap().sync_all().unwrap_err();
        assert_eq!(unsupported.kind(), io::ErrorKind::InvalidInput);
        RealFs.sync_dir(Path::new("/proc")).unwrap();
        RealFs.sync_dir(Path::new("/proc/missing")).unwrap_err();
    }

    #[test]
    fn files_directories_and_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        RealFs.create_dir_all(&inner).unwrap();
        RealFs.create_dir_all(&inner).unwrap();
        assert!(RealFs.free_space_bytes(&inner).unwrap() > 0);

        let path = inner.join("file");
        let mut file = RealFs.create(&path).unwrap();
        assert_eq!(
            RealFs.create(&path).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        file.write_at(b"hello", 3).unwrap();
        file.sync_data().unwrap();
        file.drop_cache().unwrap();
        let mut buf = [0; 8];
        file.read_at(&mut buf, 0).unwrap();
        assert_eq!(&buf, b"\0\0\0hello");
        assert_eq!(
            file.read_at(&mut buf, 1).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );

        super::super::durable_rename(&RealFs, &path, &inner.join("other")).unwrap();
        assert_eq!(RealFs.list(&inner).unwrap(), ["other"]);

        let lock = RealFs.lock(&inner.join("lock")).unwrap();
        assert!(lock.is_some());
        assert!(RealFs.lock(&inner.join("lock")).unwrap().is_none());
        drop(lock);
        assert!(RealFs.lock(&inner.join("lock")).unwrap().is_some());
    }
}
