//! The traits that commands implement, and the types in which parsed commands travel.
//! No concrete command is named here.
//!
//! `base` has the frozen public enums of release 0.1.0, and `statement` extends them with later operations.

pub(super) mod base;
pub(super) mod blocking;
pub(super) mod budget;
pub(super) mod declare;
pub(super) mod grants;
pub(super) mod reserved;
pub(super) mod scope;
pub(super) mod script;
pub(super) mod statement;

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::line::Line;
use crate::kv::ops::budget::WorkLimit;
use crate::kv::ops::script::Effects;
use crate::kv::{
    Blocking, Budget, Command, Db, DbIndex, DbMut, FeatureLevel, Malformed, Mutation, Query, Reply, Scope,
    SizeLimits, User, Waiter,
};

/// What reads and writes have in common. Implemented by `operations!`.
pub(crate) trait Operation: Debug + Send + Sync + RefUnwindSafe {
    /// The feature that it needs, or `None` at the base level.
    fn feature(&self) -> Option<Feature>;

    fn scope(&self) -> Scope<'_>;

    /// The approximate encoded length of its strings and lists, to allocate once.
    fn size_hint(&self) -> usize;

    /// The length of the longest string that it may store or publish.
    fn longest_string(&self) -> usize {
        0
    }

    /// Appends the tag and the fields.
    fn encode(&self, out: &mut Vec<u8>);

    /// Appends the fields for people to read.
    fn describe_fields(&self, _: &mut Line) {}

    /// Appends the name of its feature, and the fields if it acts on keys. Those of other operations may be secrets.
    fn describe_generally(&self, line: &mut Line) {
        line.each(self.feature(), |line, feature| line.word(feature.name));
        if self.scope().uses_database() {
            self.describe_fields(line);
        }
    }
}

/// A change to the state.
pub(crate) trait WriteOp: Operation {
    /// Upper bounds on the resources that it uses. An overwritten value is subtracted only if the write is
    /// applied next (`is_next`), since it might otherwise be gone by then.
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost;

    /// Runs after validation and authorization.
    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply;

    /// Appends the command for the console of `raftline dev`. It must never show a password or its hash.
    fn describe(&self, line: &mut Line) {
        self.describe_generally(line);
    }

    /// The error if it is invalid in any state. The keys of its scope have already been checked.
    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        None
    }

    /// The most stored elements or keys that it processes besides those that it names. It must pay the budget for
    /// them. A write that copies need not say. See [`Store::pace`].
    fn reach(&self) -> u64 {
        0
    }

    /// A lower [`WriteOp::reach`] that holds in this state, if it is cheap to find. Unless it `is_first` in its entry,
    /// the bound must also hold after any steps that add no elements.
    fn reach_in(&self, _: Db<'_>, _is_first: bool) -> Option<u64> {
        None
    }

    /// How much it stores, if it carries compressed data.
    fn expansion(&self) -> Expansion {
        Expansion::None
    }

    /// The same write with a known expansion, if that was unknown. This can take seconds.
    fn measured(&self) -> Option<Mutation> {
        None
    }

    /// The key whose value it replies with, which counts towards the limits on reply size.
    fn returned_key(&self) -> Option<&Bytes> {
        None
    }

    /// Whether its reply may contain values or elements.
    fn returns_values(&self) -> bool {
        self.returned_key().is_some()
    }

    /// The operation itself, if a plain request for it waits for an element.
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }

    /// Whether it only deletes data or schedules its deletion. Such writes are admitted on a full disk.
    fn only_removes(&self) -> bool {
        false
    }

    /// Whether only the owner may run it during an import: it may change keys, function libraries or the import.
    fn conflicts_with_import(&self) -> bool {
        self.scope().uses_database()
    }

    /// Whether it may call `Store::note_bulk_deletion`. Its entry then names the user, for the audit log.
    fn deletes_in_bulk(&self) -> bool {
        false
    }

    /// Whether it at most removes or moves data, or changes its expiry, in any state. See `Store::impact`.
    fn adds_no_data(&self) -> bool {
        self.only_removes()
    }

    /// What a write that adds no data adds all the same for new names other than keys, such as a stream's consumers.
    fn name_bytes(&self, _: Db<'_>) -> usize {
        0
    }

    /// Whether it may add pending entries to a stream or expiries to a hash, although it adds no data.
    fn adds_records(&self) -> bool {
        false
    }

    /// Whether a write that adds no data finds keys to delete, or to move data out of, at once.
    fn finds_keys(&self, db: Db<'_>) -> bool {
        self.scope().keys().any(|key| db.get(key).is_some())
    }

    /// The command that has the same effect while database 0 is the only one, for a cluster below its feature level.
    fn base_substitute(&self) -> Option<Command> {
        None
    }

    /// The database in which the later steps of its transaction run, if it is `SELECT`.
    fn selects(&self) -> Option<DbIndex> {
        None
    }

    /// The waiters that it adds, whose keys may be ready without a change.
    fn added_waiters(&self) -> &[Waiter] {
        &[]
    }

    fn as_effects(&self) -> Option<&Effects> {
        None
    }
}

/// A read that the store serves at once.
pub(crate) trait ReadOp: Operation {
    /// Runs after authorization. `now_ms` is as for `Store::query`, but never before the store's time.
    fn execute(&self, db: Db<'_>, user: &User, now_ms: u64) -> Reply;

    /// A read of release 0.1.0 whose reply the caller also accepts.
    fn base_substitute(&self) -> Option<Query> {
        None
    }

    /// Whether its work depends on the data.
    fn pays_budget(&self) -> bool {
        false
    }

    /// Whether it may pay much more than the size of its keys before a transaction suggests. See [`Store::pace`].
    fn has_unknown_work(&self) -> bool {
        false
    }

    /// See [`WriteOp::blocking`].
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }

    /// Like `execute`. A read that pays the budget overrides this.
    fn execute_within(&self, db: Db<'_>, user: &User, now_ms: u64, _: &mut Budget) -> Reply {
        self.execute(db, user, now_ms)
    }
}

/// Reads the fields that follow a tag.
pub(super) type Decoder<T> = fn(&mut Reader) -> Result<T, Malformed>;

/// A command that needs more than the base feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Feature {
    pub(crate) level: FeatureLevel,
    pub(crate) name: &'static str,
}

impl Feature {
    pub(super) const DATABASES: Feature = Feature {
        level: FeatureLevel::V3,
        name: "a database other than 0",
    };
}

/// What the writes of one entry share.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(super) user: &'a User,
    /// Whether the reply is cached for `ONCE` or `SEQ`, which lowers its size limit.
    pub(super) is_cached: bool,
    pub(super) visited: Visited,
    pub(super) budget: Budget,
}

impl<'a> Context<'a> {
    #[inline]
    pub(super) fn new(user: &'a User, is_cached: bool, limit: WorkLimit) -> Context<'a> {
        Context {
            user,
            is_cached,
            visited: Visited::default(),
            budget: Budget::for_entry(is_cached, limit),
        }
    }
}

/// The keys that one entry has visited by prefix. A rejected command counts too, since it also takes time.
#[derive(Debug, Default)]
pub(super) struct Visited {
    pub(super) keys: u64,
    pub(super) bytes: usize,
}

/// Upper bounds on the resources that a write uses, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// The growth of `Store::bytes`, which the leader checks against `max_memory`.
    pub(super) growth: usize,
    /// The values read or written. This decides which steps of a transaction run, so it is frozen once released.
    pub(super) processed: usize,
    pub(super) source: Source,
    /// The current size of what is moved or copied.
    pub(super) source_bytes: usize,
}

/// The size of the data that a write carries in compressed form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expansion {
    None,
    /// See [`WriteOp::measured`].
    Unknown,
    Bytes(u32),
}

/// Where a written value comes from, and so how earlier steps of a transaction can invalidate its [`Cost`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Arguments,
    /// Its length depends on the content of the old value.
    Computed,
    /// It is moved from another key.
    Moved,
    /// It is copied to a key of this length.
    Copied(usize),
    /// It is the old string with a few changes, which take at most this much work. See [`Cost::edit`].
    Edited(usize),
}

impl Cost {
    pub(super) const NONE: Cost = Cost::new(0, 0);

    pub(super) const fn new(growth: usize, processed: usize) -> Cost {
        Cost {
            growth,
            processed,
            source: Source::Arguments,
            source_bytes: 0,
        }
    }

    /// The cost of copying up to `bytes` from other keys to a key of this length.
    pub(super) fn copy(key_bytes: usize, bytes: usize) -> Cost {
        Cost::new(key_bytes.saturating_add(bytes), 0)
            .with_source(Source::Copied(key_bytes))
            .with_source_bytes(bytes)
    }

    /// The cost of editing a string that may grow by much more than the command carries. Many writes in flight would
    /// each reserve that same growth, so `growth` is a low estimate, and the write checks `max_memory` when it runs.
    pub(super) fn edit(growth: usize, work: usize) -> Cost {
        Cost::new(growth, 0).with_source(Source::Edited(work))
    }

    pub(super) fn with_source_bytes(self, source_bytes: usize) -> Cost {
        Cost { source_bytes, ..self }
    }

    pub(super) fn with_source(self, source: Source) -> Cost {
        Cost { source, ..self }
    }
}

/// Each operation has exactly one encoding, so the bytes decide equality.
fn encoded(op: &dyn Operation) -> Vec<u8> {
    let mut out = Vec::new();
    op.encode(&mut out);
    out
}

impl PartialEq for dyn WriteOp {
    fn eq(&self, other: &Self) -> bool {
        encoded(self) == encoded(other)
    }
}

impl PartialEq for dyn ReadOp {
    fn eq(&self, other: &Self) -> bool {
        encoded(self) == encoded(other)
    }
}

impl PartialEq for dyn Blocking {
    fn eq(&self, other: &Self) -> bool {
        encoded(self) == encoded(other)
    }
}

impl Eq for dyn Blocking {}
impl Eq for dyn WriteOp {}
impl Eq for dyn ReadOp {}
