//! MULTI and EXEC: several commands that take effect together.

use super::{Action, Flag, Keys, Repeat, Row, TransactionAction};

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "MULTI",
        arity: 1,
        flags: &[Flag::Fast],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Transaction(TransactionAction::Multi)),
        syntax: "",
        summary: "starts a transaction: commands are queued until EXEC executes them atomically",
    },
    Row {
        name: "EXEC",
        arity: 1,
        flags: &[],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Transaction(TransactionAction::Exec(Repeat::No))),
        syntax: "",
        summary: "executes the queued commands and returns their replies; if a watched key changed, does \
             nothing and returns _",
    },
    Row {
        name: "DISCARD",
        arity: 1,
        flags: &[Flag::Fast],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Transaction(TransactionAction::Discard)),
        syntax: "",
        summary: "discards the queued commands and unwatches all keys",
    },
    Row {
        name: "WATCH",
        arity: -2,
        flags: &[Flag::Read, Flag::Fast],
        keys: Keys::ALL,
        parse: |args| Ok(Action::Transaction(TransactionAction::Watch(args.rest(1)))),
        syntax: "key …",
        summary: "aborts the next EXEC if the revision of any of these keys changes before it",
    },
    Row {
        name: "UNWATCH",
        arity: 1,
        flags: &[Flag::Fast],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Transaction(TransactionAction::Unwatch)),
        syntax: "",
        summary: "unwatches all keys",
    },
];
