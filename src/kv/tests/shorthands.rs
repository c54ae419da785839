//! Shorthands for tests that state their input as a [`Command`].

use bytes::Bytes;

use crate::kv::codec::fields::Reader;
use crate::kv::{
    Command, DbIndex, FeatureLevel, LogEntry, Malformed, Mutation, OriginTag, Reply, Store, Write,
};

impl Command {
    pub(in crate::kv) fn may_be_step(&self) -> bool {
        Mutation::from(self.clone()).may_be_step()
    }
}

impl Store {
    pub(crate) fn apply(&mut self, index: u64, time_ms: u64, command: &Command) -> Reply {
        self.apply_write(index, time_ms, &command.clone().into())
    }

    /// The maximum growth of [`Store::bytes`]. `is_next` says that no other entry is applied before the command.
    pub(in crate::kv) fn growth(&self, command: &Command, is_next: bool) -> u64 {
        Mutation::from(command.unwrapped().clone()).growth(self.db(DbIndex::ZERO), is_next)
    }
}

pub(crate) fn encode_entry(time_ms: u64, command: &Command) -> Bytes {
    LogEntry::Write(command.clone().into()).encode(time_ms)
}

pub(crate) fn encode_command(command: &Command) -> Bytes {
    let mut out = Vec::new();
    Write::from(command.clone()).encode(&mut out);
    out.into()
}

/// Fails unless [`encode_entry`] can make the input.
pub(crate) fn decode_entry(input: Bytes) -> Result<(u64, Command), Malformed> {
    let is_plain = OriginTag::of(&input).is_none() && LogEntry::note_of(&input).is_none();
    match LogEntry::decode(input)? {
        (time_ms, LogEntry::Write(write)) if is_plain => Ok((time_ms, base_command(write)?)),
        _ => Err(not_a_command()),
    }
}

/// Fails unless [`encode_command`] can make the input.
pub(crate) fn decode_command(input: Bytes) -> Result<Command, Malformed> {
    base_command(Write::read_all(Reader::new(input))?)
}

fn base_command(write: Write) -> Result<Command, Malformed> {
    let is_base = write.level() == FeatureLevel::BASE;
    write.into_command().filter(|_| is_base).ok_or_else(not_a_command)
}

fn not_a_command() -> Malformed {
    Reader::new(Bytes::new()).malformed("not a command of the base feature level")
}
