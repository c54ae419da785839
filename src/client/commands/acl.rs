//! ACL: who may do what. Users are made in the configuration file.

use super::administration::Administration;
use crate::kv::Error;

use super::connection::connection;
use super::{Action, Args, ConnectionAction, Under, command, err};

/// The commands under ACL.
pub(super) const UNDER: &[Under] = &[
    Under("WHOAMI", "", "returns this connection's user name"),
    Under("LIST", "", "lists all users and their permissions"),
    Under("USERS", "", "lists all user names"),
    Under(
        "CAT",
        "[category]",
        "lists the command categories, or the commands in one category",
    ),
    Under("HELP", "", "lists the subcommands"),
];

pub(super) fn acl(args: &Args<'_>) -> Result<Action, Error> {
    let under = args.bytes(1).to_ascii_uppercase();
    if under.as_slice() != b"CAT" && UNDER.iter().any(|Under(name, ..)| args.is(1, name)) {
        args.expect_len(2)?;
    }
    let response = match under.as_slice() {
        b"WHOAMI" => return connection(ConnectionAction::WhoAmI),
        b"LIST" => return Ok(Action::Administer(Administration::ListUsers)),
        b"USERS" => return Ok(Action::Administer(Administration::UserNames)),
        b"CAT" if args.len() > 3 => return Err(args.wrong_number_under()),
        b"CAT" => {
            let name = (args.len() == 3).then(|| args.shown(2).to_ascii_lowercase());
            command::category(name.as_deref())?
        }
        b"SETUSER" | b"DELUSER" | b"LOAD" | b"SAVE" => {
            return Err(err(
                "users are defined in the configuration file; nothing was done",
            ));
        }
        _ => return Err(args.unknown_under()),
    };
    Ok(Action::Answer(response))
}
