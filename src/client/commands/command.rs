//! COMMAND: the command table in machine-readable form.

use std::borrow::Cow;

use crate::base::glob::Glob;
use crate::client::protocol::reply::{Response, value};
use crate::kv::{Argv, Error, Reply};

use super::categories::categories;
use super::entry::Entry;
use super::key_specs::{self, Begin, Find, KeySpec, NOT_A_KEY};
use super::syntax::arguments;
use super::{Action, Args, CommandSpec, Flag, Keys, Subcommand, err, find, spec, specs};

pub(super) const SPEC: CommandSpec = spec("COMMAND", -1, &[Flag::Connection], Keys::NONE)
    .syntax("[COUNT|LIST|INFO [name …]|DOCS [name …]|GETKEYS command …|GETKEYSANDFLAGS command …|HELP]")
    .summary("describes the commands in machine-readable form")
    .subcommands(SUBCOMMANDS)
    .parser(command);

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("COUNT", "", "returns the number of commands"),
    Subcommand(
        "LIST",
        "[FILTERBY ACLCAT|PATTERN|MODULE filter]",
        "lists the names of the commands and subcommands",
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
    Subcommand(
        "GETKEYSANDFLAGS",
        "command …",
        "returns the keys that a command accesses, and how it uses each",
    ),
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
        b"GETKEYS" | b"GETKEYSANDFLAGS" if args.len() < 3 => return Err(args.wrong_subcommand_arity()),
        b"GETKEYS" => keys(&args.argv.from(2), false)?,
        b"GETKEYSANDFLAGS" => keys(&args.argv.from(2), true)?,
        _ => return Err(args.unknown_subcommand()),
    };
    Ok(Action::Respond(response))
}

fn list(args: &Args<'_>) -> Result<Response, Error> {
    let names = |is_listed: &dyn Fn(&Entry) -> bool| {
        let listed = specs().flat_map(Entry::family).filter(|entry| is_listed(entry));
        Response::strings(listed.map(|entry| entry.name))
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
            Ok(names(&|entry| categories(entry.spec).any(|own| own == category)))
        }
        b"PATTERN" => {
            let glob = Glob::new(&args.bytes(4).to_ascii_lowercase());
            Ok(names(&|entry| glob.matches(entry.name.as_bytes())))
        }
        _ => Err(err("syntax error")),
    }
}

/// The keys of a request, each with its flags. As in Redis, the other arguments are not validated.
fn keys(argv: &Argv, with_flags: bool) -> Result<Response, Error> {
    let invalid = || err("Invalid command specified");
    let spec = argv.get(0).and_then(find).ok_or_else(invalid)?;
    let sub = argv.get(1).filter(|_| !spec.subcommands.is_empty());
    let sub = sub.map(|name| spec.subcommand(name).ok_or_else(invalid));
    let entry = Entry::new(spec, sub.transpose()?);
    let specs = key_specs::of(&entry.name, spec);
    if specs.iter().all(|spec| spec.flags == NOT_A_KEY) {
        return Err(err("The command has no key arguments"));
    }
    let (arity, count) = (entry.arity(), argv.len());
    if count < arity.unsigned_abs() as usize || (arity > 0 && count != arity as usize) {
        return Err(err("Invalid number of arguments specified for command"));
    }
    let keys = key_specs::locate(&entry.name, &specs, argv).or(entry.runs_script().then(Vec::new));
    let keys = keys.ok_or_else(|| err("Invalid arguments specified for command"))?;
    let describe = |(at, flags): (usize, &'static str)| {
        let key = argv.owned(at).map_or(Reply::Nil, Reply::Value).into();
        if with_flags {
            Response::List(vec![key, flag_set(flags)])
        } else {
            key
        }
    };
    Ok(Response::List(keys.into_iter().map(describe).collect()))
}

/// Takes a command's name, or `command|subcommand`.
fn info_of(name: &[u8]) -> Option<Response> {
    let mut parts = name.splitn(2, |byte| *byte == b'|');
    let spec = find(parts.next()?)?;
    match parts.next() {
        None => Some(info(spec)),
        Some(sub) => Some(entry_info(Entry::new(spec, Some(spec.subcommand(sub)?)))),
    }
}

fn info(spec: &'static CommandSpec) -> Response {
    entry_info(Entry::new(spec, None))
}

/// Redis's ten fields: name, arity, flags, first key, last key, step, categories, tips, key specs, subcommands.
fn entry_info(entry: Entry) -> Response {
    let specs = key_specs::of(&entry.name, entry.spec);
    let ([first, last, step], is_movable) = key_specs::summary(&specs);
    let flags = entry.flags().chain(is_movable.then_some("movablekeys"));
    let subcommands = entry.spec.subcommands.iter().filter(|_| !entry.is_subcommand());
    let subcommands = subcommands.map(|sub| entry_info(Entry::new(entry.spec, Some(sub))));
    Response::List(vec![
        value(entry.name.clone()).into(),
        integer(entry.arity()),
        Response::Set(flags.map(text).collect()),
        integer(first),
        integer(last),
        integer(step),
        category_set(entry.spec),
        Response::Set(vec![]),
        Response::Set(specs.iter().map(key_spec).collect()),
        Response::List(subcommands.collect()),
    ])
}

fn category_set(spec: &CommandSpec) -> Response {
    Response::Set(categories(spec).map(|name| text(format!("@{name}"))).collect())
}

fn flag_set(flags: &'static str) -> Response {
    Response::Set(flags.split(' ').map(text).collect())
}

fn key_spec(spec: &KeySpec) -> Response {
    let number = |number: usize| integer(number as i32);
    let typed = |(kind, fields): (&'static str, Vec<(&'static str, Response)>)| {
        Response::map([("type", value(kind).into()), ("spec", Response::map(fields))])
    };
    let begin = match spec.begin {
        Begin::Index(at) => ("index", vec![("index", number(at))]),
        Begin::Keyword(keyword, from) => (
            "keyword",
            vec![("keyword", value(keyword).into()), ("startfrom", number(from))],
        ),
        Begin::Unknown => ("unknown", vec![]),
    };
    let find = match spec.find {
        Find::Range { last, step, limit } => (
            "range",
            vec![
                ("lastkey", integer(last)),
                ("keystep", number(step)),
                ("limit", number(limit)),
            ],
        ),
        Find::Counted { step } => (
            "keynum",
            vec![
                ("keynumidx", integer(0)),
                ("firstkey", integer(1)),
                ("keystep", number(step)),
            ],
        ),
        Find::Unknown => ("unknown", vec![]),
    };
    Response::map([
        ("flags", flag_set(spec.flags)),
        ("begin_search", typed(begin)),
        ("find_keys", typed(find)),
    ])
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
