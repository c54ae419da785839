//! ACL: inspects and changes users.

use super::administration::{Administration, UserChange, UserQuery};
use super::connection::connection;
use super::login::Password;
use super::{Action, Args, ConnectionAction, Subcommand, administer, categories, err, reply_with};
use crate::client::protocol::reply::value;
use crate::kv::{Error, Reply, USER_RULES_MAX};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("WHOAMI", "", "returns this connection's user name"),
    Subcommand("LIST", "", "lists all users and their permissions"),
    Subcommand("USERS", "", "lists all user names"),
    Subcommand("GETUSER", "username", "describes one user"),
    Subcommand(
        "SETUSER",
        "username [rule …]",
        "creates or changes a user on all nodes",
    ),
    Subcommand(
        "DELUSER",
        "username [username …]",
        "deletes users and closes their connections",
    ),
    Subcommand(
        "GENPASS",
        "[bits]",
        "returns a random password, of 256 bits by default",
    ),
    Subcommand(
        "DRYRUN",
        "username command [arg …]",
        "checks whether a user may run a command",
    ),
    Subcommand(
        "LOG",
        "[count|RESET]",
        "lists or clears this node's recent failed logins and denied commands",
    ),
    Subcommand("SAVE", "", "does nothing, because every change is durable"),
    Subcommand(
        "CAT",
        "[category]",
        "lists the command categories, or the commands in one category",
    ),
    Subcommand("HELP", "", "lists the subcommands"),
];

/// The longest change to users. A connection hashes its passwords without yielding.
const CHANGE_MAX_BYTES: usize = 1 << 20;

pub(super) fn acl(args: &Args<'_>) -> Result<Action, Error> {
    let query = |query| administer(Administration::Users(Box::new(query)));
    let change = |change| administer(Administration::ChangeUsers(Box::new(change)));
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"WHOAMI" => args.expect_len(2).and(connection(ConnectionAction::WhoAmI)),
        b"LIST" => args.expect_len(2).and(query(UserQuery::List)),
        b"USERS" => args.expect_len(2).and(query(UserQuery::Names)),
        b"GETUSER" => args.expect_len(3).and(query(UserQuery::Get(args.owned(2)))),
        b"SETUSER" | b"DELUSER" if args.len() < 3 => Err(args.wrong_subcommand_arity()),
        b"SETUSER" | b"DELUSER"
            if args.len() - 3 > USER_RULES_MAX || args.argv.text.len() > CHANGE_MAX_BYTES =>
        {
            Err(err(
                "a change to users can have at most 2048 rules or names, and 1 MiB",
            ))
        }
        b"SETUSER" => {
            let rules = args.argv.iter().skip(3).map(|rule| Password::new(&rule));
            change(UserChange::Set(args.owned(2), rules.collect()))
        }
        b"DELUSER" => change(UserChange::Delete(args.rest(2))),
        b"DRYRUN" if args.len() < 4 => Err(args.wrong_subcommand_arity()),
        b"DRYRUN" => query(UserQuery::DryRun(args.owned(2), args.argv.from(3))),
        b"GENPASS" | b"LOG" if args.len() > 3 => Err(args.subcommand_syntax()),
        b"GENPASS" => generate_password(args),
        b"LOG" if args.is(2, "RESET") => administer(Administration::ResetDenials),
        b"LOG" => {
            let count = if args.len() == 3 { args.integer(2)? } else { 10 };
            administer(Administration::Denials(usize::try_from(count).unwrap_or(0)))
        }
        b"CAT" if args.len() > 3 => Err(args.wrong_subcommand_arity()),
        b"CAT" => {
            let name = (args.len() == 3).then(|| args.shown(2).to_ascii_lowercase());
            categories::list(name.as_deref()).map(Action::Respond)
        }
        b"SAVE" => args.expect_len(2).and(reply_with(Reply::Ok)),
        b"LOAD" => Err(err(
            "there is no ACL file; nothing was done: SIGHUP reloads the users of the configuration",
        )),
        _ => Err(args.unknown_subcommand()),
    }
}

fn generate_password(args: &Args<'_>) -> Result<Action, Error> {
    let bits = match args.len() {
        3 => args.integer_in(
            2,
            1..=4096,
            "ACL GENPASS argument must be the number of bits, from 1 to 4096",
        )?,
        _ => 256,
    };
    let mut random = vec![0; bits.div_ceil(4) as usize];
    getrandom::fill(&mut random).map_err(|error| err(format!("cannot get random bytes: {error}")))?;
    let digits = random
        .iter()
        .filter_map(|byte| char::from_digit(u32::from(byte & 15), 16));
    reply_with(value(digits.collect::<String>()))
}
