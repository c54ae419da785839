//! Direct I/O, the page cache and open descriptors.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::{Advice, fadvise};

/// Opens the file again, for aligned writes that bypass the page cache and are durable when they return. It is found by
/// its descriptor, because it may have been renamed. Returns `None` if that is not supported.
///
/// As after `fdatasync`, the length and the blocks of a file that grows are durable too, but its times are not.
pub(crate) fn reopen_direct(file: &File) -> Option<File> {
    // Not rustix's `OFlags::DSYNC`, which has the value of `O_SYNC`: each write would commit the file system's journal.
    OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_reports_a_descriptor_that_syncs_only_data() {
        // Beside the executable, because the temporary directory may be a tmpfs without direct I/O.
        let file = tempfile::tempfile_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let direct = reopen_direct(&file).unwrap();
        let flags = rustix::fs::fcntl_getfl(&direct).unwrap().bits().cast_signed();
        // `O_SYNC` is `O_DSYNC` and one more bit.
        assert_eq!(
            flags & (libc::O_SYNC | libc::O_DIRECT),
            libc::O_DSYNC | libc::O_DIRECT
        );
    }
}
