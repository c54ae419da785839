//! `SESSION` and its subcommands. See `kv::dedup::session` for how `SEQ` uses a session.

use super::prelude::*;
use crate::kv::SESSIONS_MAX;
use crate::kv::commands::leases::{IdRange, id_range, parse_ttl, ttl_error};
use crate::kv::state::dedup::session::{Session, no_session};
use crate::kv::state::ownership::Access;
use crate::kv::state::quota::Resource;

pub(super) const DEFAULT_TTL_MS: u64 = 3600 * 1000;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const SESSIONS: &'static [Self] = &[spec("SESSION", -2, WRITE, &[])
        .syntax("OPEN|CLOSE|LIST|HELP")
        .summary("manages sessions for SEQ, which expire when idle; see HELP SESSION")
        .subcommands(Self::SESSION_SUBCOMMANDS)];

    const SESSION_SUBCOMMANDS: &'static [Self] = &[
        spec("OPEN", -2, NO_SCRIPT, &[])
            .syntax("[ms]")
            .summary(
                "opens a session; returns its id. It expires after ms without a SEQ (default: one hour). Its \
                 latest 128 sequence numbers may arrive in any order",
            )
            .parser(open),
        spec("CLOSE", 3, NO_SCRIPT, &[])
            .syntax("id")
            .summary("closes the session")
            .parser(|args| {
                let id = args.positive(2, "a session id must be a number returned by SESSION OPEN")?;
                write(CloseSession { id })
            }),
        subcommand("LIST", -2)
            .syntax("[AFTER id] [LIMIT n]")
            .summary(
                "returns your sessions, or all if you may access all keys: id, owner, TTL and remaining time in \
                 ms, highest n",
            )
            .parser(|args| id_range(args).and_then(|range| read(ListSessions { range }))),
        Self::HELP,
    ];
}

operations! {
    writes {
        45 => BASE("SESSION OPEN") OpenSession { life_ms: u64 } in Scope::Owned(Access::Create);
        47 => BASE("SESSION CLOSE") CloseSession { id: u64 } in Scope::Owned(Access::UseSession(*id)), ONLY_REMOVES;
    }
    reads {
        14 => V2("SESSION LIST") ListSessions { range: IdRange } in Scope::Listing, UNMETERED;
    }
}

fn open<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let life_ms = match args.len() {
        2 => DEFAULT_TTL_MS,
        3 => parse_ttl(args, 2)?,
        _ => return Err(args.wrong_subcommand_arity()),
    };
    write(OpenSession { life_ms })
}

impl WriteOp for OpenSession {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        // Sessions have their own limits and do not count towards `max_memory`.
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, user: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let ttl_ms = self.life_ms;
        if store.sessions.len() >= SESSIONS_MAX {
            let text = format!("there are {SESSIONS_MAX} sessions, the most there may be; nothing was done");
            return Err(Error::new(Code::Busy, text));
        }
        // An empty session takes memory too.
        for resource in [Resource::Sessions, Resource::SeqReplies] {
            if let Some(error) = resource.quota_error(store.sessions.ledger(), user, user) {
                return Err(error);
            }
        }
        let owner = store.sessions.ledger().intern(user);
        let deadline_ms = store.time_ms.saturating_add(ttl_ms);
        let id = store.new_id(None);
        store.sessions.put(id, Session::new(ttl_ms, deadline_ms, owner));
        Ok(integer(id))
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        ttl_error(self.life_ms)
    }

    fn describe(&self, line: &mut Line) {
        line.word("SESSION OPEN").word(self.life_ms);
    }
}

impl WriteOp for CloseSession {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let id = self.id;
        match store.sessions.remove(&id) {
            Some(session) if session.deadline_ms > store.time_ms => Ok(Reply::Ok),
            _ => Err(no_session(id)),
        }
    }

    fn describe(&self, line: &mut Line) {
        line.word("SESSION CLOSE").word(self.id);
    }
}

impl ReadOp for ListSessions {
    fn run(&self, db: Db<'_>, _: &mut Budget, caller: Caller<'_>) -> Result<Reply, Error> {
        let store = db.store();
        let sessions = store.sessions.map().iter_from(&self.range.first().get());
        let open = sessions.filter(|(_, session)| session.deadline_ms > store.time_ms);
        let visible = open.filter(|(_, session)| caller.user.controls(&session.owner));
        Ok(self.range.reply(visible.map(|(id, session)| {
            let remaining_ms = session.deadline_ms.saturating_sub(caller.now_ms);
            let numbers = [session.ttl_ms, remaining_ms, session.newest()];
            (*id, &session.owner, numbers)
        })))
    }
}
