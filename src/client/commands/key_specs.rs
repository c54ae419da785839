//! Redis's key specifications: where a command's keys are, and what it does with them. Proxies and Cluster clients
//! route by them. Permissions do not depend on them.

use std::borrow::Cow;

use super::{CommandSpec, Flag};
use crate::kv::{Argv, parse_integer};

#[derive(Clone, Copy, Debug)]
pub(super) struct KeySpec {
    /// Separated by spaces.
    pub(super) flags: &'static str,
    pub(super) begin: Begin,
    pub(super) find: Find,
}

/// Where the search starts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Begin {
    Index(usize),
    /// After this keyword, which is at this index or later.
    Keyword(&'static str, usize),
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Find {
    /// `last` is relative to the start or, if negative, to the end. A `limit` of 2 selects half of the arguments.
    Range {
        last: i32,
        step: usize,
        limit: usize,
    },
    /// The number of keys, followed by the keys.
    Counted {
        step: usize,
    },
    Unknown,
}

const READ: &str = "RO access";
const INSPECT: &str = "RO";
const OVERWRITE: &str = "OW update";
const MODIFY: &str = "RW access update";
const UPDATE: &str = "RW update";
const INSERT: &str = "RW insert";
const POP: &str = "RW access delete";
const DELETE: &str = "RW delete";
pub(super) const NOT_A_KEY: &str = "not_key";

const fn range(flags: &'static str, at: usize, last: i32, step: usize) -> KeySpec {
    let (begin, find) = (Begin::Index(at), Find::Range { last, step, limit: 0 });
    KeySpec { flags, begin, find }
}

const fn one(flags: &'static str, at: usize) -> KeySpec {
    range(flags, at, 0, 1)
}

const fn rest(flags: &'static str, at: usize) -> KeySpec {
    range(flags, at, -1, 1)
}

const fn counted(flags: &'static str, at: usize, step: usize) -> KeySpec {
    let (begin, find) = (Begin::Index(at), Find::Counted { step });
    KeySpec { flags, begin, find }
}

const fn stored(keyword: &'static str, from: usize) -> KeySpec {
    let begin = Begin::Keyword(keyword, from);
    KeySpec {
        begin,
        ..one(OVERWRITE, 0)
    }
}

const fn streams(from: usize) -> KeySpec {
    let (last, step, limit) = (-1, 1, 2);
    KeySpec {
        flags: READ,
        begin: Begin::Keyword("STREAMS", from),
        find: Find::Range { last, step, limit },
    }
}

const fn unknown(flags: &'static str) -> KeySpec {
    let (begin, find) = (Begin::Unknown, Find::Unknown);
    KeySpec { flags, begin, find }
}

/// The commands for which [`of`] cannot derive the specifications.
#[rustfmt::skip]
const EXCEPTIONS: &[(&str, &[KeySpec])] = &[
    ("exists touch watch", &[rest(INSPECT, 1)]),
    ("hexists hlen hstrlen llen scard sismember strlen type xlen zcard", &[one(INSPECT, 1)]),
    ("memory|usage object|encoding object|freq object|idletime object|refcount", &[one(INSPECT, 2)]),
    ("xinfo|consumers xinfo|groups xinfo|stream", &[one(READ, 2)]),
    ("set bitfield", &[one("RW access update variable_flags", 1)]),
    ("setnx", &[one("OW insert", 1)]),
    ("psetex restore restore-asking setex", &[one(OVERWRITE, 1)]),
    ("mset", &[range(OVERWRITE, 1, -1, 2)]),
    ("msetnx", &[range("OW insert", 1, -1, 2)]),
    ("msetex", &[counted(OVERWRITE, 1, 2)]),
    ("del unlink", &[rest("RM delete", 1)]),
    ("append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd", &[one(INSERT, 1)]),
    ("expire expireat geoadd hmset hset lset persist pexpire pexpireat setrange zadd", &[one(UPDATE, 1)]),
    ("hexpire hexpireat hpersist hpexpire hpexpireat hsetex xack xadd xclaim xsetid", &[one(UPDATE, 1)]),
    ("delex delifeq hdel lrem ltrim srem xautoclaim xdel xdelex xtrim", &[one(DELETE, 1)]),
    ("zrem zremrangebylex zremrangebyrank zremrangebyscore", &[one(DELETE, 1)]),
    ("xackdel", &[one("RW update delete", 1)]),
    ("getdel hgetdel lpop rpop spop zpopmax zpopmin", &[one(POP, 1)]),
    ("blpop brpop bzpopmax bzpopmin", &[range(POP, 1, -2, 1)]),
    ("lmpop zmpop", &[counted(POP, 1, 1)]),
    ("blmpop bzmpop", &[counted(POP, 2, 1)]),
    ("blmove brpoplpush lmove rpoplpush smove", &[one(POP, 1), one(INSERT, 2)]),
    ("rename", &[one(POP, 1), one(OVERWRITE, 2)]),
    ("renamenx", &[one(POP, 1), one("OW insert", 2)]),
    ("copy", &[one(READ, 1), one(OVERWRITE, 2)]),
    ("geosearchstore zrangestore", &[one(OVERWRITE, 1), one(READ, 2)]),
    ("sdiffstore sinterstore sunionstore", &[one(OVERWRITE, 1), rest(READ, 2)]),
    ("zdiffstore zinterstore zunionstore", &[one(OVERWRITE, 1), counted(READ, 2, 1)]),
    ("bitop", &[one(OVERWRITE, 2), rest(READ, 3)]),
    ("pfcount", &[rest("RW access", 1)]),
    ("pfdebug", &[one("RW access", 2)]),
    ("pfmerge", &[one("RW access insert", 1), rest(READ, 2)]),
    ("georadius", &[one(READ, 1), stored("STORE", 6), stored("STOREDIST", 6)]),
    ("georadiusbymember", &[one(READ, 1), stored("STORE", 5), stored("STOREDIST", 5)]),
    ("sort", &[one(READ, 1), unknown(READ), unknown(OVERWRITE)]),
    ("sort_ro", &[one(READ, 1), unknown(READ)]),
    ("xgroup|create xgroup|createconsumer", &[one(INSERT, 2)]),
    ("xgroup|delconsumer xgroup|destroy", &[one(DELETE, 2)]),
    ("xgroup|setid", &[one(UPDATE, 2)]),
    ("spublish", &[one(NOT_A_KEY, 1)]),
    ("ssubscribe sunsubscribe", &[rest(NOT_A_KEY, 1)]),
];

/// The specifications of a command or subcommand. `name` is in lower case, as in `object|encoding`.
pub(super) fn of(name: &str, spec: &CommandSpec) -> Cow<'static, [KeySpec]> {
    if let Some((_, specs)) = EXCEPTIONS
        .iter()
        .find(|(names, _)| names.split(' ').any(|own| own == name))
    {
        return Cow::Borrowed(specs);
    }
    if !spec.subcommands.is_empty() {
        return Cow::Borrowed(&[]);
    }
    let flags = if spec.flags.contains(&Flag::Write) {
        MODIFY
    } else {
        READ
    };
    let keys = spec.keys;
    let last = if keys.last < 0 {
        keys.last
    } else {
        keys.last - keys.first
    };
    let fixed = (keys.step > 0).then(|| range(flags, keys.first as usize, last, keys.step as usize));
    fixed
        .into_iter()
        .chain(keys.count_at.map(|at| counted(flags, at.into(), 1)))
        .chain(keys.streams_from.map(|from| streams(from.into())))
        .collect()
}

/// The first key, last key and step of the specifications that form one range, and whether there are others.
pub(super) fn summary(specs: &[KeySpec]) -> ([i32; 3], bool) {
    let (mut whole, mut is_movable) = ([0; 3], false);
    for spec in specs {
        let (Begin::Index(first), Find::Range { last, step, .. }) = (spec.begin, spec.find) else {
            is_movable = true;
            continue;
        };
        let (first, [known, ..]) = (first as i32, whole);
        let last = if last < 0 { last } else { first + last };
        whole = [if known > 0 { known } else { first }, last, step as i32];
    }
    (whole, is_movable)
}

/// The positions and flags of a request's keys. Returns `None` if the arguments do not fit the specifications.
pub(super) fn locate(name: &str, specs: &[KeySpec], argv: &Argv) -> Option<Vec<(usize, &'static str)>> {
    let mut keys = Vec::new();
    for spec in specs {
        let flags = match name {
            "set" if (3..argv.len()).any(|at| is(argv, at, "GET")) => MODIFY,
            "set" => OVERWRITE,
            "bitfield" if (2..argv.len()).any(|at| is(argv, at, "SET") || is(argv, at, "INCRBY")) => MODIFY,
            "bitfield" => READ,
            _ => spec.flags,
        };
        keys.extend(spec.positions(argv)?.into_iter().map(|at| (at, flags)));
    }
    if name == "sort" {
        keys.extend(sort_destination(argv).map(|at| (at, OVERWRITE)));
    }
    (!keys.is_empty()).then_some(keys)
}

impl KeySpec {
    fn positions(&self, argv: &Argv) -> Option<Vec<usize>> {
        let start = match self.begin {
            Begin::Index(at) => Some(at),
            Begin::Keyword(keyword, from) => (from + 1..argv.len()).find(|at| is(argv, at - 1, keyword)),
            Begin::Unknown => None,
        };
        let (first, end, step) = match (start, self.find) {
            (None, _) | (_, Find::Unknown) => return Some(Vec::new()),
            (Some(first), Find::Range { last, step, limit }) => {
                let count = match usize::try_from(last) {
                    Ok(last) => last + 1,
                    Err(_) => (argv.len().checked_sub(first)? / limit.max(1))
                        .checked_add_signed(last as isize + 1)?,
                };
                (first, first + count, step)
            }
            (Some(at), Find::Counted { step }) => {
                let count = usize::try_from(parse_integer(argv.get(at)?)?)
                    .ok()
                    .filter(|count| *count > 0)?;
                (at + 1, count.checked_mul(step)?.checked_add(at + 1)?, step)
            }
        };
        (end <= argv.len()).then(|| (first..end).step_by(step).collect())
    }
}

/// The position of the key of the last `STORE`.
fn sort_destination(argv: &Argv) -> Option<usize> {
    let (mut at, mut destination) = (2, None);
    while at + 1 < argv.len() {
        if is(argv, at, "STORE") {
            destination = Some(at + 1);
        }
        let has_operand = ["BY", "GET", "STORE"].iter().any(|keyword| is(argv, at, keyword));
        at += 1 + usize::from(has_operand);
    }
    destination
}

fn is(argv: &Argv, at: usize, keyword: &str) -> bool {
    argv.get(at)
        .is_some_and(|argument| argument.eq_ignore_ascii_case(keyword.as_bytes()))
}
