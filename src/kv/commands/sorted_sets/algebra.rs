//! Commands that combine sorted sets.

use super::{build, members_reply};
use crate::kv::commands::collections::algebra::{Aggregate, Operands, Operator, split_destination};
use crate::kv::commands::collections::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SORTED_ALGEBRA: &'static [Self] = &[
        spec("ZUNION", -3, READ, &[Key::Read.counted(1)])
            .syntax("numkeys key … [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]")
            .summary("returns the members that are in any of the sorted sets")
            .parser(|args| read(parse(args, Operator::Union, false)?)),
        spec("ZINTER", -3, READ, &[Key::Read.counted(1)])
            .syntax("numkeys key … [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]")
            .summary("returns the members that are in all of the sorted sets")
            .parser(|args| read(parse(args, Operator::Intersection, false)?)),
        spec("ZDIFF", -3, READ, &[Key::Read.counted(1)])
            .syntax("numkeys key … [WITHSCORES]")
            .summary("returns the members that are only in the first sorted set")
            .parser(|args| read(parse(args, Operator::Difference, false)?)),
        spec(
            "ZUNIONSTORE",
            -4,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.counted(2)],
        )
        .syntax("destination numkeys key … [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]")
        .summary("stores the result of ZUNION; returns its size")
        .parser(|args| store(args, Operator::Union)),
        spec(
            "ZINTERSTORE",
            -4,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.counted(2)],
        )
        .syntax("destination numkeys key … [WEIGHTS weight …] [AGGREGATE SUM|MIN|MAX]")
        .summary("stores the result of ZINTER; returns its size")
        .parser(|args| store(args, Operator::Intersection)),
        spec(
            "ZDIFFSTORE",
            -4,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.counted(2)],
        )
        .syntax("destination numkeys key …")
        .summary("stores the result of ZDIFF; returns its size")
        .parser(|args| store(args, Operator::Difference)),
        spec("ZINTERCARD", -3, READ, &[Key::Read.counted(1)])
            .syntax("numkeys key … [LIMIT n]")
            .summary("returns the size of the intersection, counting up to n")
            .parser(|args| {
                let keys = sources(args, 1)?;
                let limit = args.count_limit(2 + keys.len())?;
                read(SortedCountCommon { keys, limit })
            }),
    ];
}

operations! {
    writes {
        135 => V2("ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE") SortedStore { keys: Vec<Bytes>, formula: Formula }
            in Scope::Keys(keys), CREATES_FIRST_KEY;
    }
    reads {
        135 => V2("ZUNION, ZINTER or ZDIFF") SortedCombine { keys: Vec<Bytes>, formula: Formula, with_scores: bool }
            in Scope::Keys(keys);
        136 => V2("ZINTERCARD") SortedCountCommon { keys: Vec<Bytes>, limit: u64 } in Scope::Keys(keys);
    }
}

#[derive(Debug)]
pub(crate) struct Formula {
    operator: Operator,
    /// Missing weights are 1.
    weights: Vec<Score>,
    aggregate: Aggregate,
}

struct_field!(Formula: operator, weights, aggregate);

impl Formula {
    fn evaluate<'a>(
        &self,
        db: Db<'a>,
        keys: &[Bytes],
        budget: &mut Budget,
    ) -> Result<Vec<Scored<'a>>, Error> {
        Operands::sets_or_sorted_sets(db, keys)?
            .weighted(&self.weights, self.aggregate)
            .combine(self.operator, budget)
    }
}

fn sources(args: &Args<'_>, numkeys_at: usize) -> Result<Vec<Bytes>, Error> {
    match args.integer(numkeys_at)? {
        ..1 => Err(err(format!(
            "at least 1 input key is needed for '{}' command",
            args.lower_name()
        ))),
        count => args.keys(numkeys_at + 1, count.unsigned_abs()),
    }
}

fn parse(args: &Args<'_>, operator: Operator, stores: bool) -> Result<SortedCombine, Error> {
    let numkeys_at = 1 + usize::from(stores);
    let keys = sources(args, numkeys_at)?;
    let mut formula = Formula {
        operator,
        weights: Vec::new(),
        aggregate: Aggregate::Sum,
    };
    let (mut at, mut with_scores) = (numkeys_at + 1 + keys.len(), false);
    while at < args.len() {
        if operator != Operator::Difference && args.is_option(at, "WEIGHTS", keys.len()) {
            let weights: Option<_> = (1..=keys.len())
                .map(|n| Score::parse(args.bytes(at + n)))
                .collect();
            formula.weights = weights.ok_or_else(|| err("weight value is not a float"))?;
            at += keys.len();
        } else if operator != Operator::Difference && args.is_option(at, "AGGREGATE", 1) {
            at += 1;
            formula.aggregate = match args.bytes(at).to_ascii_uppercase().as_slice() {
                b"SUM" => Aggregate::Sum,
                b"MIN" => Aggregate::Min,
                b"MAX" => Aggregate::Max,
                _ => return Err(args.syntax(at)),
            };
        } else if !stores && args.is(at, "WITHSCORES") {
            with_scores = true;
        } else {
            return Err(args.syntax(at));
        }
        at += 1;
    }
    Ok(SortedCombine {
        keys,
        formula,
        with_scores,
    })
}

impl ReadOp for SortedCombine {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let members = self.formula.evaluate(db, &self.keys, budget)?;
        budget.lookups(members.len())?;
        members_reply(
            Table::by_score(&members).into_iter().copied(),
            self.with_scores,
            budget,
        )
    }
}

fn store<A: Parsed>(args: &Args<'_>, operator: Operator) -> Result<A, Error> {
    let SortedCombine {
        mut keys, formula, ..
    } = parse(args, operator, true)?;
    keys.insert(0, args.owned(1));
    write(SortedStore { keys, formula })
}

impl WriteOp for SortedStore {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let added_scores = |key: &Bytes| Score::BYTES * db.collection::<Sets>(key).map_or(0, Table::len);
        self.formula
            .operator
            .cost(&self.keys, |key| db.size(key) + added_scores(key))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (destination, sources) = split_destination(&self.keys)?;
        let set = build(self.formula.evaluate(db.read(), sources, budget)?, budget)?;
        let event = match self.formula.operator {
            Operator::Union => "zunionstore",
            Operator::Intersection => "zinterstore",
            Operator::Difference => "zdiffstore",
        };
        db.put_result::<SortedSets>(destination, event, set, budget)
    }
}

impl ReadOp for SortedCountCommon {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Operands::sets_or_sorted_sets(db, &self.keys)?.count_common(self.limit, budget)
    }
}
