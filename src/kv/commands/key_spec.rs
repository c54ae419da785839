//! Redis's key specifications: where a command's keys are, and what it does with them.

use std::iter::successors;

use crate::kv::{Argv, KeyAccess, parse_integer};

/// What a command does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    /// Reads only metadata, such as the type or the length.
    Inspect,
    Read,
    /// Reads, and may update a cache in the value.
    Refresh,
    /// Writes a key that is absent.
    Create,
    Overwrite,
    Insert,
    Update,
    /// Deletes part of the value, or all of it on a condition.
    Delete,
    UpdateAndDelete,
    /// Deletes the key.
    Remove,
    /// Inserts, depending on the value.
    Merge,
    /// Updates, and returns data.
    Modify,
    /// Deletes, and returns data.
    Pop,
    /// Depends on the options, and is at most `Modify`.
    Variable,
    /// Not a key, but Cluster clients route by it.
    Channel,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySpec {
    pub(crate) key: Key,
    pub(crate) begin: Begin,
    pub(crate) find: Find,
}

/// Where the search starts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Begin {
    Index(usize),
    /// After this keyword, which is at this index or later.
    Keyword(&'static str, usize),
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Find {
    /// `last` is relative to the start or, if negative, to the end. A `limit` of 2 selects half of the arguments.
    Range {
        last: i32,
        step: usize,
        limit: usize,
    },
    /// The number of keys, followed by the keys.
    Counted {
        step: usize,
    },
    Unknown,
}

/// The keys at fixed positions, as `COMMAND` summarizes them. A `last` of -1 means the last argument.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange {
    pub(crate) first: i32,
    pub(crate) last: i32,
    pub(crate) step: i32,
}

impl Key {
    /// Redis's flags, separated by spaces.
    pub(crate) fn flags(self) -> &'static str {
        match self {
            Key::Inspect => "RO",
            Key::Read => "RO access",
            Key::Refresh => "RW access",
            Key::Create => "OW insert",
            Key::Overwrite => "OW update",
            Key::Insert => "RW insert",
            Key::Update => "RW update",
            Key::Delete => "RW delete",
            Key::UpdateAndDelete => "RW update delete",
            Key::Remove => "RM delete",
            Key::Merge => "RW access insert",
            Key::Modify => "RW access update",
            Key::Pop => "RW access delete",
            Key::Variable => "RW access update variable_flags",
            Key::Channel => "not_key",
        }
    }

    /// The permission that it needs. As in Redis, metadata needs only a matching pattern of any kind.
    pub(super) fn access(self) -> KeyAccess {
        match self {
            Key::Inspect | Key::Channel => KeyAccess::NONE,
            Key::Read | Key::Refresh => KeyAccess::READ,
            Key::Create | Key::Overwrite | Key::Insert | Key::Update => KeyAccess::WRITE,
            Key::Delete | Key::UpdateAndDelete | Key::Remove => KeyAccess::WRITE,
            Key::Merge | Key::Modify | Key::Pop | Key::Variable => KeyAccess::BOTH,
        }
    }

    pub(crate) const fn at(self, index: usize) -> KeySpec {
        self.range(index, 0, 1)
    }

    /// All arguments from this one on.
    pub(crate) const fn rest(self, index: usize) -> KeySpec {
        self.range(index, -1, 1)
    }

    pub(crate) const fn range(self, index: usize, last: i32, step: usize) -> KeySpec {
        self.spec(Begin::Index(index), Find::Range { last, step, limit: 0 })
    }

    /// The keys that follow a `numkeys` argument at this index.
    pub(crate) const fn counted(self, index: usize) -> KeySpec {
        self.spec(Begin::Index(index), Find::Counted { step: 1 })
    }

    /// Like [`Key::counted`], with a value after each key.
    pub(crate) const fn counted_pairs(self, index: usize) -> KeySpec {
        self.spec(Begin::Index(index), Find::Counted { step: 2 })
    }

    /// The argument after a keyword, which is at `from` or later.
    pub(crate) const fn after(self, keyword: &'static str, from: usize) -> KeySpec {
        self.spec(Begin::Keyword(keyword, from), self.at(0).find)
    }

    /// The first half of the arguments after `STREAMS`, which is at `from` or later.
    pub(crate) const fn streams(self, from: usize) -> KeySpec {
        let (last, step, limit) = (-1, 1, 2);
        self.spec(Begin::Keyword("STREAMS", from), Find::Range { last, step, limit })
    }

    /// Keys whose positions no specification can describe.
    pub(crate) const fn unknown(self) -> KeySpec {
        self.spec(Begin::Unknown, Find::Unknown)
    }

    const fn spec(self, begin: Begin, find: Find) -> KeySpec {
        KeySpec {
            key: self,
            begin,
            find,
        }
    }
}

impl KeySpec {
    /// Whether the positions depend on the values of arguments.
    pub(crate) fn is_movable(&self) -> bool {
        !matches!((self.begin, self.find), (Begin::Index(_), Find::Range { .. }))
    }

    /// Returns `None` if the arguments do not fit.
    pub(super) fn positions(&self, argv: &Argv) -> Option<Vec<usize>> {
        let start = match self.begin {
            Begin::Index(at) => Some(at),
            Begin::Keyword(keyword, from) => (from + 1..argv.len()).find(|at| argv.is(at - 1, keyword)),
            Begin::Unknown => None,
        };
        let (first, end, step) = match (start, self.find) {
            (None, _) | (_, Find::Unknown) => return Some(Vec::new()),
            (Some(first), Find::Range { last, step, limit }) => {
                let count = match usize::try_from(last) {
                    Ok(last) => last + 1,
                    Err(_) => (argv.len().checked_sub(first)? / limit.max(1))
                        .checked_add_signed(last as isize + 1)?,
                };
                (first, first + count, step)
            }
            (Some(at), Find::Counted { step }) => {
                let count = usize::try_from(parse_integer(argv.get(at)?)?)
                    .ok()
                    .filter(|count| *count > 0)?;
                (at + 1, count.checked_mul(step)?.checked_add(at + 1)?, step)
            }
        };
        (end <= argv.len()).then(|| (first..end).step_by(step).collect())
    }
}

impl KeyRange {
    /// Joins the specifications that are not movable. They must be adjacent and in order.
    pub(crate) const fn of(mut specs: &[KeySpec]) -> KeyRange {
        let (mut first, mut last, mut step) = (0, 0, 0);
        while let [spec, rest @ ..] = specs {
            if let (
                Begin::Index(at),
                Find::Range {
                    last: end, step: by, ..
                },
            ) = (spec.begin, spec.find)
            {
                first = if first > 0 { first } else { at as i32 };
                last = if end < 0 { end } else { at as i32 + end };
                step = by as i32;
            }
            specs = rest;
        }
        KeyRange { first, last, step }
    }

    pub(crate) fn is_empty(self) -> bool {
        self.step == 0
    }

    /// The positions of the keys in a request with this number of arguments.
    #[inline]
    pub(crate) fn positions(self, argc: usize) -> impl Iterator<Item = usize> {
        let end = match usize::try_from(self.last) {
            _ if self.step <= 0 => 0,
            Ok(last) => argc.min(last + 1),
            Err(_) => argc.saturating_add_signed(self.last as isize + 1),
        };
        let next = move |at: &usize| Some(at + self.step.max(1) as usize);
        successors(Some(self.first as usize), next).take_while(move |at| *at < end)
    }
}
