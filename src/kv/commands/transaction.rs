//! Transactions: several steps in one entry, and nothing of another client between them.
//!
//! The watched revisions are compared when the entry is applied: is one of them another than the client has seen,
//! no step is done. A step that fails does not undo the others, as in Redis; all that write give their keys the
//! entry's revision.
//!
//! One entry must neither stop the node nor answer with more than one frame between nodes holds. What a few bytes
//! can ask for (APPEND to a large value, GET of one) is therefore counted, the same on every node, and a step that
//! would pass the bounds is refused.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::kv::ops::mutation::Context;
use crate::kv::{
    Code, Command, LEASE_KEYS_MAX, Mutation, Query, REMEMBERED_MAX_BYTES, Read, Reply, Statement, Step,
    Store, VALUE_MAX_BYTES, Write,
};

/// A transaction has at most this many steps: a hundred thousand, and some more. Programs send their pipelines as
/// transactions, and so many short ones take some 0.1 s.
pub const STEPS_MAX: usize = 128 << 10;

/// The encoding of a reply to a [`Command`] has at most this many bytes: a value, or what the steps of a transaction
/// answer with.
pub const REPLY_MAX_BYTES: usize = 16 << 20;

/// What the steps of a transaction and the keys that it watches may take together, in bytes, where one request may not
/// be longer.
pub const TRANSACTION_MAX_BYTES: usize = REPLY_MAX_BYTES;

/// The values that the steps of one transaction answer with, in bytes. Replies without a value are short; 11 MiB
/// are left for so many of them as there may be steps.
const ANSWERED_MAX_BYTES: usize = REPLY_MAX_BYTES - (11 << 20);

/// What those that read may answer with beyond that: what is left where there are few steps. It decides no write, so
/// the state does not depend on it, and versions may differ in it.
fn read_max_bytes(steps: &[Statement]) -> usize {
    const REPLY_BYTES: usize = 96;
    (REPLY_MAX_BYTES - ANSWERED_MAX_BYTES).saturating_sub(REPLY_BYTES * steps.len())
}

/// The values that the steps of one transaction write or read through, in bytes: some 50 ms.
const HANDLED_MAX_BYTES: usize = 64 << 20;

/// What is left for the steps to come.
struct Room {
    answered: usize,
    handled: usize,
    /// See [`read_max_bytes`].
    read: usize,
}

impl Room {
    fn take(&mut self, handled: usize, answered: usize) -> bool {
        let fits = handled <= self.handled && answered <= self.answered;
        if fits {
            self.handled -= handled;
            self.answered -= answered;
        }
        fits
    }

    fn take_for_read(&mut self, answered: usize) -> bool {
        let left = self.read.checked_sub(answered);
        self.read = left.unwrap_or(self.read);
        left.is_some()
    }
}

impl Store {
    /// Executes all steps, unless a watched key has changed.
    pub(in crate::kv) fn transaction(
        &mut self,
        watched: &[(Bytes, u64)],
        steps: &[Statement],
        context: &mut Context<'_>,
    ) -> Reply {
        if watched
            .iter()
            .any(|(key, revision)| self.revision(key) != *revision)
        {
            return Reply::Nil;
        }
        let (answered, read) = if context.is_cached {
            (REMEMBERED_MAX_BYTES, 0)
        } else {
            (ANSWERED_MAX_BYTES, read_max_bytes(steps))
        };
        let mut room = Room {
            answered,
            handled: HANDLED_MAX_BYTES,
            read,
        };
        let replies = steps.iter().map(|step| self.step(step, &mut room, context));
        Reply::List(replies.collect())
    }

    fn step(&mut self, step: &Statement, room: &mut Room, context: &mut Context<'_>) -> Reply {
        match step {
            Statement::Write(mutation) => {
                if room.take(mutation.handled_bytes(self), mutation.reply_bytes(self)) {
                    return mutation
                        .validation_error()
                        .unwrap_or_else(|| mutation.execute(self, context));
                }
            }
            Statement::Read(read) => {
                let reply = self.read(read, context.user, self.time_ms);
                if room.take(0, length(&reply)) || room.take_for_read(length(&reply)) {
                    return match (read, reply) {
                        // A substring would keep the whole value alive until the client reads it.
                        (Read::Base(Query::Slice { .. }), Reply::Value(part)) => {
                            Reply::Value(Bytes::copy_from_slice(&part))
                        }
                        (_, reply) => reply,
                    };
                }
            }
        }
        Reply::error(
            Code::Err,
            "too many bytes for one transaction; this step was not done",
        )
    }

    /// How many bytes of values a command writes or reads through, at most.
    pub(in crate::kv) fn handles(&self, command: &Command) -> usize {
        match command {
            Command::Set { value, .. } => value.len(),
            Command::MultiSet { pairs } | Command::MultiSetIfAbsent { pairs } => {
                pairs.iter().map(|(_, value)| value.len()).sum()
            }
            Command::Append { key, value } => self.length(key) + value.len(),
            Command::SetRange { key, offset, value } => {
                let end =
                    usize::try_from(*offset).map_or(usize::MAX, |offset| offset.saturating_add(value.len()));
                // Beyond the longest value it is an error and writes nothing.
                self.length(key).max(end.min(VALUE_MAX_BYTES))
            }
            Command::DeleteIfEqual { key, .. } | Command::IncrementFloat { key, .. } => self.length(key),
            Command::Rename { from, .. } | Command::Copy { from, .. } => self.length(from),
            _ => 0,
        }
    }

    /// How many bytes of values a command answers with, at most.
    pub(in crate::kv) fn answers(&self, command: &Command) -> usize {
        command.answered_key().map_or(0, |key| self.length(key))
    }

    /// The number of value bytes that would be cached for retries of this write.
    pub(crate) fn cached_bytes(&self, write: &Write) -> usize {
        if write.dedup.is_none() {
            return 0;
        }
        let of_steps = write.mutation.steps().iter().map(|step| match step {
            Statement::Write(mutation) => mutation.reply_bytes(self),
            Statement::Read(read) => length(&self.read(read, &write.user, self.time_ms)),
        });
        write.mutation.reply_bytes(self) + of_steps.sum::<usize>()
    }

    /// Why a leader does not propose this command: the leases that its steps revoke have more keys together than one
    /// may have, and all others would wait until they are gone. Only a leader asks: what is in the log is done as ever.
    pub(crate) fn revocation_error(&self, write: &Write) -> Option<Reply> {
        let keys = write.mutation.steps().iter().map(|step| match step.base() {
            Some(Command::RevokeLease { id }) => {
                NonZeroU64::new(*id).map_or(0, |id| self.keys.leased_len(id))
            }
            _ => 0,
        });
        if keys.sum::<usize>() <= LEASE_KEYS_MAX {
            return None;
        }
        let text = format!(
            "the leases to be revoked have more than {LEASE_KEYS_MAX} keys together, the most for one transaction; \
             nothing was done"
        );
        Some(Reply::error(Code::Err, text))
    }

    fn length(&self, key: &[u8]) -> usize {
        self.get(key).map_or(0, |record| record.value.len())
    }

    /// By how much the bytes may grow, see [`Store::growth`].
    pub(in crate::kv) fn growth_of_steps(&self, steps: &[Statement], is_next: bool) -> u64 {
        // What a step would overwrite may have moved to another key by then.
        let is_rename = |step: &Statement| matches!(step.base(), Some(Command::Rename { .. }));
        let is_next = is_next && !steps.iter().any(is_rename);
        let copied = |step: &Statement| match step.base() {
            Some(Command::Copy { from, .. } | Command::Rename { from, .. }) => self.length(from) as u64,
            _ => 0,
        };
        // What a step copies may have been made by the steps before it, but not by copying.
        let mut longest = steps.iter().map(copied).max().unwrap_or(0);
        steps.iter().fold(0, |sum: u64, step| {
            let growth = match step.base() {
                Some(Command::Copy { to, .. }) => {
                    let copy = to.len() as u64 + longest.min(VALUE_MAX_BYTES as u64);
                    return sum.saturating_add(copy);
                }
                // The steps before it may have made another number of it.
                Some(Command::Increment { key, .. }) => key.len() as u64 + 20,
                _ => step
                    .mutation()
                    .map_or(0, |mutation| mutation.growth(self, is_next)),
            };
            longest = longest.saturating_add(growth);
            sum.saturating_add(growth)
        })
    }
}

/// About how many bytes a reply takes.
fn length(reply: &Reply) -> usize {
    match reply {
        Reply::Value(value) => value.len(),
        Reply::List(replies) => replies.iter().map(|reply| length(reply) + 10).sum(),
        Reply::Ok | Reply::Text(_) | Reply::Integer(_) | Reply::Nil | Reply::Error(_) => 0,
    }
}

/// Why a transaction is refused as a whole.
pub(in crate::kv) fn refusal_of_steps(steps: &[Statement]) -> Option<Reply> {
    if steps.len() > STEPS_MAX {
        let text = format!("a transaction can have at most {STEPS_MAX} steps; nothing was done");
        return Some(Reply::error(Code::Err, text));
    }
    let is_step = |step: &Statement| step.mutation().is_none_or(Mutation::may_be_step);
    let text = "this command cannot be part of a transaction; nothing was done";
    (!steps.iter().all(is_step)).then(|| Reply::error(Code::Err, text))
}

impl Step {
    /// The keys it names.
    pub fn keys(&self) -> Box<dyn Iterator<Item = &Bytes> + '_> {
        match self {
            Step::Write(command) => Box::new(command.keys()),
            Step::Read(query) => Box::new(query.keys()),
        }
    }
}

impl Query {
    /// The keys it names, in the order in which it names them.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (one, many): (Option<&Bytes>, &[Bytes]) = match self {
            Query::Get(key)
            | Query::Length(key)
            | Query::Type(key)
            | Query::TimeToLive { key, .. }
            | Query::Slice { key, .. }
            | Query::ExpireTime { key, .. }
            | Query::Revision(key) => (Some(key), &[]),
            Query::MultiGet(keys) | Query::Exists(keys) | Query::Revisions(keys) => (None, keys),
            Query::Size | Query::Lease(_) => (None, &[]),
        };
        one.into_iter().chain(many)
    }
}

impl Command {
    /// Whether it may be a step of a transaction: what a client can send, but no transaction.
    pub fn may_be_step(&self) -> bool {
        match self {
            Command::Set { .. }
            | Command::Delete { .. }
            | Command::DeleteIfEqual { .. }
            | Command::GetDelete { .. }
            | Command::GetExpire { .. }
            | Command::Increment { .. }
            | Command::IncrementFloat { .. }
            | Command::Append { .. }
            | Command::SetRange { .. }
            | Command::MultiSet { .. }
            | Command::MultiSetIfAbsent { .. }
            | Command::Rename { .. }
            | Command::Copy { .. }
            | Command::Expire { .. }
            | Command::Persist { .. }
            | Command::FlushAll
            | Command::RenewLease { .. }
            | Command::RevokeLease { .. } => true,
            // The number of a lease or a session is the entry's index, so one entry makes one at most.
            Command::GrantLease { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::Once { .. }
            | Command::Seq { .. }
            | Command::Transaction { .. }
            | Command::RenewLeases
            | Command::ExpireDue { .. }
            | Command::Bootstrap { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::encode_reply;

    fn transaction(steps: Vec<Step>) -> Command {
        let watched = vec![];
        Command::Transaction { watched, steps }
    }

    fn append(bytes: usize) -> Step {
        let (key, value) = (Bytes::from("k"), Bytes::from(vec![b'v'; bytes]));
        Step::Write(Command::Append { key, value })
    }

    fn refused(reply: &Reply) -> usize {
        let Reply::List(replies) = reply else {
            panic!("{reply:?}")
        };
        let too_many =
            |reply: &&Reply| matches!(reply, Reply::Error(error) if error.text.starts_with("too many bytes"));
        replies.iter().filter(too_many).count()
    }

    #[test]
    fn replies_stay_within_their_bound_and_what_is_refused_is_not_done() {
        let mut store = Store::new();
        let key = Bytes::from("k");
        store.apply(1, 0, &transaction(vec![append(VALUE_MAX_BYTES)]));
        let get = Step::Read(Query::Get(key.clone()));
        let reads = [vec![get; 4], vec![append(1)]].concat();
        let reply = store.apply(2, 0, &transaction(reads));
        assert_eq!(refused(&reply), 1);
        assert!(encode_reply(&reply).len() <= REPLY_MAX_BYTES);
        let take = Step::Write(Command::GetDelete { key: key.clone() });
        let piece = Step::Read(Query::Slice {
            key: key.clone(),
            start: 0,
            end: 2 << 20,
        });
        let pieces = [vec![piece; 7], vec![take]].concat();
        let reply = store.apply(3, 0, &transaction(pieces));
        assert_eq!(refused(&reply), 1);
        assert_eq!(store.len(), 1);
        // The longest errors there are.
        let fails = Step::Write(Command::SetRange {
            key,
            offset: u64::MAX,
            value: Bytes::from("x"),
        });
        let reply = store.apply(4, 0, &transaction(vec![fails; STEPS_MAX]));
        assert!(encode_reply(&reply).len() <= REPLY_MAX_BYTES);
    }

    #[test]
    fn a_large_value_is_not_written_over_and_over() {
        let mut store = Store::new();
        store.apply(1, 0, &transaction(vec![append(VALUE_MAX_BYTES - 100)]));
        let reply = store.apply(2, 0, &transaction(vec![append(1); 50]));
        let done = 50 - refused(&reply);
        assert_eq!(store.length(b"k"), VALUE_MAX_BYTES - 100 + done);
        assert!((10..20).contains(&done), "{done}");
    }

    #[test]
    fn what_may_be_no_step_refuses_the_whole() {
        let mut store = Store::new();
        for step in [
            transaction(vec![]),
            Command::GrantLease { ttl_ms: 5 },
            Command::RenewLeases,
        ] {
            let reply = store.apply(
                store.applied() + 1,
                0,
                &transaction(vec![append(1), Step::Write(step)]),
            );
            assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
            assert!(store.is_empty());
        }
        let reply = store.apply(4, 0, &transaction(vec![append(1); STEPS_MAX + 1]));
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    }

    #[test]
    fn growth_counts_copies_of_what_the_transaction_makes() {
        let mut store = Store::new();
        let copy = |to: usize| {
            Step::Write(Command::Copy {
                from: Bytes::from("k"),
                to: Bytes::from(to.to_string()),
                replace: true,
            })
        };
        let steps = [append(VALUE_MAX_BYTES), copy(1), copy(2)];
        let command = transaction(steps.to_vec());
        let growth = store.growth(&command, true);
        store.apply(1, 0, &command);
        assert!(store.bytes() > 3 * VALUE_MAX_BYTES as u64);
        assert!(store.bytes() <= growth);
        let copies = vec![append(10)].into_iter().chain((0..100).map(copy));
        assert!(Store::new().growth(&transaction(copies.collect()), true) < 2000);
    }
}
