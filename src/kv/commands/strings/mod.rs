//! Reads and writes of string values: `GET`, `SET`, `APPEND` and their variants.

pub(super) mod conditional;
pub(in crate::kv) mod counters;
pub(super) mod lcs;

use std::ops::Range;

use super::prelude::*;
use crate::kv::commands::generic::expiry::{ExpiryOption, expiry_unit, new_expiry, positive_moment};
use crate::kv::commands::leases::lease_id;
use crate::kv::keyspace::copy_or_nil;
use crate::kv::legacy::rules;
use crate::kv::{COPIED_MAX_BYTES, Condition, Get, Set, SetAnswer, SetExpiry, View};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const STRINGS: &'static [Self] = &[
        spec("GET", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the key's value, or _ if there is none")
            .parser(|args| read(Get { key: args.owned(1) })),
        spec("MGET", -2, READ | FAST, &[Key::Read.rest(1)])
            .routed(Fanout::ByKey, Aggregation::Concatenate)
            .syntax("key …")
            .summary("returns the values of several keys, read atomically")
            .parser(|args| read(MultiGet { keys: args.rest(1) })),
        spec("STRLEN", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the value's length in bytes, or 0 if there is no such key")
            .parser(|args| read(Length { key: args.owned(1) })),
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
            .routed(Fanout::ByKey, Aggregation::AllSucceeded)
            .syntax("key value …")
            .summary("sets several keys atomically")
            .parser(|args| write(MultiSet { pairs: pairs(args)? })),
        spec("MSETNX", -3, WRITE | DENY_OOM, &[Key::Create.range(1, -1, 2)])
            .syntax("key value …")
            .summary("sets several keys if none of them exists; returns 1 if they were set, otherwise 0")
            .parser(|args| write(MultiSetIfAbsent { pairs: pairs(args)? })),
        spec("APPEND", 3, WRITE | DENY_OOM | FAST, &[Key::Insert.at(1)])
            .syntax("key value")
            .summary("appends to the value; returns the new length")
            .parser(|args| {
                let (key, value) = (args.owned(1), args.owned(2));
                write(Append { key, value })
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
        1 => BASE("SET") #[inline]
            Set { key: Bytes, value: Bytes, condition: Condition, expiry: SetExpiry, answer: SetAnswer }
            in set_scope(key, *expiry), set_flags(*expiry, *answer);
        6 => BASE("APPEND") Append { key: Bytes, value: Bytes } in Scope::Key(key), EDITS_STRING;
        7 => BASE("MSET") MultiSet { pairs: Vec<(Bytes, Bytes)> }
            in Scope::Pairs(pairs), BOUND_BY_ARGUMENTS | CARRIES_ALL;
        22 => BASE("MSETNX") MultiSetIfAbsent { pairs: Vec<(Bytes, Bytes)> } in Scope::Pairs(pairs);
        23 => BASE("SETRANGE") SetRange { key: Bytes, value: Bytes, offset: u64 }
            in Scope::Key(key), AMPLIFIES | EDITS_STRING;
    }
    reads {
        1 => BASE("GET") #[inline] Get { key: Bytes } in Scope::Key(key), UNMETERED | BOUND_BY_KEYS;
        2 => BASE("MGET") MultiGet { keys: Vec<Bytes> } in Scope::Keys(keys), UNMETERED | BOUND_BY_KEYS;
        4 => BASE("STRLEN") Length { key: Bytes } in Scope::Key(key), UNMETERED;
        9 => BASE("GETRANGE") Slice { key: Bytes, start: i64, end: i64 } in Scope::Key(key), UNMETERED;
    }
}

/// Pays for copying a rope. Other strings are shared or short.
fn pay_for_copy(record: Option<&Record>, budget: &mut Budget) -> Result<(), Error> {
    match record.map_or(0, Record::copied_bytes) {
        0 => Ok(()),
        bytes => budget.output(bytes),
    }
}

impl ReadOp for Get {
    #[inline]
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let record = db.get(&self.key);
        pay_for_copy(record, budget).map(|()| copy_or_nil(record))
    }
}

impl ReadOp for MultiGet {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let mut replies = Vec::with_capacity(self.keys.len());
        for record in self.keys.iter().map(|key| db.get(key)) {
            pay_for_copy(record, budget)?;
            // As in Redis, a collection reads as absent.
            let string = record.and_then(Record::string);
            replies.push(string.map_or(Reply::Nil, |string| Reply::Value(string.to_bytes())));
        }
        Ok(Reply::List(replies))
    }
}

impl ReadOp for Length {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        string_of(db.get(&self.key)).map(|value| integer(value.map_or(0, Text::len)))
    }
}

fn get_range<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (start, end) = (args.integer(2)?, args.integer(3)?);
    let key = args.owned(1);
    read(Slice { key, start, end })
}

impl Slice {
    /// Whether the part is so short, whatever the string, that it is copied and keeps no long value alive.
    pub(crate) fn is_short(&self) -> bool {
        (self.start < 0) == (self.end < 0) && self.end.abs_diff(self.start) < COPIED_MAX_BYTES as u64
    }
}

impl View {
    /// The blocks of a rope that a `GET` or `GETRANGE` returns, and their total length. `None` for any other read or
    /// value.
    pub(crate) fn rope_parts(&self, read: &Read) -> Option<(usize, impl Iterator<Item = &[u8]> + use<'_>)> {
        let (key, start, end) = match (read, read.as_op::<Slice>()) {
            (Read::Get(Get { key }), _) => (key, 0, -1),
            (_, Some(Slice { key, start, end })) => (key, *start, *end),
            _ => return None,
        };
        let rope = self.get(key)?.string().filter(|string| string.flat().is_none())?;
        let range = slice_range(rope.len(), start, end);
        Some((range.len(), rope.parts(range)))
    }
}

impl ReadOp for Slice {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let part = string_of(db.get(&self.key)).and_then(|string| match string {
            None => Ok(Bytes::new()),
            Some(Text::Flat(string)) if self.is_short() => {
                let part = string.get(slice_range(string.len(), self.start, self.end));
                Ok(Bytes::copy_from_slice(part.unwrap_or_default()))
            }
            Some(Text::Flat(string)) => Ok(slice(string.to_bytes(), self.start, self.end)),
            Some(Text::Rope(rope)) => {
                let range = slice_range(rope.len(), self.start, self.end);
                budget.output(range.len()).map(|()| rope.copy(range))
            }
        });
        part.map(Reply::Value)
    }

    fn describe(&self, line: &mut Line) {
        line.word("GETRANGE")
            .string(&self.key)
            .word(self.start)
            .word(self.end);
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
        A::from(Mutation::Set(Set {
            key: args.owned(1),
            value: args.owned(value_at),
            condition: self.condition,
            expiry: self.expiry,
            answer: self.answer,
        }))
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

#[inline]
fn set_flags(expiry: SetExpiry, answer: SetAnswer) -> OpFlags {
    let returns_old = answer == SetAnswer::OldValue;
    let bound = match expiry {
        // A lease can be full.
        SetExpiry::Lease(_) => 0,
        _ if returns_old => BOUND_BY_KEYS,
        _ => BOUND_BY_ARGUMENTS,
    };
    CARRIES_ALL | when(returns_old, RETURNS_OLD_VALUE) | bound
}

impl WriteOp for Set {
    #[inline]
    fn is_noop(&self, db: Db<'_>) -> bool {
        !matches!(self.condition, Condition::Always)
            && !self.condition.holds(db.get(&self.key), db.swapped_at())
    }

    #[inline]
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let length = self.value.len();
        Cost::new(db.put_growth(&self.key, length, is_next), length)
    }

    #[inline]
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        set_key(
            db,
            &self.key,
            &self.value,
            &self.condition,
            self.expiry,
            self.answer,
        )
    }

    #[inline]
    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        length_error(&self.value, limits)
    }

    fn describe(&self, line: &mut Line) {
        line.word("SET").strings([&self.key, &self.value]);
        match &self.condition {
            Condition::Always => &mut *line,
            Condition::IfAbsent => line.word("NX"),
            Condition::IfPresent => line.word("XX"),
            Condition::IfEqual(old) => line.word("IFEQ").string(old),
            Condition::IfRevision(revision) => line.word("IFREV").word(revision),
        };
        match self.expiry {
            SetExpiry::Clear => &mut *line,
            SetExpiry::Keep => line.word("KEEPTTL"),
            SetExpiry::At(at) => at.describe_option(line),
            SetExpiry::Lease(id) => line.word("LEASE").word(id),
        };
        (self.answer == SetAnswer::OldValue).describe("GET", line);
    }
}

#[inline(always)]
fn set_key(
    db: &mut DbMut<'_>,
    key: &Bytes,
    value: &Bytes,
    condition: &Condition,
    expiry: SetExpiry,
    answer: SetAnswer,
) -> Result<Reply, Error> {
    let end = set_end(db.read(), key, expiry)?;
    // A plain SET, the common case, needs no lookup before the write.
    let plain = *condition == Condition::Always && expiry != SetExpiry::Keep && answer != SetAnswer::OldValue;
    let swapped_at = if plain { 0 } else { db.read().swapped_at() };
    let old = if plain { None } else { db.get_for_write(key) };
    if old.is_some_and(|old| old.string().is_none())
        && (answer == SetAnswer::OldValue || matches!(condition, Condition::IfEqual(_)))
    {
        return Err(wrong_type());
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
                return Ok(reply);
            }
        }
        db.notify(EventClass::String, "set", key);
        if let SetExpiry::At(_) = expiry {
            db.notify(EventClass::Generic, "expire", key);
        }
    }
    Ok(reply)
}

/// The expiry and lease of the key after a `SET`.
enum SetEnd {
    Kept,
    Given(Lifetime),
    /// The expiry is in the past.
    Passed,
}

#[inline]
fn set_end(db: Db<'_>, key: &[u8], expiry: SetExpiry) -> Result<SetEnd, Error> {
    Ok(match expiry {
        SetExpiry::Clear => SetEnd::Given(Lifetime::default()),
        SetExpiry::Keep => SetEnd::Kept,
        SetExpiry::Lease(lease) => SetEnd::Given(db.on_lease(key, lease)?),
        SetExpiry::At(moment) => match db.resolve(moment) {
            Some(at_ms) => match db.future_expiry(at_ms) {
                Some(at) => SetEnd::Given(Lifetime::until(Some(at))),
                None => SetEnd::Passed,
            },
            None => return Err(err("invalid expire time in 'set' command")),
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

fn pairs_cost(db: Db<'_>, pairs: &[(Bytes, Bytes)], is_next: bool) -> Cost {
    let growth = |(key, value): &(Bytes, Bytes)| db.put_growth(key, value.len(), is_next);
    let processed = pairs.iter().map(|(_, value)| value.len()).sum();
    Cost::new(pairs.iter().map(growth).sum(), processed)
}

fn pairs_error(pairs: &[(Bytes, Bytes)], limits: &SizeLimits) -> Option<Reply> {
    pairs.iter().find_map(|(_, value)| length_error(value, limits))
}

fn set_pairs(db: &mut DbMut<'_>, pairs: &[(Bytes, Bytes)]) {
    for (key, value) in pairs {
        db.put(key, value, Lifetime::default());
        db.notify(EventClass::String, "set", key);
    }
}

impl WriteOp for MultiSet {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        pairs_cost(db, &self.pairs, is_next)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        set_pairs(db, &self.pairs);
        Ok(Reply::Ok)
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        pairs_error(&self.pairs, limits)
    }
}

impl WriteOp for MultiSetIfAbsent {
    fn is_noop(&self, db: Db<'_>) -> bool {
        self.pairs.iter().any(|(key, _)| db.get(key).is_some())
    }

    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        pairs_cost(db, &self.pairs, is_next)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let absent = self.pairs.iter().all(|(key, _)| db.get_for_write(key).is_none());
        if absent {
            set_pairs(db, &self.pairs);
        }
        Ok(Reply::Integer(absent.into()))
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        pairs_error(&self.pairs, limits)
    }
}

impl WriteOp for Append {
    fn added_bytes(&self, _: Db<'_>, _: &mut Tally) -> Option<i64> {
        Some(self.value.len() as i64)
    }

    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let exists = db.overwritten(&self.key, is_next).is_some();
        let growth = self.value.len() + if exists { 0 } else { self.key.len() };
        let length = self.value.len();
        let processed = db.rope_write_bytes(&self.key, 0, length);
        Cost::new(growth, processed.unwrap_or_else(|| db.length(&self.key) + length))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, value, max_bytes) = (
            &self.key,
            &self.value,
            db.read().store().size_limits().value_bytes,
        );
        let Some((old, _)) = db.string_for_write(key) else {
            return Err(wrong_type());
        };
        let offset = old.map_or(0, Text::len);
        if offset + value.len() > max_bytes {
            return Err(value_too_long(max_bytes));
        }
        let length = db.write_range(key, offset, value);
        db.notify(EventClass::String, "append", key);
        Ok(integer(length))
    }
}

fn set_range<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let offset = u64::try_from(args.integer(2)?).map_err(|_| err("offset is out of range"))?;
    let (key, value) = (args.owned(1), args.owned(3));
    write(SetRange { key, offset, value })
}

impl WriteOp for SetRange {
    fn added_bytes(&self, db: Db<'_>, tally: &mut Tally) -> Option<i64> {
        let overwritten = (db.length(&self.key) as u64).saturating_sub(self.offset);
        let bytes = (self.value.len() as u64).saturating_sub(overwritten);
        // Ranges can overlap, so only the last counts.
        Some(tally.count(b"", bytes as i64))
    }

    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let start = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(self.value.len());
        let processed = db
            .length(&self.key)
            .max(end.min(db.store().size_limits().value_bytes));
        if end > db.store().size_limits().value_bytes {
            // The command fails and writes nothing.
            return Cost::new(0, processed);
        }
        let processed = db
            .rope_write_bytes(&self.key, start, self.value.len())
            .unwrap_or(processed);
        Cost::new(db.put_growth(&self.key, end, is_next), processed)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, value, offset) = (&self.key, &self.value, self.offset);
        let max_bytes = db.read().store().size_limits().value_bytes;
        let Some((old, _)) = db.string_for_write(key) else {
            return Err(wrong_type());
        };
        let old_length = old.map_or(0, Text::len);
        if value.is_empty() {
            return Ok(integer(old_length));
        }
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(value.len());
        if end > REDIS_MAX_BYTES && rules::checks_redis_string_limit(db.read().store().level()) {
            return Err(err("string exceeds maximum allowed size (proto-max-bulk-len)"));
        }
        if end > max_bytes {
            return Err(value_too_long(max_bytes));
        }
        budget.allocate(end.saturating_sub(old_length) as u64)?;
        let length = db.write_range(key, start, value);
        db.notify(EventClass::String, "setrange", key);
        Ok(integer(length))
    }

    fn describe(&self, line: &mut Line) {
        line.word("SETRANGE")
            .string(&self.key)
            .word(self.offset)
            .string(&self.value);
    }
}

/// Redis rejects a longer string too, so that error does not discard a transaction.
const REDIS_MAX_BYTES: usize = 512 << 20;

fn value_too_long(max_bytes: usize) -> Error {
    err(format!("string exceeds maximum allowed size ({max_bytes} bytes)"))
}

#[inline]
fn length_error(value: &Bytes, limits: &SizeLimits) -> Option<Reply> {
    (value.len() > limits.value_bytes).then(|| value_too_long(limits.value_bytes).into())
}
