//! ACL: inspects and changes users.

use super::administration::{Administration, UserChange, UserQuery};
use super::connection::connection;
use super::login::Password;
use super::{
    Action, Args, CommandSpec, ConnectionAction, administer, categories, err, reply_with, spec, subcommand,
};
use crate::client::protocol::reply::value;
use crate::kv::flag::*;
use crate::kv::{Aggregation, Error, Fanout, USER_RULES_MAX};

pub(super) const SUBCOMMANDS: &[CommandSpec] = &[
    subcommand("WHOAMI", 2)
        .summary("returns this connection's user name")
        .parser(|_| connection(ConnectionAction::WhoAmI)),
    spec("LIST", 2, ADMIN, &[])
        .summary("lists all users and their permissions")
        .parser(|_| query(UserQuery::List)),
    spec("USERS", 2, ADMIN, &[])
        .summary("lists all user names")
        .parser(|_| query(UserQuery::Names)),
    spec("GETUSER", 3, ADMIN, &[])
        .syntax("username")
        .summary("describes one user")
        .parser(|args| query(UserQuery::Get(args.owned(2)))),
    spec("SETUSER", -3, ADMIN | CHANGES_ALL_SHARDS, &[])
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .syntax("username [rule …]")
        .summary("creates or changes a user on all nodes")
        .parser(|args| {
            check_size(args)?;
            let rules = args.argv.iter().skip(3).map(|rule| Password::new(&rule));
            change(UserChange::Set(args.owned(2), rules.collect()))
        }),
    spec("DELUSER", -3, ADMIN | CHANGES_ALL_SHARDS, &[])
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .syntax("username [username …]")
        .summary("deletes users and closes their connections")
        .parser(|args| check_size(args).and_then(|()| change(UserChange::Delete(args.rest(2))))),
    subcommand("GENPASS", -2)
        .syntax("[bits]")
        .summary("returns a random password, of 256 bits by default")
        .parser(generate_password),
    spec("DRYRUN", -4, ADMIN, &[])
        .syntax("username command [arg …]")
        .summary("checks whether a user may run a command")
        .parser(|args| query(UserQuery::DryRun(args.owned(2), args.argv.from(3)))),
    spec("LOG", -2, ADMIN, &[])
        .syntax("[count|RESET]")
        .summary("lists or clears this node's recent failed logins and denied commands")
        .parser(log),
    subcommand("SAVE", 2)
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .summary("does nothing: changes are durable. Fails if an aclfile lacks them")
        .parser(|_| administer(Administration::SaveUsers)),
    subcommand("CAT", -2)
        .syntax("[category]")
        .summary("lists the command categories, or the commands in one category")
        .parser(list_categories),
    CommandSpec::HELP,
];

/// The longest change to users. A connection hashes its passwords without yielding.
const CHANGE_MAX_BYTES: usize = 1 << 20;

pub(super) fn unsupported(args: &Args<'_>) -> Result<Action, Error> {
    Err(match args.is(1, "LOAD") {
        true => {
            err("an ACL file is read only at startup; nothing was done: SIGHUP reloads the users of [auth]")
        }
        false => args.unknown_subcommand(),
    })
}

fn query(query: UserQuery) -> Result<Action, Error> {
    administer(Administration::Users(Box::new(query)))
}

fn change(change: UserChange) -> Result<Action, Error> {
    administer(Administration::ChangeUsers(Box::new(change)))
}

fn check_size(args: &Args<'_>) -> Result<(), Error> {
    if args.len() - 3 > USER_RULES_MAX || args.argv.text.len() > CHANGE_MAX_BYTES {
        return Err(err(
            "a change to users can have at most 2048 rules or names, and 1 MiB",
        ));
    }
    Ok(())
}

fn log(args: &Args<'_>) -> Result<Action, Error> {
    let count = match args.len() {
        2 => 10,
        3 if args.is(2, "RESET") => return administer(Administration::ResetDenials),
        3 => args.integer(2)?,
        _ => return Err(args.subcommand_syntax()),
    };
    administer(Administration::Denials(usize::try_from(count).unwrap_or(0)))
}

fn list_categories(args: &Args<'_>) -> Result<Action, Error> {
    if args.len() > 3 {
        return Err(args.wrong_subcommand_arity());
    }
    let name = (args.len() == 3).then(|| args.shown(2).to_ascii_lowercase());
    categories::list(name.as_deref()).and_then(reply_with)
}

fn generate_password(args: &Args<'_>) -> Result<Action, Error> {
    let bits = match args.len() {
        3 => args.integer_in(
            2,
            1..=4096,
            "ACL GENPASS argument must be the number of bits, from 1 to 4096",
        )?,
        2 => 256,
        _ => return Err(args.subcommand_syntax()),
    };
    let mut random = vec![0; bits.div_ceil(4) as usize];
    getrandom::fill(&mut random).map_err(|error| err(format!("cannot get random bytes: {error}")))?;
    let digits = random
        .iter()
        .filter_map(|byte| char::from_digit(u32::from(byte & 15), 16));
    reply_with(value(digits.collect::<String>()))
}
