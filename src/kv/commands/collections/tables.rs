//! The reads that hashes, sets and sorted sets share: size, lookup by name, scans and random picks.

use std::collections::BTreeMap;

use super::arguments::INVALID_COUNT;
use super::live::{self, Entries};
use super::prelude::*;
use crate::base::glob::Glob;
use crate::base::rng::Rng;
use crate::kv::legacy::rules;

operations! {
    writes {}
    reads {
        100 => V2("HLEN, SCARD or ZCARD") TableLength { key: Bytes, kind: Kind } in Scope::Key(key), BOUND_BY_KEYS;
        101 => V2("HGET, SISMEMBER or ZSCORE") TableGet { key: Bytes, kind: Kind, name: Bytes }
            in Scope::Key(key), BOUND_BY_KEYS;
        102 => V2("HMGET, SMISMEMBER or ZMSCORE") TableMultiGet { key: Bytes, kind: Kind, names: Vec<Bytes> }
            in Scope::Key(key);
        103 => V2("HSCAN, SSCAN or ZSCAN")
            TableScan { key: Bytes, kind: Kind, cursor: u64, count: u64, pattern: Option<Bytes> } in Scope::Key(key);
        104 => V2("HRANDFIELD, SRANDMEMBER or ZRANDMEMBER")
            TableSample { key: Bytes, kind: Kind, count: Option<i64>, with_values: bool } in Scope::Key(key);
        246 => V3("HSCAN with NOVALUES") FieldScan { key: Bytes, cursor: u64, count: u64, pattern: Option<Bytes> }
            in Scope::Key(key);
    }
}

/// The types that have a [`Table`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hash,
    Set,
    SortedSet,
}

enum_field!(Kind, "unknown collection type"; 0 => Hash, 1 => Set, 2 => SortedSet);

impl Kind {
    fn table<'a>(self, db: Db<'a>, key: &[u8]) -> Result<&'a Table, Error> {
        match self {
            Kind::Hash => db.collection::<Hashes>(key),
            Kind::Set => db.collection::<Sets>(key),
            Kind::SortedSet => db.collection::<SortedSets>(key).map(SortedSet::table),
        }
    }

    /// The reply for the result of a lookup.
    fn reply(self, value: Option<&[u8]>, budget: &mut Budget) -> Result<Reply, Error> {
        match (self, value) {
            (Kind::Set, _) => budget.output(0).map(|()| integer(value.is_some())),
            (Kind::SortedSet, Some(score)) => budget.score(Score::from_bytes(score).unwrap_or_default()),
            _ => budget.value_or_nil(value),
        }
    }
}

pub(in crate::kv::commands) fn length<A: Parsed>(args: &Args<'_>, kind: Kind) -> Result<A, Error> {
    read(TableLength {
        key: args.owned(1),
        kind,
    })
}

impl ReadOp for TableLength {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(live::len(self.kind.table(db, &self.key)?, db.time_ms())))
    }
}

pub(in crate::kv::commands) fn get<A: Parsed>(args: &Args<'_>, kind: Kind) -> Result<A, Error> {
    let (key, name) = (args.owned(1), args.owned(2));
    read(TableGet { key, kind, name })
}

impl ReadOp for TableGet {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        self.kind.reply(
            self.kind
                .table(db, &self.key)?
                .get_at(&self.name, db.time_ms())
                .as_deref(),
            budget,
        )
    }
}

pub(in crate::kv::commands) fn multi_get<A: Parsed>(args: &Args<'_>, kind: Kind) -> Result<A, Error> {
    let (key, names) = (args.owned(1), args.rest(2));
    read(TableMultiGet { key, kind, names })
}

impl ReadOp for TableMultiGet {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let table = self.kind.table(db, &self.key)?;
        budget.lookups(self.names.len())?;
        budget.fill(Reply::List(Vec::new()), self.names.iter(), |budget, name| {
            Ok([self
                .kind
                .reply(table.get_at(name, db.time_ms()).as_deref(), budget)?])
        })
    }
}

pub(in crate::kv::commands) fn scan<A: Parsed>(args: &Args<'_>, kind: Kind) -> Result<A, Error> {
    let cursor = args.text(2).parse().map_err(|_| err("invalid cursor"))?;
    let (mut count, mut pattern, mut with_values, mut at) = (10, None, true, 3);
    while at < args.len() {
        if args.is_option(at, "COUNT", 1) {
            count = args.positive(at + 1, INVALID_COUNT)?;
            at += 1;
        } else if args.is_option(at, "MATCH", 1) {
            pattern = Some(args.owned(at + 1));
            at += 1;
        } else if !args.is(at, "NOVALUES") {
            return Err(args.syntax(at));
        } else if kind == Kind::Hash {
            with_values = false;
        } else {
            return Err(err("NOVALUES option can only be used in HSCAN"));
        }
        at += 1;
    }
    let key = args.owned(1);
    if with_values {
        read(TableScan {
            key,
            kind,
            cursor,
            count,
            pattern,
        })
    } else {
        read(FieldScan {
            key,
            cursor,
            count,
            pattern,
        })
    }
}

impl ReadOp for TableScan {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        self.step(db, self.kind != Kind::Set, budget)
    }
}

impl ReadOp for FieldScan {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let scan = TableScan {
            key: self.key.clone(),
            kind: Kind::Hash,
            cursor: self.cursor,
            count: self.count,
            pattern: self.pattern.clone(),
        };
        scan.step(db, false, budget)
    }
}

impl TableScan {
    /// The next cursor and the entries of this step. From level 3, Redis's order applies where it has one: a small
    /// sorted set is returned by score, and a small set of integers by value.
    fn entries<'a>(&self, db: Db<'a>) -> Result<(u64, Entries<'a>), Error> {
        /// As in Redis. It also bounds the work of sorting.
        const ORDERED_NAME_MAX_BYTES: usize = 64;
        let table = self.kind.table(db, &self.key)?;
        let (cursor, entries) = table.scan(self.cursor, to_usize(self.count));
        if !table.is_small() || self.kind == Kind::Hash || !rules::orders_small_scans(db.store().level()) {
            return Ok((cursor, Box::new(entries)));
        }
        let mut entries: Vec<_> = entries.collect();
        if self.kind == Kind::Set {
            order_integers(&mut entries);
        } else if entries
            .iter()
            .all(|(name, _)| name.len() <= ORDERED_NAME_MAX_BYTES)
        {
            entries.sort_unstable_by_key(|&(name, score)| (score, name));
        }
        Ok((cursor, Box::new(entries.into_iter())))
    }

    fn step(&self, db: Db<'_>, with_values: bool, budget: &mut Budget) -> Result<Reply, Error> {
        /// The price of comparing one byte with one token of a pattern.
        const STEP_BYTES: usize = 4;
        let (cursor, entries) = self.entries(db)?;
        let table = self.kind.table(db, &self.key)?;
        let has_due_fields = table.due_len(db.time_ms()) > 0;
        let pattern = self.pattern.as_deref().unwrap_or(b"*");
        budget.spend(STEP_BYTES * pattern.len())?;
        let (glob, mut replies) = (self.pattern.as_deref().map(Glob::new), Vec::new());
        for (name, value) in entries {
            let (name, value) = (&*name, &*value);
            budget.visit(name)?;
            budget.spend((STEP_BYTES * name.len()).saturating_mul(pattern.len()))?;
            budget.spend(usize::from(has_due_fields) * live::PASS_BYTES)?;
            if glob.as_ref().is_some_and(|glob| !glob.matches(name))
                || has_due_fields && table.is_due(name, db.time_ms())
            {
                continue;
            }
            replies.push(budget.value(name)?);
            match (self.kind, Score::from_bytes(value)) {
                _ if !with_values => {}
                (Kind::SortedSet, Some(score)) => {
                    replies.push(budget.value(budget.format(score).as_bytes())?)
                }
                _ => replies.push(budget.value(value)?),
            }
        }
        Ok(Reply::List(vec![
            budget.value(cursor.to_string().as_bytes())?,
            Reply::List(replies),
        ]))
    }
}

/// Sorts the members of a small set of integers. Redis returns them in that order, and some programs rely on it.
pub(in crate::kv::commands) fn order_integers<T>(members: &mut [(Element<'_>, T)]) {
    const ORDERED_MAX: usize = 512;
    if members.len() <= ORDERED_MAX && members.iter().all(|(member, _)| parse_integer(member).is_some()) {
        members.sort_by_cached_key(|(member, _)| parse_integer(member));
    }
}

pub(in crate::kv::commands) fn sample<A: Parsed>(args: &Args<'_>, kind: Kind) -> Result<A, Error> {
    let with_values = args.len() > 3;
    if with_values && kind == Kind::Set {
        return Err(args.syntax(3));
    }
    let count = (args.len() > 2).then(|| args.symmetric(2)).transpose()?;
    let keyword = if kind == Kind::Hash {
        "WITHVALUES"
    } else {
        "WITHSCORES"
    };
    if with_values && (args.len() > 4 || !args.is(3, keyword)) {
        return Err(args.syntax(args.len() - 1));
    }
    if with_values && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
        return Err(err("value is out of range"));
    }
    read(TableSample {
        key: args.owned(1),
        kind,
        count,
        with_values,
    })
}

impl ReadOp for TableSample {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let entries = self.pick(db, budget)?;
        let mut names = entries.iter().map(|(name, _)| *name);
        if self.count.is_none() {
            return budget.value_or_nil(names.next().as_deref());
        }
        if !self.with_values {
            return budget.values(names).map(Reply::List);
        }
        budget.fill(Reply::pairs([]), entries.iter(), |budget, (name, value)| {
            Ok([budget.value(name)?, self.kind.reply(Some(&**value), budget)?])
        })
    }
}

impl TableSample {
    fn pick<'a>(&self, db: Db<'a>, budget: &mut Budget) -> Result<Vec<Entry<'a>>, Error> {
        let (table, time_ms) = (self.kind.table(db, &self.key)?, db.time_ms());
        let mut rng = budget.rng(time_ms ^ db.store().applied.rotate_left(32));
        let (count, len) = (self.count.unwrap_or(1), live::len(table, time_ms));
        let (wanted, repeats) = (to_usize(count.unsigned_abs()), count < 0 && len > 0);
        /// The replicated price of a pick. It is less than the size of an entry.
        const ENTRY_BYTES: u64 = 32;
        let picks = if repeats { wanted } else { wanted.min(len) };
        budget.lookups(picks)?;
        budget.check_temporary(picks, ENTRY_BYTES)?;
        let ranks = if repeats {
            (0..wanted).map(|_| rng.below(len as u64) as usize).collect()
        } else if wanted < len {
            distinct_below(len, wanted, rng)
        } else {
            return live::entries(table, time_ms, budget).map(Iterator::collect);
        };
        let indexes = live::indexes(table, time_ms, ranks, budget)?;
        Ok(indexes.into_iter().map(|index| table.nth(index)).collect())
    }
}

/// Picks up to `count` members of a set uniformly.
pub(in crate::kv::commands) fn pick_distinct<'a>(
    table: &'a Table,
    count: usize,
    rng: Rng,
    budget: &mut Budget,
) -> Result<Vec<Entry<'a>>, Error> {
    budget.lookups(count.min(table.len()))?;
    if count >= table.len() {
        return Ok(table.iter().collect());
    }
    Ok(distinct_below(table.len(), count, rng)
        .into_iter()
        .map(|index| table.nth(index))
        .collect())
}

/// Picks `count` of `len` indexes, with a Fisher-Yates shuffle. If they are few, it stores only the displaced ones.
fn distinct_below(len: usize, count: usize, mut rng: Rng) -> Vec<usize> {
    /// An array of up to this many indexes for each pick takes no more memory than the map.
    const DENSE_FACTOR: usize = 4;
    let draws = (0..count).map(|next| (next, next + rng.below((len - next) as u64) as usize));
    if len / DENSE_FACTOR < count {
        let mut indexes = Vec::from_iter(0..len);
        draws.for_each(|(next, drawn)| indexes.swap(next, drawn));
        indexes.truncate(count);
        indexes.shrink_to_fit();
        return indexes;
    }
    let mut displaced = BTreeMap::new();
    Vec::from_iter(draws.map(|(next, drawn)| {
        let replacement = displaced.get(&next).copied().unwrap_or(next);
        displaced.insert(drawn, replacement).unwrap_or(drawn)
    }))
}

/// Sets fields, which lose their expiries. Returns the number of new ones.
pub(in crate::kv::commands) fn set_fields<'a>(
    hash: &mut Table,
    pairs: impl ExactSizeIterator<Item = Pair<'a>>,
) -> usize {
    let entries = pairs.map(|(field, value)| (Element::from(field), Element::from(value)));
    hash.insert_all(entries, None)
}

/// Executes `HDEL` or `SREM`.
pub(in crate::kv::commands) fn remove<'a, F: Family<Data = Table>>(
    db: &mut DbMut<'_>,
    key: &[u8],
    event: &'static str,
    names: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    budget: &mut Budget,
) -> Result<Reply, Error> {
    let table = db.collection::<F>(key)?;
    for name in names.clone() {
        budget.lookup(name)?;
        if F::EVENTS == Hashes::EVENTS {
            budget.spend(table.get(name).map_or(0, Element::len))?;
        }
    }
    if table.due_len(db.read().time_ms()) > 0 {
        db.expire_fields(key, names.clone());
    }
    Ok(integer(
        db.edit::<F>(key, event, |table| table.remove_all(names, drop)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_picks_from_the_same_seed_extend_fewer() {
        for len in [1, 9, 200] {
            let all = distinct_below(len, len, Rng::new(7));
            for count in 0..len {
                assert_eq!(distinct_below(len, count, Rng::new(7)), all[..count]);
            }
        }
    }
}
