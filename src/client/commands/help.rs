//! HELP: the command table for people.

use std::iter::once;

use super::{Action, Args, CommandSpec, err, find, spec, specs, subcommand_help};
use crate::client::protocol::reply::{Response, strings};
use crate::kv::flag::FAST;
use crate::kv::{Error, Reply};

pub(super) const SPEC: CommandSpec = spec("HELP", -1, FAST, &[])
    .syntax("[command|@group|GROUPS|ALL]")
    .summary("describes a command, or lists the commands of a group, the groups, or all commands")
    .parser(|args| help(args).map(Action::Respond));

/// The longest line of the overview, without the ellipsis. It fits in a terminal of 80 columns.
const LINE_MAX_CHARS: usize = 76;

fn help(args: &Args<'_>) -> Result<Response, Error> {
    let all = || strings(specs().map(|spec| spec.help()));
    if args.len() == 1 {
        // `raftline cli` speaks RESP, and takes its completions from the full list.
        let (line, resp) = (Box::new(overview()), Box::new(all()));
        return Ok(Response::PerProtocol { line, resp });
    }
    let reply = match find(args.bytes(1)) {
        Some(spec) => strings(once(spec.help()).chain(subcommand_help(spec))),
        None if args.is(1, "ALL") => all(),
        None if args.is(1, "GROUPS") => overview(),
        None => group(args)?,
    };
    Ok(reply.into())
}

/// A group needs its `@` only if a command has the same name.
fn group(args: &Args<'_>) -> Result<Reply, Error> {
    let (given, shown) = (args.bytes(1), args.shown(1));
    let name = given.strip_prefix(b"@").unwrap_or(given);
    let members = specs().filter(|spec| spec.group.as_bytes().eq_ignore_ascii_case(name));
    let lines: Vec<String> = members.map(|spec| spec.help()).collect();
    match lines.is_empty() {
        false => Ok(strings(lines)),
        true if name != given => Err(err(format!(
            "there is no group '{shown}'; HELP GROUPS lists them"
        ))),
        true => Err(err(format!(
            "there is no command '{shown}'; HELP lists all commands"
        ))),
    }
}

/// One line for each group, with as many of its commands as fit.
fn overview() -> Reply {
    let mut groups: Vec<(&str, String)> = Vec::new();
    for spec in specs() {
        match groups.iter_mut().find(|(group, _)| *group == spec.group) {
            Some((_, line)) if line.ends_with('…') => {}
            Some((_, line)) if line.len() + spec.name.len() >= LINE_MAX_CHARS => line.push_str(" …"),
            Some((_, line)) => line.extend([" ", spec.name]),
            None => groups.push((spec.group, format!("@{:<13}{}", spec.group, spec.name))),
        }
    }
    let usage = "HELP @group lists a group, HELP command describes one, HELP ALL lists all.";
    strings(groups.into_iter().map(|(_, line)| line).chain([usage.into()]))
}
