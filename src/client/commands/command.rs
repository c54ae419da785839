//! COMMAND: the command table in machine-readable form.

use std::borrow::Cow;
use std::iter::once;

use bytes::Bytes;

use crate::base::glob::Glob;
use crate::client::protocol::reply::{Constant, Response, map, strings, value};
use crate::kv::flag::*;
use crate::kv::{Argv, Begin, Error, Find, Key, KeyRange, KeySpec, Reply};
use crate::node::is_known_to_scripts;

use super::categories::{categories, is_in};
use super::entry::Entry;
use super::syntax::arguments;
use super::{Action, Args, CommandSpec, err, find, reply_with, spec, specs, subcommand};

pub(super) const SPEC: CommandSpec = spec("COMMAND", -1, CONNECTION | LOADING, &[])
    .syntax("[COUNT|LIST|INFO [name …]|DOCS [name …]|GETKEYS command …|GETKEYSANDFLAGS command …|HELP]")
    .summary("describes the commands in machine-readable form")
    .subcommands(SUBCOMMANDS)
    .otherwise(|args| match args.len() {
        1 => infos(args, false).map(Action::Respond),
        _ => Err(args.unknown_subcommand()),
    });

const SUBCOMMANDS: &[CommandSpec] = &[
    subcommand("COUNT", 2)
        .summary("returns the number of commands")
        .parser(|_| reply_with(Reply::Integer(specs().count() as i64))),
    subcommand("LIST", -2)
        .syntax("[FILTERBY ACLCAT|PATTERN|MODULE filter]")
        .summary("lists the names of the commands and subcommands")
        .parser(|args| list(args).map(Action::Respond)),
    subcommand("INFO", -2)
        .syntax("[name …]")
        .summary("returns the arity, flags and key positions of the given commands, or of all commands")
        .parser(|args| infos(args, false).map(Action::Respond)),
    subcommand("DOCS", -2)
        .syntax("[name …]")
        .summary("returns the documentation of the given commands, or of all commands")
        .parser(|args| all_docs(args).map(Action::Respond)),
    subcommand("GETKEYS", -3)
        .syntax("command …")
        .summary("returns the keys that a command accesses")
        .parser(|args| keys(&args.argv.from(2), false).and_then(reply_with)),
    subcommand("GETKEYSANDFLAGS", -3)
        .syntax("command …")
        .summary("returns the keys that a command accesses, and how it uses each")
        .parser(|args| keys(&args.argv.from(2), true).and_then(reply_with)),
    CommandSpec::HELP,
];

/// The flags that `COMMAND` reports, in Redis's order.
const FLAG_NAMES: [(Flags, &str); 13] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (DENY_OOM, "denyoom"),
    (ADMIN, "admin"),
    (PUBSUB, "pubsub"),
    (NO_SCRIPT, "noscript"),
    (BLOCKING, "blocking"),
    (LOADING, "loading"),
    (LOADING, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (OPTIONAL_KEYS, "no_mandatory_keys"),
    (NO_MULTI, "no_multi"),
];

/// The names after the subcommand. Their number bounds the reply.
fn names<'a>(args: &'a Args<'_>) -> Result<impl Iterator<Item = &'a [u8]>, Error> {
    if args.len() - 2 > specs().count() {
        return Err(err("more names than there are commands"));
    }
    let argv: &'a Argv = args.argv;
    Ok((2..argv.len()).filter_map(move |at| argv.get(at)))
}

/// The reply to `COMMAND` or `COMMAND INFO` on a shard, which has the tips; `None` for any other request. Without
/// shards, a client that followed them would only split requests that are atomic here.
pub(crate) fn infos_with_tips(argv: &Argv) -> Option<Response> {
    let is_info = argv.is(0, "COMMAND") && (argv.len() == 1 || argv.is(1, "INFO"));
    let spec = find(argv.get(0).filter(|_| is_info)?)?;
    infos(&Args::new(spec, argv).ok()?, true).ok()
}

fn infos(args: &Args<'_>, has_tips: bool) -> Result<Response, Error> {
    fn all(has_tips: bool) -> Reply {
        Reply::List(specs().map(|spec| info(Entry::command(spec), has_tips)).collect())
    }
    static PLAIN: Constant = Constant::new(|| all(false));
    static WITH_TIPS: Constant = Constant::new(|| all(true));
    if args.len() <= 2 {
        return Ok(Response::Constant(if has_tips { &WITH_TIPS } else { &PLAIN }));
    }
    let requested = |name| Entry::find(name).map_or(Reply::Nil, |entry| info(entry, has_tips));
    Ok(Reply::List(names(args)?.map(requested).collect()).into())
}

fn all_docs(args: &Args<'_>) -> Result<Response, Error> {
    static ALL: Constant = Constant::new(|| map(specs().map(docs)));
    Ok(match args.len() {
        2 => Response::Constant(&ALL),
        _ => map(names(args)?.filter_map(find).map(docs)).into(),
    })
}

fn list(args: &Args<'_>) -> Result<Response, Error> {
    fn names(is_listed: &dyn Fn(&Entry) -> bool) -> Reply {
        let listed = specs().flat_map(Entry::family).filter(|entry| is_listed(entry));
        strings(listed.map(Entry::name))
    }
    static ALL: Constant = Constant::new(|| names(&|_| true));
    if args.len() == 2 {
        return Ok(Response::Constant(&ALL));
    }
    if args.len() != 5 || !args.is(2, "FILTERBY") {
        return Err(err("syntax error"));
    }
    match args.bytes(3).to_ascii_uppercase().as_slice() {
        b"MODULE" => Ok(names(&|_| false).into()),
        b"ACLCAT" => {
            let category = args.text(4).to_ascii_lowercase();
            Ok(names(&|entry| is_in(*entry, &category)).into())
        }
        b"PATTERN" => {
            let glob = Glob::new(&args.bytes(4).to_ascii_lowercase());
            Ok(names(&|entry| glob.matches(entry.name().as_bytes())).into())
        }
        _ => Err(err("syntax error")),
    }
}

/// The keys of a request, each with its flags. As in Redis, the other arguments are not validated.
fn keys(argv: &Argv, with_flags: bool) -> Result<Reply, Error> {
    let invalid = || err("Invalid command specified");
    let spec = argv.get(0).and_then(find).ok_or_else(invalid)?;
    if let Some(at) = spec.wraps.filter(|at| *at < argv.len()) {
        // A nested wrapper is invalid, which bounds the recursion.
        let wrapped = argv.get(at).and_then(find).filter(|spec| spec.wraps.is_none());
        return wrapped
            .ok_or_else(invalid)
            .and_then(|_| keys(&argv.from(at), with_flags));
    }
    let entry = Entry::of(spec, argv);
    if entry.sub.is_none() && !spec.subcommands.is_empty() && argv.len() > 1 {
        return Err(invalid());
    }
    if entry.keys().iter().all(|spec| spec.key == Key::Channel) {
        return Err(err("The command has no key arguments"));
    }
    if !entry.own().takes(argv.len()) {
        return Err(err("Invalid number of arguments specified for command"));
    }
    let keys = entry.own().find_keys(argv).unwrap_or_default();
    if keys.is_empty() && !spec.has(OPTIONAL_KEYS) {
        return Err(err("Invalid arguments specified for command"));
    }
    let describe = |(at, usage): (usize, Key)| {
        let key = argv.owned(at).map_or(Reply::Nil, Reply::Value);
        if with_flags {
            Reply::List(vec![key, flag_set(usage)])
        } else {
            key
        }
    };
    Ok(Reply::List(keys.into_iter().map(describe).collect()))
}

/// The first key or shard channel of a command that is not wrapped, by which a tool routes it.
pub(crate) fn first_key(args: &[Bytes]) -> Option<&Bytes> {
    let argv: Argv = args.iter().cloned().collect();
    let own = Entry::of(find(args.first()?)?, &argv).own();
    let keys = own.takes(argv.len()).then(|| own.find_keys(&argv))??;
    args.get(keys.first()?.0)
}

/// Redis's ten fields: name, arity, flags, first key, last key, step, categories, tips, key specs, subcommands.
fn info(entry: Entry, has_tips: bool) -> Reply {
    let (own, keys) = (entry.own(), entry.keys());
    let KeyRange { first, last, step } = KeyRange::of(keys);
    let flags = reported_flags(entry);
    let flags = FLAG_NAMES.iter().filter(|(flag, _)| flags & flag != 0);
    let is_movable = keys.iter().any(KeySpec::is_movable);
    let flags = flags
        .map(|(_, name)| *name)
        .chain(is_movable.then_some("movablekeys"));
    let subcommands = Entry::family(entry.spec).skip(1).filter(|_| entry.sub.is_none());
    let routing = own.routing.filter(|_| has_tips).into_iter();
    let tips = routing.flat_map(|(fanout, aggregation)| once(fanout.tip()).chain(aggregation.tip()));
    Reply::List(vec![
        value(entry.name()),
        integer(own.arity),
        Reply::set(flags.map(text)),
        integer(first),
        integer(last),
        integer(step),
        category_set(entry),
        Reply::set(tips.map(value)),
        Reply::set(keys.iter().map(key_spec)),
        Reply::List(subcommands.map(|sub| info(sub, has_tips)).collect()),
    ])
}

fn reported_flags(entry: Entry) -> Flags {
    // The flags of a command do not describe its help text.
    if entry.sub.is_some_and(|sub| sub.name == "HELP") {
        return entry.own().flags;
    }
    let names = once(entry.spec)
        .chain(entry.sub)
        .map(|spec| Bytes::from(spec.name));
    match is_known_to_scripts(&names.collect()) {
        true => entry.flags(),
        false => entry.flags() | NO_SCRIPT,
    }
}

fn category_set(entry: Entry) -> Reply {
    Reply::set(categories(entry).map(|name| text(["@", name].concat())))
}

fn flag_set(key: Key) -> Reply {
    Reply::set(key.flags().split(' ').map(text))
}

fn key_spec(spec: &KeySpec) -> Reply {
    let number = |number: usize| integer(number as i32);
    let typed = |(kind, fields): (&'static str, Vec<(&'static str, Reply)>)| {
        map([("type", value(kind)), ("spec", map(fields))])
    };
    let begin = match spec.begin {
        Begin::Index(at) => ("index", vec![("index", number(at))]),
        Begin::Keyword(keyword, from) => (
            "keyword",
            vec![("keyword", value(keyword)), ("startfrom", number(from))],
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
    map([
        ("flags", flag_set(spec.key)),
        ("begin_search", typed(begin)),
        ("find_keys", typed(find)),
    ])
}

fn integer(number: i32) -> Reply {
    Reply::Integer(number.into())
}

fn text(text: impl Into<Cow<'static, str>>) -> Reply {
    Reply::Text(text.into())
}

/// A command's name and documentation.
fn docs(spec: &'static CommandSpec) -> (String, Reply) {
    entry_docs(Entry::command(spec))
}

fn entry_docs(entry: Entry) -> (String, Reply) {
    let own = entry.own();
    let mut fields = vec![
        ("summary", value(own.summary)),
        ("since", value(SINCE)),
        ("group", value(entry.spec.group)),
        ("syntax", value(own.syntax)),
        ("arguments", arguments(own.syntax)),
    ];
    if !own.subcommands.is_empty() {
        let docs = Entry::family(entry.spec).skip(1).map(entry_docs);
        fields.push(("subcommands", map(docs)));
    }
    (entry.name(), map(fields))
}

/// The version of raftline that this table belongs to.
const SINCE: &str = env!("CARGO_PKG_VERSION");
