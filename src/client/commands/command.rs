//! COMMAND: the command table in machine-readable form.

use std::borrow::Cow;

use crate::base::glob::Glob;
use crate::client::protocol::reply::{Response, value};
use crate::kv::{Argv, Error, Reply, Scope, parse_integer};

use super::categories::categories;
use super::syntax::arguments;
use super::{Action, Args, CommandSpec, Flag, Keys, Subcommand, err, find, parse, spec, specs};

pub(super) const SPEC: CommandSpec = spec("COMMAND", -1, &[Flag::Connection], Keys::NONE)
    .syntax("[COUNT|LIST|INFO [name …]|DOCS [name …]|GETKEYS command …|HELP]")
    .summary("describes the commands in machine-readable form")
    .subcommands(SUBCOMMANDS)
    .parser(command);

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("COUNT", "", "returns the number of commands"),
    Subcommand(
        "LIST",
        "[FILTERBY ACLCAT|PATTERN|MODULE filter]",
        "lists the command names",
    ),
    Subcommand(
        "INFO",
        "[name …]",
        "returns the arity, flags and key positions of the given commands, or of all commands",
    ),
    Subcommand(
        "DOCS",
        "[name …]",
        "returns the documentation of the given commands, or of all commands",
    ),
    Subcommand("GETKEYS", "command …", "returns the keys that a command accesses"),
    Subcommand("HELP", "", "lists the subcommands"),
];

fn command(args: &Args<'_>) -> Result<Action, Error> {
    let response = match args.bytes(1).to_ascii_uppercase().as_slice() {
        _ if args.len() == 1 => Response::List(specs().map(info).collect()),
        b"COUNT" => {
            args.expect_len(2)?;
            Reply::Integer(specs().count() as i64).into()
        }
        b"LIST" => list(args)?,
        b"INFO" | b"DOCS" if args.len() - 2 > specs().count() => {
            return Err(err("more names than there are commands"));
        }
        b"INFO" if args.len() == 2 => Response::List(specs().map(info).collect()),
        b"INFO" => {
            let requested = |at| info_of(args.bytes(at)).unwrap_or(Reply::Nil.into());
            Response::List((2..args.len()).map(requested).collect())
        }
        b"DOCS" if args.len() == 2 => Response::Map(specs().map(docs).collect()),
        b"DOCS" => {
            let requested = (2..args.len()).filter_map(|at| find(args.bytes(at)));
            Response::Map(requested.map(docs).collect())
        }
        b"GETKEYS" if args.len() < 3 => return Err(args.wrong_subcommand_arity()),
        b"GETKEYS" => keys(&args.argv.from(2))?,
        _ => return Err(args.unknown_subcommand()),
    };
    Ok(Action::Respond(response))
}

fn list(args: &Args<'_>) -> Result<Response, Error> {
    let names = |is_listed: &dyn Fn(&CommandSpec) -> bool| {
        let listed = specs().filter(|spec| is_listed(spec));
        Response::strings(listed.map(|spec| spec.name.to_ascii_lowercase()))
    };
    if args.len() == 2 {
        return Ok(names(&|_| true));
    }
    if args.len() != 5 || !args.is(2, "FILTERBY") {
        return Err(err("syntax error"));
    }
    match args.bytes(3).to_ascii_uppercase().as_slice() {
        b"MODULE" => Ok(names(&|_| false)),
        b"ACLCAT" => {
            let category = args.text(4).to_ascii_lowercase();
            Ok(names(&|spec| categories(spec).any(|own| own == category)))
        }
        b"PATTERN" => {
            let glob = Glob::new(&args.bytes(4).to_ascii_lowercase());
            Ok(names(&|spec| {
                glob.matches(spec.name.to_ascii_lowercase().as_bytes())
            }))
        }
        _ => Err(err("syntax error")),
    }
}

/// Validates a command and returns its keys.
fn keys(argv: &Argv) -> Result<Response, Error> {
    let Some(spec) = argv.get(0).and_then(find) else {
        return Err(err("Invalid command specified"));
    };
    if spec.keys.step == 0 && spec.keys.count_at.or(spec.keys.streams_from).is_none() {
        return Err(err("The command has no key arguments"));
    }
    if !spec.takes(argv.len()) {
        return Err(err("Invalid number of arguments specified for command"));
    }
    let action = parse(argv)?;
    let counted = spec.keys.count_at.map(usize::from).map_or(0..0, |at| {
        let count = argv.get(at).and_then(parse_integer).unwrap_or(0);
        at + 1..at + 1 + count as usize
    });
    let positions = spec.keys.positions(argv.len()).chain(counted);
    let mut keys: Vec<_> = positions.filter_map(|at| argv.owned(at)).collect();
    let scope = match &action {
        Action::Write(write) => write.scope(),
        Action::Read(read) => read.scope(),
        Action::Block(command) => command.scope(),
        _ => Scope::Internal,
    };
    // Keys can also follow a keyword, as in SORT … STORE and XREAD … STREAMS.
    keys.extend(scope.keys().skip(keys.len()).cloned());
    Ok(Reply::List(keys.into_iter().map(Reply::Value).collect()).into())
}

/// Takes a command's name, or `command|subcommand`.
fn info_of(name: &[u8]) -> Option<Response> {
    let mut parts = name.splitn(2, |byte| *byte == b'|');
    let spec = find(parts.next()?)?;
    match parts.next() {
        None => Some(info(spec)),
        Some(sub) => Some(subcommand_info(spec, spec.subcommand(sub)?)),
    }
}

/// Redis's ten fields: name, arity, flags, first key, last key, step, categories, tips, key specs, subcommands.
fn info(spec: &CommandSpec) -> Response {
    let flags = spec.flags.iter().filter_map(|flag| match flag {
        Flag::Write => Some("write"),
        Flag::Read => Some("readonly"),
        Flag::Admin => Some("admin"),
        Flag::Fast => Some("fast"),
        Flag::NoAuth => Some("no_auth"),
        Flag::PubSub => Some("pubsub"),
        Flag::Blocking => Some("blocking"),
        Flag::Connection => None,
    });
    let flags = flags.chain(
        spec.keys
            .count_at
            .or(spec.keys.streams_from)
            .map(|_| "movablekeys"),
    );
    let subcommands = spec.subcommands.iter().map(|sub| subcommand_info(spec, sub));
    Response::List(vec![
        value(spec.name.to_ascii_lowercase()).into(),
        integer(spec.arity),
        Response::Set(flags.map(text).collect()),
        integer(spec.keys.first),
        integer(spec.keys.last),
        integer(spec.keys.step),
        category_set(spec),
        Response::Set(vec![]),
        Response::Set(key_specs(spec)),
        Response::List(subcommands.collect()),
    ])
}

/// Like [`info`], for a subcommand. Its arity only shows whether it takes arguments.
fn subcommand_info(spec: &CommandSpec, Subcommand(name, syntax, _): &Subcommand) -> Response {
    Response::List(vec![
        value(format!("{}|{name}", spec.name).to_ascii_lowercase()).into(),
        integer(if syntax.is_empty() { 2 } else { -2 }),
        Response::Set(vec![]),
        integer(0),
        integer(0),
        integer(0),
        category_set(spec),
        Response::Set(vec![]),
        Response::Set(vec![]),
        Response::List(vec![]),
    ])
}

fn category_set(spec: &CommandSpec) -> Response {
    Response::Set(categories(spec).map(|name| text(format!("@{name}"))).collect())
}

/// The key specifications of Redis 7: a range of keys, and the keys that follow a count or `STREAMS`.
fn key_specs(spec: &CommandSpec) -> Vec<Response> {
    let typed =
        |kind: &'static str, details| Response::map([("type", value(kind).into()), ("spec", details)]);
    let access = if spec.flags.contains(&Flag::Write) {
        "RW"
    } else {
        "RO"
    };
    let at_index = |index| typed("index", Response::map([("index", integer(index))]));
    let key_spec = |start, kind, fields: [(&'static str, i32); 3]| {
        let fields = Response::map(fields.map(|(name, number)| (name, integer(number))));
        Response::map([
            ("flags", Response::Set(vec![text(access)])),
            ("begin_search", start),
            ("find_keys", typed(kind, fields)),
        ])
    };
    let keys = spec.keys;
    let last = if keys.last < 0 {
        keys.last
    } else {
        keys.last - keys.first
    };
    let range = [("lastkey", last), ("keystep", keys.step), ("limit", 0)];
    let range = (keys.step > 0).then(|| key_spec(at_index(keys.first), "range", range));
    let counted = [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)];
    let counted = keys
        .count_at
        .map(|at| key_spec(at_index(at.into()), "keynum", counted));
    let streams = keys.streams_from.map(|from| {
        let start = [
            ("keyword", value("STREAMS").into()),
            ("startfrom", integer(from.into())),
        ];
        let half = [("lastkey", -1), ("keystep", 1), ("limit", 2)];
        key_spec(typed("keyword", Response::map(start)), "range", half)
    });
    range.into_iter().chain(counted).chain(streams).collect()
}

fn integer(number: i32) -> Response {
    Reply::Integer(number.into()).into()
}

fn text(text: impl Into<Cow<'static, str>>) -> Response {
    Reply::Text(text.into()).into()
}

/// A command's name and documentation.
fn docs(spec: &'static CommandSpec) -> (String, Response) {
    let mut fields = doc_fields(spec.group, spec.syntax, spec.summary);
    let sub = spec.subcommands;
    if !sub.is_empty() {
        let docs = sub.iter().map(|sub| subcommand_docs(spec, sub));
        fields.push(("subcommands", Response::Map(docs.collect())));
    }
    (spec.name.to_ascii_lowercase(), Response::map(fields))
}

fn subcommand_docs(spec: &CommandSpec, sub: &Subcommand) -> (String, Response) {
    let Subcommand(name, syntax, summary) = sub;
    let name = format!("{}|{}", spec.name, name).to_ascii_lowercase();
    (name, Response::map(doc_fields(spec.group, syntax, summary)))
}

fn doc_fields(
    group: &'static str,
    syntax: &'static str,
    summary: &'static str,
) -> Vec<(&'static str, Response)> {
    vec![
        ("summary", value(summary).into()),
        ("since", value(SINCE).into()),
        ("group", value(group).into()),
        ("syntax", value(syntax).into()),
        ("arguments", arguments(syntax)),
    ]
}

/// The version of raftline that this table belongs to.
const SINCE: &str = env!("CARGO_PKG_VERSION");
