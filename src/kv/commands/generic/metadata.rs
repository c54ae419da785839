//! Reads of a key's metadata: `EXISTS`, `TYPE`, `REV`, and the revisions for `WATCH`.

use crate::kv::commands::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const METADATA: &'static [Self] = &[
        spec("EXISTS", -2, READ | FAST, &[Key::Inspect.rest(1)])
            .syntax("key …")
            .summary("returns how many of the keys exist")
            .parser(|args| Ok(A::query(Query::Exists(args.rest(1))))),
        spec("TYPE", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns string, hash, list, set or zset; none if there is no such key")
            .parser(|args| Ok(A::query(Query::Type(args.owned(1))))),
        spec("REV", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the revision of the key's last write, or 0 if there is no such key")
            .parser(|args| Ok(A::query(Query::Revision(args.owned(1))))),
    ];
}

operations! {
    writes {}
    reads {
        3 => BASE Exists(keys: Vec<Bytes>) in Scope::Keys(keys);
        5 => BASE Type(key: Bytes) in Scope::Key(key);
        7 => BASE Revision(key: Bytes) in Scope::Key(key);
        12 => BASE Revisions(keys: Vec<Bytes>) in Scope::Keys(keys);
    }
}

impl ReadOp for Exists<'_> {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        integer(self.keys.iter().filter(|key| db.get(key).is_some()).count())
    }
}

impl ReadOp for Type<'_> {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        Reply::Text(
            db.get(self.key)
                .map_or("none", |record| record.kind().name())
                .into(),
        )
    }
}

impl ReadOp for Revision<'_> {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        integer(db.revision(self.key))
    }
}

impl ReadOp for Revisions<'_> {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        Reply::List(self.keys.iter().map(|key| integer(db.revision(key))).collect())
    }
}
