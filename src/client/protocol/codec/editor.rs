//! Assembles a line as the user saw it, without the bytes that a terminal, telnet or a text editor added.
//!
//! | Input | Effect |
//! | --- | --- |
//! | LF, CR LF, CR NUL | ends the line |
//! | BS, DEL, IAC EC | erases one character |
//! | IAC EL, IAC IP, IAC BRK | erases the line |
//! | other telnet commands, bracketed paste markers | removed |
//! | byte order mark at the start of a line | removed |
//! | Ctrl-D at the start of a line | ends the input |
//! | Ctrl-C, Ctrl-U; Ctrl-W; IAC IAC | from telnet only: erase the line; erases a word; one byte 255 |
//!
//! A client counts as telnet once it has sent a telnet command or CR NUL. All other bytes are data.
//!
//! A script may put untrusted bytes between quotes, and editing those could turn them into a command. So until a client
//! has used one of these sequences outside quotes, a line that has one inside quotes is rejected, up to its LF.
//!
//! The line is edited inside the read buffer, so it counts against the connection's memory like any other input.

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr_iter;

use super::telnet::{self, Decline, IAC, Sequence};
use crate::base::escape::len_before;
use crate::base::text::BYTE_ORDER_MARK;
use crate::client::protocol::line::{self, is_blank};

/// A line with more arguments than this was not typed.
const ARGUMENTS_MAX: usize = 1024;

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const CTRL_W: u8 = 0x17;
const ESCAPE: u8 = 0x1b;
const DELETE: u8 = 0x7f;

/// IAC DO TIMING-MARK, which telnet sends with Ctrl-C.
const TIMING_MARK: &[u8] = b"\xff\xfd\x06";

const PASTE_MARKERS: [&[u8]; 2] = [b"\x1b[200~", b"\x1b[201~"];

/// Why [`LineEditor::read`] returned.
#[derive(Debug)]
pub(super) enum Event {
    /// A complete line, without its terminator.
    Line(BytesMut),
    /// A complete line was dropped because it has a cursor key at this column: what the user meant is unknown.
    CursorKey(usize),
    /// A complete line was dropped because it has a control sequence inside quotes at this column.
    QuotedControl(usize),
    /// The client waits for this reply. The line continues afterwards.
    Negotiation(Decline),
    /// Input was consumed and the line is empty, so the next request may use either protocol.
    Empty,
    EndOfInput,
    /// The line exceeds the limit. It is still in the buffer, unless it is given here because it is complete.
    TooLong(Option<BytesMut>),
    Incomplete,
}

/// The state of the line at the start of the read buffer.
#[derive(Debug, Default)]
pub(super) struct LineEditor {
    /// The edited line is `buffer[..len]`.
    len: usize,
    /// The unread input is `buffer[cursor..]`. Never less than `len`.
    cursor: usize,
    is_telnet: bool,
    /// The client has used a control sequence outside quotes.
    is_terminal: bool,
    /// The column for which the current line will be rejected.
    rejected_at: Option<usize>,
}

impl LineEditor {
    /// Continues reading the line at the start of `buffer`. The caller may only append to it between calls.
    #[inline]
    pub(super) fn read(&mut self, buffer: &mut BytesMut, max_len: usize) -> Event {
        if self.cursor == 0 && buffer.first().is_some_and(u8::is_ascii) {
            // The common case is a complete line that needs no editing.
            let len = len_before(buffer, is_special);
            match buffer.get(len..) {
                Some([b'\n', ..]) if len <= max_len => return Event::Line(take(buffer, len, len + 1)),
                Some([b'\r', b'\n', ..]) if len <= max_len => return Event::Line(take(buffer, len, len + 2)),
                _ => (self.len, self.cursor) = (len, len),
            }
        }
        self.edit(buffer, max_len)
    }

    fn edit(&mut self, buffer: &mut BytesMut, max_len: usize) -> Event {
        // The extra byte may be the CR of the terminator.
        while self.len <= max_len + 1 {
            let event = self.step(buffer);
            if self.len == 0 {
                buffer.advance(std::mem::take(&mut self.cursor));
            }
            match event {
                Some(Event::Line(line)) if line.len() > max_len => return Event::TooLong(Some(line)),
                Some(Event::Incomplete) => {
                    // Removed bytes must not accumulate: they do not count against `max_len`.
                    buffer.copy_within(self.cursor.., self.len);
                    buffer.truncate(buffer.len() - (self.cursor - self.len));
                    self.cursor = self.len;
                    return Event::Incomplete;
                }
                Some(event) => return event,
                None if self.len == 0 => return Event::Empty,
                None => {}
            }
        }
        Event::TooLong(None)
    }

    /// Takes an incomplete line out of the buffer, except for a final CR, which may begin its terminator.
    pub(super) fn abandon(&mut self, buffer: &mut BytesMut) -> BytesMut {
        let kept = usize::from(self.len > 0 && buffer.get(self.len - 1..self.cursor) == Some(b"\r"));
        let line = take(buffer, self.len, self.cursor - kept);
        (self.len, self.cursor, self.rejected_at) = (0, 0, None);
        line
    }

    pub(super) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Consumes one control sequence or one run of data.
    fn step(&mut self, buffer: &mut BytesMut) -> Option<Event> {
        let line = buffer.get(..self.len).unwrap_or_default();
        let input = buffer.get(self.cursor..).unwrap_or_default();
        let Some((&byte, rest)) = input.split_first() else {
            return Some(Event::Incomplete);
        };
        match byte {
            b'\n' => return Some(self.finish(buffer)),
            0 if line.ends_with(b"\r") && self.may_edit(line) => {
                self.is_telnet = true;
                return Some(self.finish(buffer));
            }
            IAC => return self.telnet_command(buffer),
            BACKSPACE | DELETE if self.may_edit(line) => self.erase(last_character_len(line)),
            CTRL_C | CTRL_U if !self.may_be_data() => self.erase(line.len()),
            CTRL_W if !self.may_be_data() => self.erase(last_word_len(line)),
            CTRL_D if !self.may_be_data() => {
                self.cursor += 1;
                return line.is_empty().then_some(Event::EndOfInput);
            }
            ESCAPE => return self.skip_marker(buffer, &PASTE_MARKERS),
            _ if line.is_empty() => return self.skip_marker(buffer, &[BYTE_ORDER_MARK]),
            _ => {
                let count = 1 + len_before(rest, is_special);
                self.keep(buffer, count);
            }
        }
        None
    }

    fn telnet_command(&mut self, buffer: &mut [u8]) -> Option<Event> {
        let input = buffer.get(self.cursor..).unwrap_or_default();
        let Some((sequence, count)) = telnet::parse(input, self.may_be_data()) else {
            return Some(Event::Incomplete);
        };
        let is_command = !matches!(sequence, Sequence::DoubledIac | Sequence::Data);
        if is_command && !self.may_edit(buffer.get(..self.len).unwrap_or_default()) {
            let needs_reply = input.starts_with(TIMING_MARK);
            self.keep(buffer, 1);
            return match sequence {
                Sequence::Negotiation(decline) if needs_reply => Some(Event::Negotiation(decline)),
                _ => None,
            };
        }
        let end = self.cursor + count;
        let mut event = None;
        match sequence {
            Sequence::DoubledIac if self.is_telnet => self.keep(buffer, 1),
            Sequence::DoubledIac | Sequence::Data => {
                self.keep(buffer, count);
                return None;
            }
            Sequence::Negotiation(decline) => event = Some(Event::Negotiation(decline)),
            Sequence::EraseCharacter => {
                self.len -= last_character_len(buffer.get(..self.len).unwrap_or_default())
            }
            Sequence::EraseLine => self.len = 0,
            Sequence::EndOfFile if self.len == 0 => event = Some(Event::EndOfInput),
            Sequence::EndOfFile | Sequence::Ignored => {}
        }
        self.cursor = end;
        self.is_telnet = true;
        event
    }

    /// Whether a control sequence after `line` takes effect. If not, the line will be rejected.
    fn may_edit(&mut self, line: &[u8]) -> bool {
        if !self.is_terminal && self.rejected_at.is_none() {
            let mut text = Bytes::copy_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
            self.is_terminal = line::split(&mut text, ARGUMENTS_MAX, &mut Vec::new()).is_ok();
            self.rejected_at = (!self.is_terminal).then_some(line.len() + 1);
        }
        self.is_terminal
    }

    /// Whether the next byte could be part of an argument that a script sends unescaped.
    fn may_be_data(&self) -> bool {
        self.len > 0 && !self.is_telnet
    }

    /// Skips one of `markers` if the input starts with it, and otherwise keeps one byte.
    fn skip_marker(&mut self, buffer: &mut [u8], markers: &[&[u8]]) -> Option<Event> {
        let input = buffer.get(self.cursor..).unwrap_or_default();
        let line = buffer.get(..self.len).unwrap_or_default();
        match markers.iter().find(|marker| input.starts_with(marker)) {
            Some(marker) if line.is_empty() || self.may_edit(line) => self.cursor += marker.len(),
            None if markers.iter().any(|marker| marker.starts_with(input)) => return Some(Event::Incomplete),
            _ => self.keep(buffer, 1),
        }
        None
    }

    /// Appends the next `count` bytes of input to the line.
    fn keep(&mut self, buffer: &mut [u8], count: usize) {
        if self.cursor != self.len {
            buffer.copy_within(self.cursor..self.cursor + count, self.len);
        }
        self.len += count;
        self.cursor += count;
    }

    /// Consumes an erase key, which removes the last `count` bytes of the line.
    fn erase(&mut self, count: usize) {
        self.len -= count;
        self.cursor += 1;
    }

    /// Consumes the last byte of a terminator and takes the line out of the buffer.
    fn finish(&mut self, buffer: &mut BytesMut) -> Event {
        let mut line = take(buffer, self.len, self.cursor + 1);
        (self.len, self.cursor) = (0, 0);
        if let Some(column) = self.rejected_at.take() {
            return Event::QuotedControl(column);
        }
        if line.ends_with(b"\r") {
            line.truncate(line.len() - 1);
        }
        match memchr_iter(ESCAPE, &line).find(|at| line.get(at + 1..).is_some_and(is_cursor_key)) {
            Some(at) => Event::CursorKey(at + 1),
            None => Event::Line(line),
        }
    }
}

/// Removes `consumed` bytes from `buffer` and returns the first `len` of them.
#[inline]
fn take(buffer: &mut BytesMut, len: usize, consumed: usize) -> BytesMut {
    let mut line = buffer.split_to(consumed);
    line.truncate(len);
    line
}

/// Matches control characters, DEL and IAC.
fn is_special(byte: u8) -> bool {
    (byte < b' ') | (byte | 0x80 == IAC)
}

/// The length of the last UTF-8 character. In any other encoding a character is one byte.
fn last_character_len(line: &[u8]) -> usize {
    let is_character = |len: &usize| {
        line.get(line.len() - len..)
            .is_some_and(|tail| str::from_utf8(tail).is_ok())
    };
    (1..=line.len().min(4))
        .find(is_character)
        .unwrap_or(line.len().min(1))
}

/// The length of the last word and the blanks after it.
fn last_word_len(line: &[u8]) -> usize {
    let blanks = line.iter().rev().take_while(|byte| is_blank(**byte)).count();
    blanks
        + line
            .iter()
            .rev()
            .skip(blanks)
            .take_while(|byte| !is_blank(**byte))
            .count()
}

/// Whether the bytes after an ESC come from an arrow key, Home, End, Insert, Delete, Page Up or Page Down, with or
/// without a modifier. Other escape sequences, such as colours, are data.
fn is_cursor_key(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [b'[' | b'O', b'A'..=b'D' | b'F' | b'H', ..]
            | [b'[', b'1', b';', b'2'..=b'8', b'A'..=b'D' | b'F' | b'H', ..]
            | [b'[', b'1'..=b'8', b'~', ..]
            | [b'[', b'1'..=b'8', b';', b'2'..=b'8', b'~', ..]
    )
}
