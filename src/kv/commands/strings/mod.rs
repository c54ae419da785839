//! Reads and writes of string values: `GET`, `SET`, `APPEND` and their variants.

pub(super) mod conditional;
pub(in crate::kv) mod counters;
pub(super) mod lcs;

use std::ops::Range;

use super::prelude::*;
use crate::kv::Budget;
use crate::kv::commands::generic::expiry::{ExpiryOption, expiry_unit, new_expiry, positive_moment};
use crate::kv::commands::leases::lease_id;
use crate::kv::keyspace::copy_or_nil;
use crate::kv::{Condition, FeatureLevel, SetAnswer, SetExpiry};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const STRINGS: &'static [Self] = &[
        spec("GET", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the key's value, or _ if there is none")
            .parser(|args| Ok(A::query(Query::Get(args.owned(1))))),
        spec("MGET", -2, READ | FAST, &[Key::Read.rest(1)])
            .syntax("key …")
            .summary("returns the values of several keys, read atomically")
            .parser(|args| Ok(A::query(Query::MultiGet(args.rest(1))))),
        spec("STRLEN", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the value's length in bytes, or 0 if there is no such key")
            .parser(|args| Ok(A::query(Query::Length(args.owned(1))))),
        spec("GETRANGE", 4, READ, &[Key::Read.at(1)])
            .syntax("key start end")
            .summary("returns a substring of the value, both ends included; -1 is the last byte")
            .parser(get_range),
        spec("SUBSTR", 4, READ, &[Key::Read.at(1)])
            .syntax("key start end")
            .summary("the same as GETRANGE")
            .parser(get_range),
        spec("SET", -3, WRITE | DENY_OOM, &[Key::Variable.at(1)])
            .key_finder(set_keys)
            .syntax(
                "key value [NX|XX|IFEQ old|IFNE old|IFDEQ digest|IFDNE digest|IFREV n] \
                 [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL|LEASE id] [GET]",
            )
            .summary("returns +OK, or _ if not set")
            .parser(set),
        spec("SETNX", 3, WRITE | DENY_OOM | FAST, &[Key::Create.at(1)])
            .syntax("key value")
            .summary("sets the key if it is absent; returns 1 if it was set, otherwise 0")
            .parser(|args| set_variant(args, Condition::IfAbsent, SetAnswer::Count)),
        spec("SETEX", 4, WRITE | DENY_OOM, &[Key::Overwrite.at(1)])
            .syntax("key seconds value")
            .summary("sets the key with a TTL in seconds")
            .parser(|args| set_with_expiry(args, b"EX")),
        spec("PSETEX", 4, WRITE | DENY_OOM, &[Key::Overwrite.at(1)])
            .syntax("key milliseconds value")
            .summary("sets the key with a TTL in milliseconds")
            .parser(|args| set_with_expiry(args, b"PX")),
        spec("GETSET", 3, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key value")
            .summary("sets the key; returns the old value, or _")
            .parser(|args| set_variant(args, Condition::Always, SetAnswer::OldValue)),
        spec("MSET", -3, WRITE | DENY_OOM, &[Key::Overwrite.range(1, -1, 2)])
            .syntax("key value …")
            .summary("sets several keys atomically")
            .parser(|args| Ok(A::write(Command::MultiSet { pairs: pairs(args)? }))),
        spec("MSETNX", -3, WRITE | DENY_OOM, &[Key::Create.range(1, -1, 2)])
            .syntax("key value …")
            .summary("sets several keys if none of them exists; returns 1 if they were set, otherwise 0")
            .parser(|args| Ok(A::write(Command::MultiSetIfAbsent { pairs: pairs(args)? }))),
        spec("APPEND", 3, WRITE | DENY_OOM | FAST, &[Key::Insert.at(1)])
            .syntax("key value")
            .summary("appends to the value; returns the new length")
            .parser(|args| {
                let (key, value) = (args.owned(1), args.owned(2));
                Ok(A::write(Command::Append { key, value }))
            }),
        spec("SETRANGE", 4, WRITE | DENY_OOM, &[Key::Update.at(1)])
            .syntax("key offset value")
            .summary("overwrites part of the value, padding with zero bytes; returns the new length")
            .parser(set_range),
    ];
}

fn set_keys(argv: &Argv) -> Vec<(usize, Key)> {
    let returns_value = (3..argv.len()).any(|at| argv.is(at, "GET"));
    vec![(
        1,
        if returns_value {
            Key::Modify
        } else {
            Key::Overwrite
        },
    )]
}

operations! {
    writes {
        1 => BASE Set { key: Bytes, value: Bytes, condition: Condition, expiry: SetExpiry, answer: SetAnswer }
            in set_scope(key, *expiry);
        6 => BASE Append { key: Bytes, value: Bytes } in Scope::Key(key);
        7 => BASE MultiSet { pairs: Vec<(Bytes, Bytes)> } in Scope::Pairs(pairs);
        22 => BASE MultiSetIfAbsent { pairs: Vec<(Bytes, Bytes)> } in Scope::Pairs(pairs);
        23 => BASE SetRange { key: Bytes, value: Bytes, offset: u64 } in Scope::Key(key);
    }
    reads {
        1 => BASE Get(key: Bytes) in Scope::Key(key);
        2 => BASE MultiGet(keys: Vec<Bytes>) in Scope::Keys(keys);
        4 => BASE Length(key: Bytes) in Scope::Key(key);
        9 => BASE Slice { key: Bytes, start: i64, end: i64 } in Scope::Key(key);
    }
}

/// Pays for copying a rope. Other strings are shared or short.
fn pay_for_copy(record: Option<&Record>, budget: &mut Budget) -> Result<(), Error> {
    match record.map_or(0, Record::copied_bytes) {
        0 => Ok(()),
        bytes => budget.output(bytes),
    }
}

impl ReadOp for Get<'_> {
    #[inline]
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        copy_or_nil(db.get(self.key))
    }

    #[inline]
    fn execute_within(&self, db: Db<'_>, _: &User, _: u64, budget: &mut Budget) -> Reply {
        let record = db.get(self.key);
        pay_for_copy(record, budget).map_or_else(Reply::Error, |()| copy_or_nil(record))
    }
}

impl ReadOp for MultiGet<'_> {
    fn execute(&self, db: Db<'_>, user: &User, now_ms: u64) -> Reply {
        self.execute_within(db, user, now_ms, &mut Budget::unlimited())
    }

    fn execute_within(&self, db: Db<'_>, _: &User, _: u64, budget: &mut Budget) -> Reply {
        let mut replies = Vec::with_capacity(self.keys.len());
        for record in self.keys.iter().map(|key| db.get(key)) {
            if let Err(error) = pay_for_copy(record, budget) {
                return error.into();
            }
            // As in Redis, a collection reads as absent.
            let string = record.and_then(Record::string);
            replies.push(string.map_or(Reply::Nil, |string| Reply::Value(string.to_bytes())));
        }
        Reply::List(replies)
    }
}

impl ReadOp for Length<'_> {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        string_of(db.get(self.key)).map_or_else(Reply::Error, |value| integer(value.map_or(0, Text::len)))
    }
}

fn get_range<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (start, end) = (args.integer(2)?, args.integer(3)?);
    let key = args.owned(1);
    Ok(A::query(Query::Slice { key, start, end }))
}

impl ReadOp for Slice<'_> {
    fn execute(&self, db: Db<'_>, user: &User, now_ms: u64) -> Reply {
        self.execute_within(db, user, now_ms, &mut Budget::unlimited())
    }

    fn execute_within(&self, db: Db<'_>, _: &User, _: u64, budget: &mut Budget) -> Reply {
        let part = string_of(db.get(self.key)).and_then(|string| match string {
            None => Ok(Bytes::new()),
            Some(Text::Flat(string)) => Ok(slice(string.to_bytes(), *self.start, *self.end)),
            Some(Text::Rope(rope)) => {
                let range = slice_range(rope.len(), *self.start, *self.end);
                budget.output(range.len()).map(|()| rope.copy(range))
            }
        });
        part.map_or_else(Reply::Error, Reply::Value)
    }
}

/// The substring that `GETRANGE` returns.
pub(crate) fn slice(value: Bytes, start: i64, end: i64) -> Bytes {
    value.slice(slice_range(value.len(), start, end))
}

/// As in Redis, both ends are inclusive and are clamped to the value.
pub(super) fn slice_range(length: usize, start: i64, end: i64) -> Range<usize> {
    let length = length as i64;
    let from_start = |at: i64| {
        if at < 0 {
            at.saturating_add(length).max(0)
        } else {
            at
        }
    };
    let (first, last) = (from_start(start), from_start(end).min(length - 1));
    // Reversed negative indexes give an empty string, even if both are clamped to 0.
    if first > last || (start < 0 && end < 0 && start > end) {
        return 0..0;
    }
    first as usize..last as usize + 1
}

#[derive(Default)]
struct SetOptions {
    condition: Condition,
    expiry: SetExpiry,
    answer: SetAnswer,
}

impl SetOptions {
    #[inline]
    fn finish<A: Parsed>(self, args: &Args<'_>, value_at: usize) -> A {
        A::write(Command::Set {
            key: args.owned(1),
            value: args.owned(value_at),
            condition: self.condition,
            expiry: self.expiry,
            answer: self.answer,
        })
    }
}

fn set<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let mut set = SetOptions::default();
    let (mut expiry, mut at) = (ExpiryOption::default(), 3);
    while at < args.len() {
        let used = match set_condition(args, at)? {
            Some((condition, used)) if set.condition == Condition::Always || set.condition == condition => {
                set.condition = condition;
                used
            }
            Some(_) => return Err(args.syntax(at)),
            None => match set_option(args, at, &mut set, &mut expiry) {
                Ok(used) => used,
                Err(error) => return conditional::set(args, at, set, expiry, error),
            },
        };
        at += used;
    }
    if let Some(at) = expiry.0 {
        set.expiry = set_expiry(args, at)?;
    }
    Ok(set.finish(args, 2))
}

/// Parses the condition at this position, if there is one. Also returns its number of arguments.
fn set_condition(args: &Args<'_>, at: usize) -> Result<Option<(Condition, usize)>, Error> {
    Ok(match args.bytes(at).to_ascii_uppercase().as_slice() {
        b"NX" => Some((Condition::IfAbsent, 1)),
        b"XX" => Some((Condition::IfPresent, 1)),
        b"IFEQ" => Some((Condition::IfEqual(args.owned(args.value_at(at)?)), 2)),
        b"IFREV" => {
            let message = "a revision must be a non-negative integer; see REV";
            let revision = args.integer_in(args.value_at(at)?, .., message)?;
            Some((Condition::IfRevision(revision), 2))
        }
        _ => None,
    })
}

/// Parses an option other than a condition. Returns its number of arguments.
fn set_option(
    args: &Args<'_>,
    at: usize,
    set: &mut SetOptions,
    expiry: &mut ExpiryOption,
) -> Result<usize, Error> {
    if args.is(at, "GET") {
        set.answer = SetAnswer::OldValue;
        return Ok(1);
    }
    expiry.accept(args, at, &[("KEEPTTL", 1), ("LEASE", 2)])
}

fn set_expiry(args: &Args<'_>, at: usize) -> Result<SetExpiry, Error> {
    Ok(match new_expiry(args, at)? {
        Some(moment) => SetExpiry::At(moment),
        None if args.is(at, "LEASE") => SetExpiry::Lease(lease_id(args, at + 1)?),
        None => SetExpiry::Keep,
    })
}

fn set_variant<A: Parsed>(args: &Args<'_>, condition: Condition, answer: SetAnswer) -> Result<A, Error> {
    let options = SetOptions {
        condition,
        answer,
        expiry: SetExpiry::Clear,
    };
    Ok(options.finish(args, 2))
}

fn set_with_expiry<A: Parsed>(args: &Args<'_>, unit: &[u8]) -> Result<A, Error> {
    let number = args.integer(2)?;
    let moment = positive_moment(args, expiry_unit(unit).and_then(|unit| unit(number)))?;
    let options = SetOptions {
        expiry: SetExpiry::At(moment),
        ..SetOptions::default()
    };
    Ok(options.finish(args, 3))
}

fn set_scope(key: &Bytes, expiry: SetExpiry) -> Scope<'_> {
    match expiry {
        SetExpiry::Lease(id) => Scope::LeasedKey(key, id),
        SetExpiry::Clear | SetExpiry::Keep | SetExpiry::At(_) => Scope::Key(key),
    }
}

impl WriteOp for Set<'_> {
    #[inline]
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let length = self.value.len();
        Cost::new(db.put_growth(self.key, length, is_next), length)
    }

    #[inline]
    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let (expiry, answer) = (*self.expiry, *self.answer);
        let (key, value, condition) = (self.key, self.value, self.condition);
        let end = match set_end(db.read(), key, expiry) {
            Ok(end) => end,
            Err(error) => return error,
        };
        // A plain SET, the common case, needs no lookup before the write.
        let plain =
            *condition == Condition::Always && expiry != SetExpiry::Keep && answer != SetAnswer::OldValue;
        let swapped_at = if plain { 0 } else { db.read().swapped_at() };
        let old = if plain { None } else { db.get_for_write(key) };
        if old.is_some_and(|old| old.string().is_none())
            && (answer == SetAnswer::OldValue || matches!(condition, Condition::IfEqual(_)))
        {
            return wrong_type().into();
        }
        let holds = condition.holds(old, swapped_at);
        let kept = old.map(|record| record.lifetime()).unwrap_or_default();
        let reply = match (answer, holds) {
            (SetAnswer::OldValue, _) => {
                let (value, copied) = (value_or_nil(old), old.map_or(0, |old| old.copied_bytes()));
                db.count_work(copied as u64);
                value
            }
            (SetAnswer::Status, true) => Reply::Ok,
            (SetAnswer::Status, false) => Reply::Nil,
            (SetAnswer::Count, _) => Reply::Integer(holds.into()),
        };
        if holds {
            match end {
                SetEnd::Kept => db.put(key, value, kept),
                SetEnd::Given(lifetime) => db.put(key, value, lifetime),
                SetEnd::Passed => {
                    db.delete(key);
                    return reply;
                }
            }
            db.notify(EventClass::String, "set", key);
            if let SetExpiry::At(_) = expiry {
                db.notify(EventClass::Generic, "expire", key);
            }
        }
        reply
    }

    #[inline]
    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        (self.value.len() > limits.value_bytes).then(|| value_too_long(limits.value_bytes))
    }

    #[inline]
    fn returned_key(&self) -> Option<&Bytes> {
        (*self.answer == SetAnswer::OldValue).then_some(self.key)
    }
}

/// The expiry and lease of the key after a `SET`.
enum SetEnd {
    Kept,
    Given(Lifetime),
    /// The expiry is in the past.
    Passed,
}

#[inline]
fn set_end(db: Db<'_>, key: &[u8], expiry: SetExpiry) -> Result<SetEnd, Reply> {
    Ok(match expiry {
        SetExpiry::Clear => SetEnd::Given(Lifetime::default()),
        SetExpiry::Keep => SetEnd::Kept,
        SetExpiry::Lease(lease) => SetEnd::Given(db.on_lease(key, lease)?),
        SetExpiry::At(moment) => match db.resolve(moment) {
            Some(at_ms) => match db.future_expiry(at_ms) {
                Some(at) => SetEnd::Given(Lifetime::until(Some(at))),
                None => SetEnd::Passed,
            },
            None => {
                return Err(Reply::error(Code::Err, "invalid expire time in 'set' command"));
            }
        },
    })
}

impl Condition {
    /// Whether a `SET` overwrites this record. See [`Db::swapped_at`].
    fn holds(&self, old: Option<&Record>, swapped_at: u64) -> bool {
        match self {
            Condition::Always => true,
            Condition::IfAbsent => old.is_none(),
            Condition::IfPresent => old.is_some(),
            Condition::IfEqual(value) => old.and_then(Record::string).is_some_and(|old| old.equals(value)),
            Condition::IfRevision(revision) => {
                old.map_or(0, |record| record.revision().max(swapped_at)) == *revision
            }
        }
    }
}

enum_field!(Condition, "unknown condition";
    0 => Always, 1 => IfAbsent, 2 => IfPresent, 3 => IfEqual(old), 4 => IfRevision(revision));
enum_field!(SetExpiry, "unknown kind of expiry";
    0 => Clear, 1 => Keep, 2 => At(moment), 3 => Lease(id));
enum_field!(SetAnswer, "unknown kind of reply";
    0 => Status, 1 => OldValue, 2 => Count);

fn pairs(args: &Args<'_>) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let arguments = args.rest(1);
    let (pairs, rest) = arguments.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(args.wrong_arity());
    }
    let pairs = pairs.iter().map(|[key, value]| (key.clone(), value.clone()));
    Ok(pairs.collect())
}

impl WriteOp for MultiSet<'_> {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let growth = |(key, value): &(Bytes, Bytes)| db.put_growth(key, value.len(), is_next);
        let processed = self.pairs.iter().map(|(_, value)| value.len()).sum();
        Cost::new(self.pairs.iter().map(growth).sum(), processed)
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        for (key, value) in self.pairs {
            db.put(key, value, Lifetime::default());
            db.notify(EventClass::String, "set", key);
        }
        Reply::Ok
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        let is_too_long = self
            .pairs
            .iter()
            .any(|(_, value)| value.len() > limits.value_bytes);
        is_too_long.then(|| value_too_long(limits.value_bytes))
    }
}

impl WriteOp for MultiSetIfAbsent<'_> {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        MultiSet { pairs: self.pairs }.cost(db, is_next)
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let pairs = self.pairs;
        let absent = pairs.iter().all(|(key, _)| db.get_for_write(key).is_none());
        if absent {
            MultiSet { pairs }.execute(db, context);
        }
        Reply::Integer(absent.into())
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        MultiSet { pairs: self.pairs }.validation_error(limits)
    }
}

impl WriteOp for Append<'_> {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let exists = db.overwritten(self.key, is_next).is_some();
        let growth = self.value.len() + if exists { 0 } else { self.key.len() };
        let length = self.value.len();
        let processed = db.rope_write_bytes(self.key, 0, length);
        Cost::new(growth, processed.unwrap_or_else(|| db.length(self.key) + length))
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let (key, value, max_bytes) = (self.key, self.value, db.read().store().size_limits().value_bytes);
        let Some((old, _)) = db.string_for_write(key) else {
            return wrong_type().into();
        };
        let offset = old.map_or(0, Text::len);
        if offset + value.len() > max_bytes {
            return value_too_long(max_bytes);
        }
        let length = db.write_range(key, offset, value);
        db.notify(EventClass::String, "append", key);
        integer(length)
    }
}

fn set_range<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let offset = u64::try_from(args.integer(2)?).map_err(|_| err("offset is out of range"))?;
    let (key, value) = (args.owned(1), args.owned(3));
    Ok(A::write(Command::SetRange { key, offset, value }))
}

impl WriteOp for SetRange<'_> {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let start = usize::try_from(*self.offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(self.value.len());
        let processed = db
            .length(self.key)
            .max(end.min(db.store().size_limits().value_bytes));
        if end > db.store().size_limits().value_bytes {
            // The command fails and writes nothing.
            return Cost::new(0, processed);
        }
        let processed = db
            .rope_write_bytes(self.key, start, self.value.len())
            .unwrap_or(processed);
        Cost::new(db.put_growth(self.key, end, is_next), processed)
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let (key, value, offset) = (self.key, self.value, *self.offset);
        let max_bytes = db.read().store().size_limits().value_bytes;
        let Some((old, _)) = db.string_for_write(key) else {
            return wrong_type().into();
        };
        if value.is_empty() {
            return integer(old.map_or(0, Text::len));
        }
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(value.len());
        if end > REDIS_MAX_BYTES && db.read().store().level() >= FeatureLevel::V4 {
            return Reply::error(
                Code::Err,
                "string exceeds maximum allowed size (proto-max-bulk-len)",
            );
        }
        if end > max_bytes {
            return value_too_long(max_bytes);
        }
        let length = db.write_range(key, start, value);
        db.notify(EventClass::String, "setrange", key);
        integer(length)
    }
}

/// Redis rejects a longer string too, so that error does not discard a transaction.
const REDIS_MAX_BYTES: usize = 512 << 20;

fn value_too_long(max_bytes: usize) -> Reply {
    let text = format!("string exceeds maximum allowed size ({max_bytes} bytes)");
    Reply::error(Code::Err, text)
}
