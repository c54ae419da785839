//! Deletes keys by name, at once (`DEL`, `DELIFEQ`, `GETDEL`) or later (`GETEX`).

use crate::kv::Moment;
use crate::kv::commands::generic::expiry::{ExpiryOption, Persist, new_expiry};
use crate::kv::commands::prelude::*;

/// A `DEL` that names this many keys is audited.
const BULK_KEYS: usize = 1000;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const DELETION: &'static [Self] = &[
        spec("DEL", -2, WRITE | KEYSPACE, &[Key::Remove.rest(1)])
            .syntax("key …")
            .summary("deletes the keys; returns the number deleted")
            .parser(|args| Ok(A::write(Command::Delete { keys: args.rest(1) }))),
        spec("UNLINK", -2, WRITE | FAST | KEYSPACE, &[Key::Remove.rest(1)])
            .syntax("key …")
            .summary("the same as DEL")
            .parser(|args| Ok(A::write(Command::Delete { keys: args.rest(1) }))),
        spec("DELIFEQ", 3, WRITE | FAST, &[Key::Delete.at(1)])
            .syntax("key old")
            .summary("deletes the key if its value equals old; returns 1 if it was deleted, otherwise 0")
            .parser(|args| {
                let (key, old) = (args.owned(1), args.owned(2));
                Ok(A::write(Command::DeleteIfEqual { key, old }))
            }),
        spec("GETDEL", 2, WRITE | FAST, &[Key::Pop.at(1)])
            .syntax("key")
            .summary("deletes the key; returns the old value, or _")
            .parser(|args| Ok(A::write(Command::GetDelete { key: args.owned(1) }))),
        spec("GETEX", -2, WRITE | FAST, &[Key::Modify.at(1)])
            .syntax("key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]")
            .summary("returns the value, or _, and updates the key's expiry")
            .parser(get_expire),
    ];
}

operations! {
    writes {
        2 => BASE Delete { keys: Vec<Bytes> } in Scope::Keys(keys);
        3 => BASE DeleteIfEqual { key: Bytes, old: Bytes } in Scope::Key(key);
        4 => BASE GetDelete { key: Bytes } in Scope::Key(key);
        20 => BASE GetExpire { key: Bytes, at: Option<Moment> } in Scope::Key(key);
    }
    reads {}
}

impl WriteOp for Delete<'_> {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let mut count = 0usize;
        for key in self.keys {
            if db.get_for_write(key).is_some() {
                db.delete(key);
                count += 1;
            }
        }
        if self.deletes_in_bulk() {
            db.store_mut().note_bulk_deletion("DEL", count);
        }
        integer(count)
    }

    fn deletes_in_bulk(&self) -> bool {
        self.keys.len() >= BULK_KEYS
    }

    fn only_removes(&self) -> bool {
        true
    }
}

impl WriteOp for DeleteIfEqual<'_> {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.length(self.key))
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let Some((value, _)) = db.string_for_write(self.key) else {
            return wrong_type().into();
        };
        let equal = value.is_some_and(|value| value.equals(self.old));
        if equal {
            db.delete(self.key);
        }
        Reply::Integer(equal.into())
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.get(self.key)
            .and_then(Record::string)
            .is_some_and(|value| value.equals(self.old))
    }
}

impl WriteOp for GetDelete<'_> {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let key = self.key;
        // An expired key is removed but not returned.
        let value = value_or_nil(db.get_for_write(key));
        if let Reply::Value(_) = value {
            db.delete(key);
        }
        value
    }

    fn returned_key(&self) -> Option<&Bytes> {
        Some(self.key)
    }

    fn only_removes(&self) -> bool {
        true
    }
}

fn get_expire<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let key = args.owned(1);
    let (mut expiry, mut next) = (ExpiryOption::default(), 2);
    while next < args.len() {
        next += expiry.accept(args, next, &[("PERSIST", 1)])?;
    }
    let Some(option) = expiry.0 else {
        return Ok(A::query(Query::Get(key)));
    };
    let at = new_expiry(args, option)?;
    Ok(A::write(Command::GetExpire { key, at }))
}

impl WriteOp for GetExpire<'_> {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::new(0, db.get(self.key).map_or(0, Record::copied_bytes))
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let (key, at) = (self.key, *self.at);
        let at_ms = at.map(|moment| db.read().resolve(moment));
        if at_ms == Some(None) {
            return Reply::error(Code::Err, "invalid expire time in 'getex' command");
        }
        let value = value_or_nil(db.get_for_write(key));
        db.count_work(db.get(key).map_or(0, Record::copied_bytes) as u64);
        match at_ms.flatten() {
            _ if !matches!(value, Reply::Value(_)) => {}
            Some(at_ms) => db.expire_at(key, at_ms),
            None => drop(Persist { key }.execute(db, context)),
        }
        value
    }

    fn returned_key(&self) -> Option<&Bytes> {
        Some(self.key)
    }

    fn only_removes(&self) -> bool {
        self.at.is_some()
    }

    fn adds_no_data(&self) -> bool {
        true
    }

    fn finds_keys(&self, _: Db<'_>) -> bool {
        false
    }
}
