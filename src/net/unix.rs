//! Unix sockets for clients.
//!
//! Their connections have the type [`TcpStream`], because the public [`Stream`](super::Stream) cannot gain a variant,
//! and a second stream type would duplicate the machine code of a client connection. Reading, writing and shutting down
//! are the same system calls for both. Only the addresses and the TCP options of such a stream return errors.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};

use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::net::{TcpStream, UnixListener, UnixStream};

use super::BACKLOG;

/// Where a Unix socket is, and who may connect to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SocketFile {
    pub path: PathBuf,
    /// The permission bits. `None` leaves them to the umask.
    pub mode: Option<u32>,
    pub group: Option<u32>,
}

/// A listener. Dropping it removes its file, unless another has taken its place.
#[derive(Debug)]
pub(crate) struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

impl SocketFile {
    /// Parses permission bits in octal.
    pub(crate) fn parse_mode(text: &str) -> Option<u32> {
        u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777)
    }

    /// Takes a name in `/etc/group`, or a number.
    pub(crate) fn parse_group(name: &str) -> Result<u32, &'static str> {
        let groups = fs::read_to_string("/etc/group").unwrap_or_default();
        let id = groups
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1));
        id.unwrap_or(name)
            .parse()
            .map_err(|_| "expected a name in /etc/group, or a number")
    }

    /// Replaces a socket that a killed server has left, but neither one in use nor a file of another type.
    pub(crate) fn listen(&self) -> io::Result<UnixSocket> {
        let (path, address) = (&self.path, SockAddr::unix(&self.path)?);
        if let Ok(found) = fs::symlink_metadata(path) {
            if !found.file_type().is_socket() {
                return Err(io::Error::other("the file exists and is not a socket"));
            }
            match new_socket()?.connect(&address) {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path)?,
                // Binding fails if this has succeeded.
                connected => connected?,
            }
        }
        let socket = new_socket()?;
        socket.bind(&address)?;
        // No client can connect before `listen`.
        if self.group.is_some() {
            chown(path, None, self.group)
                .map_err(|error| io::Error::new(error.kind(), format!("cannot set its group: {error}")))?;
        }
        if let Some(mode) = self.mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        socket.listen(BACKLOG.cast_signed())?;
        Ok(UnixSocket {
            listener: UnixListener::from_std(OwnedFd::from(socket).into())?,
            path: path.clone(),
            inode: fs::symlink_metadata(path)?.ino(),
        })
    }
}

impl UnixSocket {
    pub(super) fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        self.listener.poll_accept(cx).map(|accepted| convert(accepted?.0))
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            // The next start replaces a file that remains.
            let _ = fs::remove_file(&self.path);
        }
    }
}

pub(crate) async fn connect(path: &Path) -> io::Result<TcpStream> {
    convert(UnixStream::connect(path).await?)
}

/// The Unix socket that has accepted this connection, if one has.
pub(crate) fn path_of(stream: &TcpStream) -> Option<PathBuf> {
    SockRef::from(stream)
        .local_addr()
        .ok()?
        .as_pathname()
        .map(PathBuf::from)
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn convert(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}
