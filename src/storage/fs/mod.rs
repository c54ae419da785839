//! The file system operations that storage uses.
//!
//! [`RealFs`] calls the operating system. [`SimFs`] is in memory, loses unsynced data according to a seed, and injects
//! failures. [`FrozenFs`] ignores all changes.

mod frozen;
mod real;
mod sim;

use std::io;
use std::path::Path;

pub use frozen::{FrozenFile, FrozenFs};
pub use real::{RealFile, RealFs, RealLock};
pub use sim::{SimFile, SimFs};

/// The filler for unreadable bytes, which fails every checksum.
pub(super) const UNREADABLE: u8 = 0xff;

/// A file system. Clones are handles to the same one.
pub trait Fs: Clone + Send + 'static {
    /// An open file.
    type File: File;
    /// An exclusive lock on a directory, released on drop.
    type Lock: Send + Sync;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Any I/O error; `NotFound` when there is none.
    fn open(&self, path: &Path) -> io::Result<Self::File>;

    /// Creates a new file. Its name is durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// `AlreadyExists`, or any I/O error.
    fn create(&self, path: &Path) -> io::Result<Self::File>;

    /// Renames a file, replacing any file at `to`. Durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Lists the names in a directory, sorted. Skips names that are not Unicode, which raftline never creates.
    ///
    /// # Errors
    /// Any I/O error; `NotFound` when there is no such directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a directory and its parents, durably. Existing directories are left unchanged.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free space on the disk that holds `path`.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_space_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Returns the size of the disk that holds `path`, if it is known. It is only displayed.
    #[doc(hidden)]
    fn disk_size_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Returns `false` if it is certain that there is no such file.
    #[doc(hidden)]
    fn exists(&self, path: &Path) -> bool {
        !self.open(path).is_err_and(|error| is_absent(&error))
    }

    /// Returns a number that this file or directory keeps for life, and that a copy of it does not have.
    #[doc(hidden)]
    fn birth(&self, _path: &Path) -> Option<u128> {
        None
    }

    /// Locks a file, creating it if necessary. Returns `None` if another process holds the lock.
    ///
    /// # Errors
    /// Any I/O error.
    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;
}

/// An open file. Offsets and lengths are in bytes.
pub trait File: Send {
    /// Fills `buf` from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short, or any I/O error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes`. Durable after [`File::sync_data`].
    ///
    /// # Errors
    /// Any I/O error; any part may have been written then.
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the written data durable, along with the metadata needed to read it.
    ///
    /// # Errors
    /// Any I/O error. The data may then be lost even if it is still readable and a second call succeeds. Do not retry:
    /// exit the process.
    fn sync_data(&mut self) -> io::Result<()>;

    /// Like [`File::write_at`] followed by [`File::sync_data`], but often faster if the blocks are already allocated.
    ///
    /// # Errors
    /// See those two methods.
    fn write_durably_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)?;
        self.sync_data()
    }

    /// The file's length.
    ///
    /// # Errors
    /// Any I/O error.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Drops the file's page cache where possible, because after a failed sync it may differ from the disk. The file
    /// must have no unsynced writes.
    ///
    /// # Errors
    /// Any I/O error.
    fn drop_cache(&self) -> io::Result<()>;

    /// Returns `false` if it is certain that `path` does not name this file.
    #[doc(hidden)]
    fn is_at(&self, _path: &Path) -> bool {
        true
    }

    /// Returns `true` if it is certain that the file still has a name somewhere.
    #[doc(hidden)]
    fn has_name(&self) -> bool {
        false
    }
}

/// Whether the error says that there is no such file.
pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// Renames atomically and durably. The file's content must already be synced.
///
/// # Errors
/// Any I/O error.
pub fn durable_rename<F: Fs>(fs: &F, from: &Path, to: &Path) -> io::Result<()> {
    fs.rename(from, to)?;
    fs.sync_dir(parent_of(to))
}

/// Replaces a small file durably and atomically, by way of `temporary`.
pub(crate) fn durable_replace<F: Fs>(
    fs: &F,
    temporary: &Path,
    path: &Path,
    content: &[u8],
) -> io::Result<()> {
    // A crash or a full disk may have left one. If it cannot be removed, creating the file fails.
    let _ = fs.remove(temporary);
    fs.create(temporary)?.write_durably_at(content, 0)?;
    durable_rename(fs, temporary, path)
}

/// The parent that an operating system call accepts: `a` is in `.`.
pub(super) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
