//! Intervals of a sorted set by rank, score or name, and their conversion to ranks.

use crate::kv::commands::collections::prelude::*;

/// What the bounds of an interval refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv::commands) enum By {
    Rank,
    Score,
    Name,
}

/// A lower and an upper bound.
#[derive(Debug)]
pub(crate) enum Interval {
    Ranks((i64, i64)),
    Scores((Cut, Cut)),
    Names((Cut, Cut)),
}

enum_field!(Interval, "unknown kind of interval"; 0 => Ranks(bounds), 1 => Scores(bounds), 2 => Names(bounds));

/// A position between members.
#[derive(Debug)]
pub(crate) enum Cut {
    Start,
    End,
    BelowScore(Score),
    AboveScore(Score),
    BelowName(Bytes),
    AboveName(Bytes),
}

enum_field!(Cut, "unknown kind of bound";
    0 => Start, 1 => End, 2 => BelowScore(score), 3 => AboveScore(score), 4 => BelowName(name), 5 => AboveName(name));

impl Interval {
    pub(in crate::kv::commands) fn parse(
        args: &Args<'_>,
        by: By,
        min_at: usize,
        max_at: usize,
    ) -> Result<Interval, Error> {
        let cuts = |parse: fn(Bytes, bool) -> Option<Cut>, problem: &'static str| {
            parse(args.owned(min_at), false)
                .zip(parse(args.owned(max_at), true))
                .ok_or_else(|| err(problem))
        };
        Ok(match by {
            By::Rank => Interval::Ranks((args.integer(min_at)?, args.integer(max_at)?)),
            By::Score => Interval::Scores(cuts(Cut::at_score, "min or max is not a float")?),
            By::Name => Interval::Names(cuts(Cut::at_name, "min or max not valid string range item")?),
        })
    }

    /// The ascending ranks in the interval. Bounds that are ranks count from `origin`.
    pub(in crate::kv::commands) fn ranks(
        &self,
        set: &SortedSet,
        origin: End,
        budget: &mut Budget,
    ) -> Result<Range<usize>, Error> {
        // Each step of the bisection by name descends the tree.
        budget.lookups(if matches!(self, Interval::Names(_)) { 8 } else { 1 })?;
        Ok(match self {
            Interval::Ranks((start, stop)) => {
                let range = index_range(*start, *stop, set.len());
                origin.window(0..set.len(), range.start, range.len())
            }
            Interval::Scores((min, max)) | Interval::Names((min, max)) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        })
    }
}

impl Cut {
    /// As in Redis, a bound may be empty or overflow, which a score may not.
    fn at_score(text: Bytes, is_max: bool) -> Option<Cut> {
        let exclusive = text.strip_prefix(b"(");
        let score = match exclusive.unwrap_or(&text) {
            [] => Score::default(),
            number => Score::parse_bound(number.trim_ascii_start())?,
        };
        Some(if exclusive.is_some() == is_max {
            Cut::BelowScore(score)
        } else {
            Cut::AboveScore(score)
        })
    }

    fn at_name(text: Bytes, is_max: bool) -> Option<Cut> {
        match (&*text, is_max) {
            (b"-", _) => Some(Cut::Start),
            (b"+", _) => Some(Cut::End),
            ([b'[', ..], false) | ([b'(', ..], true) => Some(Cut::BelowName(text.slice(1..))),
            ([b'[', ..], true) | ([b'(', ..], false) => Some(Cut::AboveName(text.slice(1..))),
            _ => None,
        }
    }

    fn rank(&self, set: &SortedSet) -> usize {
        match self {
            Cut::Start => 0,
            Cut::End => set.len(),
            Cut::BelowScore(score) if score.get() == f64::NEG_INFINITY => 0,
            Cut::AboveScore(score) if score.get() == f64::INFINITY => set.len(),
            Cut::BelowScore(score) => set.rank(&[], *score),
            Cut::AboveScore(score) => set.rank_after(*score),
            Cut::BelowName(name) => match set.common_score() {
                Some(score) => set.rank(name, score),
                None => partition_point(set, |member| member < name),
            },
            Cut::AboveName(name) => match set.common_score() {
                Some(score) => set.rank(&[name, &[0][..]].concat(), score),
                None => partition_point(set, |member| member <= name),
            },
        }
    }
}

/// For names that may not be in order. Bisects by rank instead of descending the tree, so that all nodes agree.
fn partition_point(set: &SortedSet, is_before: impl Fn(&[u8]) -> bool) -> usize {
    let (mut low, mut high) = (0, set.len());
    while low < high {
        let middle = low.midpoint(high);
        if set
            .range(middle..middle + 1)
            .all(|(member, _)| is_before(&member))
        {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
