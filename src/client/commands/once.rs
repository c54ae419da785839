//! `ONCE` and `SEQ`: wrappers that make a write safe to retry.

use crate::kv::flag::*;
use crate::kv::{Error, Key, TOKEN_MAX_BYTES};

use super::{Action, Args, CommandSpec, RetryId, TransactionAction, err, parse, spec};

pub(super) const ONCE: CommandSpec = spec("ONCE", -3, WRITE, &[Key::Modify.unknown()])
    .wraps(2)
    .syntax("token command …")
    .summary(
        "executes a write or EXEC at most once; a retry with the same token gets the same reply on any node",
    )
    .parser(once);

pub(super) const SEQ: CommandSpec = spec("SEQ", -4, WRITE, &[Key::Modify.unknown()])
    .wraps(3)
    .syntax("session n command …")
    .summary(
        "executes a write or EXEC at most once; a retry with the same sequence number (from 1) \
         gets the same reply",
    )
    .parser(seq);

fn once(args: &Args<'_>) -> Result<Action, Error> {
    let token = args.owned(1);
    if !(1..=TOKEN_MAX_BYTES).contains(&token.len()) {
        let text = format!(
            "a token must be 1 to {TOKEN_MAX_BYTES} bytes long; this one has {}",
            token.len()
        );
        return Err(err(text));
    }
    wrapped(args, RetryId::Once(token))
}

fn seq(args: &Args<'_>) -> Result<Action, Error> {
    let session = args.positive(1, "a session id must be a number returned by SESSION OPEN")?;
    let n = args.positive(2, "sequence numbers start at 1")?;
    wrapped(args, RetryId::Seq { session, n })
}

/// Parses the wrapped write or EXEC. A nested wrapper is rejected first, which bounds the recursion.
fn wrapped(args: &Args<'_>, retry_id: RetryId) -> Result<Action, Error> {
    let at = args.spec.wraps.unwrap_or(args.len());
    // Installed CLIs match on "ONCE is for writes".
    let not_a_write = || {
        err(format!(
            "{} is for writes, and '{}' is not a write; nothing was done",
            args.spec.name,
            args.shown(at)
        ))
    };
    if args.is(at, "ONCE") || args.is(at, "SEQ") {
        return Err(not_a_write());
    }
    match parse(&args.argv.from(at))? {
        Action::Write(mutation) if mutation.may_be_wrapped() => {
            Ok(Action::Retryable(retry_id, Box::new(mutation)))
        }
        Action::Transaction(TransactionAction::Exec(_)) => {
            Ok(Action::Transaction(TransactionAction::Exec(retry_id)))
        }
        Action::Block(_) => Err(err(format!(
            "a blocking command cannot run under {}; nothing was done: use its non-blocking form",
            args.spec.name
        ))),
        _ => Err(not_a_write()),
    }
}
