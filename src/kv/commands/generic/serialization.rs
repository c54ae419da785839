//! `DUMP` and `RESTORE`, which carry a value in Redis's format.
//!
//! A compressed payload can expand to far more than its length, and the limits on memory and on transactions need the
//! expanded size in O(1). So a payload is measured once, on the node that receives it, and logged with the result.

use crate::kv::commands::generic::expiry::positive_moment;
use crate::kv::commands::generic::keys::notify_if_replaced;
use crate::kv::commands::prelude::*;
use crate::kv::ops::budget::WorkLimit;
use crate::kv::rdb::{self, Clock};
use crate::kv::{Expansion, Moment};

/// What the parser may spend on measuring a payload: in all, and per byte, so that a pipeline cannot multiply it.
const PARSER_WORK: usize = 4 << 20;
const PARSER_BYTE_WORK: usize = 512;

const TOO_LARGE: &str = "the value is too large to restore at once; nothing was done";

const RESTORE_SYNTAX: &str = "key milliseconds payload [REPLACE] [ABSTTL] [IDLETIME seconds|FREQ count]";

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const SERIALIZATION: &'static [Self] = &[
        spec("DUMP", 2, READ, &[Key::Read.at(1)])
            .syntax("key")
            .summary("returns the value in Redis's serialization format, or nil if there is no such key")
            .parser(|args| read(Dump { key: args.owned(1) })),
        spec(
            "RESTORE",
            -4,
            WRITE | DENY_OOM | DANGEROUS,
            &[Key::Overwrite.at(1)],
        )
        .syntax(RESTORE_SYNTAX)
        .summary("creates the key from the reply to DUMP, with this TTL unless it is 0")
        .parser(restore),
        spec(
            "RESTORE-ASKING",
            -4,
            WRITE | DENY_OOM | DANGEROUS,
            &[Key::Overwrite.at(1)],
        )
        .syntax(RESTORE_SYNTAX)
        .summary("the same as RESTORE; a Redis Cluster sends it for MIGRATE")
        .parser(restore),
    ];
}

operations! {
    writes {
        230 => V3("RESTORE") RestoreKey { key: Bytes, expiry: Option<Moment>, replace: bool, payload: Payload }
            in Scope::Key(key), when(!matches!(payload, Payload::Invalid(_)), AMPLIFIES);
    }
    reads {
        230 => V3("DUMP") Dump { key: Bytes } in Scope::Key(key);
    }
}

impl ReadOp for Dump {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        match db.get(&self.key) {
            Some(record) => rdb::dump(record, Clock::of(db.store()), budget).map(Reply::Value),
            None => Ok(Reply::Nil),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Payload {
    /// It was too large for the parser. A connection measures it in the background; a script runs it as it is.
    Unmeasured(Bytes),
    /// With the size of its value.
    Measured((u32, Bytes)),
    /// The text of its error. That waits for the execution, because an existing key takes precedence.
    Invalid(Bytes),
}

enum_field!(Payload, "unknown kind of payload";
    0 => Unmeasured(payload), 1 => Measured(sized), 2 => Invalid(text));

impl Payload {
    fn measure(payload: &Bytes, budget: &mut Budget) -> Payload {
        let logged = rdb::trailer::for_log(payload, budget);
        match logged.and_then(|logged| Ok((rdb::measure(&logged, budget)?, logged))) {
            Ok((size, logged)) => Payload::Measured((size.try_into().unwrap_or(u32::MAX), logged)),
            Err(_) if budget.is_exceeded() => Payload::Unmeasured(payload.clone()),
            Err(error) => Payload::Invalid(error.text.into_owned().into()),
        }
    }
}

fn restore<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut replace, mut is_absolute, mut has_idle_time, mut has_frequency) = (false, false, false, false);
    let mut at = 4;
    while at < args.len() {
        // Key accesses are not replicated, so the idle time and frequency are only checked.
        if args.is(at, "REPLACE") {
            replace = true;
        } else if args.is(at, "ABSTTL") {
            is_absolute = true;
        } else if args.is_option(at, "IDLETIME", 1) && !has_frequency {
            (has_idle_time, at) = (true, at + 1);
            args.integer_in(at, .., "Invalid IDLETIME value, must be >= 0")?;
        } else if args.is_option(at, "FREQ", 1) && !has_idle_time {
            (has_frequency, at) = (true, at + 1);
            args.integer_in(at, ..=255, "Invalid FREQ value, must be >= 0 and <= 255")?;
        } else {
            return Err(args.syntax(at));
        }
        at += 1;
    }
    let expiry = match args.integer(2)? {
        ..0 => return Err(err("Invalid TTL value, must be >= 0")),
        0 => None,
        ms if is_absolute => Some(positive_moment(args, Some(Moment::At(ms)))?),
        ms => Some(positive_moment(args, Some(Moment::In(ms)))?),
    };
    let work = PARSER_WORK.min(args.bytes(3).len() * PARSER_BYTE_WORK);
    write(RestoreKey {
        key: args.owned(1),
        expiry,
        replace,
        payload: Payload::measure(&args.owned(3), &mut Budget::new(work, 0, 0)),
    })
}

impl WriteOp for RestoreKey {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let size = match &self.payload {
            // Only in a script, whose growth is known once it has run.
            Payload::Unmeasured(payload) => payload.len(),
            Payload::Measured((size, _)) => *size as usize,
            Payload::Invalid(_) => return Cost::NONE,
        };
        Cost::new(db.put_growth(&self.key, size, is_next), size)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let key = &self.key;
        if db.get_for_write(key).is_some() && !self.replace {
            return Err(Error::custom("BUSYKEY Target key name already exists."));
        }
        let invalid_time = || err("invalid expire time in 'restore' command");
        let at_ms = self
            .expiry
            .map(|at| db.read().resolve(at).ok_or_else(invalid_time));
        let at_ms = at_ms.transpose()?;
        let value = match &self.payload {
            Payload::Unmeasured(payload) | Payload::Measured((_, payload)) => {
                let is_measured = matches!(self.payload, Payload::Measured(_));
                rdb::restore(payload, is_measured, Clock::of(db.read().store()), budget)?
            }
            Payload::Invalid(text) => {
                return Err(Error::custom(format!("ERR {}", String::from_utf8_lossy(text))));
            }
        };
        match at_ms.map(|at_ms| db.read().future_expiry(at_ms)) {
            Some(None) => db.delete(key),
            expiry => {
                notify_if_replaced(db, key);
                db.put_value(key, value, Lifetime::until(expiry.flatten()));
                db.notify(EventClass::Generic, "restore", key);
            }
        }
        Ok(Reply::Ok)
    }
}

impl RestoreKey {
    pub(in crate::kv) fn expansion(&self) -> Expansion {
        match self.payload {
            Payload::Unmeasured(_) => Expansion::Unknown,
            Payload::Measured((size, _)) => Expansion::Bytes(size),
            Payload::Invalid(_) => Expansion::None,
        }
    }

    pub(in crate::kv) fn measured(&self) -> Option<Mutation> {
        let Payload::Unmeasured(payload) = &self.payload else {
            return None;
        };
        let payload = match Payload::measure(payload, &mut Budget::for_entry(false, WorkLimit::Level3)) {
            Payload::Unmeasured(_) => Payload::Invalid(TOO_LARGE.into()),
            payload => payload,
        };
        let key = self.key.clone();
        Some(Mutation::from(RestoreKey {
            key,
            payload,
            ..*self
        }))
    }
}
