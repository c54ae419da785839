//! Turns a command of a replication stream or an append-only file into commands with the same effect on the cluster.
//!
//! Expiries become absolute. Options that only a replica accepts are removed, and so are
//! conditions that must have held for the command to be replicated. Pops become trims, because a session caches only
//! small replies. Any other command passes unchanged, and the cluster rejects it if it lacks it.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use crate::cmd::remote::{Request, request};
use crate::cmd::transfer::held::{FAR_MS, hold};
use crate::cmd::transfer::loader::EXPIRY_MAX_MS;
use crate::cmd::transfer::rdb_reader;
use crate::cmd::transfer::record::quoted;
use crate::cmd::transfer::tally::Tally;
use crate::kv::parse_integer;
use crate::kv::rdb::{CRC, VALKEY_VERSION, encoding, opcode};

/// The number of fields in one command; a script can pass on a few thousand.
const FIELDS_MAX: usize = 1000;

/// How expiries are converted.
#[derive(Clone, Copy)]
pub(in crate::cmd) struct Expiries {
    /// The source's time. Redis 6 replicates relative TTLs.
    now_ms: u64,
    /// Turns a Unix time into the one that the cluster stores.
    store: fn(u64) -> u64,
}

impl Expiries {
    pub(super) fn held(now_ms: u64) -> Expiries {
        Expiries { now_ms, store: hold }
    }

    pub(in crate::cmd) fn absolute(now_ms: u64) -> Expiries {
        let store = |time_ms: u64| time_ms.clamp(1, EXPIRY_MAX_MS);
        Expiries { now_ms, store }
    }
}

/// `name` is in upper case.
pub(in crate::cmd) fn rewrite(name: &[u8], arguments: &[Bytes], expiries: Expiries) -> Result<Vec<Request>> {
    let with = |start: Request, rest: &[Bytes]| [&start[..], rest].concat();
    let stored = |unit: &[u8], time: &Bytes| stored_time(unit, time, expiries).map(|time| time.to_string());
    let command = match (name, arguments) {
        // These change no data that the cluster has.
        (b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" | b"PFCOUNT", _)
        | (b"XCFGSET" | b"XIDMPRECORD", _) => return Ok(Vec::new()),
        (b"EVAL" | b"EVALSHA", _) => {
            bail!("Redis sent a script instead of its effects; set lua-replicate-commands to yes")
        }
        (b"SET" | b"GETSET", [key, value, options @ ..]) => with(
            request!["SET", key.clone(), value.clone()],
            &expiry_option(options, expiries, u64::MAX)?,
        ),
        (b"SETEX" | b"PSETEX", [key, time, value]) => {
            request!["SET", key.clone(), value.clone(), "PXAT", stored(name, time)?]
        }
        (b"MSETEX", [count, ..]) => {
            let (pairs, options) = split_counted(arguments, 2)?;
            [
                &request!["MSETEX", count.clone()][..],
                pairs,
                &expiry_option(options, expiries, u64::MAX)?,
            ]
            .concat()
        }
        (b"EXPIRE" | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT", [key, time, ..]) => {
            request!["PEXPIREAT", key.clone(), stored(name, time)?]
        }
        (b"HPEXPIREAT" | b"HPERSIST" | b"HGETDEL" | b"HSETEX", [key, rest @ ..]) => {
            return rewrite_fields(name, key.clone(), rest, expiries);
        }
        (b"RESTORE" | b"RESTORE-ASKING", [key, time, payload, options @ ..]) => {
            let is_absolute = options
                .iter()
                .any(|option| option.eq_ignore_ascii_case(b"ABSTTL"));
            let unit: &[u8] = if is_absolute { b"PXAT" } else { b"PX" };
            let mut commands = restore(key, payload, expiries)?;
            if number(time)? > 0 {
                commands.push(request!["PEXPIREAT", key.clone(), stored(unit, time)?]);
            }
            return Ok(commands);
        }
        (b"LPOP" | b"RPOP" | b"ZPOPMIN" | b"ZPOPMAX", [key, count @ ..]) => {
            return Ok(Vec::from_iter(trim(
                name,
                key,
                count.first().map_or(Ok(1), number)?,
            )));
        }
        (b"XADD" | b"XTRIM", [key, rest @ ..]) => with(
            request![name.to_vec(), key.clone()],
            &without_replica_options(rest),
        ),
        _ => with(request![name.to_vec()], arguments),
    };
    Ok(vec![command])
}

/// Negative numbers become 0.
fn number(text: &Bytes) -> Result<u64> {
    let number = parse_integer(text).with_context(|| format!("{} is not an integer", quoted(text)))?;
    Ok(number.max(0).unsigned_abs())
}

/// `unit` is the option or the command that the time belongs to.
fn stored_time(unit: &[u8], time: &Bytes, expiries: Expiries) -> Result<u64> {
    let scale = if unit.starts_with(b"P") { 1 } else { 1000 };
    let start = if unit.ends_with(b"AT") { 0 } else { expiries.now_ms };
    Ok((expiries.store)(
        number(time)?.saturating_mul(scale).saturating_add(start),
    ))
}

/// Of the options of `SET` or a similar command, keeps only the expiry.
fn expiry_option(options: &[Bytes], expiries: Expiries, latest_ms: u64) -> Result<Request> {
    let (mut options, mut expiry) = (options.iter(), Request::new());
    while let Some(option) = options.next() {
        let option = option.to_ascii_uppercase();
        let mut value = || options.next().context("an option has no value");
        match option.as_slice() {
            b"NX" | b"XX" | b"FNX" | b"FXX" | b"GET" => {}
            b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" => value().map(|_| ())?,
            b"KEEPTTL" => expiry = request!["KEEPTTL"],
            b"EX" | b"PX" | b"EXAT" | b"PXAT" => {
                expiry = request![
                    "PXAT",
                    stored_time(&option, value()?, expiries)?
                        .min(latest_ms)
                        .to_string()
                ];
            }
            _ => bail!("unknown option {}", quoted(&option)),
        }
    }
    Ok(expiry)
}

/// Splits after a count and that many groups of `width` arguments. Returns the groups and the rest.
fn split_counted(arguments: &[Bytes], width: u64) -> Result<(&[Bytes], &[Bytes])> {
    let (count, rest) = arguments.split_first().context("a count is missing")?;
    let length = number(count)?.saturating_mul(width).try_into()?;
    rest.split_at_checked(length)
        .context("a count exceeds the arguments")
}

/// Redis 8 accepts options on both sides of `FIELDS n …`.
fn rewrite_fields(name: &[u8], key: Bytes, arguments: &[Bytes], expiries: Expiries) -> Result<Vec<Request>> {
    let at = arguments
        .iter()
        .position(|argument| argument.eq_ignore_ascii_case(b"FIELDS"));
    let (before, rest) = arguments.split_at(at.context("FIELDS is missing")?);
    let (fields, after) = split_counted(
        rest.get(1..).unwrap_or_default(),
        1 + u64::from(name == b"HSETEX"),
    )?;
    let options = [before, after].concat();
    Ok(match (name, options.as_slice()) {
        (b"HSETEX", _) => {
            let (start, count) = (
                request!["HSETEX", key],
                request!["FIELDS", (fields.len() / 2).to_string()],
            );
            vec![
                [
                    start,
                    expiry_option(&options, expiries, FAR_MS)?,
                    count,
                    fields.to_vec(),
                ]
                .concat(),
            ]
        }
        (b"HGETDEL", []) => vec![[request!["HDEL", key], fields.to_vec()].concat()],
        (b"HPERSIST", []) => for_fields(&request!["HPERSIST", key], fields),
        // Valkey also lists the fields for which the condition did not hold.
        (b"HPEXPIREAT", [time, condition @ ..]) => {
            let time = (expiries.store)(number(time)?).min(FAR_MS).to_string();
            for_fields(
                &[request!["HPEXPIREAT", key, time], condition.to_vec()].concat(),
                fields,
            )
        }
        _ => bail!("unknown options"),
    })
}

/// Commands that start with `start`, and together list `fields`.
pub(super) fn for_fields(start: &[Bytes], fields: &[Bytes]) -> Vec<Request> {
    let command = |part: &[Bytes]| [start, &request!["FIELDS", part.len().to_string()][..], part].concat();
    fields.chunks(FIELDS_MAX).map(command).collect()
}

fn trim(pop: &[u8], key: &Bytes, count: u64) -> Option<Request> {
    let count = i64::try_from(count).ok().filter(|count| *count > 0)?;
    let (name, first, last) = match pop {
        b"LPOP" => ("LTRIM", count, -1),
        b"RPOP" => ("LTRIM", 0, -1 - count),
        b"ZPOPMIN" => ("ZREMRANGEBYRANK", 0, count - 1),
        _ => ("ZREMRANGEBYRANK", -count, -1),
    };
    Some(request![name, key.clone(), first.to_string(), last.to_string()])
}

/// Redis makes an approximate trim exact, but leaves its `LIMIT`, which replicas ignore. `IDMP` has already let the
/// entry pass.
fn without_replica_options(mut arguments: &[Bytes]) -> Request {
    let mut kept = Request::new();
    while let Some(option) = arguments.first() {
        let has_sign = arguments.get(1).is_some_and(|next| next == "=" || next == "~");
        let (length, is_kept) = match option.to_ascii_uppercase().as_slice() {
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => (1, true),
            b"MAXLEN" | b"MINID" => (2 + usize::from(has_sign), true),
            b"LIMIT" | b"IDMPAUTO" => (2, false),
            b"IDMP" => (3, false),
            _ => (arguments.len(), true),
        };
        let (option, rest) = arguments.split_at(length.min(arguments.len()));
        if is_kept {
            kept.extend_from_slice(option);
        }
        arguments = rest;
    }
    kept
}

/// A hash with field TTLs is unpacked, as a file with one key, so that these can be held.
fn restore(key: &Bytes, payload: &Bytes, expiries: Expiries) -> Result<Vec<Request>> {
    let with_expiries = [
        encoding::VALKEY_HASH_EXPIRIES,
        encoding::HASH_EXPIRIES,
        encoding::HASH_LISTPACK_EXPIRIES,
    ];
    let (kind, value, version) = match &payload[..] {
        [kind, value @ .., low, high, _, _, _, _, _, _, _, _] if with_expiries.contains(kind) => {
            (*kind, value, u16::from_le_bytes([*low, *high]))
        }
        _ => {
            return Ok(vec![request![
                "RESTORE",
                key.clone(),
                "0",
                payload.clone(),
                "REPLACE"
            ]]);
        }
    };
    let header = match version < VALKEY_VERSION {
        true => format!("REDIS{version:04}"),
        false => format!("VALKEY{version:03}"),
    };
    let mut file = [header.as_bytes(), &[kind, 0], value, &[opcode::END]].concat();
    file.extend(CRC.checksum(&file).to_le_bytes());
    let (mut commands, mut tally) = (vec![request!["DEL", key.clone()]], Tally::default());
    rdb_reader::read(file.as_slice(), &mut tally, |record| {
        commands.push([request!["HSET", key.clone()], record.items].concat());
        for (field, time) in record.field_expiries {
            let time = (expiries.store)(time).min(FAR_MS).to_string();
            commands.extend(for_fields(&request!["HPEXPIREAT", key.clone(), time], &[field]));
        }
        Ok(())
    })?;
    ensure!(!tally.has_skipped(), "the hash exceeds the size limits");
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs at the time 1000. In the result, `@N` stands for the held time N.
    fn rewritten(line: &str) -> Result<String> {
        let mut arguments = line.split(' ').map(|argument| Bytes::from(argument.to_owned()));
        let commands = rewrite(
            &arguments.next().unwrap(),
            &arguments.collect::<Vec<_>>(),
            Expiries::held(1000),
        )?;
        let show = |argument: &Bytes| match number(argument) {
            Ok(time) if time >= hold(0) => format!("@{}", time - hold(0)),
            _ => String::from_utf8_lossy(argument).into_owned(),
        };
        let lines = commands
            .iter()
            .map(|command| Vec::from_iter(command.iter().map(show)).join(" "));
        Ok(Vec::from_iter(lines).join("; "))
    }

    #[test]
    fn the_forms_of_redis_6_to_8_and_valkey_are_rewritten() {
        for (line, expected) in [
            ("SET k ex px 5 nx", "SET k ex PXAT @1005"),
            ("SET k v IFEQ EX KEEPTTL GET", "SET k v KEEPTTL"),
            ("GETSET k v", "SET k v"),
            ("SETEX k 5 v", "SET k v PXAT @6000"),
            ("PSETEX k 5 v", "SET k v PXAT @1005"),
            ("MSETEX 2 a EX b 2 NX EXAT 4", "MSETEX 2 a EX b 2 PXAT @4000"),
            ("EXPIRE k 5", "PEXPIREAT k @6000"),
            ("EXPIREAT k -5", "PEXPIREAT k @0"),
            ("PEXPIREAT k 5 GT", "PEXPIREAT k @5"),
            (
                "HPEXPIREAT k 5 FIELDS 2 a FIELDS XX",
                "HPEXPIREAT k @5 XX FIELDS 2 a FIELDS",
            ),
            (
                "HSETEX k FNX FIELDS 1 a PX PXAT 5",
                "HSETEX k PXAT @5 FIELDS 1 a PX",
            ),
            ("HGETDEL k FIELDS 2 a b", "HDEL k a b"),
            ("RESTORE k 0 p", "RESTORE k 0 p REPLACE"),
            (
                "RESTORE k 5 p IDLETIME 5",
                "RESTORE k 0 p REPLACE; PEXPIREAT k @1005",
            ),
            (
                "RESTORE-ASKING k 5 p absttl",
                "RESTORE k 0 p REPLACE; PEXPIREAT k @5",
            ),
            ("LPOP k", "LTRIM k 1 -1"),
            ("RPOP k 2", "LTRIM k 0 -3"),
            ("ZPOPMIN k 0", ""),
            ("ZPOPMIN k 2", "ZREMRANGEBYRANK k 0 1"),
            ("ZPOPMAX k", "ZREMRANGEBYRANK k -1 -1"),
            (
                "XADD k MINID = 1-0 LIMIT 10 2-0 LIMIT 1",
                "XADD k MINID = 1-0 2-0 LIMIT 1",
            ),
            ("XADD k IDMP p i MAXLEN 5 2-0 a 1", "XADD k MAXLEN 5 2-0 a 1"),
            ("XTRIM k MAXLEN = 0 LIMIT 5 ACKED", "XTRIM k MAXLEN = 0 ACKED"),
            ("PUBLISH channel message", ""),
            ("JSON.SET k $ 1", "JSON.SET k $ 1"),
        ] {
            assert_eq!(rewritten(line).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn what_cannot_be_rewritten_is_an_error() {
        for (line, cause) in [
            ("EVALSHA a 0", "lua-replicate-commands"),
            ("SET k v NEW", "unknown option 'NEW'"),
            ("SET k v PX", "no value"),
            ("MSETEX 9223372036854775807 a 1", "exceeds"),
            ("HPERSIST k FIELDS", "count is missing"),
            ("LPOP k all", "not an integer"),
        ] {
            let error = rewritten(line).unwrap_err().to_string();
            assert!(error.contains(cause), "{line}: {error}");
        }
    }
}
