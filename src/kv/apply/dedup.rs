//! Runs a write under `ONCE` or `SEQ`, or returns its cached reply. The tables are in `state::dedup`.

mod resend;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::keyspace::hash_words;
use crate::kv::keyspace::key::Key;
use crate::kv::state::dedup::cached_reply::{CachedReply, ONCE, SEQ, cache_full};
use crate::kv::state::dedup::once::{Token, TokenId};
use crate::kv::state::dedup::session::no_session;
use crate::kv::state::ownership::Access;
use crate::kv::state::quota::Resource;
use crate::kv::{
    ANSWERS_MAX_BYTES, Budget, Code, DbIndex, Mutation, REMEMBERED_MAX_BYTES, Reply, SEQ_WINDOW, Store, User,
    Write, answer_too_long,
};

impl Store {
    /// The cached reply that decides this use of a token. The user's own takes precedence.
    pub(in crate::kv) fn cached_reply(
        &self,
        token: &[u8],
        write: &Write,
        time_ms: u64,
    ) -> Option<&CachedReply> {
        let (user, mutation) = (&write.user, &write.mutation);
        let first = TokenId {
            token: Key::new(token),
            owner: User::ANONYMOUS,
        };
        let uses = self
            .tokens
            .map()
            .iter_from(&first)
            .take_while(|(id, _)| id.token == first.token);
        let mut found = None;
        for (id, known) in uses.filter(|(_, known)| known.deadline_ms > time_ms) {
            if id.owner.name() == user.name() {
                return Some(&known.cached);
            }
            // A restricted user must not be able to hand its own lease or session to an administrator.
            let is_shared = id.owner.has_all_keys()
                || !mutation.accesses().any(|access| matches!(access, Access::Create));
            if id.owner.is_anonymous()
                || user.has_all_keys() && is_shared && known.cached.fingerprint == write.fingerprint()
            {
                found = found.or(Some(&known.cached));
            }
        }
        found
    }

    pub(in crate::kv) fn once(
        &mut self,
        token: &Bytes,
        window_ms: u64,
        write: &Write,
        budget: &mut Budget,
    ) -> Reply {
        let user = &write.user;
        if let Some(cached) = self.cached_reply(token, write, self.time_ms) {
            return cached.replay(write.fingerprint());
        }
        if self.tokens.bytes() >= ANSWERS_MAX_BYTES {
            return cache_full(ONCE);
        }
        if let Some(error) = Resource::OnceReplies.quota_error(self.tokens.ledger(), user, user) {
            return error.into();
        }
        let (reply, cached) = match self.execute_and_cache(write, budget) {
            Ok(done) => done,
            Err(error) => return error,
        };
        let deadline_ms = self.time_ms.saturating_add(window_ms);
        let id = TokenId {
            token: Key::new(token),
            owner: self.tokens.ledger().intern(user),
        };
        self.tokens.put(id, Token { deadline_ms, cached });
        reply
    }

    pub(in crate::kv) fn seq(&mut self, id: u64, n: u64, write: &Write, budget: &mut Budget) -> Reply {
        let session = self.sessions.get(&id);
        let Some(session) = session.filter(|session| session.deadline_ms > self.time_ms) else {
            return no_session(id).into();
        };
        if let Some(cached) = session.replies().get(&n) {
            let reply = cached.replay(write.fingerprint());
            self.renew_session(id);
            return reply;
        }
        if session.is_too_old(n) {
            let text = format!(
                "sequence number {n} of session {id} is {SEQ_WINDOW} or more behind the latest ({}): the \
                 outcome of any earlier attempt is unknown; this time nothing was done",
                session.newest()
            );
            return Reply::error(Code::Err, text);
        }
        if self.sessions.bytes() >= ANSWERS_MAX_BYTES {
            return cache_full(SEQ);
        }
        let ledger = self.sessions.ledger();
        if let Some(error) = Resource::SeqReplies.quota_error(ledger, &write.user, &session.owner) {
            return error.into();
        }
        let (reply, cached) = match self.execute_and_cache(write, budget) {
            Ok(done) => done,
            Err(error) => return error,
        };
        self.sessions.update(&id, |session| session.cache(n, cached));
        self.renew_session(id);
        reply
    }

    fn renew_session(&mut self, id: u64) {
        let time_ms = self.time_ms;
        self.sessions.update(&id, |session| {
            session.deadline_ms = time_ms.saturating_add(session.ttl_ms);
        });
    }

    /// Executes a write and prepares its reply for the cache. Fails without effect if the reply would be too long,
    /// or if a transaction is discarded.
    fn execute_and_cache(
        &mut self,
        write: &Write,
        budget: &mut Budget,
    ) -> Result<(Reply, CachedReply), Reply> {
        let bytes = write.mutation.reply_bytes(write.db(self));
        if bytes > REMEMBERED_MAX_BYTES {
            return Err(answer_too_long(bytes));
        }
        let reply = self.execute_write(write, budget);
        if let (Mutation::Transaction { .. }, Reply::Error(_)) = (&write.mutation, &reply) {
            return Err(reply);
        }
        let cached = CachedReply::new(write.fingerprint(), &reply);
        Ok((reply, cached))
    }
}

impl Write {
    /// Includes the database, so that a token never returns a reply from another one.
    fn fingerprint(&self) -> u64 {
        match self.db {
            DbIndex::ZERO => fingerprint(&self.mutation),
            db => hash_words([fingerprint(&self.mutation), db.get().into()]),
        }
    }
}

/// Ignores watched keys, because a retry on another connection has watched other revisions, or none.
pub(in crate::kv) fn fingerprint(mutation: &Mutation) -> u64 {
    if let Some(effects) = mutation.effects() {
        return effects.fingerprint;
    }
    let mut out = Vec::new();
    match mutation {
        Mutation::Transaction { watched, steps } if !watched.is_empty() => {
            let (watched, steps) = (Vec::new(), steps.clone());
            Mutation::Transaction { watched, steps }.encode(&mut out);
        }
        mutation => mutation.encode(&mut out),
    }
    xxh3_64(&out)
}
