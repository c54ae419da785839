//! Commands on sets.

use super::collections::algebra::{Operands, Operator, split_destination};
use super::collections::prelude::*;
use super::collections::tables::{self, Kind};
use super::redelivery::PopKind;
use crate::base::rng::Rng;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SETS: &'static [Self] = &[
        spec("SADD", -3, WRITE | DENY_OOM | FAST | PACKS, &[Key::Insert.at(1)])
            .syntax("key member …")
            .summary("adds members to a set; returns the number of new members")
            .parser(|args| {
                let (key, members) = (args.key(), args.elements()?);
                write(SetAdd { key, members })
            }),
        spec("SREM", -3, WRITE | FAST | PACKS, &[Key::Delete.at(1)])
            .syntax("key member …")
            .summary("removes members; returns the number removed")
            .parser(|args| {
                let (key, members) = (args.key(), args.elements()?);
                write(SetRemove { key, members })
            }),
        spec("SPOP", -2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key [count]")
            .summary("removes and returns random members")
            .parser(|args| {
                let (key, count) = (args.owned(1), args.pop_count()?);
                write(SetPop { key, count })
            }),
        spec("SMOVE", 4, WRITE | FAST, &[Key::Pop.at(1), Key::Insert.at(2)])
            .syntax("source destination member")
            .summary("moves a member to another set; returns 1 if it was in the source, otherwise 0")
            .parser(|args| {
                let [from, to, member] = [1, 2, 3].map(|at| args.owned(at));
                write(SetMove { from, to, member })
            }),
        spec("SCARD", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns the number of members")
            .parser(|args| tables::length(args, Kind::Set)),
        spec("SISMEMBER", 3, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key member")
            .summary("returns 1 if the set has the member, otherwise 0")
            .parser(|args| tables::get(args, Kind::Set)),
        spec("SMISMEMBER", -3, READ | FAST, &[Key::Read.at(1)])
            .syntax("key member …")
            .summary("like SISMEMBER, for several members")
            .parser(|args| tables::multi_get(args, Kind::Set)),
        spec("SMEMBERS", 2, READ, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns all members")
            .parser(|args| combine(args, Operator::Intersection)),
        spec("SRANDMEMBER", -2, READ, &[Key::Read.at(1)])
            .syntax("key [count]")
            .summary("returns random members; a negative count allows duplicates")
            .parser(|args| tables::sample(args, Kind::Set)),
        spec("SSCAN", -3, READ, &[Key::Read.at(1)])
            .syntax("key cursor [MATCH pattern] [COUNT n]")
            .summary("returns the next cursor and a batch of members")
            .parser(|args| tables::scan(args, Kind::Set)),
        spec("SUNION", -2, READ, &[Key::Read.rest(1)])
            .syntax("key …")
            .summary("returns the members that are in any of the sets")
            .parser(|args| combine(args, Operator::Union)),
        spec("SINTER", -2, READ, &[Key::Read.rest(1)])
            .syntax("key …")
            .summary("returns the members that are in all of the sets")
            .parser(|args| combine(args, Operator::Intersection)),
        spec("SDIFF", -2, READ, &[Key::Read.rest(1)])
            .syntax("key …")
            .summary("returns the members that are only in the first set")
            .parser(|args| combine(args, Operator::Difference)),
        spec(
            "SUNIONSTORE",
            -3,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.rest(2)],
        )
        .syntax("destination key …")
        .summary("stores the result of SUNION; returns its size")
        .parser(|args| store(args, Operator::Union)),
        spec(
            "SINTERSTORE",
            -3,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.rest(2)],
        )
        .syntax("destination key …")
        .summary("stores the result of SINTER; returns its size")
        .parser(|args| store(args, Operator::Intersection)),
        spec(
            "SDIFFSTORE",
            -3,
            WRITE | DENY_OOM,
            &[Key::Overwrite.at(1), Key::Read.rest(2)],
        )
        .syntax("destination key …")
        .summary("stores the result of SDIFF; returns its size")
        .parser(|args| store(args, Operator::Difference)),
        spec("SINTERCARD", -3, READ, &[Key::Read.counted(1)])
            .syntax("numkeys key … [LIMIT n]")
            .summary("returns the size of the intersection, counting up to n")
            .parser(count_common),
    ];
}

operations! {
    writes {
        160 => V2("SADD") SetAdd { key: Bytes, members: Items<Bytes> }
            in Scope::Key(key), BOUND_BY_ARGUMENTS | HASHES_ITEMS;
        161 => V2("SREM") SetRemove { key: Bytes, members: Items<Bytes> }
            in Scope::Key(key), ONLY_REMOVES | BOUND_BY_ARGUMENTS | PACKED;
        162 => V2("SPOP") SetPop { key: Bytes, count: Option<u64> } in Scope::Key(key), RETURNS_VALUES | ONLY_REMOVES;
        163 => V2("SMOVE") SetMove { from: Bytes, to: Bytes, member: Bytes } in Scope::TwoKeys(from, to), MOVES;
        164 => V2("SUNIONSTORE, SINTERSTORE or SDIFFSTORE") SetStore { keys: Vec<Bytes>, operator: Operator }
            in Scope::Keys(keys), CREATES_FIRST_KEY;
    }
    reads {
        160 => V2("SMEMBERS, SUNION, SINTER or SDIFF") SetCombine { keys: Vec<Bytes>, operator: Operator }
            in Scope::Keys(keys);
        161 => V2("SINTERCARD") SetCountCommon { keys: Vec<Bytes>, limit: u64 } in Scope::Keys(keys);
    }
}

impl WriteOp for SetAdd {
    fn added_bytes(&self, db: Db<'_>, tally: &mut Tally) -> Option<i64> {
        let set = db.collection::<Sets>(&self.key).ok()?;
        let new = self.members.iter().filter(|member| set.get(member).is_none());
        Some(new.map(|member| tally.count(member, member.len() as i64)).sum())
    }

    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<Sets>(&self.key)
            .is_ok_and(|set| self.members.iter().all(|member| set.get(member).is_some()))
    }

    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth_by(&self.key, &self.members, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.collection::<Sets>(&self.key)?;
        self.members
            .iter()
            .try_for_each(|member| budget.insert(member, &[]))?;
        Ok(integer(add_all(
            db,
            &self.key,
            self.members.iter().map(Element::from),
        )))
    }
}

/// Returns the number of new members. The key must hold a set, or nothing.
pub(super) fn add_all<'a>(
    db: &mut DbMut<'_>,
    key: &[u8],
    members: impl ExactSizeIterator<Item = Element<'a>>,
) -> usize {
    let entries = members.map(|member| (member, Element::default()));
    db.edit::<Sets>(key, "sadd", |set| set.insert_all(entries, None))
}

impl WriteOp for SetRemove {
    fn is_noop(&self, db: Db<'_>) -> bool {
        db.collection::<Sets>(&self.key)
            .is_ok_and(|set| self.members.iter().all(|member| set.get(member).is_none()))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        tables::remove::<Sets>(db, &self.key, "srem", self.members.iter(), budget)
    }
}

impl WriteOp for SetPop {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.count.unwrap_or(1))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let set = db.collection::<Sets>(&self.key)?;
        // The seed is replicated state, so all nodes pick the same members.
        let weight = db.get(&self.key).map_or(0, |record| record.weight(&self.key));
        let rng = Rng::new(weight ^ db.read().time_ms());
        let mut members = Vec::new();
        for (member, _) in tables::pick_distinct(set, self.count.map_or(1, to_usize), rng, budget)? {
            budget.output(member.len())?;
            members.push(Bytes::copy_from_slice(&member));
        }
        let popped = || members.iter().map(|member| (Element::from(&**member), None));
        let record = db
            .read()
            .pop_record(&self.key, PopKind::Set, None, popped, budget)?;
        tables::remove::<Sets>(db, &self.key, "spop", members.iter().map(Bytes::as_ref), budget)?;
        db.keep_pop(record);
        let mut members = members.into_iter().map(Reply::Value);
        Ok(if self.count.is_some() {
            Reply::set(members)
        } else {
            members.next().unwrap_or(Reply::Nil)
        })
    }
}

impl WriteOp for SetMove {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        growth(&self.to, [self.member.len()])
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let source = db.collection::<Sets>(&self.from)?;
        if source.len() > 0 {
            db.collection::<Sets>(&self.to)?;
        }
        let is_member = source.get(&self.member).is_some();
        if is_member && self.from != self.to {
            budget.insert(&self.member, &[])?;
            db.edit::<Sets>(&self.from, "srem", |set| set.remove(&self.member).into());
            db.edit::<Sets>(&self.to, "sadd", |set| set.insert(&self.member, &[]).into());
        }
        Ok(integer(is_member))
    }
}

fn combine<A: Parsed>(args: &Args<'_>, operator: Operator) -> Result<A, Error> {
    read(SetCombine {
        keys: args.rest(1),
        operator,
    })
}

impl ReadOp for SetCombine {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let mut members = Operands::sets(db, &self.keys)?.combine(self.operator, budget)?;
        tables::order_integers(&mut members);
        budget.fill(Reply::set([]), members.iter(), |budget, (member, _)| {
            Ok([budget.value(member)?])
        })
    }
}

fn store<A: Parsed>(args: &Args<'_>, operator: Operator) -> Result<A, Error> {
    write(SetStore {
        keys: args.rest(1),
        operator,
    })
}

impl WriteOp for SetStore {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        self.operator.cost(&self.keys, |key| db.size(key))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (destination, sources) = split_destination(&self.keys)?;
        let members = Operands::sets(db.read(), sources)?.combine(self.operator, budget)?;
        members
            .iter()
            .try_for_each(|(member, _)| budget.insert(member, &[]))?;
        let set = Table::from_distinct(&members);
        let event = match self.operator {
            Operator::Union => "sunionstore",
            Operator::Intersection => "sinterstore",
            Operator::Difference => "sdiffstore",
        };
        db.put_result::<Sets>(destination, event, set, budget)
    }
}

fn count_common<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let count = args.at_least(1, 1, "numkeys should be greater than 0")?;
    if to_usize(count) > args.len() - 2 {
        return Err(err("Number of keys can't be greater than number of args"));
    }
    let keys = args.keys(2, count)?;
    let limit = args.count_limit(2 + keys.len())?;
    read(SetCountCommon { keys, limit })
}

impl ReadOp for SetCountCommon {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Operands::sets(db, &self.keys)?.count_common(self.limit, budget)
    }
}
