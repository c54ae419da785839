//! A blocking RESP2 and RESP3 client. It shares no code with the server, and keeps type bytes for comparison.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::io::ioctl_fionread;

use crate::wait::SOON;

/// A reply, with its contents uninterpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A type byte and the rest of the line.
    Line(u8, Vec<u8>),
    /// A type byte and the bytes of a string.
    Bulk(u8, Vec<u8>),
    /// A type byte and the elements of an array, set, map or push.
    List(u8, Vec<Reply>),
    /// A type byte and no value.
    Null(u8),
}

trait Stream: Read + Write + AsFd {}

impl Stream for TcpStream {}
impl Stream for UnixStream {}

/// A connection to a node or to Redis.
pub struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    /// Connects over TCP.
    pub fn tcp(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SOON))?;
        Ok(Connection(BufReader::new(Box::new(stream))))
    }

    /// Connects to a Unix socket.
    pub fn unix(path: &Path) -> io::Result<Connection> {
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(SOON))?;
        Ok(Connection(BufReader::new(Box::new(stream))))
    }

    /// Sends encoded requests.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Whether any part of a reply has arrived.
    pub fn has_input(&self) -> io::Result<bool> {
        Ok(!self.0.buffer().is_empty() || ioctl_fionread(self.0.get_ref())? > 0)
    }

    /// Reads the next reply.
    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        let Some((kind, rest)) = line.strip_suffix(b"\r\n").and_then(|line| line.split_first()) else {
            let text = format!("{} is no reply", line.escape_ascii());
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        };
        let length = || {
            std::str::from_utf8(rest)
                .ok()
                .and_then(|text| text.parse::<i64>().ok())
        };
        let counted = matches!(kind, b'$' | b'=' | b'*' | b'~' | b'%' | b'>')
            .then(length)
            .flatten();
        match (*kind, counted) {
            (kind, Some(-1)) => Ok(Reply::Null(kind)),
            (kind @ (b'$' | b'='), Some(length)) => {
                let mut bytes = vec![0; length as usize + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(length as usize);
                Ok(Reply::Bulk(kind, bytes))
            }
            (kind, Some(count)) => {
                let count = if kind == b'%' { 2 * count } else { count };
                let items = (0..count).map(|_| self.receive()).collect::<io::Result<_>>()?;
                Ok(Reply::List(kind, items))
            }
            (b'_', None) => Ok(Reply::Null(b'_')),
            (kind, None) => Ok(Reply::Line(kind, rest.to_vec())),
        }
    }
}
