//! ONCE, SESSION and SEQ: writes that may be sent again and are done once.

use crate::kv::{Command, Error, Read, TOKEN_MAX_BYTES};

use super::leases::{id_range, life};
use super::{Action, Args, Flag, Keys, Repeat, Row, TransactionAction, Under, err, parse};

/// The life of a session without ms.
const DEFAULT_LIFE_MS: u64 = 3600 * 1000;

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "ONCE",
        arity: -3,
        flags: &[Flag::Write],
        keys: Keys::NONE,
        parse: once,
        syntax: "token command …",
        summary: "executes a write or EXEC at most once; a retry with the same token gets the same reply on any node",
    },
    Row {
        name: "SESSION",
        arity: -2,
        flags: &[Flag::Write],
        keys: Keys::NONE,
        parse: session,
        syntax: "OPEN|CLOSE|LIST|HELP",
        summary: "manages sessions for SEQ, which expire when idle; see HELP SESSION",
    },
    Row {
        name: "SEQ",
        arity: -4,
        flags: &[Flag::Write],
        keys: Keys::NONE,
        parse: seq,
        syntax: "session n command …",
        summary: "executes a write or EXEC at most once; a retry with the same sequence number (from 1) gets \
             the same reply",
    },
];

/// The commands under SESSION.
pub(super) const UNDER: &[Under] = &[
    Under(
        "OPEN",
        "[ms]",
        "opens a session; returns its id. It expires after ms without a SEQ (default: one hour). Its latest 128 \
         sequence numbers may arrive in any order",
    ),
    Under("CLOSE", "id", "closes the session"),
    Under(
        "LIST",
        "[AFTER id] [LIMIT n]",
        "returns your sessions, or all if you may access all keys: id, owner, TTL and remaining time in ms, highest n",
    ),
    Under("HELP", "", "lists the subcommands"),
];

fn once(args: &Args<'_>) -> Result<Action, Error> {
    let token = args.word(1);
    if !(1..=TOKEN_MAX_BYTES).contains(&token.len()) {
        let text = format!(
            "a token must be 1 to {TOKEN_MAX_BYTES} bytes long; this one has {}",
            token.len()
        );
        return Err(err(text));
    }
    wrapped(args, 2, Repeat::Once(token))
}

fn session(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"OPEN" => {
            let life_ms = if args.len() == 2 {
                DEFAULT_LIFE_MS
            } else {
                args.expect_len(3)?;
                life(args, 2)?
            };
            Ok(Action::write(Command::OpenSession { life_ms }))
        }
        b"CLOSE" => {
            args.expect_len(3)?;
            let id = number(args, 2, "a session id must be a number returned by SESSION OPEN")?;
            Ok(Action::write(Command::CloseSession { id }))
        }
        b"LIST" => Ok(Action::Read(Read::Sessions(id_range(args)?))),
        _ => Err(args.unknown_under()),
    }
}

fn seq(args: &Args<'_>) -> Result<Action, Error> {
    let session = number(args, 1, "a session id must be a number returned by SESSION OPEN")?;
    let n = number(args, 2, "sequence numbers start at 1")?;
    wrapped(args, 3, Repeat::Seq { session, n })
}

/// The write that starts at this word, EXEC among them. One in another is refused before it is read, so that no
/// request goes deep.
fn wrapped(args: &Args<'_>, at: usize, repeat: Repeat) -> Result<Action, Error> {
    // Installed CLIs match on "ONCE is for writes".
    let refused = || {
        err(format!(
            "{} is for writes, and '{}' is not a write; nothing was done",
            args.row.name,
            args.shown(at)
        ))
    };
    if args.is(at, "ONCE") || args.is(at, "SEQ") {
        return Err(refused());
    }
    match parse(&args.words.from(at))? {
        Action::Write(mutation) if mutation.may_be_wrapped() => {
            Ok(Action::Repeatable(repeat, Box::new(mutation)))
        }
        Action::Transaction(TransactionAction::Exec(_)) => {
            Ok(Action::Transaction(TransactionAction::Exec(repeat)))
        }
        _ => Err(refused()),
    }
}

fn number(args: &Args<'_>, at: usize, what: &'static str) -> Result<u64, Error> {
    match u64::try_from(args.integer(at)?) {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(err(what)),
    }
}
