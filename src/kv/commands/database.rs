//! Commands on whole databases, and the entry that sets the cluster id.

use super::prelude::*;
use crate::kv::DATABASES_DEFAULT;
use crate::kv::DATABASES_MAX;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const DATABASE: &'static [Self] = &[
        spec("DBSIZE", 1, READ | FAST, &[])
            .summary("returns the number of keys in the current database")
            .parser(|_| Ok(A::query(Query::Size))),
        spec("FLUSHALL", -1, WRITE | DANGEROUS, &[])
            .syntax("[ASYNC|SYNC]")
            .summary("deletes every key of every database")
            .parser(|args| flush(args, FlushDatabases {}.into())),
        spec("FLUSHDB", -1, WRITE | DANGEROUS, &[])
            .syntax("[ASYNC|SYNC]")
            .summary("deletes every key of the current database")
            .parser(|args| flush(args, Mutation::Base(Command::FlushAll))),
        spec("SWAPDB", 3, WRITE | FAST | DANGEROUS, &[])
            .denied_with(&["FLUSHDB", "FLUSHALL"])
            .syntax("index1 index2")
            .summary("exchanges the keys of two databases")
            .parser(swap),
    ];
}

operations! {
    writes {
        10 => BASE FlushAll {} in Scope::AllKeys;
        12 => BASE Bootstrap { cluster_id: [u8; 16] } in Scope::Internal;
        32 => V3("SELECT") Select { db: DbIndex } in Scope::Keys(&[]);
        33 => V3("FLUSHALL") FlushDatabases {} in Scope::Everything;
        34 => V3("SWAPDB") SwapDatabases { first: DbIndex, second: DbIndex } in Scope::Databases(*first, *second);
        35 => V3("CONFIG SET databases") SetDatabases { count: u64 } in Scope::Everything;
    }
    reads {
        8 => BASE Size {} in Scope::AllKeys;
    }
}

impl ReadOp for Size {
    fn execute(&self, db: Db<'_>, _: &User, _: u64) -> Reply {
        integer(db.len())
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
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        // Below feature level 3, `FLUSHALL` is logged as this command too.
        let name = if db.read().store().databases() > 1 {
            "FLUSHDB"
        } else {
            "FLUSHALL"
        };
        let keys = db.read().len();
        db.store_mut().note_bulk_deletion(name, keys);
        db.flush();
        Reply::Ok
    }

    fn deletes_in_bulk(&self) -> bool {
        true
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.len() > 0
    }
}

impl WriteOp for FlushDatabases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let keys = db.read().store().len();
        db.store_mut().note_bulk_deletion("FLUSHALL", keys);
        db.flush_all();
        Reply::Ok
    }

    fn deletes_in_bulk(&self) -> bool {
        true
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        !db.store().is_empty()
    }

    fn base_substitute(&self) -> Option<Command> {
        Some(Command::FlushAll)
    }

    fn conflicts_with_import(&self) -> bool {
        true
    }
}

/// A step of a transaction or of a script's effects. On its own it only reports whether the database exists.
impl WriteOp for Select {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        db.select(self.db).map_or_else(Reply::Error, |()| Reply::Ok)
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn selects(&self) -> Option<DbIndex> {
        Some(self.db)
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

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let swapped = db.other(self.first).and_then(|mut first| first.swap(self.second));
        swapped.map_or_else(Reply::Error, |()| Reply::Ok)
    }

    fn adds_no_data(&self) -> bool {
        true
    }

    fn describe(&self, line: &mut Line) {
        line.word("SWAPDB").word(self.first).word(self.second);
    }

    fn conflicts_with_import(&self) -> bool {
        true
    }
}

impl WriteOp for SetDatabases {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        // A connection may have selected any database that has ever existed.
        let current = db.read().store().databases();
        match u16::try_from(self.count) {
            Ok(count) if (current..=DATABASES_MAX).contains(&count) => {
                db.store_mut().settings.added_databases = count.saturating_sub(DATABASES_DEFAULT);
                Reply::Ok
            }
            _ => err(format!(
                "the number of databases must be between the current {current} and {DATABASES_MAX}; nothing was done"
            ))
            .into(),
        }
    }
}

impl WriteOp for Bootstrap<'_> {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        db.store_mut().cluster_id.get_or_insert(*self.cluster_id);
        Reply::Ok
    }
}
