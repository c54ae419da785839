//! Deletes keys by name, at once (`DEL`, `DELIFEQ`, `GETDEL`) or later (`GETEX`).

use crate::kv::commands::generic::expiry::{ExpiryOption, new_expiry};
use crate::kv::commands::prelude::*;
use crate::kv::{Get, Moment};

/// A `DEL` that names this many keys is audited.
const BULK_KEYS: usize = 1000;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const DELETION: &'static [Self] = &[
        spec("DEL", -2, WRITE | KEYSPACE, &[Key::Remove.rest(1)])
            .routed(Fanout::ByKey, Aggregation::Sum)
            .syntax("key …")
            .summary("deletes the keys; returns the number deleted")
            .parser(|args| write(Delete { keys: args.rest(1) })),
        spec("UNLINK", -2, WRITE | FAST | KEYSPACE, &[Key::Remove.rest(1)])
            .routed(Fanout::ByKey, Aggregation::Sum)
            .syntax("key …")
            .summary("the same as DEL")
            .parser(|args| write(Delete { keys: args.rest(1) })),
        spec("DELIFEQ", 3, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key old")
            .summary("deletes the key if its value equals old; returns 1 if it was deleted, otherwise 0")
            .parser(|args| {
                let (key, old) = (args.owned(1), args.owned(2));
                write(DeleteIfEqual { key, old })
            }),
        spec("GETDEL", 2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key")
            .summary("deletes the key; returns the old value, or _")
            .parser(|args| write(GetDelete { key: args.owned(1) })),
        spec("GETEX", -2, WRITE | FAST, &[Key::Modify.at(1)])
            .syntax("key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]")
            .summary("returns the value, or _, and updates the key's expiry")
            .parser(get_expire),
    ];
}

operations! {
    writes {
        2 => BASE("DEL") Delete { keys: Vec<Bytes> }
            in Scope::Keys(keys), ONLY_REMOVES | when(keys.len() >= BULK_KEYS, DELETES_IN_BULK) | BOUND_BY_ARGUMENTS;
        3 => BASE("DELIFEQ") DeleteIfEqual { key: Bytes, old: Bytes } in Scope::Key(key), ONLY_REMOVES;
        4 => BASE("GETDEL") GetDelete { key: Bytes } in Scope::Key(key), ONLY_REMOVES | RETURNS_OLD_VALUE;
        20 => BASE("GETEX") GetExpire { key: Bytes, at: Option<Moment> }
            in Scope::Key(key), KEEPS_DATA | RETURNS_OLD_VALUE | when(at.is_some(), ONLY_REMOVES);
    }
    reads {}
}

impl WriteOp for Delete {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let mut count = 0usize;
        if self.has(DELETES_IN_BULK) {
            db.reserve_changes(self.keys.len());
        }
        for key in &self.keys {
            if db.get_for_write(key).is_some() {
                db.delete(key);
                count += 1;
            }
        }
        if self.has(DELETES_IN_BULK) {
            let index = db.read().index();
            db.store_mut().note_bulk_deletion("DEL", Some(index), count);
        }
        Ok(integer(count))
    }
}

impl WriteOp for DeleteIfEqual {
    fn is_noop(&self, db: Db<'_>) -> bool {
        !self.finds_keys(db)
    }

    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.length(&self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let Some((value, _)) = db.string_for_write(&self.key) else {
            return Err(wrong_type());
        };
        let equal = value.is_some_and(|value| value.equals(&self.old));
        if equal {
            db.delete(&self.key);
        }
        Ok(Reply::Integer(equal.into()))
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.get(&self.key)
            .and_then(Record::string)
            .is_some_and(|value| value.equals(&self.old))
    }
}

impl WriteOp for GetDelete {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let key = &self.key;
        // An expired key is removed but not returned.
        let value = value_or_nil(db.get_for_write(key));
        if let Reply::Value(_) = value {
            db.delete(key);
        }
        Ok(value)
    }
}

fn get_expire<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let key = args.owned(1);
    let (mut expiry, mut next) = (ExpiryOption::default(), 2);
    while next < args.len() {
        next += expiry.accept(args, next, &[("PERSIST", 1)])?;
    }
    let Some(option) = expiry.0 else {
        return read(Get { key });
    };
    let at = new_expiry(args, option)?;
    write(GetExpire { key, at })
}

impl WriteOp for GetExpire {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.get(&self.key).map_or(0, Record::copied_bytes))
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (key, at) = (&self.key, self.at);
        let at_ms = at.map(|moment| db.read().resolve(moment));
        if at_ms == Some(None) {
            return Err(err("invalid expire time in 'getex' command"));
        }
        let value = value_or_nil(db.get_for_write(key));
        db.count_work(db.get(key).map_or(0, Record::copied_bytes) as u64);
        match at_ms.flatten() {
            _ if !matches!(value, Reply::Value(_)) => {}
            Some(at_ms) => db.expire_at(key, at_ms),
            None => _ = db.persist(key),
        }
        Ok(value)
    }

    fn describe(&self, line: &mut Line) {
        line.word("GETEX").string(&self.key);
        match self.at {
            Some(at) => at.describe_option(line),
            None => line.word("PERSIST"),
        };
    }
}
