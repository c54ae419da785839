//! Reads past an oversized request without storing it, so that the connection can stay open.
//!
//! A client whose connection closes may resend its whole pipeline, including the writes that were already executed.

use bytes::{Buf, BytesMut};
use memchr::memchr2;

use super::{Protocol, ProtocolError, SKIPPED_MAX_BYTES};
use crate::client::protocol::resp::{self, Halt};

/// The position within a request that is being discarded.
#[derive(Debug)]
pub(super) struct Skip {
    rest: Rest,
    skipped_bytes: usize,
}

#[derive(Debug)]
enum Rest {
    /// Everything up to LF, or up to CR NUL if the client is a terminal.
    Line { is_terminal: bool },
    /// This many whole arguments.
    Arguments(usize),
    /// This many bytes of an argument, its CR LF, and the later arguments.
    Argument { bytes: usize, later: usize },
}

impl Skip {
    pub(super) fn line(is_terminal: bool, skipped_bytes: usize) -> Skip {
        let rest = Rest::Line { is_terminal };
        Skip { rest, skipped_bytes }
    }

    /// Skips this many bulk strings.
    pub(super) fn resp(arguments: usize, skipped_bytes: usize) -> Skip {
        let rest = Rest::Arguments(arguments);
        Skip { rest, skipped_bytes }
    }

    /// Discards the request's bytes from `buffer`. Returns whether it has ended. Later calls repeat an end or an error.
    pub(super) fn advance(&mut self, buffer: &mut BytesMut) -> Result<bool, ProtocolError> {
        loop {
            let (protocol, step) = match self.rest {
                Rest::Arguments(0) => return Ok(true),
                Rest::Arguments(count) => (Protocol::Resp, self.step_head(buffer, count - 1)),
                Rest::Argument { bytes, later } => (Protocol::Resp, self.step_argument(buffer, bytes, later)),
                Rest::Line { is_terminal } => (Protocol::Line, self.step_line(buffer, is_terminal)),
            };
            match step {
                Ok(len) => {
                    buffer.advance(len);
                    self.skipped_bytes += len;
                }
                Err(Halt::Incomplete) => return Ok(false),
                Err(Halt::Invalid(error) | Halt::TooLarge(error)) => {
                    let message = format!("Protocol error: {error}");
                    return Err(ProtocolError { protocol, message });
                }
            }
        }
    }

    /// Each step returns the number of bytes to discard.
    fn step_line(&mut self, input: &[u8], is_terminal: bool) -> Result<usize, Halt> {
        let (len, is_end) = match (input, memchr2(b'\n', b'\r', input)) {
            ([] | [b'\r'], _) => return Err(Halt::Incomplete),
            ([b'\n', ..], _) => (1, true),
            ([b'\r', 0, ..], _) => (2, is_terminal),
            (_, end) => (end.unwrap_or(input.len()).max(1), false),
        };
        self.check_length(len)?;
        if is_end {
            self.rest = Rest::Arguments(0);
        }
        Ok(len)
    }

    fn step_head(&mut self, input: &[u8], later: usize) -> Result<usize, Halt> {
        let (bytes, len) = resp::bulk_head(input)?;
        self.check_length(bytes)?;
        self.rest = Rest::Argument { bytes, later };
        Ok(len)
    }

    fn step_argument(&mut self, input: &[u8], bytes: usize, later: usize) -> Result<usize, Halt> {
        let len = bytes.min(input.len());
        let (len, rest) = match (bytes, input) {
            (_, []) | (0, [_]) => return Err(Halt::Incomplete),
            (0, [b'\r', b'\n', ..]) => (2, Rest::Arguments(later)),
            (0, _) => return Err(Halt::Invalid("expected CRLF after a bulk string".into())),
            _ => (
                len,
                Rest::Argument {
                    bytes: bytes - len,
                    later,
                },
            ),
        };
        self.rest = rest;
        Ok(len)
    }

    fn check_length(&self, more_bytes: usize) -> Result<(), Halt> {
        if self.skipped_bytes.saturating_add(more_bytes) > SKIPPED_MAX_BYTES {
            return Err(format!("the request is larger than {SKIPPED_MAX_BYTES} bytes").into());
        }
        Ok(())
    }
}
