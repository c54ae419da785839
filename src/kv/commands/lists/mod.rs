//! Commands on the ends of lists: pushes, pops and moves.

pub(in crate::kv) mod elements;

use super::collections::prelude::*;
use super::redelivery::PopKind;
use crate::kv::legacy::rules;

const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const LISTS: &'static [Self] = &[
        spec("LPUSH", -3, WRITE | DENY_OOM | FAST | PACKS, &[Key::Insert.at(1)])
            .syntax("key element …")
            .summary("prepends elements to a list; returns its new length")
            .parser(|args| push(args, End::Front, false)),
        spec("RPUSH", -3, WRITE | DENY_OOM | FAST | PACKS, &[Key::Insert.at(1)])
            .syntax("key element …")
            .summary("appends elements to a list; returns its new length")
            .parser(|args| push(args, End::Back, false)),
        spec(
            "LPUSHX",
            -3,
            WRITE | DENY_OOM | FAST | PACKS,
            &[Key::Insert.at(1)],
        )
        .syntax("key element …")
        .summary("like LPUSH, but only if the list exists")
        .parser(|args| push(args, End::Front, true)),
        spec(
            "RPUSHX",
            -3,
            WRITE | DENY_OOM | FAST | PACKS,
            &[Key::Insert.at(1)],
        )
        .syntax("key element …")
        .summary("like RPUSH, but only if the list exists")
        .parser(|args| push(args, End::Back, true)),
        spec("LPOP", -2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key [count]")
            .summary("removes and returns the first elements, or _ if there are none")
            .parser(|args| pop(args, End::Front)),
        spec("RPOP", -2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key [count]")
            .summary("removes and returns the last elements, or _ if there are none")
            .parser(|args| pop(args, End::Back)),
        spec("LMPOP", -4, WRITE, &[Key::Pop.counted(1)])
            .syntax("numkeys key … LEFT|RIGHT [COUNT n]")
            .summary("pops from the first list that exists; returns its key and the elements, or _")
            .parser(|args| write(ListMultiPop::parse(args, 1)?)),
        spec("LMOVE", 5, WRITE | DENY_OOM, &[Key::Pop.at(1), Key::Insert.at(2)])
            .syntax("source destination LEFT|RIGHT LEFT|RIGHT")
            .summary("moves an element from one list to another; returns it, or _")
            .parser(|args| write(ListMove::parse(args)?)),
        spec(
            "RPOPLPUSH",
            3,
            WRITE | DENY_OOM,
            &[Key::Pop.at(1), Key::Insert.at(2)],
        )
        .syntax("source destination")
        .summary("the same as LMOVE with RIGHT LEFT")
        .parser(|args| write(ListMove::between(args, End::Back, End::Front))),
    ];
}

operations! {
    writes {
        140 => V2("LPUSH or RPUSH") ListPush { key: Bytes, end: End, if_present: bool, elements: Items<Bytes> }
            in Scope::Key(key), BOUND_BY_ARGUMENTS | ADDS_ITEMS;
        141 => V2("LPOP or RPOP") ListPop { key: Bytes, end: End, count: Option<u64> }
            in Scope::Key(key), RETURNS_VALUES | ONLY_REMOVES | BOUND_BY_KEYS;
        142 => V2("LMPOP") ListMultiPop { keys: Vec<Bytes>, end: End, count: u64 }
            in Scope::Keys(keys), RETURNS_VALUES | ONLY_REMOVES;
        143 => V2("LMOVE") ListMove { from: Bytes, to: Bytes, from_end: End, to_end: End }
            in Scope::TwoKeys(from, to), RETURNS_VALUES | MOVES;
    }
    reads {}
}

fn push<A: Parsed>(args: &Args<'_>, end: End, if_present: bool) -> Result<A, Error> {
    write(ListPush {
        key: args.key(),
        end,
        if_present,
        elements: args.elements()?,
    })
}

impl WriteOp for ListPush {
    fn added_bytes(&self, _: Db<'_>, _: &mut Tally) -> Option<i64> {
        Some(self.elements.string_bytes() as i64)
    }

    fn is_noop(&self, db: Db<'_>) -> bool {
        self.if_present && db.get(&self.key).is_none()
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth_by(&self.key, &self.elements, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let len = db.collection::<Lists>(&self.key)?.len();
        if self.if_present && len == 0 {
            return Ok(Reply::Integer(0));
        }
        self.elements
            .iter()
            .try_for_each(|element| budget.insert(element, &[]))?;
        Ok(integer(
            len + push_all(db, &self.key, self.end, self.elements.iter()),
        ))
    }

    fn describe(&self, line: &mut Line) {
        let side = if self.end == End::Front { "L" } else { "R" };
        let suffix = if self.if_present { "X" } else { "" };
        line.word(format_args!("{side}PUSH{suffix}"))
            .string(&self.key)
            .strings(self.elements.iter());
    }
}

pub(super) fn push_all(
    db: &mut DbMut<'_>,
    key: &[u8],
    end: End,
    elements: impl IntoIterator<Item: AsRef<[u8]>, IntoIter: ExactSizeIterator>,
) -> usize {
    /// More than a packed list holds.
    const BATCH: usize = 1024;
    let (mut elements, at_front) = (elements.into_iter(), end == End::Front);
    db.edit::<Lists>(key, end.choose("lpush", "rpush"), |list| {
        let count = elements.len();
        while elements.len() > 1 {
            list.push_all(&Vec::from_iter(elements.by_ref().take(BATCH)), at_front);
        }
        list.push_all(elements.next().as_slice(), at_front);
        count
    })
}

fn discard(db: &mut DbMut<'_>, key: &[u8], end: End, count: usize) {
    db.edit::<Lists>(key, end.choose("lpop", "rpop"), |list| {
        list.remove(end.window(0..list.len(), 0, count));
        count
    });
}

/// Pops up to `count` elements.
fn take(
    db: &mut DbMut<'_>,
    key: &[u8],
    end: End,
    count: u64,
    budget: &mut Budget,
) -> Result<Vec<Reply>, Error> {
    let list = db.collection::<Lists>(key)?;
    let popped = || end.iterate(list.range(0..list.len())).take(to_usize(count));
    let elements = budget.values(popped())?;
    let unscored = || popped().map(|element| (element, None));
    let record = db
        .read()
        .pop_record(key, PopKind::List(end), None, unscored, budget)?;
    discard(db, key, end, elements.len());
    db.keep_pop(record);
    Ok(elements)
}

fn pop<A: Parsed>(args: &Args<'_>, end: End) -> Result<A, Error> {
    if args.len() > 3 {
        return Err(args.wrong_arity());
    }
    let (key, count) = (args.owned(1), args.pop_count()?);
    write(ListPop { key, end, count })
}

impl WriteOp for ListPop {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.count.unwrap_or(1))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        match self.count {
            None => Ok(take(db, &self.key, self.end, 1, budget)?
                .pop()
                .unwrap_or(Reply::Nil)),
            Some(_) if db.get(&self.key).is_none() => Ok(Reply::null_array()),
            Some(count) => take(db, &self.key, self.end, count, budget).map(Reply::List),
        }
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.end == End::Front { "LPOP" } else { "RPOP" };
        line.word(name)
            .string(&self.key)
            .each(self.count, |line, count| line.word(count));
    }
}

impl ListMultiPop {
    pub(in crate::kv) fn parse(args: &Args<'_>, numkeys_at: usize) -> Result<ListMultiPop, Error> {
        let (keys, end, count) = args.multi_pop(numkeys_at, ENDS)?;
        Ok(ListMultiPop { keys, end, count })
    }
}

impl WriteOp for ListMultiPop {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.count)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let Some(key) = self.keys.iter().find(|key| db.get(key).is_some()) else {
            return Ok(Reply::null_array());
        };
        let name = budget.value(key)?;
        let elements = take(db, key, self.end, self.count, budget)?;
        Ok(Reply::List(vec![name, Reply::List(elements)]))
    }
}

impl ListMove {
    pub(in crate::kv) fn parse(args: &Args<'_>) -> Result<ListMove, Error> {
        Ok(ListMove::between(args, args.end(3, ENDS)?, args.end(4, ENDS)?))
    }

    pub(in crate::kv) fn between(args: &Args<'_>, from_end: End, to_end: End) -> ListMove {
        ListMove {
            from: args.owned(1),
            to: args.owned(2),
            from_end,
            to_end,
        }
    }

    /// Moves an element back, unless a client has removed it from the destination or the source has another type.
    pub(super) fn undo(&self, db: &mut DbMut<'_>, element: &Bytes, budget: &mut Budget) -> Result<(), Error> {
        let Some((offset, len)) = self.find_moved(db.read(), element, budget)? else {
            return Ok(());
        };
        // Level 4 does not undo a rotation. Removing the only element of a list would drop its expiry.
        let is_undone = self.from != self.to || len > 1 && rules::undoes_rotations(db.read().store().level());
        if is_undone {
            db.edit::<Lists>(&self.to, "lrem", |list| {
                list.remove(self.to_end.window(0..len, offset, 1));
                1
            });
            push_all(db, &self.from, self.from_end, std::slice::from_ref(element));
        }
        Ok(())
    }

    /// The offset of a moved element in the destination, and that list's length, unless the element cannot move back.
    pub(super) fn find_moved(
        &self,
        db: Db<'_>,
        element: &Bytes,
        budget: &mut Budget,
    ) -> Result<Option<(usize, usize)>, Error> {
        let (Ok(list), Ok(_)) = (
            db.collection::<Lists>(&self.to),
            db.collection::<Lists>(&self.from),
        ) else {
            return Ok(None);
        };
        let len = list.len();
        budget.check_slice(len)?;
        let offset = self
            .to_end
            .iterate(list.range(0..len))
            .position(|other| *other == **element);
        Ok(offset.map(|offset| (offset, len)))
    }
}

impl WriteOp for ListMove {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(self.to.len(), 0)
            .with_source(Source::Moved)
            .with_source_bytes(db.size(&self.from))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let list = db.collection::<Lists>(&self.from)?;
        let Some(element) = self.from_end.iterate(list.range(0..list.len())).next() else {
            return Ok(Reply::Nil);
        };
        db.collection::<Lists>(&self.to)?;
        budget.insert(&element, &[])?;
        budget.output(element.len())?;
        let element = Bytes::copy_from_slice(&element);
        // Pushing first keeps the key and its expiry when a list of one element is rotated.
        push_all(db, &self.to, self.to_end, std::slice::from_ref(&element));
        discard(db, &self.from, self.from_end, 1);
        Ok(Reply::Value(element))
    }
}
