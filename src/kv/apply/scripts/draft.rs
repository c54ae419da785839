//! Builds the entry for a write with scripts, by running its commands on a copy of the state.

use bytes::Bytes;

use super::charges::{Charges, check, exceeded};
use super::commands::Commands;
use super::effects::Effects;
use crate::kv::apply::control::level_too_low;
use crate::kv::codec::reply::encode_reply_within;
use crate::kv::commands::scripts::AddScript;
use crate::kv::ops::Operation;
use crate::kv::state::sha::Sha;
use crate::kv::{
    Budget, Code, DbIndex, Error, ExecutionBudget, LEASE_KEYS_MAX, Lookups, Mutation, REMEMBERED_MAX_BYTES,
    Reply, Scope, Select, Statement, Store, TRANSACTION_MAX_BYTES, Write, answer_too_long, decode_reply,
    encode_reply, err,
};

/// The maximum number of items in a reply that another node can decode, unless it is in an entry of level 4.
const REPLY_MAX_ITEMS: usize = 1 << 20;

/// Effects up to this size are within all limits.
const UNCHECKED_MAX_BYTES: usize = TRANSACTION_MAX_BYTES / 16;

/// The result of a write with scripts.
#[derive(Debug)]
pub(crate) enum Evaluation {
    /// It left the state as it was, and this reply need not be cached.
    Read(Reply),
    /// The write to log in place of the request.
    Entry(Write),
}

impl Evaluation {
    /// Drops any effects.
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Evaluation::Read(reply) => reply,
            Evaluation::Entry(write) => write
                .mutation
                .effects()
                .map_or(Reply::Nil, Effects::decoded_reply),
        }
    }
}

/// The next entry of a store, while it is being made. It has the limits of a transaction.
///
/// A method that returns `Err` leaves the store half changed, and the caller must discard it.
pub(crate) struct Draft<'a> {
    store: &'a mut Store,
    request: &'a Write,
    /// The database of the next command.
    db: DbIndex,
    /// The database that `writes` leave selected.
    logged_db: DbIndex,
    budget: Budget,
    reads: Budget,
    charges: Charges,
    writes: Commands,
    /// See [`Effects::has_pop`].
    has_pop: bool,
    /// Whether it has recorded a write that does more than cache a script.
    changes_data: bool,
    lookups: Lookups,
    initial_bytes: u64,
    /// Taken before the first write.
    initial_sum: Option<u64>,
    initial_time_ms: u64,
    /// Of the steps of a transaction.
    reply_bytes: usize,
    processed_bytes: usize,
    revoked_keys: usize,
    /// Reading a key that is due at this time ends the script.
    due_ms: u64,
}

impl<'a> Draft<'a> {
    /// With a `slice`, the commands fail after that much work.
    pub(crate) fn begin(
        store: &'a mut Store,
        request: &'a Write,
        time_ms: u64,
        slice: Option<u64>,
    ) -> Result<Draft<'a>, Error> {
        let (limit, initial_time_ms) = (store.work_limit(slice), store.time_ms);
        store.begin_entry(store.applied + 1, time_ms);
        store.check_database(request.db)?;
        store.authorize(request)?;
        Ok(Draft {
            initial_bytes: store.bytes(),
            initial_sum: None,
            initial_time_ms,
            charges: Charges::new(store.level(), slice.is_some()),
            store,
            request,
            db: request.db,
            logged_db: request.db,
            budget: Budget::for_entry(false, limit),
            reads: Budget::for_reads(limit),
            writes: Commands::default(),
            has_pop: false,
            changes_data: false,
            lookups: Lookups::default(),
            reply_bytes: 0,
            processed_bytes: 0,
            revoked_keys: 0,
            due_ms: 0,
        })
    }

    /// Limits the memory for all that its commands store.
    pub(crate) fn limit_allocation(&mut self, bytes: u64) {
        self.budget.limit_allocation(bytes);
    }

    /// Replaces the fixed limits. Each command gets the budget's whole work, so the caller must limit the time.
    pub(crate) fn extend(&mut self, budget: Option<ExecutionBudget>) {
        self.charges.execution = budget;
    }

    /// Ends the script if it reads a key that is due at this time, which is after that of the entry.
    pub(crate) fn refuse_due(&mut self, time_ms: u64) {
        self.due_ms = time_ms;
    }

    /// Fails if a read with this scope may find what [`Draft::refuse_due`] forbids.
    #[inline]
    pub(crate) fn check_due(&self, scope: Scope<'_>) -> Result<(), Error> {
        match self.due_ms > 0 && self.store.db(self.db).has_overdue_in(scope, self.due_ms) {
            true => Err(err("the script has read a key that is due to expire")),
            false => Ok(()),
        }
    }

    /// The keyspace hits and misses of its commands.
    pub(crate) fn lookups(&self) -> Lookups {
        self.lookups
    }

    pub(crate) fn store(&self) -> &Store {
        self.store
    }

    /// The database of the next command.
    pub(crate) fn selected(&self) -> DbIndex {
        self.db
    }

    /// Changes the database of the next commands. It is logged only if a write follows.
    pub(crate) fn select(&mut self, db: DbIndex) -> Result<(), Error> {
        self.store.check_database(db)?;
        self.db = db;
        Ok(())
    }

    /// Runs a command. Its own failure is an error reply; `Err` means that the entry exceeds a limit or is forbidden.
    pub(crate) fn execute(&mut self, statement: Statement) -> Result<Reply, Error> {
        if let Some(shard) = self.store.shard()
            && let Err(error) = shard.check(statement.scope())
        {
            // The key was not declared, so a redirection would not help. As in Redis, only this command fails.
            let text = "Script attempted to access a non local key in a cluster node";
            return Ok(error.moved_slot().map_or(error, |_| err(text)).into());
        }
        let write = match statement {
            Statement::Read(read) => {
                self.check_due(read.scope())?;
                let (user, now_ms) = (&self.request.user, self.store.time_ms);
                self.reads.extend_for_script(self.charges.execution);
                let db = self.store.db(self.db);
                let reply = db.read_within(&read, user, now_ms, &mut self.reads);
                self.lookups += db.lookups_of_read(&read, Some(&reply));
                return within_budget(&self.reads, reply);
            }
            Statement::Write(write) => write,
        };
        self.lookups += self.store.db(self.db).lookups_of_write(&write);
        if let Some(db) = write.selects() {
            return Ok(self.select(db).map_or_else(Reply::Error, |()| Reply::Ok));
        }
        let level = self.store.level();
        if let Some(feature) = write.feature().filter(|feature| feature.level > level) {
            return Ok(level_too_low(feature.level));
        }
        if let Some(error) = write.validation_error(self.store.size_limits()) {
            return Ok(error);
        }
        if let Some(access) = write.scope().access()
            && let Err(error) = self.store.check_access(access, &self.request.user)
        {
            return Ok(Reply::Error(error));
        }
        // The entry would be rejected when it is applied, so later scripts must not see its effects.
        if let Some(import) = self.store.import()
            && import.forbids(self.request, &write)
        {
            return Err(import.rejection());
        }
        self.write(write)
    }

    /// Runs a valid write, and records it unless it has changed nothing.
    fn write(&mut self, write: Mutation) -> Result<Reply, Error> {
        let (keys, processed_bytes) = (write.scope().keys().count(), self.processed_bytes);
        self.charge_work(&write, keys)?;
        self.initial_sum.get_or_insert_with(|| self.store.sum());
        self.budget.extend(self.charges.execution);
        let (mark, changes) = (self.store.mark(), self.store.changes().len());
        let (reply_left, messages) = (self.budget.reply_left(), self.store.messages().len());
        let reply = write.execute(
            &mut self.store.db_mut(self.db),
            &mut self.budget,
            &self.request.user,
        );
        let reply = within_budget(&self.budget, reply)?;
        // The entry has no limit on memory, so this write would succeed when it is applied.
        if let Reply::Error(error @ Error { code: Code::Oom, .. }) = reply {
            return Err(error);
        }
        // Later commands depend on the budget too: on the reply bytes that remain, which decide where `XREADGROUP`
        // stops, and on the keys that `DELPREFIX` has visited. A write that fails may have removed an expired key.
        let is_omitted = keys > 0 && self.budget.reply_left() == reply_left && self.store.rewind_to(mark);
        if self.charges.execution.is_some() && self.store.changes().len() == changes {
            // The entry holds no further version of a value.
            self.processed_bytes = processed_bytes;
        }
        self.has_pop |= write.pops();
        if !is_omitted {
            if std::mem::replace(&mut self.logged_db, self.db) != self.db {
                self.record(Select { db: self.db }.into(), 0, 0)?;
            }
            self.store.merge_changes(changes);
            let events =
                self.store.changes().len().saturating_sub(changes) + self.store.messages().len() - messages;
            self.changes_data |= !write.is::<AddScript>();
            self.record(write, keys, events)?;
        }
        Ok(reply)
    }

    /// Adds a script to the cache, unless it is there.
    pub(crate) fn cache(&mut self, id: &Sha, source: Bytes, is_loaded: bool) -> Result<(), Error> {
        if !self.store.has_script(id, is_loaded) {
            self.execute(Statement::Write(AddScript { source, is_loaded }.into()))?;
        }
        Ok(())
    }

    /// Counts what a write with this many keys takes while it runs.
    fn charge_work(&mut self, write: &Mutation, keys: usize) -> Result<(), Error> {
        let (revoked, flushed) = (self.store.revoked_keys(write), self.store.flushed_pops(write));
        self.budget.check_slice(revoked + keys + flushed)?;
        self.revoked_keys += revoked;
        let db = self.store.db(self.db);
        self.processed_bytes = self
            .processed_bytes
            .saturating_add(write.cost(db, false).processed);
        // The node stops a script that takes too much memory, but only between two commands.
        if self.charges.execution.is_some()
            && let Some(allocation_bytes) = self.budget.allocation_left()
        {
            db.check_copying(write, allocation_bytes)?;
        }
        let fixed = self.store.size_limits().processed_bytes;
        self.charges
            .check_bytes(self.processed_bytes, fixed, "bytes of rewritten values")?;
        check(self.revoked_keys, LEASE_KEYS_MAX, "keys of revoked leases")
    }

    /// See [`Charges::add`].
    fn record(&mut self, write: Mutation, keys: usize, events: usize) -> Result<(), Error> {
        self.charges.add(&write, keys, events)?;
        self.charges.check_entry(self.reply_bytes)?;
        self.writes.push(write);
        Ok(())
    }

    /// Counts the reply to a step of a transaction, so that many large replies cannot accumulate.
    pub(crate) fn charge_reply(&mut self, reply: &Reply) -> Result<(), Error> {
        self.reply_bytes += min_bytes(reply);
        self.charges.check_length(self.reply_bytes)?;
        self.charges.check_entry(self.reply_bytes)
    }

    /// If the commands have changed nothing, forgets them and returns the store to its previous entry.
    fn rewind_if_unchanged(&mut self) -> bool {
        let store = &mut *self.store;
        if !store.has_events() && self.initial_sum.is_some_and(|sum| sum == store.sum()) {
            self.writes = Commands::default();
        }
        // A key that the script found expired must stay so, and only an entry advances the log's time.
        let is_read = self.writes.len() == 0
            && (store.time_ms == self.initial_time_ms
                || store.time_before_expiry(store.time_ms) == store.time_ms);
        if is_read {
            (store.applied, store.time_ms) = (store.applied - 1, self.initial_time_ms);
        }
        is_read
    }

    /// Ends a script that did not start. It does not use up the token or the sequence number.
    pub(crate) fn reject(mut self, error: Error) -> Evaluation {
        let reply = Reply::Error(error);
        match self.rewind_if_unchanged() {
            true => Evaluation::Read(reply),
            false => Evaluation::Entry(self.request.with_reply(&reply)),
        }
    }

    /// Fails if the effects or the reply exceed a limit.
    pub(crate) fn finish(mut self, reply: Reply) -> Result<Evaluation, Error> {
        let mut is_read = self.rewind_if_unchanged() && self.request.dedup.is_none();
        let is_pinned = self.request.is_pinned && self.changes_data && self.writes.len() > 0;
        let memory_bytes = reply.memory_bytes();
        if is_read && memory_bytes <= UNCHECKED_MAX_BYTES {
            return Ok(Evaluation::Read(reply));
        }
        let mut effects = Effects {
            fingerprint: 0,
            growth: self.store.bytes() as i64 - self.initial_bytes as i64,
            writes: std::mem::take(&mut self.writes).finish(),
            reply: encode_reply_within(&reply, memory_bytes),
            has_pop: self.has_pop,
        };
        let reply_bytes = effects.reply.len();
        if self.request.dedup.is_some() {
            effects.fingerprint = self.request.mutation.script_fingerprint();
            if reply_bytes > REMEMBERED_MAX_BYTES
                && let Reply::Error(error) = answer_too_long(reply_bytes)
            {
                return Err(error);
            }
        }
        if self.charges.execution.is_some() {
            self.charges.check_entry(reply_bytes)?;
            is_read &= reply.may_be_forwarded();
        } else if effects.size_hint() > UNCHECKED_MAX_BYTES {
            // The hint is not an upper bound, so a large entry is measured.
            let mut encoded = Vec::new();
            effects.encode(&mut encoded);
            self.charges.check_length(encoded.len())?;
            decode_reply(effects.reply.clone())
                .map_err(|_| exceeded(REPLY_MAX_ITEMS, "items in its reply"))?;
        }
        // Applying the entry does this too, and the next script must see the result.
        self.store.serve_waiters(&self.request.mutation);
        Ok(match is_read {
            true => Evaluation::Read(reply),
            false => Evaluation::Entry(Write {
                is_pinned,
                ..self.request.with_effects(effects)
            }),
        })
    }
}

impl Write {
    /// The entry that gives this reply to a write with scripts, and does nothing else.
    pub(crate) fn with_reply(&self, reply: &Reply) -> Write {
        let effects = Effects {
            reply: encode_reply(reply),
            ..Effects::default()
        };
        Write {
            dedup: None,
            ..self.with_effects(effects)
        }
    }

    fn with_effects(&self, effects: Effects) -> Write {
        Write {
            db: self.db,
            user: self.user.clone(),
            dedup: self.dedup.clone(),
            mutation: effects.into(),
            memory_limit: None,
            allocation_limit: None,
            execution: None,
            note: self.note.clone(),
            is_pinned: false,
        }
    }
}

impl Store {
    /// The latest time up to `time_ms` at which nothing is due to expire.
    pub(crate) fn time_before_expiry(&self, time_ms: u64) -> u64 {
        self.next_expiry()
            .map_or(time_ms, |at| time_ms.min(at.saturating_sub(1)))
    }

    /// If a write with scripts has already run under its token or sequence number, returns an entry without effects
    /// that gets the cached reply when it is applied.
    pub(crate) fn script_retry(&self, request: &Write, time_ms: u64) -> Option<Write> {
        request.dedup()?;
        let fingerprint = request.mutation.script_fingerprint();
        let retry = request.with_effects(Effects {
            fingerprint,
            ..Effects::default()
        });
        self.is_retry(&retry, time_ms.max(self.time_ms)).then_some(retry)
    }
}

/// A lower bound on the encoded length.
fn min_bytes(reply: &Reply) -> usize {
    1 + reply.size(1, Reply::text_bytes)
}

/// Passes on the reply to a command, unless the command has exceeded this budget.
fn within_budget(budget: &Budget, reply: Reply) -> Result<Reply, Error> {
    let text =
        "the script's commands exceeded the limit on elements processed or returned; nothing was written";
    match reply {
        reply if !budget.is_exceeded() => Ok(reply),
        Reply::Error(error) if budget.extension().is_some() => Err(error),
        _ => Err(err(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_and_repeated_edits_need_little_of_the_allocation_limit() {
        for line in ["DEL # a b c", "ZREM z # a b c", "SETBIT b #00 1", "PFADD h #"] {
            let (mut store, request) = (
                Store::at_latest_level(),
                Write::new(Mutation::parse("DEL a"), None),
            );
            let mut draft = Draft::begin(&mut store, &request, 0, None).unwrap();
            draft.limit_allocation(400_000);
            for n in 1..3000 {
                let result = draft.execute(Mutation::parse(&line.replace('#', &n.to_string())).into());
                assert!(matches!(result, Ok(Reply::Integer(_))), "{line}, {n}: {result:?}");
            }
        }
    }

    #[test]
    #[ignore = "slow"]
    fn commands_and_keys_are_counted_only_without_an_execution_budget() {
        for (line, most) in [("INCR a", 131_072), ("MSET a 1 b 1 c 1 d 1", 65_536)] {
            for (budget, expected) in [(None, most), (Some(ExecutionBudget::MAX), most + 1)] {
                let (mut store, request) =
                    (Store::at_latest_level(), Write::new(Mutation::parse(line), None));
                let mut draft = Draft::begin(&mut store, &request, 0, None).unwrap();
                draft.extend(budget);
                let executed =
                    (0..=most).take_while(|_| draft.execute(request.mutation.clone().into()).is_ok());
                assert_eq!(executed.count(), expected, "{line}");
            }
        }
    }
}
