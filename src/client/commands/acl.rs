//! ACL: inspects users and permissions. Users are defined in the configuration file.

use super::administration::Administration;
use crate::kv::Error;

use super::connection::connection;
use super::{Action, Args, ConnectionAction, Subcommand, administer, categories, err};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("WHOAMI", "", "returns this connection's user name"),
    Subcommand("LIST", "", "lists all users and their permissions"),
    Subcommand("USERS", "", "lists all user names"),
    Subcommand(
        "CAT",
        "[category]",
        "lists the command categories, or the commands in one category",
    ),
    Subcommand("HELP", "", "lists the subcommands"),
];

pub(super) fn acl(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"WHOAMI" => args.expect_len(2).and(connection(ConnectionAction::WhoAmI)),
        b"LIST" => args.expect_len(2).and(administer(Administration::ListUsers)),
        b"USERS" => args.expect_len(2).and(administer(Administration::UserNames)),
        b"CAT" if args.len() > 3 => Err(args.wrong_subcommand_arity()),
        b"CAT" => {
            let name = (args.len() == 3).then(|| args.shown(2).to_ascii_lowercase());
            categories::list(name.as_deref()).map(Action::Respond)
        }
        b"SETUSER" | b"DELUSER" | b"LOAD" | b"SAVE" => Err(err(
            "users are defined in the configuration file; nothing was done",
        )),
        _ => Err(args.unknown_subcommand()),
    }
}
