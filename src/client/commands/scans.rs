//! Commands on many keys.

use bytes::Bytes;

use crate::base::glob::Glob;
use crate::kv::{Error, Scan, prefix_end};

use super::{Action, Args, CommandSpec, Flag, Keys, RangeRead, ScanStep, spec};

pub(super) const RANDOM_KEY: CommandSpec = spec("RANDOMKEY", 1, &[Flag::Read], Keys::NONE)
    .summary("returns a random key, or _ if there is none; takes time proportional to the number of keys")
    .parser(|_| Ok(Action::RandomKey));

pub(super) const SPECS: &[CommandSpec] = &[
    spec("RANGE", -3, &[Flag::Read], Keys::NONE)
        .syntax("from to [LIMIT n] [KEYS]")
        .summary(
            "returns key, value, key, value … in byte order for from ≤ key < to; KEYS returns only the keys",
        )
        .parser(|args| range(args, args.word(1), Some(args.word(2)), 3)),
    spec("PREFIX", -2, &[Flag::Read], Keys::NONE)
        .syntax("p [LIMIT n] [KEYS]")
        .summary("like RANGE, for all keys that start with p")
        .parser(|args| range(args, args.word(1), prefix_end(args.bytes(1)), 2)),
    spec("SCAN", -2, &[Flag::Read], Keys::NONE)
        .syntax("cursor [MATCH pattern] [COUNT n] [TYPE type]")
        .summary(
            "returns the next cursor and a batch of keys; a scan starts and ends at 0; a cursor \
             works on any node",
        )
        .parser(|args| ScanStep::parse(args).map(Action::Scan)),
    spec("KEYS", 2, &[Flag::Read], Keys::NONE)
        .syntax("pattern")
        .summary("returns all matching keys in byte order; pattern syntax: * ? [a-z] \\")
        .parser(keys),
];

fn range(args: &Args<'_>, from: Bytes, to: Option<Bytes>, options_at: usize) -> Result<Action, Error> {
    let mut limit = None;
    let mut values = true;
    let mut at = options_at;
    while at < args.len() {
        if args.is(at, "KEYS") && values {
            values = false;
            at += 1;
        } else if args.is(at, "LIMIT") && limit.is_none() {
            limit = Some(args.integer_in(args.value_at(at)?, .., "LIMIT must be a non-negative integer")?);
            at += 2;
        } else {
            return Err(args.syntax(at));
        }
    }
    Ok(Action::Range(RangeRead {
        scan: Scan { from, to, limit },
        pattern: None,
        values,
        kind: None,
    }))
}

fn keys(args: &Args<'_>) -> Result<Action, Error> {
    let pattern = args.word(1);
    let from = Bytes::from(Glob::new(&pattern).prefix());
    let to = prefix_end(&from);
    Ok(Action::Range(RangeRead {
        scan: Scan::new(from, to),
        pattern: Some(pattern),
        values: false,
        kind: None,
    }))
}
