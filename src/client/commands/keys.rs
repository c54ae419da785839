//! Commands on keys whatever their values: other names, copies, one of them at random.

use crate::kv::{Command, DeletePrefix, Error, KEY_MAX_BYTES, Mutation, PREFIX_KEYS_MAX, Query};

use super::{Action, Args, Flag, Keys, Row, err};

/// The key that is read and the key that is written.
const FROM_AND_TO: Keys = Keys {
    first: 1,
    last: 2,
    step: 1,
};

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "RENAME",
        arity: 3,
        flags: &[Flag::Write],
        keys: FROM_AND_TO,
        parse: |args| Ok(rename(args, false)),
        syntax: "key newkey",
        summary: "renames the key, overwriting newkey; fails if there is no such key",
    },
    Row {
        name: "RENAMENX",
        arity: 3,
        flags: &[Flag::Write, Flag::Fast],
        keys: FROM_AND_TO,
        parse: |args| Ok(rename(args, true)),
        syntax: "key newkey",
        summary: "renames the key unless newkey exists; returns 1 if it was renamed, otherwise 0",
    },
    Row {
        name: "COPY",
        arity: -3,
        flags: &[Flag::Write],
        keys: FROM_AND_TO,
        parse: copy,
        syntax: "key newkey [DB 0] [REPLACE]",
        summary: "copies the value and expiry if newkey is absent or REPLACE is given; returns 1 if copied, \
             otherwise 0",
    },
    Row {
        name: "DELPREFIX",
        arity: -2,
        flags: &[Flag::Write],
        keys: Keys::NONE,
        parse: delete_prefix,
        syntax: "prefix [LIMIT n]",
        summary: "atomically deletes the keys that start with the prefix, or the first n; returns their number",
    },
    Row {
        name: "TOUCH",
        arity: -2,
        flags: &[Flag::Read, Flag::Fast],
        keys: Keys::ALL,
        parse: |args| Ok(Action::query(Query::Exists(args.rest(1)))),
        syntax: "key …",
        summary: "the same as EXISTS, because keys are never evicted",
    },
    Row {
        name: "RANDOMKEY",
        arity: 1,
        flags: &[Flag::Read],
        keys: Keys::NONE,
        parse: |_| Ok(Action::RandomKey),
        syntax: "",
        summary: "returns a random key, or _ if there is none; takes time proportional to the number of keys",
    },
];

fn delete_prefix(args: &Args<'_>) -> Result<Action, Error> {
    let prefix = args.word(1);
    // An unset variable in a script must not delete everything.
    if prefix.is_empty() {
        return Err(err("the prefix is empty; use FLUSHALL to delete all keys"));
    }
    if prefix.len() > KEY_MAX_BYTES {
        return Err(err(format!("the prefix is longer than {KEY_MAX_BYTES} bytes")));
    }
    let limit = match args.len() {
        2 => None,
        _ if !args.is(2, "LIMIT") => return Err(args.syntax(2)),
        4 => Some(args.limit(3, PREFIX_KEYS_MAX)?),
        _ => return Err(args.syntax(4)),
    };
    Ok(Action::Write(Mutation::DeletePrefix(DeletePrefix {
        prefix,
        limit,
    })))
}

fn rename(args: &Args<'_>, if_absent: bool) -> Action {
    Action::write(Command::Rename {
        from: args.word(1),
        to: args.word(2),
        if_absent,
    })
}

fn copy(args: &Args<'_>) -> Result<Action, Error> {
    let mut replace = false;
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "REPLACE") {
            replace = true;
            at += 1;
        } else if args.is(at, "DB") && at + 1 < args.len() {
            if args.integer(at + 1)? != 0 {
                return Err(err("DB index is out of range"));
            }
            at += 2;
        } else {
            return Err(args.syntax(at));
        }
    }
    let (from, to) = (args.word(1), args.word(2));
    if from == to {
        return Err(err("source and destination objects are the same"));
    }
    Ok(Action::write(Command::Copy { from, to, replace }))
}
