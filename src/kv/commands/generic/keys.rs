//! Commands that work on keys regardless of their values: `RENAME`, `COPY`, `MOVE`, `DELPREFIX` and `TOUCH`.

use crate::base::limits::{PREFIX_KEYS_MAX, PREFIX_KEYS_MAX_BYTES};
use crate::kv::KEY_MAX_BYTES;
use crate::kv::commands::prelude::*;
use crate::kv::keyspace::key::Key as StoredKey;
use crate::kv::ops::Visited;
use crate::kv::types::value::Value;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const KEYS: &'static [Self] = &[
        spec("RENAME", 3, WRITE, &[Key::Pop.at(1), Key::Overwrite.at(2)])
            .syntax("key newkey")
            .summary("renames the key, overwriting newkey; fails if there is no such key")
            .parser(|args| Ok(rename(args, false))),
        spec("RENAMENX", 3, WRITE | FAST, &[Key::Pop.at(1), Key::Create.at(2)])
            .syntax("key newkey")
            .summary("renames the key unless newkey exists; returns 1 if it was renamed, otherwise 0")
            .parser(|args| Ok(rename(args, true))),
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
            .syntax("key …")
            .summary("the same as EXISTS, because keys are never evicted")
            .parser(|args| Ok(A::query(Query::Exists(args.rest(1))))),
    ];
}

operations! {
    writes {
        24 => BASE Rename { from: Bytes, to: Bytes, if_absent: bool } in Scope::TwoKeys(from, to);
        25 => BASE Copy { from: Bytes, to: Bytes, replace: bool } in Scope::TwoKeys(from, to);
        36 => V3("MOVE") Move { key: Bytes, db: DbIndex } in Scope::KeysAcross(key, key, *db);
        37 => V3("COPY to another database") CopyAcross { from: Bytes, to: Bytes, db: DbIndex, replace: bool }
            in Scope::KeysAcross(from, to, *db);
        49 => V2("DELPREFIX") DeletePrefix { prefix: Bytes, limit: Option<u64> } in Scope::Prefix(prefix);
    }
    reads {}
}

fn rename<A: Parsed>(args: &Args<'_>, if_absent: bool) -> A {
    A::write(Command::Rename {
        from: args.owned(1),
        to: args.owned(2),
        if_absent,
    })
}

impl WriteOp for Rename<'_> {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let growth = self.to.len().saturating_sub(self.from.len());
        Cost::new(growth, db.length(self.from))
            .with_source(Source::Moved)
            .with_source_bytes(db.size(self.from))
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let (from, to, if_absent) = (self.from, self.to, *self.if_absent);
        if db.get_for_write(from).is_none() {
            return Reply::error(Code::Err, "no such key");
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
        if if_absent {
            Reply::Integer(moves.into())
        } else {
            Reply::Ok
        }
    }

    fn adds_no_data(&self) -> bool {
        true
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        self.from != self.to && db.get(self.from).is_some()
    }
}

/// What a key's copy consists of.
fn contents(db: &mut DbMut<'_>, key: &[u8]) -> Option<(Value, Lifetime)> {
    db.get_for_write(key)
        .map(|record| (record.to_value(), record.lifetime()))
}

/// Redis reports the destination as a new key even if it existed.
pub(super) fn notify_if_replaced(db: &mut DbMut<'_>, key: &[u8]) {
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
        None => Ok(A::write(Command::Copy { from, to, replace })),
    }
}

impl WriteOp for Copy<'_> {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let length = db.get(self.from).map(|record| record.bytes());
        let growth = length.map_or(0, |length| self.to.len() + length);
        Cost {
            growth,
            processed: db.length(self.from),
            ..Cost::copy(self.to.len(), length.unwrap_or(0))
        }
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let own = db.read().index();
        self.copy_to(own, db, context).unwrap_or_else(Reply::Error)
    }
}

impl Copy<'_> {
    fn copy_to(&self, target: DbIndex, db: &mut DbMut<'_>, context: &Context<'_>) -> Result<Reply, Error> {
        let (from, to) = (self.from, self.to);
        db.read().store().check_database(target)?;
        if from == to && target == db.read().index() {
            return Err(same_object());
        }
        let Some((value, lifetime)) = contents(db, from) else {
            return Ok(Reply::Integer(0));
        };
        let target = &mut db.other(target)?;
        let copies = *self.replace || target.get_for_write(to).is_none();
        if copies {
            context.budget.check_memory(target.read(), to, value.bytes())?;
            notify_if_replaced(target, to);
            target.put_value(to, value, Lifetime::until(lifetime.expiry));
            target.notify(EventClass::Generic, "copy_to", to);
        }
        Ok(Reply::Integer(copies.into()))
    }
}

fn same_object() -> Error {
    err("source and destination objects are the same")
}

impl CopyAcross {
    fn copy(&self) -> Copy<'_> {
        Copy {
            from: &self.from,
            to: &self.to,
            replace: &self.replace,
        }
    }
}

impl WriteOp for CopyAcross {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        self.copy().cost(db, is_next)
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        self.copy()
            .copy_to(self.db, db, context)
            .unwrap_or_else(Reply::Error)
    }

    fn base_substitute(&self) -> Option<Command> {
        (self.db == DbIndex::ZERO).then(|| Command::Copy {
            from: self.from.clone(),
            to: self.to.clone(),
            replace: self.replace,
        })
    }
}

impl Move {
    fn run(&self, db: &mut DbMut<'_>) -> Result<bool, Error> {
        let key = &self.key;
        db.read().store().check_database(self.db)?;
        if self.db == db.read().index() {
            return Err(same_object());
        }
        let Some((value, lifetime)) = contents(db, key) else {
            return Ok(false);
        };
        let mut target = db.other(self.db)?;
        if target.get_for_write(key).is_some() {
            return Ok(false);
        }
        target.put_value(key, value, lifetime);
        db.remove(key);
        db.notify(EventClass::Generic, "move_from", key);
        db.other(self.db)?.notify(EventClass::Generic, "move_to", key);
        Ok(true)
    }
}

impl WriteOp for Move {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.length(&self.key))
            .with_source(Source::Moved)
            .with_source_bytes(db.size(&self.key))
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        self.run(db).map_or_else(Reply::Error, integer)
    }

    fn adds_no_data(&self) -> bool {
        true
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
    if prefix.len() > KEY_MAX_BYTES {
        return Err(err(format!("the prefix is longer than {KEY_MAX_BYTES} bytes")));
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
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let visited = &mut context.visited;
        let visited_before = visited.keys;
        let Some(keys) = self.select(db.read(), visited) else {
            db.count_work((visited.keys - visited_before) * VISIT_BYTES);
            let text = format!(
                "DELPREFIX exceeds {PREFIX_KEYS_MAX} keys or {} MiB of key names; use LIMIT; nothing was done",
                PREFIX_KEYS_MAX_BYTES >> 20
            );
            return Reply::error(Code::Err, text);
        };
        if let Err(error) = context.budget.check_slice(keys.len()) {
            return Reply::Error(error);
        }
        for (key, is_live) in &keys {
            if *is_live {
                db.delete(key.as_slice());
            } else {
                db.expire(key.as_slice());
            }
        }
        let count = keys.iter().filter(|(_, is_live)| *is_live).count();
        db.store_mut().note_bulk_deletion("DELPREFIX", count);
        integer(count)
    }

    fn deletes_in_bulk(&self) -> bool {
        true
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn reach(&self) -> u64 {
        // Expired keys do not count towards `LIMIT`.
        PREFIX_KEYS_MAX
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
