//! `OBJECT` and `MEMORY USAGE`. The other subcommands of `MEMORY` describe a node, so its spec is in `client`.
//!
//! In a transaction at the base feature level the read is logged as a `GET`, and the connection describes the string.

use super::metadata::Revision;
use crate::kv::commands::prelude::*;
use crate::kv::legacy::rules;
use crate::kv::{FeatureLevel, ValueType};

/// The approximate overhead of a key, and what a collection adds to it. `ONCE` and `SEQ` cache replies, so the numbers
/// of a released feature level never change.
fn overhead_bytes(level: FeatureLevel) -> (usize, usize) {
    if rules::reports_small_overhead(level) {
        (88, 32)
    } else {
        (112, 160)
    }
}

/// Only a caller that passes the reply to [`Describe::finish`] lists it in its table.
impl<A: From<Describe> + 'static> CommandSpec<A> {
    pub(crate) const OBJECT: Self = spec("OBJECT", -2, READ | KEYSPACE, &[])
        .syntax("ENCODING|REFCOUNT|IDLETIME|FREQ|HELP")
        .summary("reports how a value is stored")
        .subcommands(Self::OBJECT_SUBCOMMANDS);

    const OBJECT_SUBCOMMANDS: &'static [Self] = &[
        spec("ENCODING", 3, NO_FLAGS, &[Key::Inspect.at(2)])
            .syntax("key")
            .summary("returns raw, hashtable, quicklist, skiplist or stream; _ if absent")
            .parser(|args| describe(args, Property::Encoding)),
        spec("REFCOUNT", 3, NO_FLAGS, &[Key::Inspect.at(2)])
            .syntax("key")
            .summary("returns 1, or _ if absent")
            .parser(|args| describe(args, Property::References)),
        spec("IDLETIME", 3, NO_FLAGS, &[Key::Inspect.at(2)])
            .syntax("key")
            .summary("returns the seconds since the last use of the key, or _ if absent")
            .parser(|args| describe(args, Property::IdleTime)),
        spec("FREQ", 3, NO_FLAGS, &[Key::Inspect.at(2)])
            .syntax("key")
            .summary("returns the logarithmic count of uses under an LFU policy, or _ if absent")
            .parser(|args| describe(args, Property::Frequency)),
        Self::HELP,
    ];

    /// The size is known without sampling, so the count has no effect.
    pub(crate) const MEMORY_USAGE: Self = spec("USAGE", -3, NO_FLAGS, &[Key::Inspect.at(2)])
        .syntax("key [SAMPLES count]")
        .summary("returns the key's approximate size in bytes, or _ if absent")
        .parser(|args| {
            if args.len() == 5 && args.is(3, "SAMPLES") {
                args.integer(4)?;
            } else {
                args.expect_len(3)?;
            }
            describe(args, Property::Memory)
        });
}

operations! {
    writes {}
    reads {
        180 => V2("MEMORY or OBJECT") #[derive(Clone)] Describe { key: Bytes, property: Property }
            in Scope::Key(key), UNMETERED | ONLY_INSPECTS;
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Property {
    Memory,
    Encoding,
    References,
    /// These two are not replicated. They are logged as `REV`, and the node derives them from the revision.
    IdleTime,
    Frequency,
}

enum_field!(Property, "unknown property of a key"; 0 => Memory, 1 => Encoding, 2 => References, 3 => IdleTime,
    4 => Frequency);

fn describe<A: From<Describe>>(args: &Args<'_>, property: Property) -> Result<A, Error> {
    let key = args.owned(2);
    Ok(Describe { key, property }.into())
}

impl Describe {
    pub(crate) fn is_idle_time(&self) -> bool {
        matches!(self.property, Property::IdleTime)
    }

    pub(crate) fn to_read(&self) -> Read {
        match self.property {
            Property::IdleTime | Property::Frequency => Revision {
                key: self.key.clone(),
            }
            .into(),
            _ => self.clone().into(),
        }
    }

    /// Converts the reply to [`Describe::to_read`] into the client's.
    pub(crate) fn finish(&self, reply: Reply) -> Reply {
        match reply {
            // The revision, for a property that depends on neither the value nor the level.
            Reply::Integer(0) => Reply::Nil,
            Reply::Integer(_) => self.of(ValueType::String, 0, FeatureLevel::LATEST),
            Reply::List(mut description) => description.pop().unwrap_or(Reply::Nil),
            reply => reply,
        }
    }

    fn of(&self, kind: ValueType, bytes: usize, level: FeatureLevel) -> Reply {
        // Tools expect Redis's names. A sorted set stores each member in two indexes.
        let (encoding, copies) = match kind {
            ValueType::String => ("raw", 1),
            ValueType::Hash | ValueType::Set => ("hashtable", 1),
            ValueType::List => ("quicklist", 1),
            ValueType::SortedSet => ("skiplist", 2),
            ValueType::Stream => ("stream", 1),
        };
        let (key_overhead, collection_overhead) = overhead_bytes(level);
        let header = if kind == ValueType::String {
            0
        } else {
            collection_overhead
        };
        match self.property {
            Property::Memory => integer(key_overhead + self.key.len() + header + copies * bytes),
            Property::Encoding => Reply::Value(encoding.into()),
            Property::References => Reply::Integer(1),
            Property::IdleTime => Reply::Integer(0),
            Property::Frequency => {
                err("An LFU maxmemory policy is not selected, access frequency not tracked.").into()
            }
        }
    }
}

impl ReadOp for Describe {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(Reply::List(
            db.get(&self.key)
                .map(|record| self.of(record.kind(), record.bytes(), db.store().level()))
                .into_iter()
                .collect(),
        ))
    }
}
