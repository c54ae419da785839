//! Commands on hashes.

use super::collections::live;
use super::collections::prelude::*;
use super::collections::tables::{self, Kind};
use crate::kv::commands::strings::counters::parse_float;
use crate::kv::types::decimal::{Decimal, DecimalError};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const HASHES: &'static [Self] = &[
        spec("HSET", -4, WRITE | DENY_OOM | FAST | PACKS, &[Key::Update.at(1)])
            .syntax("key field value …")
            .summary("sets fields of a hash; returns the number of new fields")
            .parser(|args| set(args, true)),
        spec("HMSET", -4, WRITE | DENY_OOM | FAST | PACKS, &[Key::Update.at(1)])
            .syntax("key field value …")
            .summary("like HSET, but returns +OK")
            .parser(|args| set(args, false)),
        spec("HSETNX", 4, WRITE | DENY_OOM | FAST, &[Key::Insert.at(1)])
            .syntax("key field value")
            .summary("sets the field if it is absent; returns 1 if it was set, otherwise 0")
            .parser(|args| {
                let [key, field, value] = [1, 2, 3].map(|at| args.owned(at));
                write(HashSetIfAbsent { key, field, value })
            }),
        spec("HDEL", -3, WRITE | FAST | PACKS, &[Key::Delete.at(1)])
            .syntax("key field …")
            .summary("deletes fields; returns the number deleted")
            .parser(|args| {
                let (key, fields) = (args.key(), args.elements()?);
                write(HashDelete { key, fields })
            }),
        spec("HINCRBY", 4, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key field n")
            .summary("adds n to the field; returns the new value")
            .parser(|args| {
                let (key, field, by) = (args.owned(1), args.owned(2), args.integer(3)?);
                write(HashIncrement { key, field, by })
            }),
        spec("HINCRBYFLOAT", 4, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key field number")
            .summary("adds a decimal number to the field, like INCRBYFLOAT; returns the new value")
            .parser(|args| {
                let [key, field, by] = [1, 2, 3].map(|at| args.owned(at));
                write(HashIncrementFloat { key, field, by })
            }),
        spec("HGET", 3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key field")
            .summary("returns the field's value, or _ if there is none")
            .parser(|args| tables::get(args, Kind::Hash)),
        spec("HMGET", -3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key field …")
            .summary("returns the values of several fields")
            .parser(|args| tables::multi_get(args, Kind::Hash)),
        spec("HEXISTS", 3, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key field")
            .summary("returns 1 if the field exists, otherwise 0")
            .parser(|args| {
                let (key, field) = (args.owned(1), args.owned(2));
                read(HashExists { key, field })
            }),
        spec("HSTRLEN", 3, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key field")
            .summary("returns the length of the field's value, or 0 if there is none")
            .parser(|args| {
                let (key, field) = (args.owned(1), args.owned(2));
                read(HashValueLength { key, field })
            }),
        spec("HLEN", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the number of fields")
            .parser(|args| tables::length(args, Kind::Hash)),
        spec("HGETALL", 2, READ, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns all fields and their values")
            .parser(|args| read(HashEntries { key: args.owned(1) })),
        spec("HKEYS", 2, READ, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns all fields")
            .parser(|args| read(HashFields { key: args.owned(1) })),
        spec("HVALS", 2, READ, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the values of all fields")
            .parser(|args| read(HashValues { key: args.owned(1) })),
        spec("HRANDFIELD", -2, READ, &[Key::Read.at(1)])
            .syntax("key [count [WITHVALUES]]")
            .summary("returns random fields; a negative count allows duplicates")
            .parser(|args| tables::sample(args, Kind::Hash)),
        spec("HSCAN", -3, READ, &[Key::Read.at(1)])
            .syntax("key cursor [MATCH pattern] [COUNT n] [NOVALUES]")
            .summary("returns the next cursor and a batch of fields with their values")
            .parser(|args| tables::scan(args, Kind::Hash)),
    ];
}

operations! {
    writes {
        110 => V2("HSET") HashSet { key: Bytes, pairs: Items<(Bytes, Bytes)>, counts: bool }
            in Scope::Key(key), BOUND_BY_FIELDS | HASHES_ITEMS;
        111 => V2("HSETNX") HashSetIfAbsent { key: Bytes, field: Bytes, value: Bytes }
            in Scope::Key(key), BOUND_BY_FIELDS;
        112 => V2("HDEL") HashDelete { key: Bytes, fields: Items<Bytes> }
            in Scope::Key(key), ONLY_REMOVES | BOUND_BY_FIELDS | PACKED;
        113 => V2("HINCRBY") HashIncrement { key: Bytes, field: Bytes, by: i64 } in Scope::Key(key), BOUND_BY_FIELDS;
        114 => V2("HINCRBYFLOAT") HashIncrementFloat { key: Bytes, field: Bytes, by: Bytes } in Scope::Key(key);
    }
    reads {
        110 => V2("HEXISTS") HashExists { key: Bytes, field: Bytes } in Scope::Key(key);
        111 => V2("HSTRLEN") HashValueLength { key: Bytes, field: Bytes } in Scope::Key(key);
        112 => V2("HGETALL") HashEntries { key: Bytes } in Scope::Key(key), BOUND_BY_KEYS;
        113 => V2("HKEYS") HashFields { key: Bytes } in Scope::Key(key);
        114 => V2("HVALS") HashValues { key: Bytes } in Scope::Key(key);
    }
}

fn set<A: Parsed>(args: &Args<'_>, counts: bool) -> Result<A, Error> {
    if args.len() % 2 == 1 {
        return Err(args.wrong_arity());
    }
    let (key, pairs) = (
        args.key(),
        args.items(2, 2, |at| Ok((args.owned(at), args.owned(at + 1))))?,
    );
    write(HashSet { key, pairs, counts })
}

impl WriteOp for HashSet {
    fn added_bytes(&self, db: Db<'_>, tally: &mut Tally) -> Option<i64> {
        let hash = db.collection::<Hashes>(&self.key).ok()?;
        let added = self.pairs.iter().map(|(field, value)| match hash.get(field) {
            Some(old) => tally.count(field, value.len() as i64 - old.len() as i64),
            None => tally.count(field, (field.len() + value.len()) as i64),
        });
        Some(added.sum())
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth_by(&self.key, &self.pairs, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let hash = db.collection::<Hashes>(&self.key)?;
        for (field, value) in self.pairs.iter() {
            budget.insert(field, value)?;
            // The old value is hashed to remove it from the digest.
            budget.spend(hash.get(field).map_or(0, Element::len))?;
        }
        if hash.due_len(db.read().time_ms()) > 0 {
            db.expire_fields(&self.key, self.pairs.iter().map(|(field, _)| field));
        }
        let mut added = 0;
        db.edit::<Hashes>(&self.key, "hset", |hash| {
            added = tables::set_fields(hash, self.pairs.iter());
            self.pairs.len()
        });
        Ok(if self.counts { integer(added) } else { Reply::Ok })
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.counts { "HSET" } else { "HMSET" };
        self.pairs.describe("", line.word(name).string(&self.key));
    }
}

/// Returns the value of a field that a command may write, and whether the field is due and so has none.
fn old_value<'a>(
    db: &'a DbMut<'_>,
    key: &[u8],
    field: &[u8],
    budget: &mut Budget,
) -> Result<(Option<Element<'a>>, bool), Error> {
    let hash = db.collection::<Hashes>(key)?;
    match hash.get(field) {
        Some(value) if hash.is_due(field, db.read().time_ms()) => {
            budget.lookup(&value).map(|()| (None, true))
        }
        value => Ok((value, false)),
    }
}

/// Writes a field, which keeps its expiry unless that is due.
fn put(
    db: &mut DbMut<'_>,
    key: &[u8],
    event: &'static str,
    (field, value): Pair<'_>,
    is_due: bool,
    budget: &mut Budget,
) -> Result<(), Error> {
    budget.insert(field, value)?;
    if is_due {
        db.expire_fields(key, [field].into_iter());
    }
    db.edit::<Hashes>(key, event, |hash| {
        hash.insert_keeping_expiry(field, value);
        1
    });
    Ok(())
}

impl WriteOp for HashSetIfAbsent {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<Hashes>(&self.key)
            .is_ok_and(|hash| hash.get(&self.field).is_some())
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.key, [self.field.len() + self.value.len()])
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (old, is_due) = old_value(db, &self.key, &self.field, budget)?;
        let is_absent = old.is_none();
        if is_absent {
            put(db, &self.key, "hset", (&self.field, &self.value), is_due, budget)?;
        }
        Ok(integer(is_absent))
    }
}

impl WriteOp for HashDelete {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<Hashes>(&self.key)
            .is_ok_and(|hash| self.fields.iter().all(|field| hash.get(field).is_none()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        tables::remove::<Hashes>(db, &self.key, "hdel", self.fields.iter(), budget)
    }
}

/// The maximum length of a sum: a sign, 21 digits, a point and 17 digits.
const NUMBER_MAX_BYTES: usize = 40;

impl WriteOp for HashIncrement {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.key, [self.field.len() + NUMBER_MAX_BYTES])
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (old, is_due) = old_value(db, &self.key, &self.field, budget)?;
        let old = old
            .as_deref()
            .map_or(Some(0), parse_integer)
            .ok_or_else(|| err("hash value is not an integer"))?;
        let sum = old
            .checked_add(self.by)
            .ok_or_else(|| err("increment or decrement would overflow"))?;
        put(
            db,
            &self.key,
            "hincrby",
            (&self.field, sum.to_string().as_bytes()),
            is_due,
            budget,
        )?;
        Ok(Reply::Integer(sum))
    }
}

impl WriteOp for HashIncrementFloat {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.key, [self.field.len() + NUMBER_MAX_BYTES])
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let by = parse_float(&self.by).map_err(|problem| match problem {
            DecimalError::Infinite => err("value is NaN or Infinity"),
            problem => err(problem.text()),
        })?;
        let (old, is_due) = old_value(db, &self.key, &self.field, budget)?;
        budget.visit(&old.unwrap_or_default())?;
        let sum = match old
            .as_deref()
            .map_or(Ok(Decimal::ZERO), parse_float)
            .and_then(|old| old.add(by))
        {
            Ok(sum) => Bytes::from(sum.to_string()),
            Err(DecimalError::Malformed) => return Err(err("hash value is not a float")),
            Err(problem) => return Err(err(problem.text())),
        };
        put(db, &self.key, "hincrbyfloat", (&self.field, &sum), is_due, budget)?;
        Ok(Reply::Value(sum))
    }
}

impl ReadOp for HashExists {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(
            db.collection::<Hashes>(&self.key)?
                .get_at(&self.field, db.time_ms())
                .is_some(),
        ))
    }
}

impl ReadOp for HashValueLength {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let value = db
            .collection::<Hashes>(&self.key)?
            .get_at(&self.field, db.time_ms());
        Ok(integer(value.map_or(0, Element::len)))
    }
}

impl ReadOp for HashEntries {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let entries = live::entries(db.collection::<Hashes>(&self.key)?, db.time_ms(), budget)?;
        budget.fill(Reply::map([]), entries, |budget, (field, value)| {
            Ok([budget.value(&field)?, budget.value(&value)?])
        })
    }
}

impl ReadOp for HashFields {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let entries = live::entries(db.collection::<Hashes>(&self.key)?, db.time_ms(), budget)?;
        budget.values(entries.map(|(field, _)| field)).map(Reply::List)
    }
}

impl ReadOp for HashValues {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let entries = live::entries(db.collection::<Hashes>(&self.key)?, db.time_ms(), budget)?;
        budget.values(entries.map(|(_, value)| value)).map(Reply::List)
    }
}
