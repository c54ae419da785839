//! Commands on the whole database: `DBSIZE`, `FLUSHALL`, and the entry that sets the cluster id.

use super::prelude::*;
use crate::kv::Garbage;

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
    fn execute(&self, store: &Store, _: &User, _: u64) -> Reply {
        integer(store.len())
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
    fn cost(&self, _: &Store, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, store: &mut Store, _: &mut Context<'_>) -> Reply {
        let keys = store.keys.clear();
        // Only the first flush of an entry can remove enough to be worth dropping on another thread.
        store.garbage.get_or_insert(Garbage { keys, rest: None });
        Reply::Ok
    }

    fn only_removes(&self) -> bool {
        true
    }

    fn finds_keys(&self, store: &Store) -> bool {
        !store.is_empty()
    }
}

impl WriteOp for Bootstrap<'_> {
    fn cost(&self, _: &Store, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, store: &mut Store, _: &mut Context<'_>) -> Reply {
        store.cluster_id.get_or_insert(*self.cluster_id);
        Reply::Ok
    }
}
