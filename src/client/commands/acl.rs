//! ACL: inspects users and permissions. Users are defined in the configuration file.

use super::administration::Administration;
use crate::kv::Error;

use super::connection::connection;
use super::{Action, Args, ConnectionAction, Subcommand, categories, err};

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
    let sub = args.bytes(1).to_ascii_uppercase();
    if sub.as_slice() != b"CAT" && SUBCOMMANDS.iter().any(|Subcommand(name, ..)| args.is(1, name)) {
        args.expect_len(2)?;
    }
    let response = match sub.as_slice() {
        b"WHOAMI" => return connection(ConnectionAction::WhoAmI),
        b"LIST" => return Ok(Action::Administer(Administration::ListUsers)),
        b"USERS" => return Ok(Action::Administer(Administration::UserNames)),
        b"CAT" if args.len() > 3 => return Err(args.wrong_subcommand_arity()),
        b"CAT" => {
            let name = (args.len() == 3).then(|| args.shown(2).to_ascii_lowercase());
            categories::list(name.as_deref())?
        }
        b"SETUSER" | b"DELUSER" | b"LOAD" | b"SAVE" => {
            return Err(err(
                "users are defined in the configuration file; nothing was done",
            ));
        }
        _ => return Err(args.unknown_subcommand()),
    };
    Ok(Action::Answer(response))
}
