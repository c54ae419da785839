//! Transactions: several steps in one entry, with no other client's command between them.
//!
//! The watched revisions are compared when the entry is applied. If one has changed, no step runs. As in Redis, a
//! failed step does not undo the others, unless it exceeds one of our own limits: see `rollback`. All written keys get
//! the entry's revision.
//!
//! Later entries wait for this one, and every node holds its reply in memory. A short step can be expensive (`APPEND`
//! or `GET` on a large value), so every node counts the same costs and rejects a step that would exceed the bounds.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;

use crate::base::limits::{CACHED_READS_WORK, STEP_REPLIES_BYTES};
pub use crate::base::limits::{STEPS_MAX, TRANSACTION_MAX_BYTES};
use crate::kv::commands::leases::RevokeLease;
use crate::kv::commands::strings::SetRange;
use crate::kv::legacy::rules;
use crate::kv::ops::budget::WorkLimit;
use crate::kv::ops::flags::CREATES_NO_KEY;
use crate::kv::ops::{Cost, Source};
use crate::kv::{
    Budget, Code, Db, DbMut, Error, ExecutionBudget, LEASE_KEYS_MAX, Mutation, REMEMBERED_MAX_BYTES, Reply,
    Scope, Shape, SizeLimits, Slice, Statement, Store, User, Watch, Write, answer_too_long,
};

/// The additional reply bytes available to reads when there are few steps. It affects no write, so releases may
/// differ in it.
fn read_max_bytes(steps: &[Statement]) -> usize {
    const REPLY_BYTES: usize = 96;
    STEP_REPLIES_BYTES.saturating_sub(REPLY_BYTES * steps.len())
}

/// More than the budget counts for any reply that can be cached.
const CACHED_READS_BYTES: usize = 4 * REMEMBERED_MAX_BYTES;

/// How much of a key an error quotes.
const NAMED_KEY_BYTES: usize = 100;

/// `EXEC`: the fields of [`Mutation::Transaction`]. Its encoding is in `encoding::step`.
#[derive(Debug)]
pub(in crate::kv) struct Exec<'a> {
    pub(in crate::kv) watched: &'a [Watch],
    pub(in crate::kv) steps: &'a [Statement],
}

impl Exec<'_> {
    fn key_error(&self, limits: &SizeLimits) -> Option<Reply> {
        let invalid_key = |key: &Bytes| Scope::Key(key).key_error(limits, || CREATES_NO_KEY);
        let of_step = |step: &Statement| match step {
            // The scope of a nested `ONCE` or `SEQ` does not have its keys.
            Statement::Write(write) if !write.may_be_wrapped() => write.validation_error(limits),
            Statement::Write(Mutation::Transaction { watched, steps }) => {
                Exec { watched, steps }.key_error(limits)
            }
            step => step
                .scope()
                .key_error(limits, || step.mutation().map_or(CREATES_NO_KEY, Mutation::flags)),
        };
        let of_watch = self.watched.iter().find_map(|watch| invalid_key(&watch.key));
        of_watch.or_else(|| self.steps.iter().find_map(of_step))
    }

    fn run_steps(
        &self,
        db: &mut DbMut<'_>,
        allowance: &mut Allowance,
        budget: &mut Budget,
        user: &User,
    ) -> Reply {
        let store = db.read().store();
        let may_roll_back = rules::rolls_back_at_limits(store.level())
            && (budget.is_reduced() || !db.read().is_within_limits(self.steps));
        let mut checkpoint = may_roll_back.then(|| store.clone());
        let mut replies = Vec::with_capacity(self.steps.len());
        for step in self.steps {
            let lookups = db.read().lookups_of(step);
            db.store_mut().count_lookups(lookups);
            let reply = db.step(step, allowance, budget, user);
            if let Err(error) = db.read().store().check_step(&reply) {
                if let Some(checkpoint) = checkpoint.take() {
                    db.store_mut().roll_back(checkpoint);
                    return discarded(error, step);
                }
                // Only an attempt has lower limits, and its caller discards the state.
                debug_assert!(matches!(budget.limit(), WorkLimit::Slice(..)), "{error}");
            }
            replies.push(reply);
        }
        Reply::List(replies)
    }

    fn writes(&self) -> impl Iterator<Item = &Mutation> {
        self.steps.iter().filter_map(Statement::mutation)
    }

    pub(super) fn cost(&self, db: Db<'_>, mut is_next: bool) -> Cost {
        // Bounds the value that a step copies. Earlier steps may have lengthened it, though not by copying.
        let mut longest = 0;
        let costs: Vec<Cost> = db
            .locate(self.writes())
            .map(|(db, step)| step.cost(db, false))
            .collect();
        for cost in &costs {
            // The value that a step would overwrite may have moved to another key by then.
            is_next &= cost.source != Source::Moved;
            if let Source::Moved | Source::Copied(_) = cost.source {
                longest = cost.source_bytes.max(longest);
            }
        }
        // Only a collection can outgrow the limit on values.
        let only_strings = db.locate(self.writes()).all(|(_, step)| step.is_base());
        let largest = if only_strings {
            longest.max(SizeLimits::LEVEL_4.value_bytes)
        } else {
            usize::MAX
        };
        let estimate = costs
            .iter()
            .filter(|cost| cost.is_estimate())
            .max_by_key(|cost| cost.copies());
        let source = estimate.map_or(Source::Arguments, |cost| cost.source);
        // The edits of one string share their padding.
        let mut paddings = BTreeMap::new();
        // The most that one `SETRANGE` adds to each string, which covers the others until a step may move the string.
        let mut extensions = BTreeMap::new();
        let growth = db
            .locate(self.writes())
            .zip(costs)
            .fold(0, |sum: usize, ((db, step), cost)| {
                let key = || (db.index(), step.scope().keys().next());
                if cost.padding > 0 {
                    let padding = paddings.entry(key()).or_default();
                    *padding = cost.padding.max(*padding);
                }
                let mut growth = match cost.source {
                    Source::Copied(key) => return sum.saturating_add(key + longest.min(largest)),
                    Source::Arguments if is_next => step.cost(db, true).growth,
                    Source::Arguments | Source::Computed | Source::Moved | Source::Edited(_) => cost.growth,
                };
                if step.is::<SetRange>() {
                    let counted: &mut usize = extensions.entry(key()).or_default();
                    growth = growth.saturating_sub(*counted);
                    *counted += growth;
                } else if cost.source == Source::Moved {
                    extensions.clear();
                }
                longest = longest.saturating_add(growth);
                sum.saturating_add(growth)
            });
        // Each step accounts for its own processed bytes when it runs.
        Cost::new(growth, 0)
            .with_source(source)
            .with_padding(paddings.values().sum())
    }

    pub(super) fn execute(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Reply {
        if db.read().store().has_changed(self.watched) {
            return Reply::Nil;
        }
        let limits = db.read().store().size_limits();
        let extended = budget.extension().map_or(0, ExecutionBudget::bytes);
        let mut allowance = Allowance {
            processed: limits.processed_bytes.max(extended),
            rewritten: budget.extension().map_or(usize::MAX, ExecutionBudget::free_bytes),
            read: if budget.is_cached() {
                0
            } else {
                read_max_bytes(self.steps)
            },
            collection_reads: Budget::for_reads(budget.limit()),
        };
        if let Some(extension) = budget.extension() {
            // Every node copies these replies, and a small one lacks the memory for the fixed limit.
            allowance.collection_reads.limit_reply(extension.read_bytes());
        }
        allowance.collection_reads.extend(budget.extension());
        let reply = self.run_steps(db, &mut allowance, budget, user);
        db.count_work(allowance.collection_reads.work_done());
        budget.include(&allowance.collection_reads);
        reply
    }

    pub(super) fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        if let Some(error) = self.key_error(limits) {
            return Some(error);
        }
        if self.steps.len() > STEPS_MAX {
            let text = format!("a transaction can have at most {STEPS_MAX} steps; nothing was done");
            return Some(Reply::error(Code::Err, text));
        }
        let text = "this command cannot be part of a transaction; nothing was done";
        (!self.writes().all(Mutation::may_be_step)).then(|| Reply::error(Code::Err, text))
    }
}

/// `OOM` and `BUSY` stay as they are: a client also gets them when the leader rejects `EXEC`, and may retry.
fn discarded(error: Error, step: &Statement) -> Reply {
    let scope = step.scope();
    let key = scope
        .keys()
        .next()
        .map(|key| key.get(..NAMED_KEY_BYTES).unwrap_or(key));
    let location = key.map(|key| format!(", at the key \"{}\"", key.escape_ascii()));
    match error.code {
        Code::Err => Reply::error(
            Code::ExecAbort,
            format!(
                "Transaction discarded because of: {error}{}",
                location.unwrap_or_default()
            ),
        ),
        _ => error.into(),
    }
}

/// The bytes left for the remaining steps, besides those of the entry's [`Budget`].
struct Allowance {
    processed: usize,
    /// See [`Mutation::rewritten_bytes`].
    rewritten: usize,
    /// See [`read_max_bytes`].
    read: usize,
    collection_reads: Budget,
}

impl Allowance {
    fn take(&mut self, db: Db<'_>, write: &Mutation, budget: &mut Budget) -> bool {
        let processed = write.cost(db, false).processed;
        let rewritten = write.rewritten_bytes(processed);
        let fits = processed <= self.processed
            && rewritten <= self.rewritten
            && budget.take_reply(write.reply_bytes(db));
        if fits {
            self.processed -= processed;
            self.rewritten -= rewritten;
        }
        fits
    }

    fn take_for_read(&mut self, returned: usize) -> bool {
        let left = self.read.checked_sub(returned);
        self.read = left.unwrap_or(self.read);
        left.is_some()
    }
}

impl DbMut<'_> {
    fn step(
        &mut self,
        step: &Statement,
        allowance: &mut Allowance,
        budget: &mut Budget,
        user: &User,
    ) -> Reply {
        match step {
            Statement::Write(mutation) => {
                if allowance.take(self.read(), mutation, budget) {
                    return mutation
                        .validation_error(self.read().store().size_limits())
                        .unwrap_or_else(|| mutation.execute(self, budget, user));
                }
            }
            Statement::Read(read) => {
                let reply = self
                    .read()
                    .read_within(read, user, 0, &mut allowance.collection_reads);
                if budget.take_reply(length(&reply)) || allowance.take_for_read(length(&reply)) {
                    return match reply {
                        // A substring would keep the whole value alive until the client reads it.
                        Reply::Value(part) if read.is::<Slice>() => {
                            Reply::Value(Bytes::copy_from_slice(&part))
                        }
                        reply => reply,
                    };
                }
            }
        }
        if let Some(extension) = budget.extension().filter(|_| !budget.is_cached()) {
            return extension.exceeded("too many bytes for one transaction").into();
        }
        let text = match rules::rolls_back_at_limits(self.read().store().level()) {
            true => "too many bytes for one transaction; nothing was done",
            false => "too many bytes for one transaction; this step was not done",
        };
        Reply::error(Code::Err, text)
    }
}

impl Store {
    /// Whether a watched key no longer has the revision that `WATCH` found, or has a field whose removal is due.
    pub(crate) fn has_changed(&self, watched: &[Watch]) -> bool {
        watched.iter().any(|watch| {
            let db = self.db(watch.db);
            let hash = db.get(&watch.key).and_then(|record| record.hash());
            db.revision(&watch.key) != watch.revision
                || hash.is_some_and(|hash| hash.due_len(self.time_ms) > 0)
        })
    }

    /// The number of keys that a write deletes by revoking their lease.
    pub(in crate::kv) fn revoked_keys(&self, mutation: &Mutation) -> usize {
        let id = mutation
            .as_op::<RevokeLease>()
            .and_then(|op| NonZeroU64::new(op.id));
        id.map_or(0, |id| self.leased_len(id))
    }

    /// The number of value bytes that would be cached for retries of this write, as far as `budget` reaches.
    pub(crate) fn cached_bytes(&self, write: &Write, budget: &mut Budget) -> usize {
        let mut db = write.db(self);
        let of_steps = write.mutation.steps().iter().map(|step| match step {
            Statement::Write(mutation) => {
                db = db.after(mutation);
                mutation.reply_bytes(db)
            }
            Statement::Read(read) => length(&db.read_within(read, &write.user, self.time_ms, budget)),
        });
        write.mutation.reply_bytes(write.db(self)) + of_steps.sum::<usize>()
    }

    /// The error if the reply to a write under `ONCE` or `SEQ` would be too long to cache. A leader checks this first,
    /// because below level 4 a transaction would still make its changes. Adds the work of its reads to `work`.
    #[inline]
    pub(crate) fn caching_error(&self, write: &Write, work: &mut u64) -> Option<Reply> {
        write.dedup.as_ref()?;
        let budget = &mut Budget::new(CACHED_READS_WORK, CACHED_READS_BYTES, 0).at_level(self.level());
        let bytes = self.cached_bytes(write, budget);
        *work += budget.work_done();
        let text = "the reads are too large, or their reply is too long to be remembered; nothing was done";
        match bytes {
            _ if budget.is_exceeded() => Some(Reply::error(Code::Err, text)),
            0..=REMEMBERED_MAX_BYTES => None,
            _ => Some(answer_too_long(bytes)),
        }
    }

    /// The error if a transaction revokes more keys than one lease may have, which would stall other clients. Only the
    /// leader checks this: an entry that is already in the log is applied.
    pub(crate) fn revocation_error(&self, write: &Write) -> Option<Reply> {
        let writes = write.mutation.steps().iter().filter_map(Statement::mutation);
        if writes.map(|write| self.revoked_keys(write)).sum::<usize>() <= LEASE_KEYS_MAX {
            return None;
        }
        let text = format!(
            "the leases to be revoked have more than {LEASE_KEYS_MAX} keys together, the most for one transaction; \
             nothing was done"
        );
        Some(Reply::error(Code::Err, text))
    }
}

/// The approximate size of a reply in bytes.
fn length(reply: &Reply) -> usize {
    reply.size(10, |scalar| match scalar {
        Reply::Value(value) => value.len(),
        Reply::Text(text) if matches!(scalar.shape(), Shape::Double(_)) => text.len(),
        _ => 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::DbIndex;
    use crate::kv::encode_reply;
    use crate::kv::{Command, Query, REPLY_MAX_BYTES, Step, VALUE_MAX_BYTES};

    fn transaction(steps: Vec<Step>) -> Command {
        let watched = vec![];
        Command::Transaction { watched, steps }
    }

    fn append(bytes: usize) -> Step {
        let (key, value) = (Bytes::from("k"), Bytes::from(vec![b'v'; bytes]));
        Step::Write(Command::Append { key, value })
    }

    fn rejected(reply: &Reply) -> usize {
        let Reply::List(replies) = reply else {
            panic!("{reply:?}")
        };
        let too_many =
            |reply: &&Reply| matches!(reply, Reply::Error(error) if error.text.starts_with("too many bytes"));
        replies.iter().filter(too_many).count()
    }

    #[test]
    fn replies_stay_within_their_bound_and_a_rejected_step_has_no_effect() {
        let mut store = Store::new();
        let key = Bytes::from("k");
        store.apply(1, 0, &transaction(vec![append(VALUE_MAX_BYTES)]));
        let get = Step::Read(Query::Get(key.clone()));
        let reads = [vec![get; 4], vec![append(1)]].concat();
        let reply = store.apply(2, 0, &transaction(reads));
        assert_eq!(rejected(&reply), 1);
        assert!(encode_reply(&reply).len() <= REPLY_MAX_BYTES);
        let take = Step::Write(Command::GetDelete { key: key.clone() });
        let substring = Step::Read(Query::Slice {
            key: key.clone(),
            start: 0,
            end: 2 << 20,
        });
        let substrings = [vec![substring; 7], vec![take]].concat();
        let reply = store.apply(3, 0, &transaction(substrings));
        assert_eq!(rejected(&reply), 1);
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
    fn a_large_value_is_not_rewritten_repeatedly() {
        let mut store = Store::new();
        store.apply(1, 0, &transaction(vec![append(VALUE_MAX_BYTES - 100)]));
        let reply = store.apply(2, 0, &transaction(vec![append(1); 50]));
        let done = 50 - rejected(&reply);
        assert_eq!(store.db(DbIndex::ZERO).length(b"k"), VALUE_MAX_BYTES - 100 + done);
        assert!((10..20).contains(&done), "{done}");
    }

    #[test]
    fn a_forbidden_step_rejects_the_whole_transaction() {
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
