//! Sessions and `SEQ`: each numbered command of a session runs at most once.
//!
//! A session caches the replies to its latest sequence numbers. Lower numbers are rejected, used or not, and so is any
//! command of an ended session, so a late retry has no effect. A session ends after being idle for its TTL, in log
//! time. Its window bounds its memory, so `SEQ` can run indefinitely where `ONCE` would fill its cache.
//!
//! A session's id is the index of the entry that opened it, so ids are unique. A shard adds an offset.

pub use crate::base::limits::SESSIONS_MAX;
use crate::base::tree::Tree;

use crate::kv::keyspace::hash_words;
use crate::kv::state::dedup::cached_reply::CachedReply;
use crate::kv::state::timed::{Table, Timed};
use crate::kv::{Code, Error, User};

/// The number of latest sequence numbers that a session accepts in any order and caches replies for.
pub const SEQ_WINDOW: u64 = 128;

/// The memory overhead of a session: one node of its map.
const SESSION_BYTES: u64 = 4096;

/// Sessions by id.
pub(in crate::kv) type Sessions = Table<u64, Session>;

/// A session.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Session {
    /// Its idle timeout in milliseconds.
    pub(in crate::kv) ttl_ms: u64,
    /// When it ends: milliseconds since 1970-01-01 UTC.
    pub(in crate::kv) deadline_ms: u64,
    pub(in crate::kv) owner: User,
    /// The highest sequence number seen; 0 before the first.
    newest: u64,
    /// The replies for sequence numbers above `newest` - [`SEQ_WINDOW`].
    replies: Tree<u64, CachedReply>,
    /// The wrapping sum of the cached replies' weights, and the sum of their sizes.
    sum: u64,
    bytes: u64,
}

impl Timed<u64> for Session {
    fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    fn owner(&self, _id: &u64) -> &User {
        &self.owner
    }

    fn weight(&self, id: &u64) -> u64 {
        let tag = u64::from_le_bytes(*b"session\0");
        let words = [tag, *id, self.ttl_ms, self.deadline_ms, self.newest, self.sum];
        self.owner.mix_into(hash_words(words))
    }

    fn bytes(&self, _id: &u64) -> u64 {
        self.bytes + SESSION_BYTES
    }
}

impl Session {
    /// A session without cached replies.
    pub(in crate::kv) fn new(ttl_ms: u64, deadline_ms: u64, owner: User) -> Session {
        Session {
            ttl_ms,
            deadline_ms,
            owner,
            newest: 0,
            replies: Tree::default(),
            sum: 0,
            bytes: 0,
        }
    }

    pub(in crate::kv) fn newest(&self) -> u64 {
        self.newest
    }

    /// The cached replies by sequence number.
    pub(in crate::kv) fn replies(&self) -> &Tree<u64, CachedReply> {
        &self.replies
    }

    /// Caches a reply and evicts those that leave the window.
    pub(in crate::kv) fn cache(&mut self, n: u64, cached: CachedReply) {
        self.newest = self.newest.max(n);
        self.sum = self.sum.wrapping_add(weight(n, &cached));
        self.bytes += cached.bytes();
        self.replies.insert(n, cached);
        while let Some((n, _)) = self.replies.first().filter(|(n, _)| self.is_too_old(**n)) {
            let n = *n;
            if let Some(old) = self.replies.remove(&n) {
                self.sum = self.sum.wrapping_sub(weight(n, &old));
                self.bytes -= old.bytes();
            }
        }
    }

    pub(in crate::kv) fn is_too_old(&self, n: u64) -> bool {
        self.newest.saturating_sub(n) >= SEQ_WINDOW
    }

    /// A copy with recomputed sums.
    pub(in crate::kv) fn recounted(&self) -> Session {
        let mut again = Session::new(self.ttl_ms, self.deadline_ms, self.owner.clone());
        for (n, cached) in &self.replies {
            again.cache(*n, cached.clone());
        }
        again
    }
}

fn weight(n: u64, cached: &CachedReply) -> u64 {
    hash_words([n, cached.weight()])
}

pub(in crate::kv) fn no_session(id: u64) -> Error {
    let text = format!("there is no session {id}: it has ended or was never opened; nothing was done");
    Error::new(Code::NoSession, text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::base::rng::Rng;
    use crate::kv::Reply;
    use crate::kv::{ANSWERS_MAX_BYTES, Store};
    use crate::kv::{Command, Error};

    #[test]
    fn the_largest_sequence_number_is_cached_like_any_other() {
        let mut session = Session::new(1000, 1000, User::ANONYMOUS);
        let cached = CachedReply::new(0, &Reply::Ok);
        session.cache(u64::MAX, cached);
        assert_eq!(session.replies().len(), 1);
        assert_eq!(session.recounted().weight(&1), session.weight(&1));
    }

    /// Numbers in any order, many of them again, around a front that moves: each is done once, or rejected.
    #[test]
    #[ignore = "slow"]
    fn each_sequence_number_is_executed_once() {
        let mut rng = Rng::new(9);
        let mut store = Store::new();
        store.apply(1, 0, &Command::OpenSession { life_ms: 1000 });
        let increment = || Command::Increment {
            key: Bytes::from_static(b"k"),
            by: 1,
        };
        let (mut count, mut newest) = (0, 0);
        let mut replies = BTreeMap::new();
        for index in 2..5000 {
            let front = index / 4;
            let n = (front + rng.below(40)).saturating_sub(rng.below(220)).max(1);
            let seq = Command::Seq {
                session: 1,
                n,
                command: Box::new(increment()),
            };
            let reply = store.apply(index, index, &seq);
            if n + SEQ_WINDOW <= newest {
                assert!(
                    matches!(&reply, Reply::Error(error) if error.code == Code::Err),
                    "{n}: {reply:?}"
                );
                continue;
            }
            newest = newest.max(n);
            let first = replies.entry(n).or_insert_with(|| {
                count += 1;
                Reply::Integer(count)
            });
            assert_eq!(reply, *first, "{n} at {index}");
            let session = store.sessions.get(&1).unwrap();
            assert!(session.replies.len() <= SEQ_WINDOW as usize);
            let again = session.recounted();
            assert_eq!((session.sum, session.bytes), (again.sum, again.bytes));
        }
        assert!(count > 1000 && replies.len() < 4000);
        assert_eq!(store.hash(), store.view().recompute_hash());
        store.sessions.check();
    }

    #[test]
    fn a_session_that_closes_itself_is_gone() {
        let mut store = Store::new();
        store.apply(1, 0, &Command::OpenSession { life_ms: 1000 });
        let close = Command::Seq {
            session: 1,
            n: 1,
            command: Box::new(Command::CloseSession { id: 1 }),
        };
        assert_eq!(store.apply(2, 0, &close), Reply::Ok);
        assert_eq!(store.apply(3, 0, &close), no_session(1).into());
        assert_eq!((store.sessions_len(), store.sessions.sum()), (0, 0));
    }

    #[test]
    fn sessions_and_their_cached_replies_are_bounded() {
        let mut store = Store::new();
        let mut index = 0;
        let mut apply = |store: &mut Store, command: &Command| {
            index += 1;
            store.apply(index, 0, command)
        };
        for _ in 0..SESSIONS_MAX {
            apply(&mut store, &Command::OpenSession { life_ms: 1 });
        }
        let busy = |reply| matches!(reply, Reply::Error(Error { code: Code::Busy, .. }));
        assert!(busy(apply(&mut store, &Command::OpenSession { life_ms: 1 })));
        let seq = |n| Command::Seq {
            session: 1,
            n,
            command: Box::new(Command::FlushAll),
        };
        store
            .sessions
            .fill(ANSWERS_MAX_BYTES - store.sessions.bytes() - 300);
        assert_eq!(apply(&mut store, &seq(1)), Reply::Ok);
        assert_eq!(apply(&mut store, &seq(2)), Reply::Ok);
        assert!(busy(apply(&mut store, &seq(3))));
        assert_eq!(apply(&mut store, &seq(2)), Reply::Ok, "remembered");
    }
}
