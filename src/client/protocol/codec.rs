//! The client codec: decodes requests and encodes replies. The first byte of each request selects its protocol.
//!
//! Decoding resumes where it stopped, however slowly a request arrives, and limits are checked before the rest of a
//! request is buffered. Arguments are slices of the read buffer.
//!
//! The connection calls the codec on its own buffers instead of using `Framed`, because it sizes each read by the
//! shared memory budget and streams large replies in chunks.

mod editor;
mod skip;
mod telnet;
#[cfg(test)]
mod tests;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use super::line::{self, LineError};
use super::reply::{Encoding, Response};
use super::resp;
pub(super) use crate::base::limits::SKIPPED_MAX_BYTES;
use crate::kv::{Argv, Span};
use editor::{Event, LineEditor};
use skip::Skip;
use telnet::Decline;

/// How much of a skipped line is searched for its command name.
const LINE_START_BYTES: usize = 1024;

/// No command has a longer name.
pub(super) const NAME_MAX_BYTES: usize = 32;

/// The largest argument table that is kept for the next request.
const RECYCLED_ARGUMENTS_MAX: usize = 64;

pub(crate) const EXCEEDS_MEMORY: &str =
    "receiving a request of this size would exceed limits.max_resident_memory; nothing was done";

/// The size limits of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Bytes of one line, or of one RESP request with its framing.
    pub(crate) request_max_bytes: usize,
    /// The source of that limit, for error messages.
    pub(crate) set_by: &'static str,
    /// The maximum number of arguments.
    pub(crate) arguments_max: usize,
    /// Whether a request over these limits is skipped. Otherwise it is a protocol error.
    pub(crate) skips_oversized: bool,
}

/// How a request was written, and so how its reply is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// One line.
    Line,
    /// A RESP array.
    Resp,
}

/// One unit of client input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// A command and its arguments; never empty.
    Request(Protocol, Argv),
    /// A malformed line, with the error message. Decoding continues at the next line.
    Invalid(String),
    /// A request over the limits. Its remaining bytes are discarded as they arrive.
    Oversized(Box<Oversized>),
    /// A telnet option request, with the reply to send.
    Negotiation(Decline),
    /// The user pressed Ctrl-D on an empty line.
    EndOfInput,
}

/// What is known about a request that is skipped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Oversized {
    pub(crate) protocol: Protocol,
    /// The first argument; empty if it is too long for a command name.
    pub(crate) name: Vec<u8>,
    pub(crate) message: String,
}

impl Oversized {
    fn frame(protocol: Protocol, name: &[u8], message: String) -> Frame {
        let name = name.to_vec();
        Frame::Oversized(Box::new(Oversized {
            protocol,
            name,
            message,
        }))
    }
}

/// Input after which the start of the next request is unknown, so the connection must close.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ProtocolError {
    /// The protocol in which to report the error.
    pub(crate) protocol: Protocol,
    pub(crate) message: String,
}

impl ProtocolError {
    fn line(message: impl Into<String>) -> ProtocolError {
        ProtocolError {
            protocol: Protocol::Line,
            message: message.into(),
        }
    }

    fn resp(error: &str) -> ProtocolError {
        ProtocolError {
            protocol: Protocol::Resp,
            message: format!("Protocol error: {error}"),
        }
    }
}

impl From<io::Error> for ProtocolError {
    fn from(error: io::Error) -> ProtocolError {
        ProtocolError::line(error.to_string())
    }
}

/// The codec of one client connection.
#[derive(Debug)]
pub(crate) struct Codec {
    limits: Limits,
    /// The line that is arriving.
    editor: LineEditor,
    /// The RESP request that is arriving.
    partial: resp::Partial,
    /// The positions of its arguments so far. Empty between requests.
    ranges: Vec<Span>,
    /// See [`Codec::limit_memory`].
    memory_max_bytes: usize,
    /// The rejected request that is still arriving.
    skip: Option<Box<Skip>>,
}

impl Codec {
    /// Creates the codec for a new connection.
    pub(crate) fn new(limits: Limits) -> Codec {
        Codec {
            limits,
            editor: LineEditor::default(),
            partial: resp::Partial::default(),
            ranges: Vec::new(),
            memory_max_bytes: usize::MAX,
            skip: None,
        }
    }

    /// Changes the limits, starting with the next request.
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Limits a line together with the positions of its arguments. Unlike those in RESP, they are all found at once.
    pub(crate) fn limit_memory(&mut self, bytes: usize) {
        self.memory_max_bytes = bytes;
    }

    /// The memory for the positions of the arguments that have arrived.
    pub(crate) fn table_bytes(&self) -> usize {
        size_of_val(self.ranges.as_slice())
    }

    /// Whether a new codec would decode the input after the last request differently.
    pub(crate) fn has_state(&self) -> bool {
        self.skip.is_some() || self.editor.is_terminal()
    }

    pub(crate) fn shrink(&mut self) {
        self.ranges.shrink_to_fit();
    }

    #[cold]
    fn invalid_line(&mut self, text: &[u8], error: &LineError) -> Frame {
        let name = std::mem::take(&mut self.ranges)
            .first()
            .and_then(|name| text.get(name.range()));
        match error {
            LineError::TooManyArguments(max) if *max < self.limits.arguments_max => {
                let name = name
                    .filter(|name| name.len() <= NAME_MAX_BYTES)
                    .unwrap_or_default();
                Oversized::frame(Protocol::Line, name, EXCEEDS_MEMORY.into())
            }
            _ => Frame::Invalid(error.explain(text)),
        }
    }

    /// Takes back a request's allocation, so that decoding the next one needs none. Returns the request's text.
    #[inline]
    pub(crate) fn recycle(&mut self, mut argv: Argv) -> Bytes {
        if self.ranges.capacity() == 0 && argv.ranges.capacity() <= RECYCLED_ARGUMENTS_MAX {
            argv.ranges.clear();
            self.ranges = argv.ranges;
        }
        argv.text
    }

    /// The minimum length of the incomplete request, if its framing tells.
    pub(crate) fn announced_len(&self) -> Option<usize> {
        self.partial.announced_len()
    }

    /// Skips the incomplete request at the start of `buffer`, which `decode` has seen. Returns `None` if it cannot.
    pub(crate) fn skip_incomplete(&mut self, buffer: &mut BytesMut) -> Option<Box<Oversized>> {
        let frame = match buffer.first()? {
            b'*' => self.skip_resp(buffer, String::new()),
            _ => self.skip_line(buffer, None).map(Some),
        };
        match frame {
            Ok(Some(Frame::Oversized(request))) => Some(request),
            _ => None,
        }
    }

    /// Rejects the RESP request at the start of `buffer`, as soon as its command name has arrived.
    #[cold]
    fn skip_resp(&mut self, buffer: &mut BytesMut, message: String) -> Result<Option<Frame>, ProtocolError> {
        (self.partial, self.ranges) = Default::default();
        let opening = match resp::opening(buffer) {
            Ok(opening) => opening,
            Err(resp::Halt::Incomplete) => return Ok(None),
            Err(resp::Halt::Invalid(error) | resp::Halt::TooLarge(error)) => {
                return Err(ProtocolError::resp(&error));
            }
        };
        let frame = Oversized::frame(Protocol::Resp, opening.name, message);
        let (count, head_len) = (opening.count, opening.head_len);
        buffer.advance(head_len);
        self.begin_skip(Skip::resp(count, head_len), buffer);
        Ok(Some(frame))
    }

    /// Rejects a line that is `complete`, or else at the start of `buffer`.
    #[cold]
    fn skip_line(
        &mut self,
        buffer: &mut BytesMut,
        complete: Option<BytesMut>,
    ) -> Result<Frame, ProtocolError> {
        let (max, set_by) = (self.limits.request_max_bytes, self.limits.set_by);
        let message = format!("Protocol error: the line is longer than {max} bytes ({set_by})");
        let is_complete = complete.is_some();
        let text = complete.unwrap_or_else(|| self.editor.abandon(buffer));
        // This much has certainly arrived, so the result does not depend on read boundaries.
        let start = text.get(..max.min(LINE_START_BYTES)).unwrap_or(&text);
        if !self.limits.skips_oversized || line::is_http(start) {
            return Err(ProtocolError::line(message));
        }
        if !is_complete {
            self.begin_skip(Skip::line(self.editor.is_terminal(), text.len()), buffer);
        }
        let name = start
            .split(|byte| line::is_blank(*byte))
            .find(|name| !name.is_empty());
        let name = name
            .filter(|name| name.len() <= NAME_MAX_BYTES)
            .unwrap_or_default();
        Ok(Oversized::frame(Protocol::Line, name, message))
    }

    /// Discards what has arrived. An error in it is reported by the next call to `decode`.
    fn begin_skip(&mut self, mut skip: Skip, buffer: &mut BytesMut) {
        self.skip = (skip.advance(buffer) != Ok(true)).then(|| Box::new(skip));
    }

    /// Returns whether the skipped request has ended.
    #[cold]
    fn resume_skip(&mut self, buffer: &mut BytesMut) -> Result<bool, ProtocolError> {
        if let Some(skip) = &mut self.skip
            && skip.advance(buffer)?
        {
            self.skip = None;
        }
        Ok(self.skip.is_none())
    }
}

impl Decoder for Codec {
    type Item = Frame;
    type Error = ProtocolError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        if self.skip.is_some() && !self.resume_skip(buffer)? {
            return Ok(None);
        }
        while let Some(&first) = buffer.first() {
            let (protocol, text) = match first {
                b'*' => match self.partial.decode(buffer, &self.limits, &mut self.ranges) {
                    Ok(len) => (Protocol::Resp, buffer.split_to(len).freeze()),
                    Err(resp::Halt::Incomplete) => break,
                    Err(resp::Halt::Invalid(error)) => return Err(ProtocolError::resp(&error)),
                    Err(resp::Halt::TooLarge(message)) => return self.skip_resp(buffer, message),
                },
                // A binary protocol, which may never send a line terminator.
                0x00 | TLS => return Err(ProtocolError::line(foreign(first))),
                _ => {
                    let mut text = match self.editor.read(buffer, self.limits.request_max_bytes) {
                        Event::Line(text) if line::is_http(&text) => {
                            return Err(ProtocolError::line(HTTP_HINT));
                        }
                        Event::Line(text) => text.freeze(),
                        Event::CursorKey(column) => return Ok(Some(cursor_key(column))),
                        Event::QuotedControl(column) => return Ok(Some(quoted_control(column))),
                        Event::Negotiation(decline) => return Ok(Some(Frame::Negotiation(decline))),
                        Event::EndOfInput => return Ok(Some(Frame::EndOfInput)),
                        Event::TooLong(line) => return self.skip_line(buffer, line).map(Some),
                        Event::Empty => continue,
                        Event::Incomplete => break,
                    };
                    let fitting = self.memory_max_bytes.saturating_sub(text.len()) / size_of::<Span>();
                    let max = self.limits.arguments_max.min(fitting.max(1));
                    if let Err(error) = line::split(&mut text, max, &mut self.ranges) {
                        return Ok(Some(self.invalid_line(&text, &error)));
                    }
                    (Protocol::Line, text)
                }
            };
            // Empty lines and empty arrays are skipped.
            if !self.ranges.is_empty() {
                let ranges = std::mem::take(&mut self.ranges);
                return Ok(Some(Frame::Request(protocol, Argv { text, ranges })));
            }
        }
        Ok(None)
    }

    /// An unterminated request may have been truncated anywhere, so it is never executed.
    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        if let Some(frame) = self.decode(buffer)? {
            return Ok(Some(frame));
        }
        let is_skipping = self.skip.is_some();
        *self = Codec::new(self.limits);
        let rest = std::mem::take(buffer);
        let is_line = !is_skipping && !rest.starts_with(b"*") && !rest.trim_ascii().is_empty();
        let message = "the last line does not end with a line feed; it was not executed";
        Ok(is_line.then(|| Frame::Invalid(message.into())))
    }
}

impl Encoder<(Encoding, &Response)> for Codec {
    type Error = io::Error;

    #[inline]
    fn encode(&mut self, (encoding, response): (Encoding, &Response), out: &mut BytesMut) -> io::Result<()> {
        encoding.put_response(response, out);
        Ok(())
    }
}

/// Recovers the arguments of a decoded request from its text, which they may keep alive.
pub(crate) fn decode_arguments(text: &Bytes) -> Argv {
    let mut ranges = Vec::new();
    if let Some(mut text) = line_of(text) {
        let split = line::split(&mut text, usize::MAX, &mut ranges);
        return split.map(|()| Argv { text, ranges }).unwrap_or_default();
    }
    let limits = Limits {
        request_max_bytes: text.len(),
        set_by: "",
        arguments_max: text.len(),
        skips_oversized: false,
    };
    let decoded = resp::Partial::default().decode(text, &limits, &mut ranges);
    let text = text.clone();
    decoded.map(|_| Argv { text, ranges }).unwrap_or_default()
}

/// Recovers up to `max` arguments, and counts all.
pub(crate) fn first_arguments(text: &Bytes, max: usize) -> (Vec<Bytes>, usize) {
    let found = match line_of(text) {
        Some(line) => line::first_arguments(&line, max).ok(),
        None => resp::first_arguments(text, max),
    };
    found.unwrap_or_default()
}

/// A decoded line must not pass through the editor twice. Its unescaped arguments follow an LF.
fn line_of(text: &Bytes) -> Option<Bytes> {
    (!text.starts_with(b"*")).then(|| text.slice(..memchr::memchr(b'\n', text).unwrap_or(text.len())))
}

fn quoted_control(column: usize) -> Frame {
    Frame::Invalid(format!(
        "control sequence inside quotes at column {column}; write such bytes as \\xHH within \"…\"; nothing was done"
    ))
}

fn cursor_key(column: usize) -> Frame {
    Frame::Invalid(format!(
        "cursor key at column {column}; the line was not executed. Retype it, or use raftline cli for line editing. \
         To send ESC as data, write \\x1b inside double quotes"
    ))
}

const HTTP_HINT: &str = "this port does not speak HTTP: it takes one command per line (try PING, or HELP), or \
     RESP; HTTP is on the admin port (listen.admin)";

/// The first byte of a TLS handshake.
pub(crate) const TLS: u8 = 0x16;

/// The error for a request whose first byte belongs to another protocol.
fn foreign(first: u8) -> String {
    match first {
        TLS => "this looks like TLS, which is not enabled on this port".into(),
        byte => format!(
            "Protocol error: a request must start with a command or with '*' (RESP), not with byte 0x{byte:02x}"
        ),
    }
}
