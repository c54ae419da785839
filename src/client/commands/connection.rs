//! Commands about the connection, most of them for client libraries that were written for Redis.

use bytes::Bytes;

use super::login::{DEFAULT_USER, Login, Password};
use crate::kv::flag::*;
use crate::kv::{Code, Error, Reply};
use crate::node::ReadMode;

use super::{Action, Args, CommandSpec, ConnectionAction, err, reply_with, spec};

const BEFORE_AUTH: Flags = CONNECTION | FAST | NO_AUTH | NO_SCRIPT | LOADING;

pub(super) const SPECS: &[CommandSpec] = &[
    spec("READ", 2, CONNECTION | FAST, &[])
        .syntax("quorum|lease|stale")
        .summary("sets this connection's read mode; stale reads this node's local state without waiting")
        .parser(read_mode),
    CommandSpec::PING,
    CommandSpec::ECHO,
    CommandSpec::TIME,
    spec("QUIT", -1, BEFORE_AUTH, &[])
        .summary("returns +OK and closes the connection")
        .parser(|_| connection(ConnectionAction::Quit)),
    spec("RESET", 1, BEFORE_AUTH, &[])
        .summary("resets the connection to its initial state")
        .parser(|_| connection(ConnectionAction::Reset)),
    CommandSpec::SELECT,
    spec("HELLO", -1, BEFORE_AUTH, &[])
        .syntax("[2|3 [AUTH user password] [SETNAME name]]")
        .summary("selects the RESP version; returns server details")
        .parser(hello),
    spec("AUTH", -2, BEFORE_AUTH, &[])
        .syntax("[user] password")
        .summary("authenticates as the user (default if omitted); fails if no users are configured")
        .parser(|args| match args.len() {
            2 => connection(ConnectionAction::Login(login(None, args.bytes(1)))),
            3 => connection(ConnectionAction::Login(login(Some(args.owned(1)), args.bytes(2)))),
            _ => Err(args.syntax(3)),
        }),
    spec("READONLY", 1, CONNECTION | FAST | LOADING, &[])
        .summary("in Cluster mode, lets a follower serve this connection's reads, which stay current")
        .parser(|_| connection(ConnectionAction::ReadOnly)),
    spec("READWRITE", 1, CONNECTION | FAST | LOADING, &[])
        .summary("ends READONLY, and resets this connection's read mode to raft.read_mode")
        .parser(|_| connection(ConnectionAction::DefaultReadMode)),
    spec("ASKING", 1, CONNECTION | FAST, &[])
        .summary("returns +OK and has no effect")
        .parser(|_| reply_with(Reply::Ok)),
    super::client::SPEC,
    super::command::SPEC,
];

pub(super) fn connection(action: ConnectionAction) -> Result<Action, Error> {
    Ok(Action::Connection(action))
}

fn read_mode(args: &Args<'_>) -> Result<Action, Error> {
    let mode = match args.bytes(1).to_ascii_lowercase().as_slice() {
        b"quorum" => ReadMode::Quorum,
        b"lease" => ReadMode::Lease,
        b"stale" => ReadMode::Stale,
        _ => return Err(args.syntax(1)),
    };
    connection(ConnectionAction::ReadMode(mode))
}

fn login(user: Option<Bytes>, password: &[u8]) -> Login {
    Login {
        is_named: user.is_some(),
        user: user.unwrap_or_else(|| DEFAULT_USER.into()),
        password: Password::new(password),
        is_prepared: false,
    }
}

fn hello(args: &Args<'_>) -> Result<Action, Error> {
    let resp3 = match (args.len(), args.bytes(1)) {
        (1, _) => None,
        (_, b"2") => Some(false),
        (_, b"3") => Some(true),
        _ if args.integer(1).is_err() => {
            return Err(err("Protocol version is not an integer or out of range"));
        }
        _ => {
            return Err(Error::new(Code::NoProto, "unsupported protocol version"));
        }
    };
    let (mut auth, mut name) = (None, None);
    let mut at = 2;
    while at < args.len() {
        if args.is_option(at, "AUTH", 2) {
            auth = Some(login(Some(args.owned(at + 1)), args.bytes(at + 2)));
            at += 3;
        } else if args.is_option(at, "SETNAME", 1) {
            name = Some(client_text(args, at + 1, "names")?);
            at += 2;
        } else {
            return Err(err(format!("Syntax error in HELLO option '{}'", args.shown(at))));
        }
    }
    connection(ConnectionAction::Hello {
        resp3,
        login: auth,
        name,
    })
}

/// Parses a value for CLIENT INFO, which must be printable and contain no spaces.
pub(super) fn client_text(args: &Args<'_>, at: usize, what: &str) -> Result<String, Error> {
    if !args.bytes(at).iter().all(u8::is_ascii_graphic) {
        return Err(err(format!(
            "Client {what} cannot contain spaces, newlines or special characters."
        )));
    }
    if args.bytes(at).len() > 256 {
        return Err(err(format!("Client {what} cannot be longer than 256 bytes.")));
    }
    Ok(args.text(at))
}
