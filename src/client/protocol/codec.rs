//! The client codec: decodes requests and encodes replies. The first byte of each request selects its protocol.
//!
//! Decoding resumes where it stopped, however slowly a request arrives, and limits are checked before the rest of a
//! request is buffered. Arguments are slices of the read buffer.
//!
//! The connection calls the codec on its own buffers instead of using `Framed`, because it sizes each read by the
//! shared memory budget and streams large replies in chunks.

mod editor;
mod telnet;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

use super::line;
use super::reply::{Encoding, Response};
use super::resp;
use crate::kv::Argv;
use editor::{Event, LineEditor};
use telnet::Decline;

/// The largest argument table that is kept for the next request.
const RECYCLED_ARGUMENTS_MAX: usize = 64;

/// The size limits of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Bytes of one line, or of one RESP request with its framing.
    pub(crate) request_max_bytes: usize,
    /// The source of that limit, for error messages.
    pub(crate) set_by: &'static str,
    /// The maximum number of arguments.
    pub(crate) arguments_max: usize,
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
    /// A telnet option request, with the reply to send.
    Negotiation(Decline),
    /// The user pressed Ctrl-D on an empty line.
    EndOfInput,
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
    ranges: Vec<Range<usize>>,
}

impl Codec {
    /// Creates the codec for a new connection.
    pub(crate) fn new(limits: Limits) -> Codec {
        Codec {
            limits,
            editor: LineEditor::default(),
            partial: resp::Partial::default(),
            ranges: Vec::new(),
        }
    }

    /// Changes the limits, starting with the next request.
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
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
}

impl Decoder for Codec {
    type Item = Frame;
    type Error = ProtocolError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        while let Some(&first) = buffer.first() {
            let (protocol, text) = match first {
                b'*' => match self.partial.decode(buffer, &self.limits, &mut self.ranges) {
                    Ok(len) => (Protocol::Resp, buffer.split_to(len).freeze()),
                    Err(resp::Halt::Incomplete) => break,
                    Err(resp::Halt::Invalid(error)) => {
                        let message = format!("Protocol error: {error}");
                        return Err(ProtocolError {
                            protocol: Protocol::Resp,
                            message,
                        });
                    }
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
                        Event::TooLong => return Err(too_long(&self.limits)),
                        Event::Empty => continue,
                        Event::Incomplete => break,
                    };
                    if let Err(error) = line::split(&mut text, self.limits.arguments_max, &mut self.ranges) {
                        self.ranges = Vec::new();
                        return Ok(Some(Frame::Invalid(error.explain(&text))));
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
        *self = Codec::new(self.limits);
        let rest = std::mem::take(buffer);
        let is_line = !rest.starts_with(b"*") && !rest.trim_ascii().is_empty();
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
pub(crate) fn decode_arguments(text: &Bytes) -> Vec<Bytes> {
    if !text.starts_with(b"*") {
        // The line must not pass through the editor twice. Its unescaped arguments follow an LF.
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
        return line::to_arguments(&text.slice_ref(line), line.len()).unwrap_or_default();
    }
    let limits = Limits {
        request_max_bytes: text.len(),
        set_by: "",
        arguments_max: text.len(),
    };
    let mut ranges = Vec::new();
    match resp::Partial::default().decode(text, &limits, &mut ranges) {
        Ok(_) => ranges.into_iter().map(|range| text.slice(range)).collect(),
        Err(_) => Vec::new(),
    }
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

fn too_long(limits: &Limits) -> ProtocolError {
    let (max, set_by) = (limits.request_max_bytes, limits.set_by);
    let text = format!("the line is longer than {max} bytes ({set_by})");
    ProtocolError::line(text)
}

/// The first byte of a TLS handshake.
pub(crate) const TLS: u8 = 0x16;

/// The error for a request whose first byte belongs to another protocol.
fn foreign(first: u8) -> String {
    match first {
        TLS => "this looks like TLS, which is not enabled on this port".into(),
        byte => format!("a request must start with a command or with '*' (RESP), not with byte 0x{byte:02x}"),
    }
}
