//! Reads of a key's metadata: `EXISTS`, `TYPE`, `REV`, and the revisions for `WATCH`.

use crate::kv::commands::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const METADATA: &'static [Self] = &[
        spec("EXISTS", -2, READ | FAST, &[Key::Inspect.rest(1)])
            .routed(Fanout::ByKey, Aggregation::Sum)
            .syntax("key …")
            .summary("returns how many of the keys exist")
            .parser(|args| read(Exists { keys: args.rest(1) })),
        spec("TYPE", 2, READ | FAST, &[Key::Inspect.at(1)])
            .syntax("key")
            .summary("returns string, hash, list, set, zset or stream; none if there is no such key")
            .parser(|args| read(Type { key: args.owned(1) })),
        spec("REV", 2, READ | FAST, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the revision of the key's last write, or 0 if there is no such key")
            .parser(|args| read(Revision { key: args.owned(1) })),
    ];
}

operations! {
    writes {}
    reads {
        3 => BASE("EXISTS") Exists { keys: Vec<Bytes> }
            in Scope::Keys(keys), UNMETERED | BOUND_BY_ARGUMENTS | ONLY_INSPECTS;
        5 => BASE("TYPE") Type { key: Bytes } in Scope::Key(key), UNMETERED | ONLY_INSPECTS;
        7 => BASE("REV") Revision { key: Bytes } in Scope::Key(key), UNMETERED | ONLY_INSPECTS;
        12 => BASE("WATCH") Revisions { keys: Vec<Bytes> } in Scope::Keys(keys), UNMETERED;
    }
}

// The client's node records the use of the keys, so the log has this as `EXISTS`.
operations!(@define Read Touch { keys: Vec<Bytes> });
operations!(@operation 3 BASE "TOUCH" Touch [keys: Vec<Bytes>] Scope::Keys(keys), UNMETERED | BOUND_BY_ARGUMENTS);

fn count_present(db: Db<'_>, keys: &[Bytes]) -> Reply {
    integer(keys.iter().filter(|key| db.get(key).is_some()).count())
}

impl ReadOp for Exists {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(count_present(db, &self.keys))
    }
}

impl ReadOp for Touch {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(count_present(db, &self.keys))
    }
}

impl ReadOp for Type {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(Reply::Text(
            db.get(&self.key)
                .map_or("none", |record| record.kind().name())
                .into(),
        ))
    }
}

impl ReadOp for Revision {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(db.revision(&self.key)))
    }
}

impl ReadOp for Revisions {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(Reply::List(
            self.keys.iter().map(|key| integer(db.revision(key))).collect(),
        ))
    }
}
