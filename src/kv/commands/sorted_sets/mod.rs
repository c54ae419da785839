//! Commands on individual members of sorted sets.

pub(super) mod algebra;
pub(super) mod geo;
mod interval;
pub(super) mod ranges;

use super::collections::prelude::*;
use super::collections::tables::{self, Kind};
use super::redelivery::PopKind;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SORTED_SETS: &'static [Self] = &[
        spec("ZADD", -4, WRITE | DENY_OOM | FAST | PACKS, &[Key::Update.at(1)])
            .syntax("key [NX|XX] [GT|LT] [CH] [INCR] score member …")
            .summary("sets the scores of members of a sorted set; returns the number of new members")
            .parser(|args| add(args, false)),
        spec("ZINCRBY", 4, WRITE | DENY_OOM | FAST, &[Key::Modify.at(1)])
            .syntax("key increment member")
            .summary("adds to the member's score; returns the new score")
            .parser(|args| add(args, true)),
        spec("ZREM", -3, WRITE | FAST | PACKS, &[Key::Delete.at(1)])
            .syntax("key member …")
            .summary("removes members; returns the number removed")
            .parser(|args| {
                let (key, members) = (args.key(), args.elements()?);
                write(SortedRemove { key, members })
            }),
        spec("ZPOPMIN", -2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key [count]")
            .summary("removes and returns the members with the lowest scores")
            .parser(|args| pop(args, End::Front)),
        spec("ZPOPMAX", -2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key [count]")
            .summary("removes and returns the members with the highest scores")
            .parser(|args| pop(args, End::Back)),
        spec("ZMPOP", -4, WRITE, &[Key::Pop.counted(1)])
            .syntax("numkeys key … MIN|MAX [COUNT n]")
            .summary("pops from the first sorted set that exists; returns its key and the members, or _")
            .parser(|args| write(SortedMultiPop::parse(args, 1)?)),
        spec("ZCARD", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the number of members")
            .parser(|args| tables::length(args, Kind::SortedSet)),
        spec("ZSCORE", 3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key member")
            .summary("returns the member's score, or _ if there is none")
            .parser(|args| tables::get(args, Kind::SortedSet)),
        spec("ZMSCORE", -3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key member …")
            .summary("returns the scores of several members")
            .parser(|args| tables::multi_get(args, Kind::SortedSet)),
        spec("ZRANK", -3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key member [WITHSCORE]")
            .summary("returns the member's index in ascending order, or _")
            .parser(|args| rank(args, End::Front)),
        spec("ZREVRANK", -3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key member [WITHSCORE]")
            .summary("returns the member's index in descending order, or _")
            .parser(|args| rank(args, End::Back)),
        spec("ZRANDMEMBER", -2, READ, &[Key::Read.at(1)])
            .syntax("key [count [WITHSCORES]]")
            .summary("returns random members; a negative count allows duplicates")
            .parser(|args| tables::sample(args, Kind::SortedSet)),
        spec("ZSCAN", -3, READ, &[Key::Read.at(1)])
            .syntax("key cursor [MATCH pattern] [COUNT n]")
            .summary("returns the next cursor and a batch of members with their scores")
            .parser(|args| tables::scan(args, Kind::SortedSet)),
    ];
}

operations! {
    writes {
        120 => V2("ZADD")
            SortedAdd { key: Bytes, only: Conditions, counts_updates: bool, members: Items<(Bytes, Score)> }
            in Scope::Key(key), BOUND_BY_ARGUMENTS | SORTS_ITEMS;
        121 => V2("ZINCRBY") SortedIncrement { key: Bytes, only: Conditions, member: Bytes, by: Score }
            in Scope::Key(key), BOUND_BY_ARGUMENTS;
        122 => V2("ZREM") SortedRemove { key: Bytes, members: Items<Bytes> }
            in Scope::Key(key), ONLY_REMOVES | BOUND_BY_ARGUMENTS | PACKED;
        123 => V2("ZPOPMIN or ZPOPMAX") SortedPop { key: Bytes, end: End, count: Option<u64> }
            in Scope::Key(key), RETURNS_VALUES | ONLY_REMOVES;
        124 => V2("ZMPOP") SortedMultiPop { keys: Vec<Bytes>, end: End, count: u64 }
            in Scope::Keys(keys), RETURNS_VALUES | ONLY_REMOVES;
    }
    reads {
        120 => V2("ZRANK") SortedRank { key: Bytes, member: Bytes, end: End } in Scope::Key(key);
        245 => V3("ZRANK with WITHSCORE") SortedRankWithScore { key: Bytes, member: Bytes, end: End }
            in Scope::Key(key);
    }
}

/// The options `NX`, `XX`, `GT` and `LT` of `ZADD`.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    absent: bool,
    present: bool,
    greater: bool,
    less: bool,
}

struct_field!(Conditions: absent, present, greater, less);

impl Conditions {
    fn allow(&self, old: Option<Score>, new: Score) -> bool {
        old.map_or(!self.present, |old| {
            !(self.absent || self.greater && new <= old || self.less && new >= old)
        })
    }

    fn validate(&self) -> Result<(), Error> {
        if self.absent && self.present {
            return Err(err("XX and NX options at the same time are not compatible"));
        }
        if self.absent && (self.greater || self.less) || self.greater && self.less {
            return Err(err(
                "GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        Ok(())
    }
}

fn add<A: Parsed>(args: &Args<'_>, mut increments: bool) -> Result<A, Error> {
    let (mut only, mut counts_updates, mut at) = (Conditions::default(), false, 2);
    loop {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"NX" => only.absent = true,
            b"XX" => only.present = true,
            b"GT" => only.greater = true,
            b"LT" => only.less = true,
            b"CH" => counts_updates = true,
            b"INCR" => increments = true,
            _ => break,
        }
        at += 1;
    }
    if at == args.len() || (args.len() - at) % 2 == 1 {
        return Err(args.syntax(args.len()));
    }
    only.validate()?;
    let key = args.key();
    if increments {
        if args.len() > at + 2 {
            return Err(err("INCR option supports a single increment-element pair"));
        }
        return write(SortedIncrement {
            key,
            only,
            member: args.owned(at + 1),
            by: args.score(at)?,
        });
    }
    write(SortedAdd {
        key,
        only,
        counts_updates,
        members: args.items(at, 2, |at| Ok((args.owned(at + 1), args.score(at)?)))?,
    })
}

/// Pays for changing a member in both indexes.
fn pay(member: &[u8], budget: &mut Budget) -> Result<(), Error> {
    budget.insert(member, &[])?;
    budget.lookup(member)
}

impl WriteOp for SortedAdd {
    fn added_bytes(&self, db: Db<'_>, tally: &mut Tally) -> Option<i64> {
        let set = db.collection::<SortedSets>(&self.key).ok()?;
        let new = (self.members.iter())
            .filter(|(member, score)| set.score(member).is_none() && self.only.allow(None, *score));
        Some(
            new.map(|(member, _)| tally.count(member, (member.len() + Score::BYTES) as i64))
                .sum(),
        )
    }

    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<SortedSets>(&self.key).is_ok_and(|set| {
            self.members.iter().all(|(member, score)| {
                let old = set.score(member);
                old == Some(score) || !self.only.allow(old, score)
            })
        })
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth_by(&self.key, &self.members, Score::BYTES)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.collection::<SortedSets>(&self.key)?;
        self.members
            .iter()
            .try_for_each(|(member, _)| pay(member, budget))?;
        let (mut added, mut changed) = (0, 0);
        db.edit::<SortedSets>(&self.key, "zadd", |set| {
            added = set.insert_all(self.members.iter(), |old, score| {
                let changes = self.only.allow(old, score) && old != Some(score);
                changed += usize::from(changes);
                changes
            });
            changed
        });
        Ok(integer(if self.counts_updates { changed } else { added }))
    }

    fn describe(&self, line: &mut Line) {
        let only = &self.only;
        let options = [
            ("NX", only.absent),
            ("XX", only.present),
            ("GT", only.greater),
            ("LT", only.less),
            ("CH", self.counts_updates),
        ];
        line.word("ZADD")
            .string(&self.key)
            .each(options, |line, (name, is_set)| is_set.describe(name, line))
            .each(self.members.iter(), |line, (member, score)| {
                line.word(score.get()).string(member)
            });
    }
}

impl WriteOp for SortedIncrement {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.key, [self.member.len() + Score::BYTES])
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let old = db.collection::<SortedSets>(&self.key)?.score(&self.member);
        let score = match Score::new(old.unwrap_or_default().get() + self.by.get()) {
            None if !self.only.absent => return Err(err("resulting score is not a number (NaN)")),
            Some(score) if self.only.allow(old, score) => score,
            _ => return Ok(Reply::Nil),
        };
        pay(&self.member, budget)?;
        db.edit::<SortedSets>(&self.key, "zincr", |set| {
            set.insert(&self.member, score);
            usize::from(old != Some(score))
        });
        Ok(Reply::formatted_double(&budget.format(score)))
    }
}

impl WriteOp for SortedRemove {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<SortedSets>(&self.key)
            .is_ok_and(|set| self.members.iter().all(|member| set.score(member).is_none()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.collection::<SortedSets>(&self.key)?;
        budget.without_allocation(|budget| self.members.iter().try_for_each(|member| pay(member, budget)))?;
        let remove = |set: &mut SortedSet| set.remove_all(self.members.iter());
        Ok(integer(db.edit::<SortedSets>(&self.key, "zrem", remove)))
    }
}

fn pop<A: Parsed>(args: &Args<'_>, end: End) -> Result<A, Error> {
    let (key, count) = (args.owned(1), args.pop_count()?);
    write(SortedPop { key, end, count })
}

/// Pops up to `count` members with their scores.
fn take(
    db: &mut DbMut<'_>,
    key: &[u8],
    end: End,
    count: u64,
    budget: &mut Budget,
) -> Result<Vec<(Reply, Reply)>, Error> {
    let set = db.collection::<SortedSets>(key)?;
    let ranks = end.window(0..set.len(), 0, to_usize(count));
    let members = end.iterate(set.range(ranks.clone()));
    let members = members
        .map(|scored| scored_reply(budget, scored).map(Into::into))
        .collect::<Result<_, _>>()?;
    let scored = || {
        set.range(ranks.clone())
            .map(|(member, score)| (member, Some(score)))
    };
    let record = db
        .read()
        .pop_record(key, PopKind::SortedSet, None, scored, budget)?;
    remove_ranks(db, key, end.choose("zpopmin", "zpopmax"), ranks, budget)?;
    db.keep_pop(record);
    Ok(members)
}

impl WriteOp for SortedPop {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.count.unwrap_or(1))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let members = take(db, &self.key, self.end, self.count.unwrap_or(1), budget)?;
        Ok(match self.count {
            Some(_) => Reply::pairs(members),
            None => Reply::List(members.into_iter().flat_map(<[Reply; 2]>::from).collect()),
        })
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.end == End::Front {
            "ZPOPMIN"
        } else {
            "ZPOPMAX"
        };
        line.word(name)
            .string(&self.key)
            .each(self.count, |line, count| line.word(count));
    }
}

impl SortedMultiPop {
    pub(in crate::kv) fn parse(args: &Args<'_>, numkeys_at: usize) -> Result<SortedMultiPop, Error> {
        let (keys, end, count) = args.multi_pop(numkeys_at, ["MIN", "MAX"])?;
        Ok(SortedMultiPop { keys, end, count })
    }
}

impl WriteOp for SortedMultiPop {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.count)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let Some(key) = self.keys.iter().find(|key| db.get(key).is_some()) else {
            return Ok(Reply::null_array());
        };
        let name = budget.value(key)?;
        let members = take(db, key, self.end, self.count, budget)?.into_iter();
        let members = members.map(|(member, score)| Reply::List(vec![member, score]));
        Ok(Reply::List(vec![name, Reply::List(members.collect())]))
    }
}

fn rank<A: Parsed>(args: &Args<'_>, end: End) -> Result<A, Error> {
    let (key, member) = (args.owned(1), args.owned(2));
    match args.len() {
        3 => read(SortedRank { key, member, end }),
        4 if args.is(3, "WITHSCORE") => read(SortedRankWithScore { key, member, end }),
        4 => Err(args.syntax(3)),
        _ => Err(args.wrong_arity()),
    }
}

/// A member's index from this end, and its score.
fn locate(db: Db<'_>, key: &[u8], member: &[u8], end: End) -> Result<Option<(usize, Score)>, Error> {
    let set = db.collection::<SortedSets>(key)?;
    Ok(set.score(member).map(|score| {
        let rank = set.rank(member, score);
        (end.choose(rank, set.len() - 1 - rank), score)
    }))
}

impl ReadOp for SortedRank {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let found = locate(db, &self.key, &self.member, self.end)?;
        Ok(found.map_or(Reply::Nil, |(rank, _)| integer(rank)))
    }
}

impl ReadOp for SortedRankWithScore {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(match locate(db, &self.key, &self.member, self.end)? {
            Some((rank, score)) => Reply::List(vec![integer(rank), budget.score(score)?]),
            None => Reply::null_array(),
        })
    }
}

pub(in crate::kv::commands) fn remove_ranks(
    db: &mut DbMut<'_>,
    key: &[u8],
    event: &'static str,
    ranks: Range<usize>,
    budget: &mut Budget,
) -> Result<(), Error> {
    let set = db.collection::<SortedSets>(key)?;
    if ranks.len() == set.len() {
        db.clear::<SortedSets>(key, event);
        return Ok(());
    }
    budget.trim(|budget| {
        set.range(ranks.clone())
            .try_for_each(|(member, _)| budget.lookup(&member))
    })?;
    db.edit::<SortedSets>(key, event, |set| {
        set.remove_range(ranks.clone());
        ranks.len()
    });
    Ok(())
}

/// The members must differ.
pub(in crate::kv::commands) fn build<'a>(
    members: impl IntoIterator<Item = Scored<'a>>,
    budget: &mut Budget,
) -> Result<SortedSet, Error> {
    let paid = members
        .into_iter()
        .map(|scored| pay(&scored.0, budget).map(|()| scored));
    Ok(SortedSet::from_distinct(&paid.collect::<Result<Vec<_>, _>>()?))
}

fn scored_reply(budget: &mut Budget, (member, score): Scored<'_>) -> Result<[Reply; 2], Error> {
    Ok([budget.value(&member)?, budget.score(score)?])
}

pub(in crate::kv::commands) fn members_reply<'a>(
    members: impl Iterator<Item = Scored<'a>>,
    with_scores: bool,
    budget: &mut Budget,
) -> Result<Reply, Error> {
    if with_scores {
        budget.fill(Reply::pairs([]), members, scored_reply)
    } else {
        budget.values(members.map(|(member, _)| member)).map(Reply::List)
    }
}
