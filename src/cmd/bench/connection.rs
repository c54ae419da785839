//! One connection of a load.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Instant;

use anyhow::bail;
use bytes::BytesMut;

use super::record::Outcome;
use super::requests::Requests;
use super::socket::{Server, Socket};
use crate::cmd::remote::{Answer, Words, encode_requests, next};

/// How much is read at once.
const READ_BYTES: usize = 64 << 10;

/// A request under way.
#[derive(Clone, Copy, Debug)]
struct Request {
    /// When it was sent, or in an open loop when it was due.
    since: Instant,
    is_read: bool,
}

/// A connection and what is under way on it.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) server: String,
    pub(super) stream: Socket,
    under_way: VecDeque<Request>,
    output: BytesMut,
    /// How much of `output` is written.
    written: usize,
    /// The socket did not take all of it.
    pub(super) waits_for_room: bool,
    input: Vec<u8>,
    /// So much of it has come and is not taken yet; the rest is room, cleared once.
    held: usize,
    /// Replies to the greeting that are still to come.
    unasked: usize,
}

impl Connection {
    /// Connects, and says the greeting with the first requests.
    pub(super) fn open(server: &Server, read_mode: Option<&Words>) -> anyhow::Result<Connection> {
        let setup = server.login().into_iter().chain(read_mode);
        let stream = server.connect()?;
        stream.tcp().set_nonblocking(true)?;
        Ok(Connection {
            server: server.to_string(),
            stream,
            under_way: VecDeque::new(),
            unasked: setup.clone().count(),
            output: encode_requests(setup),
            written: 0,
            waits_for_room: false,
            input: Vec::new(),
            held: 0,
        })
    }

    pub(super) fn under_way(&self) -> usize {
        self.under_way.len()
    }

    /// Since when the oldest request waits.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.under_way.front().map(|request| request.since)
    }

    /// One more request, due at that time.
    pub(super) fn ask(&mut self, since: Instant, requests: &mut Requests) {
        let is_read = requests.put(&mut self.output);
        self.under_way.push_back(Request { since, is_read });
    }

    /// Writes as much as the socket takes.
    pub(super) fn write(&mut self) -> io::Result<()> {
        loop {
            let rest = self.output.get(self.written..).unwrap_or_default();
            let sent = if rest.is_empty() {
                self.stream.flush().map(|()| 0)
            } else {
                self.stream.write(rest)
            };
            match sent {
                Ok(_) if rest.is_empty() => break,
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.waits_for_room = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        (self.written, self.waits_for_room) = (0, false);
        Ok(())
    }

    /// Reads what has come, once, and records the answers in it.
    ///
    /// # Errors
    /// The connection is of no more use.
    pub(super) fn read(&mut self, outcome: &mut Outcome) -> anyhow::Result<()> {
        if self.input.len() < self.held + READ_BYTES {
            self.input.resize(self.held + READ_BYTES, 0);
        }
        let room = self.input.get_mut(self.held..).unwrap_or_default();
        match self.stream.read(room) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(bytes) => self.held += bytes,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let (now, mut taken) = (Instant::now(), 0);
        while let Some((answer, bytes)) = next(self.input.get(taken..self.held).unwrap_or_default())? {
            taken += bytes;
            if self.unasked > 0 {
                self.unasked -= 1;
                if let Answer::Error(text) = answer {
                    bail!("the server rejected the connection setup: {text}");
                }
                continue;
            }
            let Some(request) = self.under_way.pop_front() else {
                bail!("the server sent more replies than there were requests");
            };
            outcome.add(request.is_read, now - request.since, answer);
        }
        self.input.copy_within(taken..self.held, 0);
        self.held -= taken;
        Ok(())
    }
}
