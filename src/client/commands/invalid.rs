//! Decides whether an invalid request aborts its transaction, or only fails in it.
//!
//! Redis checks a queued command's name, arity, permissions and slot, and reads the other arguments at EXEC. An
//! application may therefore never have noticed a bad one. It does not expect errors that Redis lacks, so those abort
//! the transaction: our own commands, options and limits, and the options of Redis that we do not support.

use bytes::Bytes;

use super::{Action, CommandId, Entry, at, flag};
use crate::kv::{Argv, Error};

/// The commands that Redis never queues. A test compares this list with Redis.
const NEVER_QUEUED: [&str; 18] = [
    "DEBUG",
    "DELPREFIX",
    "FEED",
    "HELP",
    "IMPORT",
    "LEASE",
    "ONCE",
    "PREFIX",
    "RAFT",
    "RANGE",
    "READ",
    "REV",
    "SENTINEL",
    "SEQ",
    "SESSION",
    "STATUS",
    "UNFEED",
    "XRESTORE",
];

/// The starts of the errors for limits and reserved names that only parsers check. [`Error::is_own_limit`] lacks them.
const PARSER_LIMITS: [&str; 7] = [
    "the channel '",
    "a script can be at most",
    "the pattern can have at most",
    "a change to users can have at most",
    "a client can track at most",
    "Client names cannot be longer",
    "Client attributes cannot be longer",
];

/// A queued command whose part of the reply to EXEC is an error. It never reaches the log.
#[derive(Debug)]
pub(crate) struct Invalid {
    pub(crate) error: Error,
    /// For the checks of permissions and slots. As in Redis, there are none if their count is invalid.
    pub(super) keys: Vec<Bytes>,
}

/// Returns what to queue for a request that its parser has rejected, or the error if it aborts the transaction.
#[cold]
pub(crate) fn postpone(id: Option<CommandId>, argv: &Argv, error: Error) -> Result<Action, Error> {
    let is_limit = error.is_own_limit() || PARSER_LIMITS.iter().any(|start| error.text.starts_with(start));
    match id.and_then(at).map(|spec| Entry::of(spec, argv)) {
        Some(entry) if !is_limit && is_queued_by_redis(entry, argv) && !has_unshared_syntax(entry, argv) => {
            let keys = entry.own().find_keys(argv).into_iter().flatten();
            let keys = keys.filter_map(|(at, _)| argv.owned(at)).collect();
            Ok(Action::Invalid(Box::new(Invalid { error, keys })))
        }
        _ => Err(error),
    }
}

fn is_queued_by_redis(entry: Entry, argv: &Argv) -> bool {
    let is_known = entry.own().subcommands.is_empty() && !NEVER_QUEUED.contains(&entry.spec.name);
    is_known && entry.own().takes(argv.len()) && !entry.has(flag::NO_MULTI)
}

/// Whether the request may use syntax that only we or only Redis accept.
fn has_unshared_syntax(entry: Entry, argv: &Argv) -> bool {
    let has = |from: usize, option| (from..argv.len()).any(|at| argv.is(at, option));
    let is_hexadecimal = |number: &[u8]| {
        number
            .windows(2)
            .take(2)
            .any(|two| two.eq_ignore_ascii_case(b"0x"))
    };
    match entry.spec.name {
        "SET" => {
            let compares = |at: &usize| {
                ["IFEQ", "IFNE", "IFDEQ", "IFDNE"]
                    .iter()
                    .any(|name| argv.is(*at, name))
            };
            let comparison = (3..argv.len()).find(compares);
            has(3, "IFREV") || has(3, "LEASE") || comparison.is_some_and(|at| has(at, "NX") || has(at, "XX"))
        }
        "HSETEX" => has(2, "NX") || has(2, "XX"),
        "XADD" => has(2, "IDMP") || has(2, "IDMPAUTO"),
        "XREADGROUP" => has(1, "CLAIM"),
        "ZINTER" | "ZINTERSTORE" | "ZUNION" | "ZUNIONSTORE" => has(2, "AGGREGATE") && has(2, "COUNT"),
        // Redis 8 also takes the condition after the fields.
        "HEXPIRE" | "HEXPIREAT" | "HPEXPIRE" | "HPEXPIREAT" => {
            let fields = (2..argv.len()).find(|at| argv.is(*at, "FIELDS"));
            fields.is_some_and(|at| ["NX", "XX", "GT", "LT"].into_iter().any(|option| has(at, option)))
        }
        "GEOSEARCH" | "GEOSEARCHSTORE" => has(2, "BYPOLYGON"),
        "ZSCAN" => has(3, "NOSCORES"),
        "BGSAVE" => has(1, "CANCEL"),
        "INCRBYFLOAT" => argv.get(2).is_some_and(is_hexadecimal),
        _ => false,
    }
}
