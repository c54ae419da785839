//! Direct I/O, the page cache and open descriptors.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::{Advice, OFlags, fadvise};

/// Opens the file again, for aligned writes that bypass the page cache and are durable when they return. It is found by
/// its descriptor, because it may have been renamed. Returns `None` if that is not supported.
pub(crate) fn reopen_direct(file: &File) -> Option<File> {
    let flags = OFlags::DIRECT | OFlags::DSYNC;
    OpenOptions::new()
        .write(true)
        .custom_flags(flags.bits().cast_signed())
        .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
        .ok()
}

/// Evicts the file's clean pages, so that the next read comes from the disk.
pub(crate) fn drop_cache(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Counts this process's file descriptors, in time linear in their number.
pub(crate) fn open_files() -> Option<usize> {
    fs::read_dir("/proc/self/fd").ok().map(Iterator::count)
}
