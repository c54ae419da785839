//! Commands on the whole database: `DBSIZE`, `FLUSHALL`, and the entry that sets the cluster id.

use super::prelude::*;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const DATABASE: &'static [Self] = &[
        spec("DBSIZE", 1, FAST_READ, Keys::NONE)
            .summary("returns the number of keys")
            .parser(|_| Ok(A::query(Query::Size))),
        spec("FLUSHALL", -1, WRITE, Keys::NONE)
            .syntax("[ASYNC|SYNC]")
            .summary("deletes every key")
            .parser(flush),
        spec("FLUSHDB", -1, WRITE, Keys::NONE)
            .syntax("[ASYNC|SYNC]")
            .summary("the same as FLUSHALL")
            .parser(flush),
    ];
}

operations! {
    writes {
        10 => BASE FlushAll {} in Scope::AllKeys;
        12 => BASE Bootstrap { cluster_id: [u8; 16] } in Scope::Internal;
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

fn flush<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    match args.len() {
        1 => Ok(A::write(Command::FlushAll)),
        2 if args.is(1, "ASYNC") || args.is(1, "SYNC") => Ok(A::write(Command::FlushAll)),
        _ => Err(args.syntax(if args.len() == 2 { 1 } else { 2 })),
    }
}

impl WriteOp for FlushAll {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        db.flush();
        Reply::Ok
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.len() > 0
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
