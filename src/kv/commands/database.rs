//! Commands on whole databases, and the entry that sets the cluster id.

use super::cache::SetCacheDatabases;
use super::prelude::*;
use super::pubsub::SetEventFilter;
use super::redelivery::SetRedeliverKeys;
use super::streams::entries::SetNodeEntries;
use crate::kv::{DATABASES_DEFAULT, DATABASES_MAX, DbSet, EventFilter};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const DATABASE: &'static [Self] = &[
        spec("DBSIZE", 1, READ | FAST | WHOLE_KEYSPACE, &[])
            .routed(Fanout::AllShards, Aggregation::Sum)
            .summary("returns the number of keys in the current database")
            .parser(|_| read(Size {})),
        spec("FLUSHALL", -1, WRITE | DANGEROUS | WHOLE_KEYSPACE, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("[ASYNC|SYNC]")
            .summary("deletes every key of every database")
            .parser(|args| flush(args, FlushDatabases {}.into())),
        spec("FLUSHDB", -1, WRITE | DANGEROUS | WHOLE_KEYSPACE, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("[ASYNC|SYNC]")
            .summary("deletes every key of the current database")
            .parser(|args| flush(args, FlushAll {}.into())),
        spec("SWAPDB", 3, WRITE | FAST | DANGEROUS, &[])
            .syntax("index1 index2")
            .summary("exchanges the keys of two databases")
            .parser(swap),
    ];
}

operations! {
    writes {
        10 => BASE("FLUSHDB") FlushAll {} in Scope::AllKeys, DELETES_IN_BULK | ONLY_REMOVES | NEEDS_SYNC;
        12 => BASE("# sets the cluster's ID") Bootstrap { cluster_id: [u8; 16] } in Scope::Internal, NO_DEDUP;
        32 => V3("SELECT") Select { db: DbIndex } in Scope::Keys(&[]), ONLY_REMOVES;
        33 => V3("FLUSHALL") FlushDatabases {}
            in Scope::Everything, DELETES_IN_BULK | ONLY_REMOVES | CONFLICTS_WITH_IMPORT;
        34 => V3("SWAPDB") SwapDatabases { first: DbIndex, second: DbIndex }
            in Scope::Databases(*first, *second), ADDS_NO_DATA | CONFLICTS_WITH_IMPORT | RENAMES;
        35 => V3("CONFIG SET databases") SetDatabases { count: u64 } in Scope::Everything;
        209 => V4("CONFIG SET with several replicated settings") #[derive(Clone, Default)] SetSettings {
            databases: Option<u64>, events: Option<EventFilter>, redeliver_keys: Option<Bytes>,
            node_entries: Option<u64>, cache: Option<DbSet>
        } in Scope::Everything;
    }
    reads {
        8 => BASE("DBSIZE") Size {} in Scope::AllKeys, UNMETERED;
    }
}

impl ReadOp for Size {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        Ok(integer(db.len()))
    }
}

/// The error for `FLUSHDB` from a client that may have ignored the failure of its `SELECT`.
pub(crate) fn flush_after_rejected_select() -> Error {
    err(
        "the last SELECT was rejected, so FLUSHDB could delete the keys of another database; nothing was done: \
         select a database first",
    )
}

fn flush<A: Parsed>(args: &Args<'_>, op: Mutation) -> Result<A, Error> {
    match args.len() {
        1 => write(op),
        2 if args.is(1, "ASYNC") || args.is(1, "SYNC") => write(op),
        _ => Err(args.syntax(if args.len() == 2 { 1 } else { 2 })),
    }
}

impl WriteOp for FlushAll {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        // Below feature level 3, `FLUSHALL` is logged as this command too.
        let name = if db.read().store().databases() > 1 {
            "FLUSHDB"
        } else {
            "FLUSHALL"
        };
        let (index, keys) = (db.read().index(), db.read().len());
        db.store_mut().note_bulk_deletion(name, Some(index), keys);
        db.flush();
        Ok(Reply::Ok)
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.len() > 0
    }
}

impl WriteOp for FlushDatabases {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let keys = db.read().store().len();
        db.store_mut().note_bulk_deletion("FLUSHALL", None, keys);
        db.flush_all();
        Ok(Reply::Ok)
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        !db.store().is_empty()
    }
}

/// A step of a transaction or of a script's effects. On its own it only reports whether the database exists.
impl WriteOp for Select {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.select(self.db).map(|()| Reply::Ok)
    }

    fn describe(&self, line: &mut Line) {
        line.word("SELECT").word(self.db);
    }
}

fn swap<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    for (at, position) in [(1, "first"), (2, "second")] {
        if !args.integer(at).is_ok_and(|number| i32::try_from(number).is_ok()) {
            return Err(err(format!("invalid {position} DB index")));
        }
    }
    let (first, second) = (args.database(1)?, args.database(2)?);
    write(SwapDatabases { first, second })
}

impl WriteOp for SwapDatabases {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        let bytes = db
            .store()
            .db(self.first)
            .bytes()
            .max(db.store().db(self.second).bytes());
        Cost::NONE
            .with_source(Source::Moved)
            .with_source_bytes(bytes as usize)
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let swapped = db.other(self.first).and_then(|mut first| first.swap(self.second));
        swapped.map(|()| Reply::Ok)
    }

    fn describe(&self, line: &mut Line) {
        line.word("SWAPDB").word(self.first).word(self.second);
    }
}

impl WriteOp for SetDatabases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        // A connection may have selected any database that has ever existed.
        let current = db.read().store().databases();
        match u16::try_from(self.count) {
            Ok(count) if (current..=DATABASES_MAX).contains(&count) => {
                db.store_mut().settings.added_databases = count.saturating_sub(DATABASES_DEFAULT);
                Ok(Reply::Ok)
            }
            _ => Err(err(format!(
                "the number of databases must be between the current {current} and {DATABASES_MAX}; nothing was done"
            ))),
        }
    }
}

struct_field!(SetSettings: databases, events, redeliver_keys, node_entries, cache);

impl SetSettings {
    /// A single setting has an operation of its own, which needs a lower feature level.
    pub(crate) fn into_mutation(self) -> Mutation {
        match <[Mutation; 1]>::try_from(self.parts()) {
            Ok([single]) => single,
            Err(_) => self.into(),
        }
    }

    fn parts(&self) -> Vec<Mutation> {
        let parts: [Option<Mutation>; 5] = [
            self.databases.map(|count| SetDatabases { count }.into()),
            self.events.map(|filter| SetEventFilter { filter }.into()),
            self.redeliver_keys
                .clone()
                .map(|patterns| SetRedeliverKeys { patterns }.into()),
            self.node_entries.map(|count| SetNodeEntries { count }.into()),
            self.cache.map(|databases| SetCacheDatabases { databases }.into()),
        ];
        parts.into_iter().flatten().collect()
    }
}

impl WriteOp for SetSettings {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        let mut change_all = |db: &mut DbMut<'_>| {
            for part in self.parts() {
                if let Reply::Error(error) = part.execute(db, budget, user) {
                    return Err(error);
                }
            }
            Ok(Reply::Ok)
        };
        // A trial on a copy finds any error before the first change.
        let mut copy = db.read().store().clone();
        change_all(&mut copy.db_mut(DbIndex::ZERO))?;
        change_all(db)
    }
}

impl WriteOp for Bootstrap {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().cluster_id.get_or_insert(self.cluster_id);
        Ok(Reply::Ok)
    }
}
