//! MULTI and EXEC: several commands that take effect together.

use super::{Action, CommandSpec, RetryId, TransactionAction, spec};
use crate::kv::Key;
use crate::kv::flag::*;

pub(super) const SPECS: &[CommandSpec] = &[
    spec("MULTI", 1, FAST | NO_SCRIPT | LOADING, &[])
        .summary("starts a transaction: commands are queued until EXEC executes them atomically")
        .parser(|_| Ok(Action::Transaction(TransactionAction::Multi))),
    spec("EXEC", 1, NO_SCRIPT, &[])
        .summary(
            "executes the queued commands and returns their replies; if a watched key changed, does \
             nothing and returns _",
        )
        .parser(|_| Ok(Action::Transaction(TransactionAction::Exec(RetryId::None)))),
    spec("DISCARD", 1, FAST | NO_SCRIPT | LOADING, &[])
        .summary("discards the queued commands and unwatches all keys")
        .parser(|_| Ok(Action::Transaction(TransactionAction::Discard))),
    spec("WATCH", -2, READ | FAST | NO_SCRIPT, &[Key::Inspect.rest(1)])
        .syntax("key …")
        .summary("aborts the next EXEC if the revision of any of these keys changes before it")
        .parser(|args| Ok(Action::Transaction(TransactionAction::Watch(args.rest(1))))),
    spec("UNWATCH", 1, FAST | NO_SCRIPT | LOADING, &[])
        .summary("unwatches all keys")
        .parser(|_| Ok(Action::Transaction(TransactionAction::Unwatch))),
];
