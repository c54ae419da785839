//! Union, intersection and difference of sets and sorted sets. The members of a set have the score 1.

use super::prelude::*;

/// A union of up to this many members is in byte order. Level 2 depends on that, and allows no more.
const SORTED_UNION_MAX: usize = 256 << 10;

/// The most operands that are decoded for their lookups, which no budget covers.
const DECODED_MAX: usize = 8;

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
        match operator {
            Operator::Union => self.smallest_first().union(budget),
            Operator::Intersection => self.smallest_first().filter(true, 0, budget),
            Operator::Difference => self.filter(false, 0, budget),
        }
    }

    /// The size of the intersection, up to `limit` unless that is 0.
    pub(in crate::kv::commands) fn count_common(
        self,
        limit: u64,
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        Ok(integer(self.smallest_first().filter(true, limit, budget)?.len()))
    }

    /// This is also the order in which Redis adds scores, which affects rounding.
    fn smallest_first(mut self) -> Self {
        self.operands.sort_by_key(|operand| operand.table.len());
        self
    }

    fn union(&self, budget: &mut Budget) -> Result<Vec<Scored<'a>>, Error> {
        let mut members = Vec::new();
        for (member, score) in self.operands.iter().flat_map(Operand::members) {
            budget.lookup(&member)?;
            budget.check_temporary(members.len(), MEMBER_BYTES)?;
            members.push((member, score));
        }
        if members.len() <= SORTED_UNION_MAX {
            members.sort_by(|(left, _), (right, _)| (**left).cmp(right));
        } else {
            members = in_table_order(members);
        }
        members.dedup_by(|(next, score), (member, total)| {
            let is_duplicate = next == member;
            if is_duplicate {
                *total = self.aggregate.apply(*total, score.get());
            }
            is_duplicate
        });
        Ok(members)
    }

    /// Keeps the members of the first operand that are in all others, or in none.
    fn filter(&self, in_all: bool, limit: u64, budget: &mut Budget) -> Result<Vec<Scored<'a>>, Error> {
        let mut members = Vec::new();
        let count = self.operands.first().map_or(0, |first| first.table.len());
        let others = self.operands.iter().skip(1);
        let getters = Vec::from_iter(
            others
                .clone()
                .take(DECODED_MAX)
                .map(|other| other.table.getter(count)),
        );
        'members: for (member, mut score) in self.operands.iter().take(1).flat_map(Operand::members) {
            budget.visit(&member)?;
            for (n, other) in others.clone().enumerate() {
                budget.lookup(&member)?;
                let value = getters
                    .get(n)
                    .map_or_else(|| other.table.get(&member), |get| get(&member));
                match (value, in_all) {
                    (Some(value), true) => score = self.aggregate.apply(score, other.weighted(&value)),
                    (None, false) => {}
                    _ => continue 'members,
                }
            }
            budget.check_temporary(members.len(), MEMBER_BYTES)?;
            members.push((member, score));
            if members.len() as u64 == limit {
                break;
            }
        }
        Ok(members)
    }
}

/// Sorts members as a large table does, and keeps equal ones in order. Each operand is a sorted run already.
fn in_table_order(mut members: Vec<Scored<'_>>) -> Vec<Scored<'_>> {
    // The budget does not cover spare capacity beside the second vector.
    members.shrink_to_fit();
    let mut hashed: Vec<_> = members
        .into_iter()
        .map(|scored| (Table::hash(&scored.0), scored))
        .collect();
    hashed.sort_by_key(|&(hash, (member, _))| (hash, member.len(), member));
    hashed.into_iter().map(|(_, scored)| scored).collect()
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
