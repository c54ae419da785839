//! Recognises telnet commands (RFC 854, 855, 1184) in line protocol input.
//!
//! The server never starts a negotiation and declines every option. That keeps the client in its default mode, with
//! local echo and local line editing.

/// "Interpret as command": the first byte of every telnet command. It never occurs in UTF-8.
pub(super) const IAC: u8 = 255;
const DONT: u8 = 254;
const DO: u8 = 253;
const WONT: u8 = 252;
const WILL: u8 = 251;
const SUBNEGOTIATION: u8 = 250;
const GO_AHEAD: u8 = 249;
const ERASE_LINE: u8 = 248;
const ERASE_CHARACTER: u8 = 247;
const ARE_YOU_THERE: u8 = 246;
const ABORT_OUTPUT: u8 = 245;
const INTERRUPT: u8 = 244;
const BREAK: u8 = 243;
const DATA_MARK: u8 = 242;
const NO_OPERATION: u8 = 241;
const SUBNEGOTIATION_END: u8 = 240;
const END_OF_RECORD: u8 = 239;
const ABORT: u8 = 238;
const SUSPEND: u8 = 237;
const END_OF_FILE: u8 = 236;

/// The window size option (RFC 1073). Its parameters are binary and may contain LF.
const WINDOW_SIZE: u8 = 31;

/// A subnegotiation that has not ended after this many bytes is data.
const SUBNEGOTIATION_MAX_BYTES: usize = 4096;

/// The reply that declines an option.
///
/// Ctrl-C depends on it: telnet sends DO TIMING-MARK and discards all output until the server replies (RFC 860).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decline {
    verb: u8,
    option: u8,
}

impl Decline {
    /// The reply as it is sent.
    pub(crate) fn to_bytes(self) -> [u8; 3] {
        [IAC, self.verb, self.option]
    }
}

/// The meaning of a sequence that starts with [`IAC`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sequence {
    /// Not a telnet command.
    Data,
    /// IAC IAC, which is how telnet sends the byte 255.
    DoubledIac,
    /// A request to enable an option.
    Negotiation(Decline),
    EraseCharacter,
    EraseLine,
    EndOfFile,
    /// A command that needs no action.
    Ignored,
}

/// Returns the sequence at the start of `input` and its length, or `None` if more input is needed.
///
/// `may_be_data` is set within an argument from a client that is not known to be telnet. Only the commands of RFC 854
/// and standard options are recognised there, so that as few raw bytes as possible change their meaning.
pub(super) fn parse(input: &[u8], may_be_data: bool) -> Option<(Sequence, usize)> {
    Some(match *input.get(1)? {
        IAC => (Sequence::DoubledIac, 2),
        verb @ SUBNEGOTIATION..=DONT => {
            let option = *input.get(2)?;
            match verb {
                _ if may_be_data && !is_standard(option) => (Sequence::Data, 1),
                DO => (Sequence::Negotiation(Decline { verb: WONT, option }), 3),
                WILL => (Sequence::Negotiation(Decline { verb: DONT, option }), 3),
                SUBNEGOTIATION => subnegotiation(input, may_be_data)?,
                // The option is already off. Acknowledging that could start a negotiation loop.
                _ => (Sequence::Ignored, 3),
            }
        }
        ERASE_CHARACTER => (Sequence::EraseCharacter, 2),
        ERASE_LINE | INTERRUPT | BREAK => (Sequence::EraseLine, 2),
        NO_OPERATION | DATA_MARK | ABORT_OUTPUT | ARE_YOU_THERE | GO_AHEAD => (Sequence::Ignored, 2),
        _ if may_be_data => (Sequence::Data, 1),
        ABORT | SUSPEND => (Sequence::EraseLine, 2),
        END_OF_FILE => (Sequence::EndOfFile, 2),
        END_OF_RECORD | SUBNEGOTIATION_END => (Sequence::Ignored, 2),
        _ => (Sequence::Data, 1),
    })
}

/// Options 10 and 13 are obsolete, and accepting them would consume the end of a line.
fn is_standard(option: u8) -> bool {
    option < 50 && !matches!(option, b'\n' | b'\r')
}

/// Whether `input[at]` is the low byte of a width or height below 256.
fn is_window_size_low_byte(input: &[u8], at: usize) -> bool {
    input.get(2) == Some(&WINDOW_SIZE) && matches!(at, 4 | 6) && input.get(at - 1) == Some(&0)
}

/// Parses `IAC SB option parameters IAC SE`.
fn subnegotiation(input: &[u8], may_be_data: bool) -> Option<(Sequence, usize)> {
    let mut at = 3;
    while at < SUBNEGOTIATION_MAX_BYTES {
        match *input.get(at)? {
            IAC => match *input.get(at + 1)? {
                SUBNEGOTIATION_END => return Some((Sequence::Ignored, at + 2)),
                IAC => at += 2,
                _ => break,
            },
            b'\n' if may_be_data && !is_window_size_low_byte(input, at) => break,
            _ => at += 1,
        }
    }
    Some((Sequence::Data, 1))
}
