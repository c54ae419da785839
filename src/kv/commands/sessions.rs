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
        subcommand("OPEN", -2)
            .syntax("[ms]")
            .summary(
                "opens a session; returns its id. It expires after ms without a SEQ (default: one hour). Its \
                 latest 128 sequence numbers may arrive in any order",
            )
            .parser(open),
        subcommand("CLOSE", 3)
            .syntax("id")
            .summary("closes the session")
            .parser(|args| {
let id = args.positive(2, "a session id must be a number returned by SESSION OPEN")?;
Ok(A::write(Command::CloseSession { id })) }),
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
        45 => BASE OpenSession { life_ms: u64 } in Scope::Owned(Access::Create);
        47 => BASE CloseSession { id: u64 } in Scope::Owned(Access::UseSession(*id));
    }
    reads {
        14 => V2("SESSION LIST") ListSessions { range: IdRange } in Scope::Listing;
    }
}

fn open<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let life_ms = match args.len() {
        2 => DEFAULT_TTL_MS,
        3 => parse_ttl(args, 2)?,
        _ => return Err(args.wrong_subcommand_arity()),
    };
    Ok(A::write(Command::OpenSession { life_ms }))
}

impl WriteOp for OpenSession<'_> {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        // Sessions have their own limits and do not count towards `max_memory`.
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, context: &mut Context<'_>) -> Reply {
        let store = db.store_mut();
        let (ttl_ms, user) = (*self.life_ms, context.user);
        if store.sessions.len() >= SESSIONS_MAX {
            let text = format!("there are {SESSIONS_MAX} sessions, the most there may be; nothing was done");
            return Reply::error(Code::Busy, text);
        }
        // An empty session takes memory too.
        for resource in [Resource::Sessions, Resource::SeqReplies] {
            if let Some(error) = resource.quota_error(store.sessions.ledger(), user, user) {
                return error;
            }
        }
        let owner = store.sessions.ledger().intern(user);
        let deadline_ms = store.time_ms.saturating_add(ttl_ms);
        store
            .sessions
            .put(store.applied, Session::new(ttl_ms, deadline_ms, owner));
        integer(store.applied)
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        ttl_error(*self.life_ms)
    }
}

impl WriteOp for CloseSession<'_> {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn execute(&self, db: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        let store = db.store_mut();
        let id = *self.id;
        match store.sessions.remove(&id) {
            Some(session) if session.deadline_ms > store.time_ms => Reply::Ok,
            _ => no_session(id),
        }
    }

    fn only_removes(&self) -> bool {
        true
    }
}

impl ReadOp for ListSessions {
    fn execute(&self, db: Db<'_>, user: &User, now_ms: u64) -> Reply {
        let store = db.store();
        let sessions = store.sessions.map().iter_from(&self.range.first().get());
        let open = sessions.filter(|(_, session)| session.deadline_ms > store.time_ms);
        let visible = open.filter(|(_, session)| user.controls(&session.owner));
        self.range.reply(visible.map(|(id, session)| {
            let remaining_ms = session.deadline_ms.saturating_sub(now_ms);
            let numbers = [session.ttl_ms, remaining_ms, session.newest()];
            (*id, &session.owner, numbers)
        }))
    }
}
