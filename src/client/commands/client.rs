//! CLIENT: inspects and manages this node's connections.

use std::collections::BTreeSet;

use super::administration::Administration;
use super::administration::Filter;
use crate::kv::flag::*;
use crate::kv::{Aggregation, Error, Fanout, Reply};

use super::connection::{client_text, connection};
use super::tracking::{self, TrackingAction, tracking};
use super::{
    Action, Args, CommandSpec, ConnectionAction, LibraryField, administer, err, reply_with, spec, subcommand,
};

pub(super) const SPEC: CommandSpec = spec("CLIENT", -2, CONNECTION | NO_SCRIPT | LOADING, &[])
    .syntax("ID|INFO|LIST|KILL|GETNAME|SETNAME|SETINFO|REPLY|TRACKING|CACHING|NO-EVICT|NO-TOUCH|HELP")
    .summary("inspects and manages client connections")
    .subcommands(SUBCOMMANDS)
    .otherwise(unsupported);

const SUBCOMMANDS: &[CommandSpec] = &[
    subcommand("ID", 2)
        .summary("returns this connection's id")
        .parser(|_| connection(ConnectionAction::Id)),
    subcommand("INFO", 2)
        .summary("returns details of this connection")
        .parser(|_| connection(ConnectionAction::Info)),
    spec("LIST", -2, ADMIN, &[])
        .syntax("[TYPE normal|master|replica|pubsub] [ID id …]")
        .summary("lists the connections of all members, one per line")
        .parser(list),
    spec("KILL", -3, ADMIN, &[])
        .syntax("address | [ID id] [ADDR address] [LADDR address] [TYPE type] [USER user] [MAXAGE s] [SKIPME YES|NO]")
        .summary("closes connections on all members; returns the number closed, or +OK if only an address is given")
        .parser(kill),
    subcommand("GETNAME", 2)
        .summary("returns this connection's name")
        .parser(|_| connection(ConnectionAction::Name)),
    subcommand("SETNAME", 3)
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .syntax("name")
        .summary("sets the connection name shown by CLIENT LIST and SLOWLOG")
        .parser(|args| connection(ConnectionAction::SetName(client_text(args, 2, "names")?))),
    subcommand("SETINFO", 4)
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .syntax("LIB-NAME|LIB-VER value")
        .summary("records the client library's name or version")
        .parser(set_info),
    subcommand("REPLY", 3)
        .syntax("ON|OFF|SKIP")
        .summary("turns replies on or off for this connection; SKIP suppresses the next command's reply")
        .parser(reply),
    subcommand("NO-EVICT", 3)
        .syntax("ON|OFF")
        .summary("returns +OK and has no effect")
        .parser(|args| is_on(args).and_then(|_| reply_with(Reply::Ok))),
    subcommand("NO-TOUCH", 3)
        .syntax("ON|OFF")
        .summary("stops this connection's reads from counting as uses, except TOUCH and those in scripts")
        .parser(|args| connection(ConnectionAction::NoTouch(is_on(args)?))),
    spec("UNBLOCK", -3, ADMIN, &[])
        .syntax("id [TIMEOUT|ERROR]")
        .summary("ends a client's blocking command; returns 1 if it was waiting, otherwise 0")
        .parser(unblock),
    subcommand("UNPAUSE", 2)
        .summary("returns +OK: connections are never paused")
        .parser(|_| reply_with(Reply::Ok)),
    subcommand("TRACKING", -3)
        .syntax("ON|OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]")
        .summary(
            "sends invalidations when keys change that this connection has read, or with BCAST that have a prefix",
        )
        .parser(tracking::switch),
    subcommand("CACHING", 3)
        .syntax("YES|NO")
        .summary("sets whether the keys of the next command are tracked, in the modes OPTIN and OPTOUT")
        .parser(tracking::caching),
    subcommand("GETREDIR", 2)
        .summary(
            "returns the id of the client that receives the invalidations, 0 for this one, or -1 if tracking is \
             off",
        )
        .parser(|_| tracking(TrackingAction::Redirect)),
    subcommand("TRACKINGINFO", 2)
        .summary("returns this connection's tracking options and prefixes")
        .parser(|_| tracking(TrackingAction::Info)),
    CommandSpec::HELP,
];

fn unsupported(args: &Args<'_>) -> Result<Action, Error> {
    Err(match args.is(1, "PAUSE") {
        true => err("pausing connections is not supported; nothing was done"),
        false => args.unknown_subcommand(),
    })
}

fn reply(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(2).to_ascii_uppercase().as_slice() {
        b"ON" => connection(ConnectionAction::Replies(true)),
        b"OFF" => connection(ConnectionAction::Replies(false)),
        b"SKIP" => connection(ConnectionAction::SkipReply),
        _ => Err(err("syntax error")),
    }
}

fn is_on(args: &Args<'_>) -> Result<bool, Error> {
    match args.is(2, "ON") || args.is(2, "OFF") {
        true => Ok(args.is(2, "ON")),
        false => Err(err("syntax error")),
    }
}

fn unblock(args: &Args<'_>) -> Result<Action, Error> {
    let with_error = match args.len() {
        3 => false,
        4 if args.is(3, "TIMEOUT") => false,
        4 if args.is(3, "ERROR") => true,
        4 => return Err(err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => {
            return Err(err(
                "unknown subcommand or wrong number of arguments for 'UNBLOCK'. Try CLIENT HELP.",
            ));
        }
    };
    let client = args.integer(2)?.cast_unsigned();
    administer(Administration::Unblock { client, with_error })
}

fn set_info(args: &Args<'_>) -> Result<Action, Error> {
    let field = match args.bytes(2).to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => LibraryField::Name,
        b"LIB-VER" => LibraryField::Version,
        _ => return Err(err(format!("Unrecognized option '{}'", args.shown(2)))),
    };
    let text = client_text(args, 3, "attributes")?;
    connection(ConnectionAction::SetLibrary(field, text))
}

fn list(args: &Args<'_>) -> Result<Action, Error> {
    let mut filter = Box::<Filter>::default();
    let mut at = 2;
    while at < args.len() {
        if args.is_option(at, "TYPE", 1) {
            select_type(args, at + 1, &mut filter)?;
            at += 2;
        } else if args.is_option(at, "ID", 1) {
            // No client has a negative ID, or 0.
            let ids = (at + 1..args.len()).map(|at| Ok(u64::try_from(args.integer(at)?).unwrap_or(0)));
            let ids: Result<_, Error> = ids.collect();
            filter.ids = Some(ids.map_err(|_| err("Invalid client ID"))?);
            at = args.len();
        } else {
            return Err(err("syntax error"));
        }
    }
    administer(Administration::ListClients(filter))
}

/// Parses the old form (an address) or the new one (pairs of filter and value).
fn kill(args: &Args<'_>) -> Result<Action, Error> {
    if args.len() == 3 {
        return administer(Administration::KillClient(args.text(2)));
    }
    let mut filter = Box::<Filter>::default();
    let mut skip_me = true;
    for at in (2..args.len()).step_by(2) {
        if at + 1 == args.len() {
            return Err(err("syntax error"));
        }
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"ID" => filter.ids = Some(BTreeSet::from([id(args, at + 1)?])),
            b"ADDR" => filter.address = Some(args.text(at + 1)),
            b"LADDR" => filter.local_address = Some(args.text(at + 1)),
            b"TYPE" => select_type(args, at + 1, &mut filter)?,
            b"USER" => filter.user = Some(args.text(at + 1)),
            b"MAXAGE" => {
                filter.age_min_s = Some(args.integer_in(at + 1, .., "MAXAGE must be a positive number")?)
            }
            b"SKIPME" if args.is(at + 1, "YES") => skip_me = true,
            b"SKIPME" if args.is(at + 1, "NO") => skip_me = false,
            _ => return Err(err("syntax error")),
        }
    }
    administer(Administration::KillClients { filter, skip_me })
}

fn select_type(args: &Args<'_>, at: usize, filter: &mut Filter) -> Result<(), Error> {
    match args.bytes(at).to_ascii_lowercase().as_slice() {
        b"normal" => filter.is_subscriber = Some(false),
        b"pubsub" => filter.is_subscriber = Some(true),
        b"master" | b"slave" | b"replica" => filter.matches_nothing = true,
        _ => return Err(err(format!("Unknown client type '{}'", args.shown(at)))),
    }
    Ok(())
}

fn id(args: &Args<'_>, at: usize) -> Result<u64, Error> {
    args.at_least(at, 1, "client-id should be greater than 0")
}
