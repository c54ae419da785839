//! Commands that work on keys regardless of their values: `RENAME`, `COPY`, `MOVE`, `DELPREFIX` and `TOUCH`.

use crate::base::limits::{PREFIX_KEYS_MAX, PREFIX_KEYS_MAX_BYTES};
use crate::kv::commands::generic::metadata::Touch;
use crate::kv::commands::prelude::*;
use crate::kv::keyspace::key::Key as StoredKey;
use crate::kv::ops::budget::Visited;
use crate::kv::types::value::Value;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const KEYS: &'static [Self] = &[
        spec("RENAME", 3, WRITE, &[Key::Pop.at(1), Key::Overwrite.at(2)])
            .syntax("key newkey")
            .summary("renames the key, overwriting newkey; fails if there is no such key")
            .parser(|args| rename(args, false)),
        spec("RENAMENX", 3, WRITE | FAST, &[Key::Pop.at(1), Key::Create.at(2)])
            .syntax("key newkey")
            .summary("renames the key unless newkey exists; returns 1 if it was renamed, otherwise 0")
            .parser(|args| rename(args, true)),
        spec(
            "COPY",
            -3,
            WRITE | DENY_OOM,
            &[Key::Read.at(1), Key::Overwrite.at(2)],
        )
        .syntax("key newkey [DB index] [REPLACE]")
        .summary(
            "copies the value and expiry if newkey is absent or REPLACE is given; returns 1 if \
                 copied, otherwise 0",
        )
        .parser(copy),
        spec("MOVE", 3, WRITE | FAST, &[Key::Modify.at(1)])
            .syntax("key index")
            .summary(
                "moves the key to another database unless it exists there; returns 1 if moved, otherwise 0",
            )
            .parser(|args| {
                write(Move {
                    key: args.owned(1),
                    db: args.database(2)?,
                })
            }),
        spec("DELPREFIX", -2, WRITE | DANGEROUS, &[])
            .denied_with(&["DEL", "FLUSHALL"])
            .syntax("prefix [LIMIT n]")
            .summary(
                "atomically deletes the keys that start with the prefix, or the first n; returns their \
                 number",
            )
            .parser(delete_prefix),
        spec("TOUCH", -2, READ | FAST, &[Key::Inspect.rest(1)])
            .routed(Fanout::ByKey, Aggregation::Sum)
            .syntax("key …")
            .summary("marks the keys as recently used; returns how many exist")
            .parser(|args| read(Touch { keys: args.rest(1) })),
    ];
}

operations! {
    writes {
        24 => BASE("RENAME") Rename { from: Bytes, to: Bytes, if_absent: bool }
            in Scope::TwoKeys(from, to), MOVES | RENAMES;
        25 => BASE("COPY") Copy { from: Bytes, to: Bytes, replace: bool }
            in Scope::TwoKeys(from, to), AMPLIFIES | CREATES_SECOND_KEY;
        36 => V3("MOVE") Move { key: Bytes, db: DbIndex }
            in Scope::KeysAcross(key, key, *db), ADDS_NO_DATA | AMPLIFIES | RENAMES;
        37 => V3("COPY to another database") CopyAcross { from: Bytes, to: Bytes, db: DbIndex, replace: bool }
            in Scope::KeysAcross(from, to, *db), AMPLIFIES | CREATES_SECOND_KEY;
        49 => V2("DELPREFIX") DeletePrefix { prefix: Bytes, limit: Option<u64> }
            in Scope::Prefix(prefix), DELETES_IN_BULK | ONLY_REMOVES | UNMETERED;
    }
    reads {}
}

fn rename<A: Parsed>(args: &Args<'_>, if_absent: bool) -> Result<A, Error> {
    write(Rename {
        from: args.owned(1),
        to: args.owned(2),
        if_absent,
    })
}

impl WriteOp for Rename {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let growth = self.to.len().saturating_sub(self.from.len());
        Cost::new(growth, db.length(&self.from))
            .with_source(Source::Moved)
            .with_source_bytes(db.size(&self.from))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (from, to, if_absent) = (&self.from, &self.to, self.if_absent);
        if db.get_for_write(from).is_none() {
            return Err(err("no such key"));
        }
        // A key that keeps its name is not written.
        let moves = from != to && !(if_absent && db.get_for_write(to).is_some());
        if moves && let Some((value, lifetime)) = contents(db, from) {
            // Remove first, so that the lease never exceeds its key limit.
            db.remove(from);
            notify_if_replaced(db, to);
            db.put_value(to, value, lifetime);
            db.notify(EventClass::Generic, "rename_from", from);
            db.notify(EventClass::Generic, "rename_to", to);
        }
        Ok(if if_absent {
            Reply::Integer(moves.into())
        } else {
            Reply::Ok
        })
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.if_absent { "RENAMENX" } else { "RENAME" };
        line.word(name).strings([&self.from, &self.to]);
    }
}

/// What a key's copy consists of.
fn contents(db: &mut DbMut<'_>, key: &[u8]) -> Option<(Value, Lifetime)> {
    db.get_for_write(key)
        .map(|record| (record.to_value(), record.lifetime()))
}

/// Redis reports the destination as a new key even if it existed.
pub(in crate::kv::commands) fn notify_if_replaced(db: &mut DbMut<'_>, key: &[u8]) {
    if db.read().stored(key).is_some() {
        db.notify(EventClass::New, "new", key);
    }
}

fn copy<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut replace, mut db) = (false, None);
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "REPLACE") {
            replace = true;
            at += 1;
        } else if args.is_option(at, "DB", 1) {
            db = Some(args.database(at + 1)?);
            at += 2;
        } else {
            return Err(args.syntax(at));
        }
    }
    let (from, to) = (args.owned(1), args.owned(2));
    match db {
        Some(db) => write(CopyAcross {
            from,
            to,
            db,
            replace,
        }),
        None if from == to => Err(same_object()),
        None => write(Copy { from, to, replace }),
    }
}

fn copy_cost(db: Db<'_>, from: &[u8], to: &[u8]) -> Cost {
    let length = db.get(from).map(|record| record.bytes());
    Cost {
        growth: length.map_or(0, |length| to.len() + length),
        processed: db.length(from),
        ..Cost::copy(to.len(), length.unwrap_or(0))
    }
}

fn copy_key(
    db: &mut DbMut<'_>,
    from: &Bytes,
    to: &Bytes,
    target: DbIndex,
    replace: bool,
    budget: &mut Budget,
) -> Result<Reply, Error> {
    db.read().store().check_database(target)?;
    if from == to && target == db.read().index() {
        return Err(same_object());
    }
    let Some((value, lifetime)) = contents(db, from) else {
        return Ok(Reply::Integer(0));
    };
    let index_bytes = match &value {
        Value::Collection(collection) => collection.index_bytes(),
        _ => 0,
    };
    let target = &mut db.other(target)?;
    let copies = replace || target.get_for_write(to).is_none();
    if copies {
        budget.check_memory(target.read(), to, value.bytes())?;
        // The copy stops sharing memory when a snapshot is loaded.
        budget.allocate((value.bytes() + index_bytes) as u64)?;
        notify_if_replaced(target, to);
        target.put_value(to, value, Lifetime::until(lifetime.expiry));
        target.notify(EventClass::Generic, "copy_to", to);
    }
    Ok(Reply::Integer(copies.into()))
}

fn same_object() -> Error {
    err("source and destination objects are the same")
}

impl WriteOp for Copy {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        copy_cost(db, &self.from, &self.to)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let own = db.read().index();
        copy_key(db, &self.from, &self.to, own, self.replace, budget)
    }

    fn describe(&self, line: &mut Line) {
        self.replace
            .describe("REPLACE", line.word("COPY").strings([&self.from, &self.to]));
    }
}

impl WriteOp for CopyAcross {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        copy_cost(db, &self.from, &self.to)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        copy_key(db, &self.from, &self.to, self.db, self.replace, budget)
    }
}

impl WriteOp for Move {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.length(&self.key))
            .with_source(Source::Moved)
            .with_source_bytes(db.size(&self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let key = &self.key;
        db.read().store().check_database(self.db)?;
        if self.db == db.read().index() {
            return Err(same_object());
        }
        let Some((value, lifetime)) = contents(db, key) else {
            return Ok(Reply::Integer(0));
        };
        let mut target = db.other(self.db)?;
        if target.get_for_write(key).is_some() {
            return Ok(Reply::Integer(0));
        }
        target.put_value(key, value, lifetime);
        db.remove(key);
        db.notify(EventClass::Generic, "move_from", key);
        db.other(self.db)?.notify(EventClass::Generic, "move_to", key);
        Ok(Reply::Integer(1))
    }
}

/// The cost of visiting a key, as an equivalent number of written bytes.
const VISIT_BYTES: u64 = 128;

fn delete_prefix<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let prefix = args.owned(1);
    // An unset variable in a script must not delete everything.
    if prefix.is_empty() {
        return Err(err("the prefix is empty; use FLUSHALL to delete all keys"));
    }
    let limit = match args.len() {
        2 => None,
        _ if !args.is(2, "LIMIT") => return Err(args.syntax(2)),
        4 => Some(args.limit(3, PREFIX_KEYS_MAX)?),
        _ => return Err(args.syntax(4)),
    };
    write(DeletePrefix { prefix, limit })
}

impl WriteOp for DeletePrefix {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        // Expired keys do not count towards `LIMIT`.
        Cost::NONE.with_reach(PREFIX_KEYS_MAX)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let visited = &mut budget.visited;
        let visited_before = visited.keys;
        let Some(keys) = self.select(db.read(), visited) else {
            db.count_work((visited.keys - visited_before) * VISIT_BYTES);
            let text = format!(
                "DELPREFIX exceeds {PREFIX_KEYS_MAX} keys or {} MiB of key names; use LIMIT; nothing was done",
                PREFIX_KEYS_MAX_BYTES >> 20
            );
            return Err(err(text));
        };
        budget.check_slice(keys.len())?;
        for (key, is_live) in &keys {
            if *is_live {
                db.delete(key.as_slice());
            } else {
                db.expire(key.as_slice());
            }
        }
        let count = keys.iter().filter(|(_, is_live)| *is_live).count();
        let index = db.read().index();
        db.store_mut().note_bulk_deletion("DELPREFIX", Some(index), count);
        Ok(integer(count))
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.with_prefix(&self.prefix).next().is_some()
    }
}

impl DeletePrefix {
    /// Returns the keys to remove and whether each is still live, or `None` if they exceed the bounds.
    fn select(&self, db: Db<'_>, visited: &mut Visited) -> Option<Vec<(StoredKey, bool)>> {
        let (mut keys, mut live) = (Vec::new(), 0);
        for (key, record) in db.with_prefix(&self.prefix) {
            if Some(live) == self.limit {
                break;
            }
            if !visited.admit(key) {
                return None;
            }
            let is_live = !record.is_expired(db.time_ms());
            live += u64::from(is_live);
            keys.push((StoredKey::new(key), is_live));
        }
        Some(keys)
    }
}

impl Visited {
    fn admit(&mut self, key: &[u8]) -> bool {
        self.keys += 1;
        self.bytes += key.len();
        self.keys <= PREFIX_KEYS_MAX && self.bytes <= PREFIX_KEYS_MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Store;
    use crate::kv::{Command, Control, FeatureLevel, KEY_MAX_BYTES, Mutation, Statement, Write};

    fn delete(limit: Option<u64>) -> Mutation {
        Mutation::from(DeletePrefix {
            prefix: "0".into(),
            limit,
        })
    }

    #[test]
    #[ignore = "slow"]
    fn the_bounds_apply_to_the_whole_entry_and_an_excess_deletes_nothing() {
        let longest = (PREFIX_KEYS_MAX_BYTES / KEY_MAX_BYTES) as u64;
        for (most, width) in [(PREFIX_KEYS_MAX, 8), (longest, KEY_MAX_BYTES)] {
            let mut store = Store::new();
            store.apply_control(1, 0, &Control::RaiseLevel(FeatureLevel::V2));
            let pairs = (0..=most)
                .map(|n| (format!("{n:0width$}").into(), Bytes::new()))
                .collect();
            store.apply(2, 0, &Command::MultiSet { pairs });
            let (hash, work) = (store.hash(), store.written_bytes());

            let rejected = store.apply_write(3, 0, &Write::new(delete(None), None));
            assert!(matches!(&rejected, Reply::Error(error) if error.text.contains("use LIMIT")));
            assert_eq!(store.hash(), hash);
            assert!(
                store.written_bytes() > work,
                "the node must yield between such entries"
            );

            let steps = [Some(most), None].map(delete).map(Statement::Write).to_vec();
            let both = Write::new(
                Mutation::Transaction {
                    watched: vec![],
                    steps,
                },
                None,
            );
            assert_eq!(
                store.apply_write(4, 0, &both),
                Reply::List(vec![integer(most), rejected])
            );
            assert_eq!(
                store.apply_write(5, 0, &Write::new(delete(None), None)),
                Reply::Integer(1)
            );
        }
    }
}
