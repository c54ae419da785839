//! Encodes a [`Write`]. A write that the base feature level supports has the same bytes as its `Command`.
//!
//! ```text
//! write      [1 │ EXECUTION_BUDGET │ mebibytes │ seconds]
//!            [1 │ ALLOCATION_LIMIT │ bytes]  [1 │ MEMORY_LIMIT │ bytes]
//!            [1 │ BY_USER │ user]  [1 │ IN_DATABASE │ number, unless 0]
//!            [1 │ ONCE │ token │ window, or 1 │ SEQ │ session │ n]  mutation
//! mutation   1 │ tag │ fields
//! user       0: anonymous, or 1: restricted │ name, or 2: all keys │ name
//! ```

use std::num::NonZeroU64;

use bytes::Bytes;

use super::WRITES;
use super::{ALLOCATION_LIMIT, BY_USER, EXECUTION_BUDGET, IN_DATABASE, MEMORY_LIMIT, ONCE, SEQ, unknown};
use crate::kv::apply::encoding::COMMAND_VERSION;
use crate::kv::codec::fields::{Reader, put_number};
use crate::kv::codec::{put_tag_and_bytes, put_tag_and_number};
use crate::kv::{DbIndex, Dedup, ExecutionBudget, Malformed, Mutation, User, Write};

const ANONYMOUS: u8 = 0;
const RESTRICTED: u8 = 1;
const ALL_KEYS: u8 = 2;

impl Write {
    /// Appends the encoding to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(self.execution, out);
    }

    /// The same with another execution budget, which spares the leader a copy of each transaction.
    #[inline]
    pub(super) fn encode_with(&self, execution: Option<ExecutionBudget>, out: &mut Vec<u8>) {
        if let Some(budget) = execution {
            out.extend([COMMAND_VERSION, EXECUTION_BUDGET]);
            budget.encode(out);
        }
        put_limit(out, ALLOCATION_LIMIT, self.allocation_limit);
        put_limit(out, MEMORY_LIMIT, self.memory_limit);
        if !self.user.is_anonymous() {
            out.extend([COMMAND_VERSION, BY_USER]);
            put_user(out, &self.user);
        }
        if self.db != DbIndex::ZERO {
            out.push(COMMAND_VERSION);
            put_tag_and_number(out, IN_DATABASE, self.db.get().into());
        }
        if let Some(dedup) = self.dedup() {
            put_dedup(out, dedup);
        }
        self.mutation.encode(out);
    }

    /// The inverse of [`Write::encode`], with the list bounds for forwarded writes.
    /// Keys and values are slices of the input.
    pub(crate) fn decode(input: Bytes) -> Result<Write, Malformed> {
        Write::read_all(Reader::bounded(input))
    }

    #[inline]
    pub(in crate::kv) fn read_all(mut reader: Reader) -> Result<Write, Malformed> {
        let write = write(&mut reader)?;
        reader.end()?;
        Ok(write)
    }
}

/// Reads the fields of the mutation with this tag.
#[inline]
pub(in crate::kv) fn mutation(reader: &mut Reader, tag: u8) -> Result<Mutation, Malformed> {
    match WRITES.get(usize::from(tag)) {
        Some(Some(decode)) => decode(reader),
        _ => unknown(reader),
    }
}

#[inline]
pub(in crate::kv) fn write(reader: &mut Reader) -> Result<Write, Malformed> {
    let (mut user, mut tag) = (User::ANONYMOUS, next_tag(reader)?);
    let mut execution = None;
    if tag == EXECUTION_BUDGET {
        execution = Some(ExecutionBudget::decode(reader)?);
        tag = next_tag(reader)?;
    }
    let allocation_limit = limit(reader, &mut tag, ALLOCATION_LIMIT)?;
    let memory_limit = limit(reader, &mut tag, MEMORY_LIMIT)?;
    if tag == BY_USER {
        user = read_user(reader)?;
        if user.is_anonymous() {
            return Err(reader.malformed("a user prefix without a user"));
        }
        tag = next_tag(reader)?;
    }
    let mut db = DbIndex::ZERO;
    if tag == IN_DATABASE {
        db = reader.field()?;
        if db == DbIndex::ZERO {
            return Err(reader.malformed("a prefix for database 0"));
        }
        tag = next_tag(reader)?;
    }
    let dedup = dedup(reader, tag)?;
    if dedup.is_some() {
        tag = next_tag(reader)?;
    }
    let mutation = mutation(reader, tag)?;
    if dedup.is_some() && !mutation.may_be_wrapped() {
        return Err(reader.malformed("command not allowed inside ONCE or SEQ"));
    }
    Ok(Write {
        db,
        user,
        dedup,
        mutation,
        memory_limit,
        allocation_limit,
        execution,
        note: None,
        is_pinned: false,
    })
}

#[inline]
fn put_limit(out: &mut Vec<u8>, tag: u8, limit: Option<NonZeroU64>) {
    if let Some(limit) = limit {
        out.push(COMMAND_VERSION);
        put_tag_and_number(out, tag, limit.get());
    }
}

/// If `tag` is the expected prefix, reads its limit and the next tag.
#[inline(always)]
fn limit(reader: &mut Reader, tag: &mut u8, expected: u8) -> Result<Option<NonZeroU64>, Malformed> {
    if *tag != expected {
        return Ok(None);
    }
    let limit =
        NonZeroU64::new(reader.number()?).ok_or_else(|| reader.malformed("a memory limit of zero"))?;
    *tag = next_tag(reader)?;
    Ok(Some(limit))
}

/// Reads a write only as far as its user.
pub(super) fn user(reader: &mut Reader) -> Result<User, Malformed> {
    match next_tag(reader)? {
        ALLOCATION_LIMIT | MEMORY_LIMIT => reader.number().and_then(|_| user(reader)),
        EXECUTION_BUDGET => ExecutionBudget::decode(reader).and_then(|_| user(reader)),
        BY_USER => read_user(reader),
        _ => Ok(User::ANONYMOUS),
    }
}

#[inline]
pub(in crate::kv) fn next_tag(reader: &mut Reader) -> Result<u8, Malformed> {
    reader.version(COMMAND_VERSION)?;
    reader.byte()
}

fn put_dedup(out: &mut Vec<u8>, dedup: &Dedup) {
    out.push(COMMAND_VERSION);
    match dedup {
        Dedup::Once { token, window_ms } => {
            put_tag_and_bytes(out, ONCE, &[token]);
            put_number(out, *window_ms);
        }
        Dedup::Seq { session, n } => {
            put_tag_and_number(out, SEQ, *session);
            put_number(out, *n);
        }
    }
}

#[inline]
fn dedup(reader: &mut Reader, tag: u8) -> Result<Option<Box<Dedup>>, Malformed> {
    let dedup = match tag {
        ONCE => Dedup::Once {
            token: reader.bytes()?,
            window_ms: reader.number()?,
        },
        SEQ => Dedup::Seq {
            session: reader.number()?,
            n: reader.number()?,
        },
        _ => return Ok(None),
    };
    Ok(Some(Box::new(dedup)))
}

pub(in crate::kv) fn put_user(out: &mut Vec<u8>, user: &User) {
    let tag = if user.has_all_keys() { ALL_KEYS } else { RESTRICTED };
    match user.name() {
        None => out.push(ANONYMOUS),
        Some(name) => put_tag_and_bytes(out, tag, &[name.as_bytes()]),
    }
}

pub(in crate::kv) fn read_user(reader: &mut Reader) -> Result<User, Malformed> {
    match reader.byte()? {
        ANONYMOUS => Ok(User::ANONYMOUS),
        tag @ (RESTRICTED | ALL_KEYS) => match std::str::from_utf8(&reader.bytes()?) {
            Ok(name) => Ok(User::new(name, tag == ALL_KEYS)),
            Err(_) => Err(reader.malformed("a user name that is not UTF-8")),
        },
        _ => Err(reader.malformed("unknown kind of user")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::commands::leases::{IdRange, ListLeases};
    use crate::kv::commands::sessions::ListSessions;
    use crate::kv::{Command, DeletePrefix, Statement, decode_command};

    /// These bytes are stored in logs and must never change.
    #[test]
    fn golden() {
        let delete = |limit| {
            Mutation::from(DeletePrefix {
                prefix: "p".into(),
                limit,
            })
        };
        let range = IdRange { after: 3, limit: 4 };
        let steps = vec![
            Statement::Write(delete(None)),
            Statement::Read(ListLeases { range }.into()),
            Statement::Read(ListSessions { range }.into()),
        ];
        let seq = Some(Dedup::Seq { session: 7, n: 8 });
        for (write, bytes) in [
            (Write::new(delete(Some(5)), None), &b"\x01\x31\x01p\x01\x05"[..]),
            (
                Write {
                    memory_limit: NonZeroU64::new(9),
                    ..Write::new(delete(None), None)
                },
                b"\x01\x32\x09\x01\x31\x01p\0",
            ),
            (
                Write::new(delete(None), None).with_allocation_limit(&crate::kv::Store::new(), 9),
                b"\x01\xd4\x09\x01\x31\x01p\0",
            ),
            (
                Write::from(Command::RenewLease { id: 7 }).by(&User::new("u", false)),
                b"\x01\x30\x01\x01u\x01\x29\x07",
            ),
            (
                Write::new(delete(None), seq).by(&User::new("u", true)),
                b"\x01\x30\x02\x01u\x01\x2e\x07\x08\x01\x31\x01p\0",
            ),
            (
                Write::new(
                    Mutation::Transaction {
                        watched: vec![],
                        steps,
                    },
                    None,
                ),
                b"\x01\x1e\0\x03\0\x01\x31\x01p\0\x0d\x03\x04\x0e\x03\x04",
            ),
        ] {
            let mut out = Vec::new();
            write.encode(&mut out);
            assert_eq!(out, bytes);
            assert_eq!(Write::decode(bytes.into()), Ok(write));
            assert!(decode_command(bytes.into()).is_err());
            assert!((0..bytes.len()).all(|length| Write::decode(bytes[..length].into()).is_err()));
        }
    }
}
