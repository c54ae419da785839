//! What is remembered of a request that must be carried out once: its command, as a hash, and its reply.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::keyspace::hash_words;
use crate::kv::ops::mutation::Context;
use crate::kv::{Code, Error, Mutation, Reply, Store, decode_reply, encode_reply};

/// So many bytes of answers are remembered for ONCE, and as many for SEQ; the last reply may pass it. When they are
/// there, new requests are refused: to forget an answer early would let a late repeat through.
pub const ANSWERS_MAX_BYTES: u64 = 256 << 20;

/// The values in an answer that is remembered may have so many bytes. Longer ones, a few of which would fill the memory
/// of all, are refused before anything is done.
pub const REMEMBERED_MAX_BYTES: usize = 64 << 10;

/// For what answers are remembered, as errors say it.
pub(in crate::kv) const ONCE: &str = "ONCE within limits.once_window";
pub(in crate::kv) const SEQ: &str = "SEQ";

/// What an answer takes beside its reply and the token.
const ANSWER_BYTES: u64 = 200;

/// An answer that a repeat gets.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Answer {
    /// A hash of the command.
    pub(in crate::kv) fingerprint: u64,
    /// The encoded reply. Error texts are excluded from the hash and the byte count, but snapshots store them and
    /// retries return them, so errors raised while executing a command keep their wording across releases.
    pub(in crate::kv) reply: Bytes,
}

impl Answer {
    pub(in crate::kv) fn new(mutation: &Mutation, reply: &Reply) -> Answer {
        Answer {
            fingerprint: fingerprint(mutation),
            reply: encode_reply(reply),
        }
    }

    pub(in crate::kv) fn is_for(&self, mutation: &Mutation) -> bool {
        fingerprint(mutation) == self.fingerprint
    }

    /// The same reply for the same command. Another one is refused: its sender has mixed something up.
    pub(in crate::kv) fn repeat(&self, mutation: &Mutation) -> Reply {
        if !self.is_for(mutation) {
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
        hash_words([self.fingerprint, xxh3_64(&worded_alike(&self.reply))])
    }

    /// What it counts for. That decides whether there is room for another one, and so must be the same everywhere.
    pub(in crate::kv) fn bytes(&self) -> u64 {
        worded_alike(&self.reply).len() as u64 + ANSWER_BYTES
    }
}

impl Store {
    /// For what no further answer can be remembered, so that it is refused; `None`: there is room.
    pub fn unremembered(&self) -> Option<&'static str> {
        if self.tokens.bytes() >= ANSWERS_MAX_BYTES {
            Some(ONCE)
        } else if self.sessions.bytes() >= ANSWERS_MAX_BYTES {
            Some(SEQ)
        } else {
            None
        }
    }

    /// Does what a command says whose answer is to be remembered; what is to be said if it can't be.
    pub(in crate::kv) fn carry_out_once(
        &mut self,
        mutation: &Mutation,
        context: &mut Context<'_>,
    ) -> Result<(Reply, Answer), Reply> {
        let bytes = mutation.reply_bytes(self);
        if bytes > REMEMBERED_MAX_BYTES {
            return Err(answer_too_long(bytes));
        }
        let reply = mutation.execute(self, context);
        let answer = Answer::new(mutation, &reply);
        Ok((reply, answer))
    }
}

/// An encoded reply without the wording of errors, which is no part of the state: versions that differ in it run side
/// by side during an upgrade.
fn worded_alike(encoded: &Bytes) -> Bytes {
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

/// Of a transaction its steps alone: a repeat on another connection has watched other revisions, or none.
fn fingerprint(mutation: &Mutation) -> u64 {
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

/// The error for a reply that is too large to cache. Installed CLIs match on "too long to be remembered".
pub fn answer_too_long(bytes: usize) -> Reply {
    let text = format!(
        "an answer of {bytes} bytes is too long to be remembered, {REMEMBERED_MAX_BYTES} are the most; nothing was done"
    );
    Reply::error(Code::Err, text)
}

/// The error for a full reply cache. Installed CLIs match on "the answers remembered for ONCE".
pub(in crate::kv) fn no_room(what: &str) -> Reply {
    let text = format!(
        "the answers remembered for {what} have reached the limit of {} MiB; nothing was done, try again later",
        ANSWERS_MAX_BYTES >> 20
    );
    Reply::error(Code::Busy, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Query, Read, Statement, Step};

    #[test]
    fn errors_keep_the_phrases_that_installed_clients_match() {
        let has = |reply, phrase| matches!(reply, Reply::Error(error) if error.text.contains(phrase));
        assert!(has(answer_too_long(1), "too long to be remembered"));
        assert!(has(no_room(ONCE), "the answers remembered for ONCE"));
    }

    #[test]
    fn the_byte_count_ignores_the_wording_of_errors() {
        let error = |text| Reply::error(Code::Err, text);
        let bytes = |reply| Answer::new(&Command::FlushAll.into(), &reply).bytes();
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
        let weight = |reply: Reply| Answer::new(&Command::FlushAll.into(), &reply).weight();
        let error = |text| Reply::error(Code::Err, text);
        assert_eq!(weight(error("no")), weight(error("not that")));
        assert_ne!(weight(error("no")), weight(Reply::error(Code::Busy, "no")));
        let list = |text, number| Reply::List(vec![Reply::Integer(number), error(text)]);
        assert_eq!(weight(list("no", 1)), weight(list("not that", 1)));
        assert_ne!(weight(list("no", 1)), weight(list("no", 2)));
    }

    /// Whatever the leader thought of it: the values may have come meanwhile, or within the transaction.
    #[test]
    fn long_answers_are_neither_done_nor_remembered() {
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
    fn what_a_transaction_has_watched_may_differ_and_its_steps_may_not() {
        let transaction = |revision: Option<u64>, key: &'static str| Mutation::Transaction {
            watched: revision
                .map(|revision| (Bytes::from("w"), revision))
                .into_iter()
                .collect(),
            steps: vec![Statement::Read(Read::Base(Query::Get(key.into())))],
        };
        let answer = Answer::new(&transaction(Some(7), "k"), &Reply::Nil);
        for again in [Some(7), Some(8), None] {
            assert_eq!(answer.repeat(&transaction(again, "k")), Reply::Nil);
        }
        assert!(matches!(
            answer.repeat(&transaction(Some(7), "l")),
            Reply::Error(_)
        ));
    }
}
