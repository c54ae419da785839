//! A write as it travels from a connection to the leader and into the log.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::apply::control::level_too_low;
use crate::kv::commands::generic::deletion::Delete;
use crate::kv::commands::generic::sort::SortStore;
use crate::kv::keyspace::hash_words;
use crate::kv::ops::budget::WorkLimit;
use crate::kv::ops::flags::{ADDS_NO_DATA, EDITS_STRING};
use crate::kv::ops::{Cost, Feature};
use crate::kv::state::user::NAME_MAX_BYTES;
use crate::kv::{
    Budget, Code, Condition, Db, DbIndex, ExecutionBudget, FeatureLevel, Mutation, Note, Reply, STEPS_MAX,
    Scope, SizeLimits, Statement, Store, TOKEN_MAX_BYTES, Used, User, key_overhead_bytes,
};
use xxhash_rust::xxh3::xxh3_64;

/// What a write may store even if the entries before it have used up its allocation limit: a HyperLogLog, or an edit.
const ALLOCATION_MIN_BYTES: u64 = 32 << 10;

/// A write of any feature level: what to change, for which user, and how to recognize a retry.
///
/// Every [`Command`](crate::kv::Command) converts into a `Write` with the same encoding and effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The database in which it starts.
    pub(in crate::kv) db: DbIndex,
    pub(in crate::kv) user: User,
    /// Boxed because most writes have none.
    pub(in crate::kv) dedup: Option<Box<Dedup>>,
    pub(in crate::kv) mutation: Mutation,
    /// See [`Write::with_memory_limit`].
    pub(in crate::kv) memory_limit: Option<NonZeroU64>,
    /// See [`Write::with_allocation_limit`].
    pub(in crate::kv) allocation_limit: Option<NonZeroU64>,
    /// What the leader has granted to a transaction. Only a decoded entry has it.
    pub(in crate::kv) execution: Option<ExecutionBudget>,
    /// Set for the client of a proxy. A decoded entry does not have it.
    pub(in crate::kv) note: Option<Arc<Note>>,
    /// See [`Write::pin`]. It is not encoded.
    pub(in crate::kv) is_pinned: bool,
}

/// Identifies a write, so that a retry gets the cached reply instead of running again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Dedup {
    Once { token: Bytes, window_ms: u64 },
    Seq { session: u64, n: u64 },
}

impl Mutation {
    /// The keys that it protects from eviction even if it changes nothing. The revision of a key that it overwrites
    /// shows when that was used, but not how often.
    pub(crate) fn used_keys(&self, store: &Store) -> impl Iterator<Item = Used<'_>> {
        let scope = match self {
            // The node that runs a script records its commands.
            Mutation::Script(_) => Scope::Keys(&[]),
            Mutation::Set(set) if set.condition != Condition::Always => self.scope(),
            _ if self.is::<Delete>() || self.carries_all() && !store.policies().count_uses() => {
                Scope::Keys(&[])
            }
            _ => self.scope(),
        };
        let of_sort = self.as_op().into_iter().flat_map(SortStore::uses_beyond_scope);
        scope.keys().map(Used::Key).chain(of_sort)
    }

    /// The keys that it names, unless it adds no data.
    fn growing_keys(&self) -> impl Iterator<Item = &Bytes> {
        let adds_data = !self.has(ADDS_NO_DATA);
        self.scope().keys().take_while(move |_| adds_data)
    }
}

impl Write {
    /// A write by the anonymous user.
    pub(crate) fn new(mutation: Mutation, dedup: Option<Dedup>) -> Write {
        Write {
            db: DbIndex::ZERO,
            user: User::ANONYMOUS,
            dedup: dedup.map(Box::new),
            mutation,
            memory_limit: None,
            allocation_limit: None,
            execution: None,
            note: None,
            is_pinned: false,
        }
    }

    /// Records the user if the outcome can depend on it or is audited. Other writes stay anonymous, which keeps their
    /// entries short.
    #[inline]
    pub(crate) fn by(mut self, user: &User) -> Write {
        if !user.is_anonymous()
            && (self.dedup.is_some()
                || self.mutation.has_script()
                || self.mutation.deletes_in_bulk()
                || self.mutation.accesses().next().is_some())
        {
            self.user = user.clone();
        }
        self
    }

    /// The same write in this database.
    #[inline]
    pub(crate) fn in_database(mut self, db: DbIndex) -> Write {
        self.db = db;
        self
    }

    pub(crate) fn with_note(self, note: Option<Arc<Note>>) -> Write {
        Write { note, ..self }
    }

    /// Lets it change data only on its client's own node, while that leads.
    pub(crate) fn pin(&mut self) {
        self.is_pinned = true;
    }

    #[inline]
    pub(crate) fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    pub(crate) fn set_note(&mut self, note: Note) {
        self.note = Some(Arc::new(note));
    }

    #[inline]
    pub(crate) fn note(&self) -> Option<&Note> {
        self.note.as_deref()
    }

    /// Whether it takes an entry even if it changes nothing, so that every node has its reply.
    #[inline]
    pub(crate) fn needs_record(&self) -> bool {
        self.note().is_some_and(|note| !note.may_skip_log)
    }

    pub(crate) fn database(&self) -> DbIndex {
        self.db
    }

    /// The database in which it starts.
    #[inline]
    pub(crate) fn db<'a>(&self, store: &'a Store) -> Db<'a> {
        store.db(self.db)
    }

    /// Returns this write with the leader's `max_memory`, or `None` if it needs no change.
    ///
    /// The growth from a copy or an edit depends on entries that the leader has not applied yet, so the check before
    /// proposing is only an estimate. With the limit in the entry, every node makes the same exact check when it
    /// applies the write.
    #[inline]
    pub(crate) fn with_memory_limit(&self, bytes: u64, cost: Cost) -> Option<Write> {
        let limit = NonZeroU64::new(bytes)?;
        cost.is_estimate().then(|| Write {
            memory_limit: Some(limit),
            ..self.clone()
        })
    }

    /// Lets the write store at most `bytes`, less the growth of the state from `store` until it is applied.
    ///
    /// Nodes differ in their resident memory, so the entry carries the leader's figure and all of them decide alike.
    pub(crate) fn with_allocation_limit(mut self, store: &Store, bytes: u64) -> Write {
        self.allocation_limit = NonZeroU64::new(store.bytes().saturating_add(bytes).max(1));
        self
    }

    /// All that it costs. `is_next` says that no other entry is applied before it.
    #[inline]
    pub(crate) fn cost(&self, store: &Store, is_next: bool) -> Cost {
        self.mutation.cost(self.db(store), is_next)
    }

    /// What `maxmemory` counts beyond [`Cost::growth`] if all the keys that it names are new, and expire.
    pub(crate) fn key_overhead_bytes(&self) -> u64 {
        let steps = self.mutation.steps().iter().filter_map(Statement::mutation);
        // Many steps of a transaction can name one key.
        let mut hashes = Vec::from_iter(steps.flat_map(Mutation::growing_keys).map(|key| xxh3_64(key)));
        hashes.sort_unstable();
        hashes.dedup();
        let keys = (hashes.len() + self.mutation.growing_keys().count()) as u64;
        key_overhead_bytes(keys, keys)
    }

    /// Whether it can extend a string with zeros.
    pub(crate) fn edits_string(&self) -> bool {
        self.mutation.any_part_has(EDITS_STRING)
    }

    /// A cost that is right only about [`Cost::copies`] and [`Cost::is_estimate`], and is cheaper for a transaction.
    pub(crate) fn kind_of_cost(&self, store: &Store) -> Cost {
        let cost = |mutation: &Mutation| mutation.cost(self.db(store), false);
        match self.mutation.steps() {
            [] => cost(&self.mutation),
            steps => (steps.iter().filter_map(|step| step.mutation()).map(cost))
                .max_by_key(|cost| (cost.copies(), cost.is_estimate()))
                .unwrap_or(Cost::NONE),
        }
    }

    pub(crate) fn mutation(&self) -> &Mutation {
        &self.mutation
    }

    /// Visits the [`Mutation::used_keys`] of the write and of each of its steps.
    pub(crate) fn visit_used_keys(
        &self,
        store: &Store,
        no_touch: bool,
        visit: &mut impl FnMut(DbIndex, &mut dyn Iterator<Item = Used<'_>>),
    ) {
        let mut db = self.db;
        visit(db, &mut self.mutation.used_keys(store));
        for step in self.mutation.steps().iter().take(STEPS_MAX) {
            match step {
                Statement::Read(read) => visit(db, &mut read.used_keys(no_touch)),
                Statement::Write(write) => {
                    visit(db, &mut write.used_keys(store));
                    db = write.selects().unwrap_or(db);
                }
            }
        }
    }

    pub(in crate::kv) fn dedup(&self) -> Option<&Dedup> {
        self.dedup.as_deref()
    }

    /// Whether it must be on a majority of the disks before it commits, whatever the commit mode. That protects users,
    /// settings and fences, the sessions of `import` and `undo`, and the lease of `lock`.
    pub(crate) fn needs_sync(&self) -> bool {
        matches!(self.dedup(), Some(Dedup::Seq { .. })) || self.mutation.needs_sync()
    }

    /// A hash that a write under `ONCE` or `SEQ` shares with its retries.
    pub(crate) fn retry_id(&self) -> Option<u64> {
        self.dedup().map(|dedup| match dedup {
            Dedup::Once { token, .. } => xxh3_64(token),
            Dedup::Seq { session, n } => hash_words([*session, *n]),
        })
    }

    /// The lowest feature level at which members can read and apply it.
    pub(in crate::kv) fn level(&self) -> FeatureLevel {
        let of_prefixes = if self.allocation_limit.is_some() || self.execution.is_some() {
            FeatureLevel::V4
        } else if self.db != DbIndex::ZERO {
            FeatureLevel::V3
        } else if self.user.is_anonymous() && self.memory_limit.is_none() {
            FeatureLevel::BASE
        } else {
            FeatureLevel::V2
        };
        self.mutation
            .feature()
            .map_or(of_prefixes, |feature| feature.level.max(of_prefixes))
    }

    /// What keeps a cluster at `level` from logging it.
    #[inline]
    pub(crate) fn feature_above(&self, level: FeatureLevel) -> Option<Feature> {
        if level >= FeatureLevel::LATEST {
            return None;
        }
        self.mutation.feature().filter(|feature| feature.level > level)
    }

    #[inline]
    pub(super) fn budget(&self, limit: WorkLimit) -> Budget {
        let mut budget = Budget::for_entry(self.dedup.is_some(), limit);
        budget.limit_memory(self.memory_limit);
        budget.extend(self.execution);
        budget
    }

    /// The error for a write that is invalid in any state.
    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        let text = match self.dedup() {
            _ if self.user.name().is_some_and(|name| name.len() > NAME_MAX_BYTES) => {
                format!("a user name is at most {NAME_MAX_BYTES} bytes long; nothing was done")
            }
            Some(Dedup::Once { token, .. }) if !(1..=TOKEN_MAX_BYTES).contains(&token.len()) => {
                format!("a token must be 1 to {TOKEN_MAX_BYTES} bytes long; nothing was done")
            }
            Some(Dedup::Seq { n: 0, .. }) => "sequence numbers start at 1; nothing was done".into(),
            Some(_) if !self.mutation.may_be_wrapped() => return Some(not_wrapped()),
            _ => return self.mutation.validation_error(limits),
        };
        Some(Reply::error(Code::Err, text))
    }
}

impl Store {
    /// Applies a write. `index` and `time_ms` are as for [`Store::apply_entry`].
    pub(crate) fn apply_write(&mut self, index: u64, time_ms: u64, write: &Write) -> Reply {
        self.begin_entry(index, time_ms);
        self.run_write(write, &mut write.budget(self.work_limit(None)))
    }

    #[inline]
    pub(super) fn run_write(&mut self, write: &Write, budget: &mut Budget) -> Reply {
        if let Some(error) = self.rejection(write) {
            return error;
        }
        if let Some(limit) = write.allocation_limit {
            let bytes = limit.get().saturating_sub(self.bytes()).max(ALLOCATION_MIN_BYTES);
            budget.limit_allocation(bytes);
            budget.shorten_deliveries(bytes);
        }
        match write.dedup() {
            None => self.execute_write(write, budget),
            Some(Dedup::Once { token, window_ms }) => self.once(token, *window_ms, write, budget),
            Some(Dedup::Seq { session, n }) => self.seq(*session, *n, write, budget),
        }
    }

    /// The error if no part of the write may run in this state.
    #[inline(always)]
    pub(super) fn rejection(&self, write: &Write) -> Option<Reply> {
        if self.level() < FeatureLevel::LATEST && self.level() < write.level() {
            return Some(level_too_low(write.level()));
        }
        if let Some(error) = write.validation_error(self.size_limits()) {
            return Some(error);
        }
        if let Err(error) = self.check_database(write.db).and_then(|()| self.authorize(write)) {
            return Some(Reply::Error(error));
        }
        let import = self.import()?;
        (import.forbids(write, &write.mutation) && !self.is_retry(write, self.time_ms))
            .then(|| import.rejection().into())
    }

    /// Runs the mutation. The receipt is part of the reply, so that a retry that gets a cached one confirms the pops.
    #[inline(always)]
    pub(super) fn execute_write(&mut self, write: &Write, budget: &mut Budget) -> Reply {
        if !self.waiters.order().is_empty()
            && let Some(reply) = self.db(write.db).reply_behind_offer(&write.mutation)
        {
            return reply;
        }
        if self.delivers_at_least_once() {
            budget.is_for_whole_pop = write.is_whole_pop();
        }
        self.count_lookups(write.db(self).lookups_of_write(&write.mutation));
        let reply = write
            .mutation
            .execute(&mut self.db_mut(write.db), budget, &write.user);
        self.serve_waiters(&write.mutation);
        self.add_receipt(reply)
    }

    #[inline(always)]
    pub(super) fn add_receipt(&self, reply: Reply) -> Reply {
        match self.unconfirmed.has_pops_of_latest(self.applied) {
            true => reply.with_receipt(self.applied),
            false => reply,
        }
    }

    /// Whether a reply to this write is cached at `time_ms`, so that it would change nothing.
    pub(crate) fn is_retry(&self, write: &Write, time_ms: u64) -> bool {
        match write.dedup() {
            None => false,
            Some(Dedup::Once { token, .. }) => self.cached_reply(token, write, time_ms).is_some(),
            Some(Dedup::Seq { session, n }) => {
                let session = self.sessions.get(session);
                session.is_some_and(|session| session.replies().get(n).is_some())
            }
        }
    }
}

pub(in crate::kv) fn not_wrapped() -> Reply {
    Reply::error(
        Code::Err,
        "this command is not allowed inside ONCE or SEQ; nothing was done",
    )
}
