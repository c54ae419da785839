//! Commands on ranges of sorted sets.

use super::interval::{By, Interval};
use super::{build, members_reply, remove_ranks};
use crate::kv::commands::collections::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SORTED_RANGES: &'static [Self] = &[
        spec("ZRANGE", -4, READ, &[Key::Read.at(1)])
            .syntax("key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]")
            .summary("returns the members in a range of ranks, scores or names")
            .parser(|args| read(parse(args, false, None)?)),
        spec("ZREVRANGE", -4, READ, &[Key::Read.at(1)])
            .syntax("key start stop [WITHSCORES]")
            .summary("the same as ZRANGE with REV")
            .parser(|args| range(args, By::Rank, End::Back)),
        spec("ZRANGEBYSCORE", -4, READ, &[Key::Read.at(1)])
            .syntax("key min max [WITHSCORES] [LIMIT offset count]")
            .summary("the same as ZRANGE with BYSCORE")
            .parser(|args| range(args, By::Score, End::Front)),
        spec("ZREVRANGEBYSCORE", -4, READ, &[Key::Read.at(1)])
            .syntax("key max min [WITHSCORES] [LIMIT offset count]")
            .summary("the same as ZRANGE with BYSCORE REV")
            .parser(|args| range(args, By::Score, End::Back)),
        spec("ZRANGEBYLEX", -4, READ, &[Key::Read.at(1)])
            .syntax("key min max [LIMIT offset count]")
            .summary("the same as ZRANGE with BYLEX")
            .parser(|args| range(args, By::Name, End::Front)),
        spec("ZREVRANGEBYLEX", -4, READ, &[Key::Read.at(1)])
            .syntax("key max min [LIMIT offset count]")
            .summary("the same as ZRANGE with BYLEX REV")
            .parser(|args| range(args, By::Name, End::Back)),
        spec(
            "ZRANGESTORE",
            -5,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.at(2)],
        )
        .syntax("destination key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]")
        .summary("stores the result of ZRANGE; returns its size")
        .parser(|args| {
            let SortedRange { key, selection, .. } = parse(args, true, None)?;
            let to = args.owned(1);
            write(SortedRangeStore { to, key, selection })
        }),
        spec("ZCOUNT", 4, READ | FAST, &[Key::Read.at(1)])
            .syntax("key min max")
            .summary("returns the number of members in a range of scores")
            .parser(|args| count(args, By::Score)),
        spec("ZLEXCOUNT", 4, READ | FAST, &[Key::Read.at(1)])
            .syntax("key min max")
            .summary("returns the number of members in a range of names")
            .parser(|args| count(args, By::Name)),
        spec("ZREMRANGEBYRANK", 4, WRITE, &[Key::Delete.at(1)])
            .syntax("key start stop")
            .summary("removes the members in a range of ranks; returns their number")
            .parser(|args| remove(args, By::Rank)),
        spec("ZREMRANGEBYSCORE", 4, WRITE, &[Key::Delete.at(1)])
            .syntax("key min max")
            .summary("removes the members in a range of scores; returns their number")
            .parser(|args| remove(args, By::Score)),
        spec("ZREMRANGEBYLEX", 4, WRITE, &[Key::Delete.at(1)])
            .syntax("key min max")
            .summary("removes the members in a range of names; returns their number")
            .parser(|args| remove(args, By::Name)),
    ];
}

operations! {
    writes {
        130 => V2("ZRANGESTORE") SortedRangeStore { to: Bytes, key: Bytes, selection: Selection }
            in Scope::TwoKeys(to, key), CREATES_FIRST_KEY;
        131 => V2("ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX")
            SortedRemoveRange { key: Bytes, interval: Interval } in Scope::Key(key), ONLY_REMOVES | BOUND_BY_KEYS;
    }
    reads {
        130 => V2("ZRANGE") SortedRange { key: Bytes, selection: Selection, with_scores: bool }
            in Scope::Key(key), BOUND_BY_KEYS;
        131 => V2("ZCOUNT or ZLEXCOUNT") SortedCount { key: Bytes, interval: Interval } in Scope::Key(key);
    }
}

/// An interval with a direction and a `LIMIT`.
#[derive(Debug)]
pub(crate) struct Selection {
    interval: Interval,
    origin: End,
    /// A negative offset selects nothing.
    offset: i64,
    /// A negative count is unlimited.
    count: i64,
}

struct_field!(Selection: interval, origin, offset, count);

impl Selection {
    fn members<'a>(
        &self,
        set: &'a SortedSet,
        budget: &mut Budget,
    ) -> Result<impl Iterator<Item = Scored<'a>> + use<'a>, Error> {
        let ranks = self.interval.ranks(set, self.origin, budget)?;
        let ranks = self
            .origin
            .window(ranks, to_usize(self.offset), to_usize(self.count));
        Ok(self.origin.iterate(set.range(ranks)))
    }
}

fn range<A: Parsed>(args: &Args<'_>, by: By, origin: End) -> Result<A, Error> {
    read(parse(args, false, Some((by, origin)))?)
}

/// `fixed` is what the command's name implies, which rules out the corresponding options.
fn parse(args: &Args<'_>, stores: bool, fixed: Option<(By, End)>) -> Result<SortedRange, Error> {
    let key_at = 1 + usize::from(stores);
    let (mut by, mut origin) = fixed.unzip();
    let (mut with_scores, mut offset, mut count, mut at) = (false, 0, -1, key_at + 3);
    while at < args.len() {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"WITHSCORES" if !stores => with_scores = true,
            b"LIMIT" if at + 2 < args.len() => {
                (offset, count) = (args.integer(at + 1)?, args.integer(at + 2)?);
                at += 2;
            }
            b"REV" if origin.is_none() => origin = Some(End::Back),
            b"BYSCORE" if by.is_none() => by = Some(By::Score),
            b"BYLEX" if by.is_none() => by = Some(By::Name),
            _ => return Err(args.syntax(at)),
        }
        at += 1;
    }
    let (by, origin) = (by.unwrap_or(By::Rank), origin.unwrap_or(End::Front));
    let (mut min_at, mut max_at) = (key_at + 1, key_at + 2);
    match by {
        By::Rank if count != -1 => {
            return Err(err(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        By::Name if with_scores => {
            return Err(err(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        By::Rank => offset = 0,
        _ if origin == End::Back => std::mem::swap(&mut min_at, &mut max_at),
        _ => {}
    }
    let selection = Selection {
        interval: Interval::parse(args, by, min_at, max_at)?,
        origin,
        offset,
        count,
    };
    Ok(SortedRange {
        key: args.owned(key_at),
        selection,
        with_scores,
    })
}

impl ReadOp for SortedRange {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let set = db.collection::<SortedSets>(&self.key)?;
        members_reply(self.selection.members(set, budget)?, self.with_scores, budget)
    }
}

impl WriteOp for SortedRangeStore {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::copy(self.to.len(), db.size(&self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let set = build(
            self.selection
                .members(db.collection::<SortedSets>(&self.key)?, budget)?,
            budget,
        )?;
        db.put_result::<SortedSets>(&self.to, "zrangestore", set, budget)
    }
}

fn count<A: Parsed>(args: &Args<'_>, by: By) -> Result<A, Error> {
    let (key, interval) = (args.owned(1), Interval::parse(args, by, 2, 3)?);
    read(SortedCount { key, interval })
}

impl ReadOp for SortedCount {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let set = db.collection::<SortedSets>(&self.key)?;
        Ok(integer(self.interval.ranks(set, End::Front, budget)?.len()))
    }
}

fn remove<A: Parsed>(args: &Args<'_>, by: By) -> Result<A, Error> {
    let (key, interval) = (args.owned(1), Interval::parse(args, by, 2, 3)?);
    write(SortedRemoveRange { key, interval })
}

impl WriteOp for SortedRemoveRange {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<SortedSets>(&self.key)
            .and_then(|set| self.interval.ranks(set, End::Front, &mut Budget::unlimited()))
            .is_ok_and(|ranks| ranks.is_empty())
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, is_first: bool) -> Option<u64> {
        let may_grow_by_removals = matches!(self.interval, Interval::Ranks((..0, 0..)) | Interval::Names(_));
        let set = db
            .collection::<SortedSets>(&self.key)
            .ok()
            .filter(|_| is_first || !may_grow_by_removals)?;
        let ranks = self
            .interval
            .ranks(set, End::Front, &mut Budget::unlimited())
            .ok()?;
        Some(db.removal_reach(&self.key, ranks.len()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let ranks = self
            .interval
            .ranks(db.collection::<SortedSets>(&self.key)?, End::Front, budget)?;
        let event = match self.interval {
            Interval::Ranks(_) => "zremrangebyrank",
            Interval::Scores(_) => "zremrangebyscore",
            Interval::Names(_) => "zremrangebylex",
        };
        remove_ranks(db, &self.key, event, ranks.clone(), budget)?;
        Ok(integer(ranks.len()))
    }
}
