//! The traits that commands implement, and the types in which parsed commands travel.
//! No concrete command is named here.
//!
//! `SET` and `GET` are stored inline in a `Mutation` or a `Read`. Any other operation takes one allocation.

pub(super) mod blocking;
pub(super) mod budget;
pub(super) mod declare;
pub(super) mod execution;
pub(super) mod flags;
pub(super) mod grants;
pub(super) mod options;
pub(super) mod reserved;
pub(super) mod scope;
pub(super) mod script;
mod slots;
pub(super) mod statement;
pub(super) mod tally;

use std::any::Any;
use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::line::Line;
use crate::kv::ops::flags::{ADDS_NO_DATA, CREATES_SECOND_KEY, KEEPS_DATA, MOVES, OpFlags};
use crate::kv::ops::tally::Tally;
use crate::kv::{
    Blocking, Budget, Db, DbMut, Error, FeatureLevel, Malformed, Reply, Scope, SizeLimits, User,
};

/// What reads and writes have in common. Implemented by `operations!`.
pub(crate) trait Operation: Debug + Send + Sync + RefUnwindSafe {
    /// The feature that it needs, or `None` at the base level.
    fn feature(&self) -> Option<Feature>;

    fn scope(&self) -> Scope<'_>;

    fn flags(&self) -> OpFlags {
        0
    }

    /// Whether it has all of these flags.
    #[inline]
    fn has(&self, flags: OpFlags) -> bool {
        self.flags() & flags == flags
    }

    /// The approximate encoded length of its strings and lists, to allocate once.
    fn size_hint(&self) -> usize;

    /// The total length of its lists.
    fn items(&self) -> usize {
        0
    }

    /// Appends the tag and the fields.
    fn encode(&self, out: &mut Vec<u8>);

    /// Appends its name, and the fields if it acts on keys. Those of other operations may be secrets.
    fn describe_generally(&self, _: &mut Line) {}
}

/// A change to the state.
pub(crate) trait WriteOp: Operation + Any {
    /// Upper bounds on the resources that it uses. An overwritten value is subtracted only if the write is
    /// applied next (`is_next`), since it might otherwise be gone by then.
    fn cost(&self, _: Db<'_>, _is_next: bool) -> Cost {
        debug_assert!(self.has(ADDS_NO_DATA), "{self:?} must state its cost");
        Cost::NONE
    }

    /// Runs after validation and authorization. It must not fail after its first change.
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error>;

    /// The error if it is invalid in any state. The keys of its scope have already been checked.
    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        None
    }

    /// A lower [`Cost::reach`] that holds in this state, if it is cheap to find. Unless it `is_first` in its entry,
    /// the bound must also hold after any steps that add no elements.
    fn reach_in(&self, _: Db<'_>, _is_first: bool) -> Option<u64> {
        None
    }

    /// Whether a write that adds no data finds keys to delete, or to move data out of, at once.
    fn finds_keys(&self, db: Db<'_>) -> bool {
        match self.scope() {
            Scope::TwoKeys(from, to) if self.has(MOVES) => from != to && db.get(from).is_some(),
            scope => !self.has(KEEPS_DATA) && scope.keys().any(|key| db.get(key).is_some()),
        }
    }

    /// For a write that keeps the rest of its key: the length of the strings that it adds, less those that it replaces.
    /// It takes about one lookup for each argument. See `apply::carried`.
    fn added_bytes(&self, _: Db<'_>, _: &mut Tally) -> Option<i64> {
        None
    }

    /// Whether it is expected to change nothing, so that it may need no entry. It takes about one lookup for each
    /// argument. See `apply::noop`.
    fn is_noop(&self, db: Db<'_>) -> bool {
        let sources = if self.has(CREATES_SECOND_KEY) {
            1
        } else {
            usize::MAX
        };
        self.has(ADDS_NO_DATA) && self.scope().keys().take(sources).all(|key| db.get(key).is_none())
    }

    /// The operation itself, if a plain request for it waits for an element.
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }

    /// Appends the command for the console of `raftline dev`. It must never show a password or its hash.
    fn describe(&self, line: &mut Line) {
        self.describe_generally(line);
    }
}

/// A read that the store serves at once.
pub(crate) trait ReadOp: Operation + Any {
    /// Runs after authorization.
    fn run(&self, db: Db<'_>, budget: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error>;

    /// See [`WriteOp::blocking`].
    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        None
    }

    /// See [`WriteOp::describe`].
    fn describe(&self, line: &mut Line) {
        self.describe_generally(line);
    }
}

/// Who reads, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(super) user: &'a User,
    /// The local clock, but never before the store's time. It affects remaining TTLs, but not whether a key exists.
    pub(super) now_ms: u64,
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

/// Upper bounds on the resources that a write uses. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// The growth of `Store::bytes`, which the leader checks against `max_memory`.
    pub(crate) growth: usize,
    /// The zeros that an [edit](Cost::edit) adds beyond `growth` in the current state. A cache makes space for them.
    pub(crate) padding: usize,
    /// The values read or written. This decides which steps of a transaction run, so it is frozen once released.
    pub(super) processed: usize,
    pub(super) source: Source,
    /// The current size of what is moved or copied.
    pub(super) source_bytes: usize,
    /// The part of `growth` that is for new names other than keys, such as a stream's consumers.
    pub(super) name_bytes: usize,
    /// The most stored elements or keys that it processes besides those that it names. It must pay the budget for
    /// them. A write that copies need not say. See `Store::pace`.
    pub(super) reach: u64,
}

/// The size of the data that a write carries in compressed form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expansion {
    None,
    /// See [`Mutation::measured`].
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
            padding: 0,
            processed,
            source: Source::Arguments,
            source_bytes: 0,
            name_bytes: 0,
            reach: 0,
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

    /// The cost of a write that adds only names other than keys, and records of this size.
    pub(super) fn names(name_bytes: usize, record_bytes: usize) -> Cost {
        Cost {
            name_bytes,
            ..Cost::new(name_bytes + record_bytes, 0)
        }
    }

    /// Whether the write, or one of its steps, stores data that it does not carry.
    pub(crate) fn copies(self) -> bool {
        matches!(self.source, Source::Copied(_))
    }

    /// Whether `growth` depends on entries that are not applied yet, so that the write must check `max_memory` again.
    pub(crate) fn is_estimate(self) -> bool {
        matches!(self.source, Source::Copied(_) | Source::Edited(_))
    }

    pub(super) fn with_padding(self, padding: usize) -> Cost {
        Cost { padding, ..self }
    }

    pub(super) fn with_reach(self, reach: u64) -> Cost {
        Cost { reach, ..self }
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
