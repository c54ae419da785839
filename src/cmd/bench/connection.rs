//! One connection of the load generator.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Instant;

use anyhow::bail;
use bytes::BytesMut;

use super::record::Outcome;
use super::requests::Requests;
use super::socket::{Server, Socket};
use crate::base::slot::SlotRange;
use crate::cmd::remote::{Affinity, ReplyKind, Request, encode_requests, skip_reply};

/// The size of one read.
const READ_BYTES: usize = 64 << 10;

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct Pending {
    /// When it was sent, or in an open loop when it was due.
    started: Instant,
    is_read: bool,
}

/// A connection and its requests in flight.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) server: String,
    pub(super) stream: Socket,
    slots: Option<SlotRange>,
    in_flight: VecDeque<Pending>,
    output: BytesMut,
    /// How much of `output` is written.
    written: usize,
    /// The socket did not accept all of `output`.
    pub(super) is_write_blocked: bool,
    input: Vec<u8>,
    /// The number of unconsumed bytes in `input`. The rest is free space, zeroed only once.
    filled: usize,
    /// The number of outstanding replies to AUTH, READ and the handshake.
    setup_replies: usize,
}

impl Connection {
    /// Takes a new socket to `server`. AUTH, READ and the tools' handshake are sent together with the first requests.
    pub(super) fn open(
        server: &Server,
        stream: Socket,
        read_mode: Option<&Request>,
    ) -> anyhow::Result<Connection> {
        // Without it, a follower in Sentinel or Cluster mode would take no write.
        let handshake = Affinity::request();
        let setup = server.login().into_iter().chain(read_mode).chain([&handshake]);
        stream.tcp().set_nonblocking(true)?;
        Ok(Connection {
            server: server.to_string(),
            stream,
            slots: server.slots,
            in_flight: VecDeque::new(),
            setup_replies: setup.clone().count(),
            output: encode_requests(setup),
            written: 0,
            is_write_blocked: false,
            input: Vec::new(),
            filled: 0,
        })
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The start time of the oldest request in flight.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.in_flight.front().map(|request| request.started)
    }

    /// Queues a request whose latency counts from `started`.
    pub(super) fn enqueue(&mut self, started: Instant, requests: &mut Requests) {
        let is_read = requests.put(self.slots, &mut self.output);
        self.in_flight.push_back(Pending { started, is_read });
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
                    self.is_write_blocked = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        (self.written, self.is_write_blocked) = (0, false);
        Ok(())
    }

    /// Reads once, and records the replies that are complete.
    ///
    /// # Errors
    /// The connection is unusable.
    pub(super) fn read(&mut self, outcome: &mut Outcome) -> anyhow::Result<()> {
        if self.input.len() < self.filled + READ_BYTES {
            self.input.resize(self.filled + READ_BYTES, 0);
        }
        let free = self.input.get_mut(self.filled..).unwrap_or_default();
        match self.stream.read(free) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(bytes) => self.filled += bytes,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let (now, mut taken) = (Instant::now(), 0);
        while let Some((kind, bytes)) = skip_reply(self.input.get(taken..self.filled).unwrap_or_default())? {
            taken += bytes;
            if self.setup_replies > 0 {
                self.setup_replies -= 1;
                // The handshake is last. An older Redis rejects it, and the user may lack the permission.
                if let (ReplyKind::Error(text), 1..) = (kind, self.setup_replies) {
                    bail!("the server rejected the connection setup: {text}");
                }
                continue;
            }
            let Some(request) = self.in_flight.pop_front() else {
                bail!("the server sent more replies than there were requests");
            };
            outcome.add(request.is_read, now - request.started, kind);
        }
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(())
    }
}
