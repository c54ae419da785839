//! Key expiry: `EXPIRE`, `TTL`, `PERSIST`, their variants, and the leader's removal of expired items.

use std::num::NonZeroU64;

use crate::kv::commands::prelude::*;
use crate::kv::{ExpireCondition, Moment};

/// A longer TTL has overflowed the Unix time since 2023. Rejecting it in the parser lets the error name the command.
const TTL_MAX_MS: i64 = i64::MAX - 1_700_000_000_000;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const EXPIRY: &'static [Self] = &[
        spec("EXPIRE", -3, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key seconds [NX|XX|GT|LT]")
            .summary("sets the key's TTL in seconds; returns 1 if it was set, otherwise 0")
            .parser(|args| expire(args, b"EX")),
        spec("PEXPIRE", -3, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key milliseconds [NX|XX|GT|LT]")
            .summary("sets the key's TTL in milliseconds; returns 1 if it was set, otherwise 0")
            .parser(|args| expire(args, b"PX")),
        spec("EXPIREAT", -3, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key unix-seconds [NX|XX|GT|LT]")
            .summary("sets the key's expiry to a Unix time; returns 1 if it was set, otherwise 0")
            .parser(|args| expire(args, b"EXAT")),
        spec("PEXPIREAT", -3, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key unix-milliseconds [NX|XX|GT|LT]")
            .summary("sets the key's expiry to a Unix time; returns 1 if it was set, otherwise 0")
            .parser(|args| expire(args, b"PXAT")),
        spec("TTL", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the remaining TTL in seconds; -1 without expiry, -2 if there is no such key")
            .parser(|args| time_to_live(args, false)),
        spec("PTTL", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary(
                "returns the remaining TTL in milliseconds; -1 without expiry, -2 if there is no such key",
            )
            .parser(|args| time_to_live(args, true)),
        spec("EXPIRETIME", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the expiry in Unix seconds; -1 without expiry, -2 if there is no such key")
            .parser(|args| expire_time(args, false)),
        spec("PEXPIRETIME", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the expiry in Unix milliseconds; -1 without expiry, -2 if there is no such key")
            .parser(|args| expire_time(args, true)),
        spec("PERSIST", 2, WRITE | FAST, &[Key::Update.at(1)])
            .syntax("key")
            .summary("removes the key's expiry; returns 1 if it had one, otherwise 0")
            .parser(|args| write(Persist { key: args.owned(1) })),
    ];
}

operations! {
    writes {
        8 => BASE("PEXPIRE") Expire { key: Bytes, at: Moment, condition: ExpireCondition }
            in Scope::Key(key), ONLY_REMOVES | KEEPS_DATA | BOUND_BY_ARGUMENTS;
        9 => BASE("PERSIST") Persist { key: Bytes }
            in Scope::Key(key), KEEPS_DATA | BOUND_BY_ARGUMENTS;
        11 => BASE("# advances time, and removes what has expired") ExpireDue { limit: u32 }
            in Scope::Internal, ONLY_REMOVES | NO_DEDUP;
    }
    reads {
        6 => BASE("TTL") TimeToLive { key: Bytes, milliseconds: bool }
            in Scope::Key(key), UNMETERED | BOUND_BY_ARGUMENTS | ONLY_INSPECTS;
        10 => BASE("EXPIRETIME") ExpireTime { key: Bytes, milliseconds: bool }
            in Scope::Key(key), UNMETERED | ONLY_INSPECTS;
    }
}

fn expire<A: Parsed>(args: &Args<'_>, unit: &[u8]) -> Result<A, Error> {
    let condition = expire_condition(args)?;
    let number = args.integer(2)?;
    let at = expiry_moment(args, expiry_unit(unit).and_then(|unit| unit(number)))?;
    let key = args.owned(1);
    write(Expire { key, at, condition })
}

/// Parses NX, XX, GT and LT. XX with GT equals GT, because GT never holds for a key without expiry.
fn expire_condition(args: &Args<'_>) -> Result<ExpireCondition, Error> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for at in 3..args.len() {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => return Err(err(format!("Unsupported option {}", args.shown(at)))),
        }
    }
    match (nx, xx, gt, lt) {
        (false, false, false, false) => Ok(ExpireCondition::Always),
        (true, false, false, false) => Ok(ExpireCondition::IfNone),
        (false, true, false, false) => Ok(ExpireCondition::IfSome),
        (false, _, true, false) => Ok(ExpireCondition::IfLater),
        (false, false, false, true) => Ok(ExpireCondition::IfEarlier),
        (false, true, false, true) => Ok(ExpireCondition::IfSomeAndEarlier),
        (true, ..) => Err(err(
            "NX and XX, GT or LT options at the same time are not compatible",
        )),
        (_, _, true, true) => Err(err("GT and LT options at the same time are not compatible")),
    }
}

impl WriteOp for Expire {
    fn is_noop(&self, db: Db<'_>) -> bool {
        let old = db
            .get(&self.key)
            .map(|record| record.lifetime().expiry.map(NonZeroU64::get));
        old.zip(db.resolve(self.at))
            .is_none_or(|(old, at_ms)| !self.condition.holds(old, at_ms))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, at, condition) = (&self.key, self.at, self.condition);
        let Some(at_ms) = db.read().resolve(at) else {
            return Err(err("invalid expire time in 'expire' command"));
        };
        let Some(record) = db.get_for_write(key) else {
            return Ok(Reply::Integer(0));
        };
        if !condition.holds(record.lifetime().expiry.map(NonZeroU64::get), at_ms) {
            return Ok(Reply::Integer(0));
        }
        db.expire_at(key, at_ms);
        Ok(Reply::Integer(1))
    }

    fn describe(&self, line: &mut Line) {
        match self.at {
            Moment::In(ms) => line.word("PEXPIRE").string(&self.key).word(ms),
            Moment::At(ms) => line.word("PEXPIREAT").string(&self.key).word(ms),
        };
        match self.condition {
            ExpireCondition::Always => line,
            ExpireCondition::IfNone => line.word("NX"),
            ExpireCondition::IfSome => line.word("XX"),
            ExpireCondition::IfLater => line.word("GT"),
            ExpireCondition::IfEarlier => line.word("LT"),
            ExpireCondition::IfSomeAndEarlier => line.word("XX LT"),
        };
    }
}

impl ExpireCondition {
    /// Whether an expiry of `at_ms` replaces `old_ms`.
    pub(in crate::kv) fn holds(self, old_ms: Option<u64>, at_ms: u64) -> bool {
        match self {
            ExpireCondition::Always => true,
            ExpireCondition::IfNone => old_ms.is_none(),
            ExpireCondition::IfSome => old_ms.is_some(),
            ExpireCondition::IfLater => old_ms.is_some_and(|old_ms| at_ms > old_ms),
            ExpireCondition::IfSomeAndEarlier => old_ms.is_some_and(|old_ms| at_ms < old_ms),
            ExpireCondition::IfEarlier => old_ms.is_none_or(|old_ms| at_ms < old_ms),
        }
    }
}

enum_field!(ExpireCondition, "unknown condition";
    0 => Always, 1 => IfNone, 2 => IfSome, 3 => IfLater, 4 => IfEarlier, 5 => IfSomeAndEarlier);

impl WriteOp for Persist {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.get(&self.key)
            .is_none_or(|record| record.lifetime().expiry.is_none())
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        Ok(Reply::Integer(db.persist(&self.key).into()))
    }
}

impl WriteOp for ExpireDue {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        // Each table is visited in order of (deadline, key), so that all nodes stop at the same item.
        let (store, limit) = (db.store_mut(), self.limit as usize);
        let mut count = store.expire_due_keys(limit);
        while count < limit
            && let Some(keys) = store.end_first_due_lease()
        {
            count += 1 + keys;
        }
        while count < limit && store.sessions.remove_first_due(store.time_ms) {
            count += 1;
        }
        while count < limit && store.tokens.remove_first_due(store.time_ms) {
            count += 1;
        }
        Ok(integer(count))
    }
}

fn time_to_live<A: Parsed>(args: &Args<'_>, milliseconds: bool) -> Result<A, Error> {
    let key = args.owned(1);
    read(TimeToLive { key, milliseconds })
}

impl ReadOp for TimeToLive {
    fn run(&self, db: Db<'_>, _: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        // A key that exists has at least 1 ms left.
        let remaining = |at_ms: u64| at_ms.saturating_sub(caller.now_ms).max(1);
        Ok(expiry_reply(db.get(&self.key), self.milliseconds, remaining))
    }

    fn describe(&self, line: &mut Line) {
        line.word(if self.milliseconds { "PTTL" } else { "TTL" })
            .string(&self.key);
    }
}

fn expire_time<A: Parsed>(args: &Args<'_>, milliseconds: bool) -> Result<A, Error> {
    let key = args.owned(1);
    read(ExpireTime { key, milliseconds })
}

impl ReadOp for ExpireTime {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let unix_time = |at_ms: u64| db.store().unix_ms(at_ms);
        Ok(expiry_reply(db.get(&self.key), self.milliseconds, unix_time))
    }

    fn describe(&self, line: &mut Line) {
        let unit = if self.milliseconds { "P" } else { "" };
        line.word(format_args!("{unit}EXPIRETIME")).string(&self.key);
    }
}

/// Returns the converted expiry in milliseconds or rounded seconds; -1 without expiry, -2 without a key.
fn expiry_reply(record: Option<&Record>, milliseconds: bool, convert: impl Fn(u64) -> u64) -> Reply {
    match record.map(|record| record.lifetime().expiry) {
        None => Reply::Integer(-2),
        Some(None) => Reply::Integer(-1),
        Some(Some(at)) if milliseconds => integer(convert(at.get())),
        Some(Some(at)) => integer(convert(at.get()).saturating_add(500) / 1000),
    }
}

/// The position of a command's expiry option. As in Redis, one option may be repeated, and only the last is parsed.
#[derive(Default)]
pub(in crate::kv::commands) struct ExpiryOption(pub(in crate::kv::commands) Option<usize>);

impl ExpiryOption {
    /// Accepts EX, PX, EXAT, PXAT, or one of the command's `others`, which come with their numbers of arguments.
    /// Returns the number of arguments of the option at `at`.
    pub(in crate::kv::commands) fn accept(
        &mut self,
        args: &Args<'_>,
        at: usize,
        others: &[(&str, usize)],
    ) -> Result<usize, Error> {
        let mut options = [("EX", 2), ("PX", 2), ("EXAT", 2), ("PXAT", 2)]
            .iter()
            .chain(others);
        match options.find(|(keyword, _)| args.is(at, keyword)) {
            Some((_, used)) if at + used > args.len() => Err(args.syntax(args.len())),
            Some((keyword, used)) if self.0.is_none_or(|earlier| args.is(earlier, keyword)) => {
                self.0 = Some(at);
                Ok(*used)
            }
            _ => Err(args.syntax(at)),
        }
    }
}

/// Parses the EX, PX, EXAT or PXAT option at this position, if there is one.
pub(in crate::kv::commands) fn new_expiry(args: &Args<'_>, at: usize) -> Result<Option<Moment>, Error> {
    match expiry_unit(args.bytes(at)) {
        None => Ok(None),
        Some(unit) => positive_moment(args, unit(args.integer(args.value_at(at)?)?)).map(Some),
    }
}

/// Returns the conversion for the number after EX, PX, EXAT or PXAT. The conversion returns `None` on overflow.
pub(in crate::kv::commands) fn expiry_unit(keyword: &[u8]) -> Option<fn(i64) -> Option<Moment>> {
    match keyword.to_ascii_uppercase().as_slice() {
        b"EX" => Some(|n| n.checked_mul(1000).map(Moment::In)),
        b"PX" => Some(|n| Some(Moment::In(n))),
        b"EXAT" => Some(|n| n.checked_mul(1000).map(Moment::At)),
        b"PXAT" => Some(|n| Some(Moment::At(n))),
        _ => None,
    }
}

/// Also rejects zero and negative values, as Redis does for `SET`.
pub(in crate::kv::commands) fn positive_moment(
    args: &Args<'_>,
    moment: Option<Moment>,
) -> Result<Moment, Error> {
    expiry_moment(
        args,
        moment.filter(|m| matches!(m, Moment::In(1..) | Moment::At(1..))),
    )
}

/// Rejects a moment that is missing or out of range.
fn expiry_moment(args: &Args<'_>, moment: Option<Moment>) -> Result<Moment, Error> {
    match moment {
        Some(moment @ (Moment::In(..=TTL_MAX_MS) | Moment::At(_))) => Ok(moment),
        _ => Err(err(format!(
            "invalid expire time in '{}' command",
            args.lower_name()
        ))),
    }
}

enum_field!(Moment, "unknown kind of timestamp";
    0 => In(ms), 1 => At(ms));

impl Moment {
    /// Appends it as an option of `SET`.
    pub(in crate::kv::commands) fn describe_option(self, line: &mut Line) -> &mut Line {
        match self {
            Moment::In(ms) => line.word("PX").word(ms),
            Moment::At(ms) => line.word("PXAT").word(ms),
        }
    }
}

impl DbMut<'_> {
    /// Removes the expiry of a key. Returns whether it had one.
    pub(super) fn persist(&mut self, key: &[u8]) -> bool {
        let expires = self
            .get_for_write(key)
            .is_some_and(|record| record.lifetime().expiry.is_some());
        if expires {
            self.set_expiry(key, None);
            self.notify(EventClass::Generic, "persist", key);
        }
        expires
    }

    /// Sets the expiry of an existing key, or deletes the key if that time has passed.
    pub(in crate::kv::commands) fn expire_at(&mut self, key: &[u8], at_ms: u64) {
        let Some(at) = self.read().future_expiry(at_ms) else {
            return self.delete(key);
        };
        self.set_expiry(key, Some(at));
        self.notify(EventClass::Generic, "expire", key);
    }
}

impl Db<'_> {
    /// Converts a moment to log time, clamped at 0. Returns `None` if its Unix time exceeds `i64::MAX`.
    pub(in crate::kv::commands) fn resolve(self, moment: Moment) -> Option<u64> {
        let offset_ms = i128::from(self.store().clock_offset_ms());
        let unix_ms = match moment {
            Moment::At(at_ms) => i128::from(at_ms),
            Moment::In(ms) => i128::from(self.time_ms()) + offset_ms + i128::from(ms),
        };
        if unix_ms > i128::from(i64::MAX) {
            return None;
        }
        (unix_ms - offset_ms).max(0).try_into().ok()
    }

    /// Returns the time as an expiry, unless it has passed.
    pub(in crate::kv::commands) fn future_expiry(self, at_ms: u64) -> Option<NonZeroU64> {
        NonZeroU64::new(at_ms).filter(|at| at.get() > self.time_ms())
    }
}
