//! Union, intersection and difference of sets and sorted sets. The members of a set have the score 1.

use super::prelude::*;
use crate::base::sort::sorted;
use crate::kv::ops::budget::{LOOKUP_BYTES, VISIT_BYTES};

/// A union of up to this many members is in byte order. Level 2 depends on that, and allows no more.
const SORTED_UNION_MAX: usize = 256 << 10;

/// The most operands that get a finder. One may decode its table, which no budget covers.
const FINDERS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Union,
    Intersection,
    Difference,
}

enum_field!(Operator, "unknown set operator"; 0 => Union, 1 => Intersection, 2 => Difference);

impl Operator {
    /// The cost of storing the result in the first key. `size` is what a source can contribute.
    pub(in crate::kv::commands) fn cost(self, keys: &[Bytes], size: impl Fn(&Bytes) -> usize) -> Cost {
        let mut sizes = keys.iter().skip(1).map(size);
        let bytes = match self {
            Operator::Union => sizes.reduce(usize::saturating_add),
            Operator::Intersection => sizes.min(),
            Operator::Difference => sizes.next(),
        };
        Cost::copy(keys.first().map_or(0, Bytes::len), bytes.unwrap_or(0))
    }
}

/// How the scores of one member are combined.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Aggregate {
    Sum,
    Min,
    Max,
}

enum_field!(Aggregate, "unknown aggregate"; 0 => Sum, 1 => Min, 2 => Max);

impl Aggregate {
    /// As in Redis, a sum that is NaN becomes 0, and the minimum and maximum ignore NaN.
    #[inline]
    fn apply(self, total: Score, next: f64) -> Score {
        let result = match self {
            Aggregate::Sum => total.get() + next,
            Aggregate::Min => total.get().min(next),
            Aggregate::Max => total.get().max(next),
        };
        Score::new(result).unwrap_or_default()
    }
}

struct Operand<'a> {
    table: &'a Table,
    weight: f64,
}

impl<'a> Operand<'a> {
    #[inline]
    fn weighted(&self, value: &[u8]) -> f64 {
        self.weight * Score::from_bytes(value).map_or(1.0, Score::get)
    }

    fn members(&self) -> impl Iterator<Item = Scored<'a>> {
        self.table
            .iter()
            .map(|(member, value)| (member, Score::new(self.weighted(&value)).unwrap_or_default()))
    }
}

pub(in crate::kv::commands) struct Operands<'a> {
    operands: Vec<Operand<'a>>,
    aggregate: Aggregate,
}

/// The replicated price of a member with its score.
const MEMBER_BYTES: u64 = 32;

impl<'a> Operands<'a> {
    pub(in crate::kv::commands) fn sets(db: Db<'a>, keys: &[Bytes]) -> Result<Self, Error> {
        Operands::new(keys.iter().map(|key| db.collection::<Sets>(key)))
    }

    pub(in crate::kv::commands) fn sets_or_sorted_sets(db: Db<'a>, keys: &[Bytes]) -> Result<Self, Error> {
        Operands::new(keys.iter().map(|key| match db.any_collection(key)? {
            Some(Collection::SortedSet(set)) => Ok(set.table()),
            _ => db.collection::<Sets>(key),
        }))
    }

    fn new(tables: impl Iterator<Item = Result<&'a Table, Error>>) -> Result<Self, Error> {
        let operands = tables.map(|table| table.map(|table| Operand { table, weight: 1.0 }));
        Ok(Operands {
            operands: operands.collect::<Result<_, _>>()?,
            aggregate: Aggregate::Sum,
        })
    }

    pub(in crate::kv::commands) fn weighted(mut self, weights: &[Score], aggregate: Aggregate) -> Self {
        for (operand, weight) in self.operands.iter_mut().zip(weights) {
            operand.weight = weight.get();
        }
        Operands { aggregate, ..self }
    }

    pub(in crate::kv::commands) fn combine(
        self,
        operator: Operator,
        budget: &mut Budget,
    ) -> Result<Vec<Scored<'a>>, Error> {
        let mut members = Vec::new();
        let keep = |scored| members.push(scored);
        match operator {
            Operator::Union => return self.smallest_first().union(budget),
            Operator::Intersection => self.smallest_first().filter(true, 0, budget, keep)?,
            Operator::Difference => self.filter(false, 0, budget, keep)?,
        };
        Ok(members)
    }

    /// The size of the intersection, up to `limit` unless that is 0.
    pub(in crate::kv::commands) fn count_common(
        self,
        limit: u64,
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        self.smallest_first()
            .filter(true, limit, budget, drop)
            .map(integer)
    }

    /// This is also the order in which Redis adds scores, which affects rounding.
    fn smallest_first(mut self) -> Self {
        self.operands.sort_by_key(|operand| operand.table.len());
        self
    }

    fn union(&self, budget: &mut Budget) -> Result<Vec<Scored<'a>>, Error> {
        let mut members = Vec::new();
        budget.foresee(
            self.operands
                .iter()
                .map(|operand| operand.table.len() as u64 * LOOKUP_BYTES)
                .sum(),
        )?;
        for operand in &self.operands {
            for (member, score) in operand.members() {
                budget.lookup(&member)?;
                budget.check_temporary(members.len(), MEMBER_BYTES)?;
                members.push((member, score));
            }
        }
        // The budget does not cover spare capacity beside the other vectors.
        members.shrink_to_fit();
        let order = match members.len() <= SORTED_UNION_MAX {
            true => sorted(&members, |_| 0, |(member, _)| member),
            false => Table::sorted(&members),
        };
        let mut union = Vec::<Scored<'a>>::with_capacity(members.len());
        for &(next, score) in order {
            match union.last_mut() {
                Some((member, total)) if *member == next => {
                    *total = self.aggregate.apply(*total, score.get())
                }
                _ => union.push((next, score)),
            }
        }
        Ok(union)
    }

    /// Passes the members of the first operand that are in all others, or in none, to `keep`. Returns their number.
    fn filter(
        &self,
        in_all: bool,
        limit: u64,
        budget: &mut Budget,
        mut keep: impl FnMut(Scored<'a>),
    ) -> Result<usize, Error> {
        /// The members that are expected to be examined for each one within the limit.
        const TRIES: usize = 8;
        let Some((first, others)) = self.operands.split_first() else {
            return Ok(0);
        };
        let limit = if limit == 0 { usize::MAX } else { to_usize(limit) };
        let (count, mut kept) = (first.table.len().min(limit.saturating_mul(TRIES)), 0);
        let price = if others.is_empty() {
            VISIT_BYTES as u64
        } else {
            LOOKUP_BYTES
        };
        budget.foresee(first.table.len().min(limit) as u64 * price)?;
        let finders = others.iter().take(FINDERS_MAX);
        let mut finders = Vec::from_iter(finders.map(|other| other.table.finder(first.table, count)));
        'members: for (member, mut score) in first.members() {
            budget.visit(&member)?;
            for (n, other) in others.iter().enumerate() {
                budget.lookup(&member)?;
                let value =
                    (finders.get_mut(n)).map_or_else(|| other.table.get(&member), |it| it.get(&member));
                match (value, in_all) {
                    (Some(value), true) => score = self.aggregate.apply(score, other.weighted(&value)),
                    (None, false) => {}
                    _ => continue 'members,
                }
            }
            budget.check_temporary(kept, MEMBER_BYTES)?;
            keep((member, score));
            kept += 1;
            if kept == limit {
                break;
            }
        }
        Ok(kept)
    }
}

/// Splits the keys of a `…STORE` command into its destination and its sources.
pub(in crate::kv::commands) fn split_destination(keys: &[Bytes]) -> Result<(&Bytes, &[Bytes]), Error> {
    keys.split_first()
        .ok_or_else(|| err("the destination key is missing"))
}

impl Args<'_> {
    /// Parses the `[LIMIT n]` of `SINTERCARD` and `ZINTERCARD`.
    pub(in crate::kv::commands) fn count_limit(&self, from: usize) -> Result<u64, Error> {
        (from..self.len())
            .step_by(2)
            .try_fold(0, |_, at| match self.is_option(at, "LIMIT", 1) {
                true => self.at_least(at + 1, 0, "LIMIT can't be negative"),
                false => Err(self.syntax(at)),
            })
    }
}
