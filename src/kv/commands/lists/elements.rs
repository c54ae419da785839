//! Commands that address the elements of a list by index or by value.

use crate::kv::commands::collections::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const LIST_ELEMENTS: &'static [Self] = &[
        spec("LLEN", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the length of a list")
            .parser(|args| read(ListLength { key: args.owned(1) })),
        spec("LINDEX", 3, READ, &[Key::Read.at(1)])
            .syntax("key index")
            .summary("returns the element at the index, or _; -1 is the last element")
            .parser(|args| {
                let (key, index) = (args.owned(1), args.integer(2)?);
                read(ListGet { key, index })
            }),
        spec("LRANGE", 4, READ, &[Key::Read.at(1)])
            .syntax("key start stop")
            .summary("returns the elements between two indexes, both included")
            .parser(|args| {
                let (key, start, stop) = (args.owned(1), args.integer(2)?, args.integer(3)?);
                read(ListRange { key, start, stop })
            }),
        spec("LPOS", -3, READ, &[Key::Read.at(1)])
            .syntax("key element [RANK n] [COUNT n] [MAXLEN n]")
            .summary("returns the index of a matching element, or _; with COUNT, a list of indexes")
            .parser(find),
        spec("LSET", 4, WRITE | DENY_OOM, &[Key::Update.at(1)])
            .syntax("key index element")
            .summary("replaces the element at the index")
            .parser(|args| {
                let (key, index, element) = (args.owned(1), args.integer(2)?, args.owned(3));
                write(ListSet { key, index, element })
            }),
        spec("LINSERT", 5, WRITE | DENY_OOM, &[Key::Insert.at(1)])
            .syntax("key BEFORE|AFTER pivot element")
            .summary("inserts next to the pivot; returns the new length, or -1 if there is no pivot")
            .parser(|args| {
                write(ListInsert {
                    key: args.owned(1),
                    side: args.end(2, ["BEFORE", "AFTER"])?,
                    pivot: args.owned(3),
                    element: args.owned(4),
                })
            }),
        spec("LREM", 4, WRITE, &[Key::Delete.at(1)])
            .syntax("key count element")
            .summary("removes count matches, from the back if negative, all if 0; returns their number")
            .parser(|args| {
                let (key, count, element) = (args.owned(1), args.integer(2)?, args.owned(3));
                write(ListRemove { key, count, element })
            }),
        spec("LTRIM", 4, WRITE, &[Key::Delete.at(1)])
            .syntax("key start stop")
            .summary("keeps only the elements between two indexes, both included")
            .parser(|args| {
                let (key, start, stop) = (args.owned(1), args.integer(2)?, args.integer(3)?);
                write(ListTrim { key, start, stop })
            }),
    ];
}

operations! {
    writes {
        150 => V2("LSET") ListSet { key: Bytes, index: i64, element: Bytes }
            in Scope::Key(key), EDITS_MIDDLE;
        151 => V2("LINSERT") ListInsert { key: Bytes, side: End, pivot: Bytes, element: Bytes }
            in Scope::Key(key), EDITS_MIDDLE;
        152 => V2("LREM") ListRemove { key: Bytes, count: i64, element: Bytes }
            in Scope::Key(key),
            ONLY_REMOVES | BOUND_BY_KEYS | EDITS_MIDDLE | when(count.unsigned_abs() != 1, UNKNOWN_MEMORY);
        153 => V2("LTRIM") ListTrim { key: Bytes, start: i64, stop: i64 }
            in Scope::Key(key), ONLY_REMOVES | BOUND_BY_KEYS;
    }
    reads {
        150 => V2("LLEN") ListLength { key: Bytes } in Scope::Key(key), BOUND_BY_ARGUMENTS;
        151 => V2("LINDEX") ListGet { key: Bytes, index: i64 } in Scope::Key(key);
        152 => V2("LRANGE") ListRange { key: Bytes, start: i64, stop: i64 } in Scope::Key(key), BOUND_BY_KEYS;
        153 => V2("LPOS") ListFind { key: Bytes, element: Bytes, rank: i64, count: Option<u64>, max_len: u64 }
            in Scope::Key(key);
    }
}

impl ReadOp for ListLength {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(db.collection::<Lists>(&self.key)?.len()))
    }
}

impl ReadOp for ListGet {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        budget.value_or_nil(
            list.range(index_range(self.index, self.index, list.len()))
                .next()
                .as_deref(),
        )
    }
}

impl ReadOp for ListRange {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        budget
            .values(list.range(index_range(self.start, self.stop, list.len())))
            .map(Reply::List)
    }
}

fn find<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut rank, mut count, mut max_len) = (1, None, 0);
    for at in (3..args.len()).step_by(2) {
        if args.is_option(at, "RANK", 1) {
            rank = args.symmetric(at + 1)?;
            if rank == 0 {
                return Err(err(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                     or use negative to start from the end of the list",
                ));
            }
        } else if args.is_option(at, "COUNT", 1) {
            count = Some(args.at_least(at + 1, 0, "COUNT can't be negative")?);
        } else if args.is_option(at, "MAXLEN", 1) {
            max_len = args.at_least(at + 1, 0, "MAXLEN can't be negative")?;
        } else {
            return Err(args.syntax(at));
        }
    }
    read(ListFind {
        key: args.owned(1),
        element: args.owned(2),
        rank,
        count,
        max_len,
    })
}

fn unlimited_if_zero(count: u64) -> usize {
    if count == 0 { usize::MAX } else { to_usize(count) }
}

/// The elements with their indexes, from the back if `direction` is negative.
fn indexed(list: &List, direction: i64) -> impl Iterator<Item = (usize, Element<'_>)> {
    let end = if direction < 0 { End::Back } else { End::Front };
    end.iterate(list.range(0..list.len()).enumerate())
}

/// Returns the indexes of the first `count` matches.
fn matches<'a>(
    elements: impl Iterator<Item = (usize, Element<'a>)>,
    wanted: &[u8],
    count: usize,
    budget: &mut Budget,
) -> Result<Vec<usize>, Error> {
    const INDEX_BYTES: u64 = 8;
    let mut indexes = Vec::new();
    for (index, element) in elements {
        if indexes.len() == count {
            break;
        }
        // Elements of another length are not read.
        budget.visit(if element.len() == wanted.len() {
            &element
        } else {
            &[]
        })?;
        if *element == *wanted {
            budget.check_temporary(indexes.len(), INDEX_BYTES)?;
            indexes.push(index);
        }
    }
    Ok(indexes)
}

impl ReadOp for ListFind {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        let elements = indexed(list, self.rank).take(unlimited_if_zero(self.max_len));
        let skip = to_usize(self.rank.unsigned_abs().saturating_sub(1));
        let count = self.count.map_or(1, unlimited_if_zero).saturating_add(skip);
        let indexes = matches(elements, &self.element, count, budget)?;
        let mut replies = indexes
            .into_iter()
            .skip(skip)
            .map(|index| budget.output(0).map(|()| integer(index)));
        match self.count {
            None => replies.next().unwrap_or(Ok(Reply::Nil)),
            Some(_) => replies.collect::<Result<_, _>>().map(Reply::List),
        }
    }
}

impl WriteOp for ListSet {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(self.element.len(), 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        let range = index_range(self.index, self.index, list.len());
        let problem = if list.len() == 0 {
            "no such key"
        } else {
            "index out of range"
        };
        budget.visit(&list.range(range.clone()).next().ok_or_else(|| err(problem))?)?;
        budget.insert(&self.element, &[])?;
        db.edit::<Lists>(&self.key, "lset", |list| {
            list.replace(range.start, &self.element);
            1
        });
        Ok(Reply::Ok)
    }
}

impl WriteOp for ListInsert {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.key, [self.element.len()]).with_reach(u64::MAX)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        let len = list.len();
        let Some(pivot) = matches(indexed(list, 1), &self.pivot, 1, budget)?.pop() else {
            return Ok(Reply::Integer(if len == 0 { 0 } else { -1 }));
        };
        budget.insert(&self.element, &[])?;
        db.edit::<Lists>(&self.key, "linsert", |list| {
            list.insert(self.side.choose(pivot, pivot + 1), &self.element);
            1
        });
        Ok(integer(len + 1))
    }
}

impl WriteOp for ListRemove {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        const VISITS_PER_REMOVAL: usize = 32;
        let len = db.collection::<Lists>(&self.key).ok()?.len();
        let removed = unlimited_if_zero(self.count.unsigned_abs()).min(len);
        Some(db.removal_reach(&self.key, removed + len / VISITS_PER_REMOVAL))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        let count = unlimited_if_zero(self.count.unsigned_abs());
        let mut indexes = matches(indexed(list, self.count), &self.element, count, budget)?;
        budget.lookups(indexes.len())?;
        indexes.sort_unstable();
        let runs = indexes.chunk_by(|index, next| index + 1 == *next).count();
        budget.copy_blocks(runs, db.read().size(&self.key))?;
        Ok(integer(db.edit::<Lists>(&self.key, "lrem", |list| {
            list.remove_all(&indexes);
            indexes.len()
        })))
    }
}

impl WriteOp for ListTrim {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(u64::MAX)
    }

    fn reach_in(&self, db: Db<'_>, _: bool) -> Option<u64> {
        let len = db.collection::<Lists>(&self.key).ok()?.len();
        Some(db.removal_reach(&self.key, len - index_range(self.start, self.stop, len).len()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.key)?;
        let kept = index_range(self.start, self.stop, list.len());
        if kept.is_empty() {
            db.clear::<Lists>(&self.key, "ltrim");
            return Ok(Reply::Ok);
        }
        let visit = |range: Range<usize>, budget: &mut Budget| {
            budget.visit_all(list.content_bytes(range.clone()), list.range(range))
        };
        budget.trim(|budget| {
            visit(0..kept.start, budget)?;
            visit(kept.end..list.len(), budget)
        })?;
        // As in Redis, this is a write even if it removes nothing.
        db.edit::<Lists>(&self.key, "ltrim", |list| {
            list.trim(kept);
            1
        });
        Ok(Reply::Ok)
    }
}
