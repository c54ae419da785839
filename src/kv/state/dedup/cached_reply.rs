//! The cached outcome of a deduplicated write: a hash of its command, and its reply.

use bytes::Bytes;

pub use crate::base::limits::{ANSWERS_MAX_BYTES, REMEMBERED_MAX_BYTES};
use crate::kv::keyspace::hash_words;
use crate::kv::{Code, Error, Reply, Store, decode_reply, encode_reply};
use xxhash_rust::xxh3::xxh3_64;

/// The names of the caches in error messages.
pub(in crate::kv) const ONCE: &str = "ONCE within limits.once_window";
pub(in crate::kv) const SEQ: &str = "SEQ";

/// The memory overhead of a cached reply.
const OVERHEAD_BYTES: u64 = 200;

/// The reply that a retry gets.
#[derive(Clone, Debug)]
pub(in crate::kv) struct CachedReply {
    /// A hash of the command.
    pub(in crate::kv) fingerprint: u64,
    /// The encoded reply. Error texts are excluded from the hash and the byte count, but snapshots store them and
    /// retries return them, so errors raised while executing a command keep their wording across releases.
    pub(in crate::kv) reply: Bytes,
}

impl CachedReply {
    pub(in crate::kv) fn new(fingerprint: u64, reply: &Reply) -> CachedReply {
        CachedReply {
            fingerprint,
            reply: encode_reply(reply),
        }
    }

    /// Returns the cached reply, or an error if the client reused the token for another command.
    pub(in crate::kv) fn replay(&self, fingerprint: u64) -> Reply {
        if fingerprint != self.fingerprint {
            let text = "this token or sequence number was already used for another command; nothing was done";
            return Reply::error(Code::Err, text);
        }
        decode_reply(self.reply.clone()).unwrap_or_else(|_| {
            // It was encoded here, or read back when a snapshot was restored.
            Reply::error(
                Code::UnknownResult,
                "the command was already executed, but its cached reply cannot be decoded",
            )
        })
    }

    pub(in crate::kv) fn weight(&self) -> u64 {
        hash_words([self.fingerprint, xxh3_64(&without_error_texts(&self.reply))])
    }

    /// Its size for the cache limit, which must be the same on all nodes.
    pub(in crate::kv) fn bytes(&self) -> u64 {
        without_error_texts(&self.reply).len() as u64 + OVERHEAD_BYTES
    }
}

impl Store {
    /// The name of a reply cache that is full, if there is one.
    pub fn unremembered(&self) -> Option<&'static str> {
        if self.tokens.bytes() >= ANSWERS_MAX_BYTES {
            Some(ONCE)
        } else if self.sessions.bytes() >= ANSWERS_MAX_BYTES {
            Some(SEQ)
        } else {
            None
        }
    }
}

/// Strips error texts from an encoded reply. They can differ between the releases in a rolling upgrade.
fn without_error_texts(encoded: &Bytes) -> Bytes {
    match decode_reply(encoded.clone()) {
        Ok(reply @ (Reply::Error(_) | Reply::List(_))) => encode_reply(&without_wording(reply)),
        _ => encoded.clone(),
    }
}

fn without_wording(reply: Reply) -> Reply {
    match reply {
        Reply::Error(Error { code, .. }) => Reply::error(code, ""),
        Reply::List(replies) => Reply::List(replies.into_iter().map(without_wording).collect()),
        reply => reply,
    }
}

/// The error for a reply that is too large to cache. Installed CLIs match on "too long to be remembered".
pub fn answer_too_long(bytes: usize) -> Reply {
    let text = format!(
        "an answer of {bytes} bytes is too long to be remembered, {REMEMBERED_MAX_BYTES} are the most; nothing was done"
    );
    Reply::error(Code::Err, text)
}

/// The error for a full reply cache. Installed CLIs match on "the answers remembered for ONCE".
pub(in crate::kv) fn cache_full(what: &str) -> Reply {
    let text = format!(
        "the answers remembered for {what} have reached the limit of {} MiB; nothing was done, try again later",
        ANSWERS_MAX_BYTES >> 20
    );
    Reply::error(Code::Busy, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Mutation;
    use crate::kv::apply::dedup::fingerprint;
    use crate::kv::{Command, Query, Read, Statement, Step};
    use crate::kv::{DbIndex, Watch};

    #[test]
    fn errors_keep_the_phrases_that_installed_clients_match() {
        let has = |reply, phrase| matches!(reply, Reply::Error(error) if error.text.contains(phrase));
        assert!(has(answer_too_long(1), "too long to be remembered"));
        assert!(has(cache_full(ONCE), "the answers remembered for ONCE"));
    }

    #[test]
    fn the_byte_count_ignores_the_wording_of_errors() {
        let error = |text| Reply::error(Code::Err, text);
        let bytes = |reply| CachedReply::new(0, &reply).bytes();
        assert_eq!(bytes(error("no")), bytes(error("not that")));
        let nested = |text| bytes(Reply::List(vec![error(text)]));
        assert_eq!(nested("no"), nested("not that"));
    }

    #[test]
    fn cached_errors_keep_their_released_wording() {
        let check = |command, text: &str| {
            let (watched, steps) = (Vec::new(), vec![Step::Write(command)]);
            let once = Command::Once {
                token: "t".into(),
                window_ms: 1000,
                command: Box::new(Command::Transaction { watched, steps }),
            };
            let mut store = Store::new();
            store.apply(1, 0, &once);
            assert_eq!(store.tokens_len(), 1);
            let expected = Reply::List(vec![Reply::error(Code::Err, text.to_owned())]);
            assert_eq!(store.apply(2, 0, &once), expected);
        };
        let text = "there is no lease 7: it has ended or was never granted; nothing was done";
        check(Command::RevokeLease { id: 7 }, text);
        let (key, value) = (Bytes::from("k"), Bytes::from("x"));
        let offset = crate::kv::VALUE_MAX_BYTES as u64;
        let text = format!("string exceeds maximum allowed size ({offset} bytes)");
        check(Command::SetRange { key, offset, value }, &text);
        let (key, by) = (Bytes::from("k"), Bytes::from("1e30"));
        check(
            Command::IncrementFloat { key, by },
            "a float has at most 21 digits before the point",
        );
    }

    #[test]
    fn the_wording_of_errors_is_no_part_of_the_state() {
        let weight = |reply: Reply| CachedReply::new(0, &reply).weight();
        let error = |text| Reply::error(Code::Err, text);
        assert_eq!(weight(error("no")), weight(error("not that")));
        assert_ne!(weight(error("no")), weight(Reply::error(Code::Busy, "no")));
        let list = |text, number| Reply::List(vec![Reply::Integer(number), error(text)]);
        assert_eq!(weight(list("no", 1)), weight(list("not that", 1)));
        assert_ne!(weight(list("no", 1)), weight(list("no", 2)));
    }

    /// The leader's check is not enough: values can grow after it, or within the transaction.
    #[test]
    fn a_command_with_a_long_reply_is_neither_executed_nor_cached() {
        let mut store = Store::new();
        let key = Bytes::from_static(b"k");
        let long = Command::SetRange {
            key: key.clone(),
            offset: REMEMBERED_MAX_BYTES as u64,
            value: Bytes::from_static(b"x"),
        };
        let take = Command::GetDelete { key };
        let mut index = 0;
        let mut once = |store: &mut Store, token: &'static str, command: &Command| {
            index += 1;
            let command = Command::Once {
                token: token.into(),
                window_ms: 1000,
                command: Box::new(command.clone()),
            };
            store.apply(index, 0, &command)
        };
        once(&mut store, "a", &long);
        let remembered = store.tokens_len();
        assert!(matches!(once(&mut store, "b", &take), Reply::Error(_)));
        assert_eq!((store.len(), store.tokens_len()), (1, remembered));
        let steps = [Command::FlushAll, long, take].map(Step::Write).to_vec();
        let watched = Vec::new();
        let reply = once(&mut store, "c", &Command::Transaction { watched, steps });
        let Reply::List(replies) = reply else {
            panic!("{reply:?}")
        };
        assert!(matches!(replies[2], Reply::Error(_)), "{replies:?}");
        assert_eq!(store.len(), 1);
    }

    #[test]
    fn a_retried_transaction_may_differ_in_its_watches_but_not_in_its_steps() {
        let transaction = |revision: Option<u64>, key: &'static str| Mutation::Transaction {
            watched: revision
                .map(|revision| Watch {
                    db: DbIndex::ZERO,
                    key: "w".into(),
                    revision,
                })
                .into_iter()
                .collect(),
            steps: vec![Statement::Read(Read::from(Query::Get(key.into())))],
        };
        let cached = CachedReply::new(fingerprint(&transaction(Some(7), "k")), &Reply::Nil);
        for again in [Some(7), Some(8), None] {
            assert_eq!(cached.replay(fingerprint(&transaction(again, "k"))), Reply::Nil);
        }
        assert!(matches!(
            cached.replay(fingerprint(&transaction(Some(7), "l"))),
            Reply::Error(_)
        ));
    }
}
