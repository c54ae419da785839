//! The change feed.

use bytes::Bytes;

use crate::base::limits::KEY_MAX_BYTES;
use crate::kv::Error;
use crate::kv::flag::*;

use super::{Action, Args, CommandSpec, err, spec};

pub(super) const SPECS: &[CommandSpec] = &[
    spec("FEED", -1, READ, &[])
        .denied_with(&["@read"])
        .syntax("[PREFIX p] [FROM revision]")
        .summary(
            "returns +OK, then streams events: revision, set|change|del|expire|mark, key, value; FROM \
             resumes after a revision",
        )
        .parser(feed),
    spec("UNFEED", 1, CONNECTION, &[])
        .summary("stops this connection's change feed")
        .parser(|_| Ok(Action::Unfeed)),
];

fn feed(args: &Args<'_>) -> Result<Action, Error> {
    let (mut prefix, mut from) = (None, None);
    let mut at = 1;
    while at < args.len() {
        if args.is(at, "PREFIX") && prefix.is_none() {
            prefix = Some(prefix_at(args, args.value_at(at)?)?);
        } else if args.is(at, "FROM") && from.is_none() {
            from = Some(args.at_least(args.value_at(at)?, 0, "a revision must be a non-negative integer")?);
        } else {
            return Err(args.syntax(at));
        }
        at += 2;
    }
    Ok(Action::Feed {
        prefix: prefix.unwrap_or_default(),
        from,
    })
}

fn prefix_at(args: &Args<'_>, at: usize) -> Result<Bytes, Error> {
    match args.bytes(at).len() {
        // The prefix lives as long as the feed, and a slice would keep the request's buffer alive.
        0..=KEY_MAX_BYTES => Ok(Bytes::copy_from_slice(args.bytes(at))),
        len => Err(err(format!(
            "a key can have at most {KEY_MAX_BYTES} bytes; the prefix has {len}"
        ))),
    }
}
