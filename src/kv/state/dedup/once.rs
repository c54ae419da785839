//! `ONCE`: a command with a token runs at most once, however often and through whichever node it is sent.
//!
//! The token and the reply are part of the state. A retry is an ordinary entry, even if it is proposed before the first
//! attempt is applied: whichever is applied second gets the cached reply. A token is kept for its whole window in log
//! time. When the cache is full, new tokens are rejected.
//!
//! Each user has its own tokens. An ownerless token counts for every user, so a retry is still recognized after the
//! feature level was raised. A user with access to all keys can also retry another user's command under its token.

pub use crate::base::limits::TOKEN_MAX_BYTES;
use crate::kv::User;
use crate::kv::keyspace::hash_words;
use crate::kv::keyspace::key::Key;
use crate::kv::state::dedup::cached_reply::CachedReply;
use crate::kv::state::timed::{Table, Timed};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::tree::Headed;

/// The tokens of all users.
pub(in crate::kv) type Tokens = Table<TokenId, Token>;

/// Ordered by token first, so that one lookup finds all users of a token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kv) struct TokenId {
    pub(in crate::kv) token: Key,
    pub(in crate::kv) owner: User,
}

impl Headed for TokenId {
    fn head(&self, from: usize) -> u64 {
        self.token.head(from)
    }

    fn common(&self, other: &TokenId, most: usize) -> usize {
        self.token.common(&other.token, most)
    }
}

/// A token that has been used.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Token {
    /// When it expires, in log time.
    pub(in crate::kv) deadline_ms: u64,
    pub(in crate::kv) cached: CachedReply,
}

impl Timed<TokenId> for Token {
    fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    fn owner<'a>(&'a self, id: &'a TokenId) -> &'a User {
        &id.owner
    }

    fn weight(&self, id: &TokenId) -> u64 {
        let words = [
            xxh3_64(id.token.as_slice()),
            self.deadline_ms,
            self.cached.weight(),
        ];
        id.owner.mix_into(hash_words(words))
    }

    fn bytes(&self, id: &TokenId) -> u64 {
        id.token.as_slice().len() as u64 + self.cached.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{ANSWERS_MAX_BYTES, Reply, Store};
    use crate::kv::{Code, Command, Control, Error, FeatureLevel, Write};
    use bytes::Bytes;

    #[test]
    fn an_administrator_does_not_get_the_lease_of_a_restricted_user_with_the_same_token() {
        let mut store = Store::new();
        store.apply_control(1, 0, &Control::RaiseLevel(FeatureLevel::V2));
        let command = Box::new(Command::GrantLease { ttl_ms: 1000 });
        let grant = Write::from(Command::Once {
            token: "t".into(),
            window_ms: 1000,
            command,
        });
        for (index, user) in [(2, User::new("app", false)), (3, User::new("ops", true))] {
            assert_eq!(
                store.apply_write(index, 0, &grant.clone().by(&user)),
                Reply::Integer(index as i64)
            );
        }
    }

    #[test]
    fn cached_replies_are_bounded_and_no_token_is_evicted_early() {
        let mut store = Store::new();
        let once = |token: u64| Command::Once {
            token: Bytes::from(format!("{token:0>256}")),
            window_ms: 1000,
            command: Box::new(Command::Increment {
                key: Bytes::from_static(b"k"),
                by: 1,
            }),
        };
        let apply = |store: &mut Store, time_ms, command: &Command| {
            let index = store.applied() + 1;
            store.apply(index, time_ms, command)
        };
        // Leave space for about ten more tokens.
        store.tokens.fill(ANSWERS_MAX_BYTES - 10 * 458);
        let is_busy = |reply: &Reply| matches!(reply, Reply::Error(Error { code: Code::Busy, .. }));
        let done = (0..20)
            .take_while(|n| !is_busy(&apply(&mut store, 1, &once(*n))))
            .count();
        assert!((9..=11).contains(&done), "{done}");
        assert_eq!(apply(&mut store, 1, &once(0)), Reply::Integer(1), "remembered");
        assert_eq!(
            apply(&mut store, 1001, &Command::ExpireDue { limit: 100 }),
            Reply::Integer(done as i64)
        );
        assert_eq!(
            apply(&mut store, 1001, &once(0)),
            Reply::Integer(done as i64 + 1),
            "forgotten"
        );
    }
}
