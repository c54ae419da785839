//! Finds out whether another process writes to a file, even from another container.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use libc::{EAGAIN, F_RDLCK, F_SETLEASE, SIGURG, c_int, fcntl};
use rustix::fs::fstatfs;

/// The `libc` crate lacks it.
const F_SETSIG: c_int = 10;

/// The types of NFS, CIFS and SMB2. They also deny a lease if the server has not delegated the file.
const NETWORK_FILE_SYSTEMS: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// The kernel denies a read lease while any process has the file open for writing. Returns false if it cannot tell, as
/// for another user's file or on a network file system.
#[allow(unsafe_code)]
pub(crate) fn is_open_for_writing(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    if fstatfs(&file).is_ok_and(|system| NETWORK_FILE_SYSTEMS.contains(&(system.f_type as u32))) {
        return false;
    }
    let fd = file.as_raw_fd();
    // A writer that arrives before the file is closed causes a signal. SIGURG is ignored, whereas SIGIO would be fatal.
    // SAFETY: both calls take an integer, and affect only this open descriptor.
    let is_denied = unsafe { fcntl(fd, F_SETSIG, SIGURG) == 0 && fcntl(fd, F_SETLEASE, F_RDLCK) != 0 };
    is_denied && io::Error::last_os_error().raw_os_error() == Some(EAGAIN)
}
