//! Encodes and decodes entries and commands of the base feature level as [`Command`].

use bytes::Bytes;

use crate::kv::apply::encoding::{ENTRY_VERSION, ONCE, SEQ, TRANSACTION, unknown, write};
use crate::kv::codec::fields::Reader;
use crate::kv::codec::put_tag_and_number;
use crate::kv::{Command, EntryEncoder, Malformed, Write};

impl EntryEncoder {
    /// The command and the leader's time.
    #[deprecated(since = "0.1.2", note = "use `LogEntry::encode`")]
    pub fn encode(&mut self, time_ms: u64, command: &Command) -> Bytes {
        self.encode_write(time_ms, &command.clone().into())
    }
}

/// Encodes a single entry in a buffer of its own.
#[deprecated(since = "0.1.2", note = "use `LogEntry::encode`")]
pub fn encode_entry(time_ms: u64, command: &Command) -> Bytes {
    let mut out = Vec::new();
    put_tag_and_number(&mut out, ENTRY_VERSION, time_ms);
    Write::from(command.clone()).encode(&mut out);
    out.into()
}

/// A command without a time, for the leader.
#[deprecated(since = "0.1.2", note = "use `LogEntry::encode`")]
pub fn encode_command(command: &Command) -> Bytes {
    let mut out = Vec::new();
    Write::from(command.clone()).encode(&mut out);
    out.into()
}

/// The time and the command of a log entry; keys and values are slices of the input.
///
/// # Errors
/// For all bytes that [`encode_entry`] does not make, which includes entries above the base feature level.
/// [`LogEntry::decode`](crate::kv::LogEntry::decode) reads entries of any level.
#[deprecated(since = "0.1.2", note = "use `LogEntry::decode`")]
pub fn decode_entry(input: Bytes) -> Result<(u64, Command), Malformed> {
    let mut reader = Reader::new(input);
    reader.version(ENTRY_VERSION)?;
    let time_ms = reader.number()?;
    let command = command(&mut reader)?;
    reader.end()?;
    Ok((time_ms, command))
}

/// The command in these bytes; keys and values are slices of them.
///
/// # Errors
/// If the input is not an output of [`encode_command`].
#[deprecated(since = "0.1.2", note = "use `LogEntry::decode`")]
pub fn decode_command(input: Bytes) -> Result<Command, Malformed> {
    let mut reader = Reader::new(input);
    let command = command(&mut reader)?;
    reader.end()?;
    Ok(command)
}

fn command(reader: &mut Reader) -> Result<Command, Malformed> {
    if matches!(reader.peek(1), Some(ONCE | SEQ | TRANSACTION)) {
        let command = write::write(reader)?.into_command();
        return command.ok_or_else(|| reader.malformed("a command above the base feature level"));
    }
    let tag = write::next_tag(reader)?;
    match write::mutation(reader, tag)? {
        mutation if mutation.is_base() => mutation.into_command().map_or_else(|| unknown(reader), Ok),
        _ => unknown(reader),
    }
}
