//! Splits a command with a long list of arguments into several commands with the same effect.

use bytes::Bytes;

use crate::cmd::remote::{Request, request};
use crate::cmd::transfer::record::weight;
use crate::kv::parse_integer;

/// The listed arguments of one command. A script can pass on that many, and a session can cache a reply for each.
const ARGUMENTS_MAX: usize = 1000;
/// Their size, unless a single item is larger.
const ARGUMENTS_MAX_BYTES: usize = 256 << 10;

/// Takes a rewritten command. One that is short or has no list is returned as it is.
pub(super) fn split(command: Request) -> Vec<Request> {
    let parts = (!fits(command.len(), weight(&command))).then(|| parts(&command));
    parts
        .flatten()
        .filter(|parts| parts.len() > 1)
        .unwrap_or_else(|| vec![command])
}

fn fits(arguments: usize, bytes: usize) -> bool {
    arguments <= ARGUMENTS_MAX && bytes <= ARGUMENTS_MAX_BYTES
}

fn is_any(argument: &[u8], words: &[&str]) -> bool {
    words
        .iter()
        .any(|word| argument.eq_ignore_ascii_case(word.as_bytes()))
}

fn parts(command: &[Bytes]) -> Option<Vec<Request>> {
    let (name, arguments) = command.split_first()?;
    let after =
        |word, from: usize| Some(from + 1 + command.iter().skip(from).position(|at| is_any(at, &[word]))?);
    let (first, width) = match &name[..] {
        b"DEL" | b"UNLINK" => (1, 1),
        b"MSET" => (1, 2),
        // It is replicated only if it succeeded.
        b"MSETNX" => return parts(&[&request!["MSET"], arguments].concat()),
        b"SADD" | b"SREM" | b"HDEL" | b"ZREM" | b"XDEL" | b"PFADD" => (2, 1),
        b"LPUSH" | b"RPUSH" | b"LPUSHX" | b"RPUSHX" => (2, 1),
        b"HSET" | b"HMSET" => (2, 2),
        b"XACK" => (3, 1),
        b"ZADD" => {
            let is_option = |argument: &&Bytes| is_any(argument, &["NX", "XX", "GT", "LT", "CH", "INCR"]);
            (2 + command.iter().skip(2).take_while(is_option).count(), 2)
        }
        b"MSETEX" => return counted(command, 1, 2),
        b"HSETEX" => return counted(command, after("FIELDS", 2)?, 2),
        b"XDELEX" => return counted(command, after("IDS", 2)?, 1),
        b"XACKDEL" => return counted(command, after("IDS", 3)?, 1),
        b"BITFIELD" => return bit_fields(command),
        _ => return None,
    };
    let (start, list) = command.split_at_checked(first)?;
    Some(chunks(list, width).map(|chunk| [start, chunk].concat()).collect())
}

/// Divides a list whose items have `width` arguments.
fn chunks(mut list: &[Bytes], width: usize) -> impl Iterator<Item = &[Bytes]> {
    std::iter::from_fn(move || {
        let (mut arguments, mut bytes) = (0, 0);
        for item in list.chunks(width) {
            bytes += weight(item);
            if arguments > 0 && !fits(arguments + width, bytes) {
                break;
            }
            arguments += item.len();
        }
        list.split_off(..arguments).filter(|chunk| !chunk.is_empty())
    })
}

/// The argument `at` is the number of items. Options may follow them.
fn counted(command: &[Bytes], at: usize, width: usize) -> Option<Vec<Request>> {
    let (start, rest) = command.split_at_checked(at)?;
    let (count, rest) = rest.split_first()?;
    let length = usize::try_from(parse_integer(count)?).ok()?.checked_mul(width)?;
    let (list, options) = rest.split_at_checked(length)?;
    let part = |chunk: &[Bytes]| {
        [
            start,
            &request![(chunk.len() / width).to_string()],
            chunk,
            options,
        ]
        .concat()
    };
    Some(chunks(list, width).map(part).collect())
}

/// Each part starts with the `OVERFLOW` that is in force there.
fn bit_fields(command: &[Bytes]) -> Option<Vec<Request>> {
    let (start, mut rest) = command.split_at_checked(2)?;
    let (mut parts, mut part, mut overflow) = (Vec::new(), start.to_vec(), &[][..]);
    while let Some(name) = rest.first() {
        if part.len() >= ARGUMENTS_MAX {
            parts.push(std::mem::replace(&mut part, [start, overflow].concat()));
        }
        part.extend_from_slice(match name.to_ascii_uppercase().as_slice() {
            b"OVERFLOW" => {
                overflow = rest.split_off(..2)?;
                overflow
            }
            b"GET" => rest.split_off(..3)?,
            _ => rest.split_off(..4)?,
        });
    }
    parts.push(part);
    Some(parts)
}
