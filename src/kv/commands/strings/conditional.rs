//! The conditional writes of Redis 8: `DELEX`, `MSETEX`, and the comparisons that `SET` has besides `IFEQ`.

use xxhash_rust::xxh3::Xxh3Default;

use super::{SetOptions, length_error, pairs_cost, pairs_error, set_expiry, set_key, set_option};
use crate::kv::commands::collections::prelude::*;
use crate::kv::commands::generic::deletion::Delete;
use crate::kv::commands::generic::expiry::{ExpiryOption, new_expiry};
use crate::kv::{Condition, Moment, SetAnswer, SetExpiry};

/// The length of a digest in hexadecimal.
const DIGEST_LEN: usize = 16;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const CONDITIONAL: &'static [Self] = &[
        spec("MSETEX", -4, WRITE | DENY_OOM, &[Key::Overwrite.counted_pairs(1)])
            .syntax("numkeys key value … [NX|XX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]")
            .summary("sets several keys with one expiry; returns 1, or 0 if the condition fails")
            .parser(multi_set),
        spec("DELEX", -2, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key [IFEQ old|IFNE old|IFDEQ digest|IFDNE digest]")
            .summary("deletes the key if the condition holds; returns 1 if it was deleted, otherwise 0")
            .parser(delete),
        spec("DIGEST", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns a hash of the value for IFDEQ and IFDNE, or _")
            .parser(|args| read(Digest { key: args.owned(1) })),
    ];
}

operations! {
    writes {
        64 => V3("SET with IFNE, IFDEQ or IFDNE")
            SetIf { key: Bytes, value: Bytes, comparison: Comparison, expiry: SetExpiry, answer: SetAnswer }
            in super::set_scope(key, *expiry), when(*answer == SetAnswer::OldValue, RETURNS_OLD_VALUE);
        65 => V3("DELEX with a condition") DeleteIf { key: Bytes, comparison: Comparison }
            in Scope::Key(key), ONLY_REMOVES;
        66 => V3("MSETEX")
            MultiSetExpiring { pairs: Vec<(Bytes, Bytes)>, if_exist: Option<bool>, at: Option<Moment>, keeps: bool }
            in Scope::Pairs(pairs);
    }
    reads {
        64 => V3("DIGEST") Digest { key: Bytes } in Scope::Key(key), UNKNOWN_WORK;
    }
}

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`, with its operand.
#[derive(Debug)]
pub(crate) struct Comparison {
    operand: Bytes,
    is_of_digest: bool,
    wants_equal: bool,
}

struct_field!(Comparison: operand, is_of_digest, wants_equal);

impl Comparison {
    /// Returns `None` unless a comparison and its operand are at this position.
    fn parse(args: &Args<'_>, at: usize) -> Option<Comparison> {
        let (is_of_digest, wants_equal) = match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"IFEQ" => (false, true),
            b"IFNE" => (false, false),
            b"IFDEQ" => (true, true),
            b"IFDNE" => (true, false),
            _ => return None,
        };
        Some(Comparison {
            operand: args.argv.owned(at + 1)?,
            is_of_digest,
            wants_equal,
        })
    }

    fn holds(&self, value: Text<'_>) -> Result<bool, Error> {
        let is_equal = match self.is_of_digest {
            false => value.equals(&self.operand),
            true if self.operand.len() == DIGEST_LEN => {
                self.operand.eq_ignore_ascii_case(digest(value).as_bytes())
            }
            true => return Err(err("must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.wants_equal)
    }

    /// The most stored bytes that it reads.
    fn processed(&self, db: Db<'_>, key: &[u8]) -> usize {
        if self.is_of_digest {
            db.length(key)
        } else {
            self.operand.len()
        }
    }

    /// Evaluates it for a write. Returns `None` for an absent key, and `not_string` for another type.
    fn test(
        &self,
        db: &mut DbMut<'_>,
        key: &[u8],
        not_string: fn() -> Error,
        budget: &mut Budget,
    ) -> Result<Option<bool>, Error> {
        budget.spend(self.processed(db.read(), key))?;
        let (old, _) = db.string_for_write(key).ok_or_else(not_string)?;
        old.map(|old| self.holds(old)).transpose()
    }
}

fn digest(value: Text<'_>) -> String {
    let mut hasher = Xxh3Default::new();
    value.parts(0..value.len()).for_each(|part| hasher.update(part));
    format!("{:0DIGEST_LEN$x}", hasher.digest())
}

impl ReadOp for Digest {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let Some(value) = string_of(db.get(&self.key))? else {
            return Ok(Reply::Nil);
        };
        budget.spend(value.len())?;
        budget.value(digest(value).as_bytes())
    }
}

/// Parses the rest of a `SET` whose other options end at `first`. Returns `error` unless a comparison is allowed there.
#[cold]
pub(super) fn set<A: Parsed>(
    args: &Args<'_>,
    first: usize,
    mut options: SetOptions,
    mut expiry: ExpiryOption,
    error: Error,
) -> Result<A, Error> {
    let comparison = Comparison::parse(args, first).filter(|_| options.condition == Condition::Always);
    let mut comparison = comparison.ok_or(error)?;
    let mut at = first + 2;
    while at < args.len() {
        at += match Comparison::parse(args, at) {
            Some(repeated) if args.bytes(at).eq_ignore_ascii_case(args.bytes(first)) => {
                comparison = repeated;
                2
            }
            _ => set_option(args, at, &mut options, &mut expiry)?,
        };
    }
    write(SetIf {
        key: args.owned(1),
        value: args.owned(2),
        comparison,
        expiry: (expiry.0).map_or(Ok(SetExpiry::Clear), |at| set_expiry(args, at))?,
        answer: options.answer,
    })
}

impl WriteOp for SetIf {
    fn is_noop(&self, db: Db<'_>) -> bool {
        let fails = |value| !self.comparison.is_of_digest && self.comparison.holds(value) == Ok(false);
        db.get(&self.key)
            .and_then(Record::string)
            .map_or(self.comparison.wants_equal, fails)
    }

    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let (key, length) = (&self.key, self.value.len());
        Cost::new(
            db.put_growth(key, length, is_next),
            length + self.comparison.processed(db, key),
        )
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        // The condition of a plain SET that has the same outcome for this key.
        let condition = match self.comparison.test(db, &self.key, wrong_type, budget)? {
            Some(true) => Condition::Always,
            None if self.comparison.wants_equal => Condition::IfPresent,
            Some(false) | None => Condition::IfAbsent,
        };
        set_key(db, &self.key, &self.value, &condition, self.expiry, self.answer)
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        length_error(&self.value, limits)
    }
}

fn delete<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let key = args.owned(1);
    match (args.len(), Comparison::parse(args, 2)) {
        (2, _) => write(Delete { keys: vec![key] }),
        (4, Some(comparison)) => write(DeleteIf { key, comparison }),
        (4, None) => Err(err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        _ => Err(args.wrong_arity()),
    }
}

impl WriteOp for DeleteIf {
    fn is_noop(&self, db: Db<'_>) -> bool {
        !self.finds_keys(db)
    }

    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, self.comparison.processed(db, &self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let not_string = || err("Key should be of string type if conditions are specified");
        let holds = self.comparison.test(db, &self.key, not_string, budget)? == Some(true);
        if holds {
            db.delete(&self.key);
        }
        Ok(Reply::Integer(holds.into()))
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        // The leader must not hash a large value to admit a write.
        let may_hold = |value| self.comparison.is_of_digest || self.comparison.holds(value) == Ok(true);
        db.get(&self.key).and_then(Record::string).is_some_and(may_hold)
    }
}

fn multi_set<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let count = parse_integer(args.bytes(1)).filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or_else(|| err("invalid numkeys value"))?;
    let end = to_usize(count).saturating_mul(2).saturating_add(2);
    if end > args.len() {
        return Err(err("wrong number of key-value pairs"));
    }
    let pair = |at: usize| (args.owned(at), args.owned(at + 1));
    let pairs = (2..end).step_by(2).map(pair).collect();
    let (mut if_exist, mut expiry, mut at) = (None, ExpiryOption::default(), end);
    while at < args.len() {
        if args.is(at, "NX") && if_exist != Some(true) || args.is(at, "XX") && if_exist != Some(false) {
            if_exist = Some(args.is(at, "XX"));
            at += 1;
        } else {
            at += expiry.accept(args, at, &[("KEEPTTL", 1)])?;
        }
    }
    write(MultiSetExpiring {
        pairs,
        if_exist,
        at: expiry.0.map_or(Ok(None), |at| new_expiry(args, at))?,
        keeps: expiry.0.is_some_and(|at| args.is(at, "KEEPTTL")),
    })
}

impl WriteOp for MultiSetExpiring {
    fn is_noop(&self, db: Db<'_>) -> bool {
        self.if_exist
            .is_some_and(|wanted| self.pairs.iter().any(|(key, _)| db.get(key).is_some() != wanted))
    }

    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        pairs_cost(db, &self.pairs, is_next)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let expiry = match self.at {
            Some(moment) if db.read().resolve(moment).is_none() => {
                return Err(err("invalid expire time in 'msetex' command"));
            }
            Some(moment) => SetExpiry::At(moment),
            None if self.keeps => SetExpiry::Keep,
            None => SetExpiry::Clear,
        };
        if let Some(wanted) = self.if_exist
            && (self.pairs.iter()).any(|(key, _)| db.get_for_write(key).is_some() != wanted)
        {
            return Ok(Reply::Integer(0));
        }
        for (key, value) in &self.pairs {
            set_key(db, key, value, &Condition::Always, expiry, SetAnswer::Status)?;
        }
        Ok(Reply::Integer(1))
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        pairs_error(&self.pairs, limits)
    }
}
