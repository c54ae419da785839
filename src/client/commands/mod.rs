//! The command table, from which lookup, argument checks, `HELP` and `COMMAND` are derived.
//!
//! The commands on data come from `kv::commands`, and the others that scripts can call from `node::scripts`. The files
//! here add those that need a connection.
//!
//! The service registers the table with the node, so that a script's error can tell a connection's command from an
//! unknown one. `RANGE` and `PREFIX` are parsed in `kv` too, but only connections can call them, because their replies
//! are streamed from a view.

pub(super) mod absent;
mod acl;
mod action;
pub(super) mod administration;
pub(super) mod categories;
mod client;
mod command;
mod connection;
pub(super) mod discovery;
mod entry;
mod feeds;
mod help;
pub(super) mod invalid;
pub(super) mod login;
mod node;
mod once;
mod pubsub;
pub(super) mod renames;
pub(super) mod secrets;
mod server;
pub(super) mod split;
mod syntax;
pub(super) mod tracking;
mod transaction;

use std::num::NonZeroU16;
use std::sync::LazyLock;

use crate::base::escape;
use crate::client::protocol::reply::{Response, strings};
use crate::kv::{self, Args, Argv, CommandInfo, Error, Reply, Scope, spec, subcommand};
use administration::Administration;

pub(crate) use crate::kv::{RangeRead, ScanStep, err, flag};
pub(crate) use crate::node::TopicQuery;
pub(crate) use action::{
    Action, BackupKind, ConnectionAction, DumpOptions, HistoryQuery, Kind, LibraryField, Local, Page,
    RetryId, Selection, TopicChange, TransactionAction, ViewRead,
};
pub(crate) use command::{first_key, infos_with_tips};
pub(crate) use entry::Entry;

pub(crate) type CommandSpec = kv::CommandSpec<Action>;

/// This layer's families: Redis's name for the group, the commands, and the `kv` command that they precede in `HELP`.
const FAMILIES: [(&str, &[CommandSpec], Option<&str>); 10] = [
    ("generic", &[once::ONCE], Some("SESSION")),
    ("generic", &[once::SEQ], Some("SCAN")),
    ("generic", CommandSpec::RANGES, Some("SCAN")),
    ("transactions", transaction::SPECS, None),
    ("pubsub", pubsub::SPECS, Some("PUBLISH")),
    ("pubsub", feeds::SPECS, None),
    ("server", node::SPECS, None),
    ("server", server::SPECS, None),
    ("cluster", discovery::SPECS, None),
    ("connection", connection::SPECS, None),
];

/// Returns all commands in the order of `HELP`.
pub(crate) fn specs() -> impl Iterator<Item = &'static CommandSpec> {
    static ALL: LazyLock<Vec<CommandSpec>> = LazyLock::new(|| {
        let mut all: Vec<CommandSpec> = kv::specs().collect();
        for (group, family, before) in FAMILIES {
            let at = all.iter().position(|spec| Some(spec.name) == before);
            let at = at.unwrap_or(all.len());
            all.splice(at..at, family.iter().map(|spec| spec.in_group(group)));
        }
        all
    });
    ALL.iter()
}

/// The position of a command in [`sorted`], from 1, so that an `Option` of it is no larger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommandId(NonZeroU16);

impl CommandId {
    /// As an index.
    pub(crate) fn index(self) -> usize {
        usize::from(self.0.get() - 1)
    }
}

/// All commands, sorted by name.
pub(crate) fn sorted() -> &'static [&'static CommandSpec] {
    static SORTED: LazyLock<Vec<&'static CommandSpec>> = LazyLock::new(|| {
        let mut all: Vec<_> = specs().collect();
        all.sort_by_key(|spec| spec.name);
        all
    });
    &SORTED
}

/// A prime, so that the length affects the bucket.
const BUCKET_COUNT: usize = 1021;

/// Looks up a command's index by name, ignoring case.
pub(crate) fn lookup(name: &[u8]) -> Option<CommandId> {
    /// Indexed by [`bucket`], which leaves few names to compare.
    static BUCKETS: LazyLock<Vec<Vec<(&str, CommandId)>>> = LazyLock::new(|| {
        let mut buckets = vec![Vec::new(); BUCKET_COUNT];
        for (id, spec) in (1..).filter_map(NonZeroU16::new).map(CommandId).zip(sorted()) {
            if let Some(ids) = buckets.get_mut(bucket(spec.name.as_bytes())) {
                ids.push((spec.name, id));
            }
        }
        buckets
    });
    let mut candidates = BUCKETS.get(bucket(name))?.iter();
    let found = candidates.find(|(own, _)| own.as_bytes().eq_ignore_ascii_case(name));
    found.map(|(_, id)| *id)
}

/// Hashes the length and the low five bits of the first and last letters, which are the same in either case.
fn bucket(name: &[u8]) -> usize {
    let bits = |letter: Option<&u8>| letter.map_or(0, |letter| usize::from(letter & 31));
    ((name.len() * 32 + bits(name.first())) * 32 + bits(name.last())) % BUCKET_COUNT
}

/// The spec at this index.
pub(crate) fn at(id: CommandId) -> Option<&'static CommandSpec> {
    sorted().get(id.index()).copied()
}

/// Looks up a spec by name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    lookup(name).and_then(at)
}

/// The keys of a request; none if its command is unknown.
pub(crate) fn request_keys(request: &[bytes::Bytes]) -> Vec<&bytes::Bytes> {
    let argv: Argv = request.iter().cloned().collect();
    let spec = argv.get(0).and_then(find);
    let keys = spec.and_then(|spec| entry::Entry::of(spec, &argv).own().find_keys(&argv));
    keys.into_iter()
        .flatten()
        .filter_map(|(at, _)| request.get(at))
        .collect()
}

/// Whether a request is meant for all keys, or for something of which each shard has a copy.
pub(crate) fn concerns_all_shards(request: &[bytes::Bytes]) -> bool {
    let argv = unwrapped(request);
    let Some(entry) = argv.get(0).and_then(find).map(|spec| Entry::of(spec, &argv)) else {
        return false;
    };
    let lists = |action: Action| match &action {
        Action::View(read) if matches!(**read, ViewRead::Slot { .. }) => false,
        action => matches!(
            action.scope(),
            Some(Scope::AllKeys | Scope::Prefix(_) | Scope::Listing)
        ),
    };
    entry.has(flag::WHOLE_KEYSPACE | flag::CHANGES_ALL_SHARDS)
        || entry.keys().is_empty() && parse(&argv).is_ok_and(lists)
}

/// Whether a request writes, and is meant for all keys.
pub(crate) fn changes_all_keys(request: &[bytes::Bytes]) -> bool {
    let argv = unwrapped(request);
    let entry = argv.get(0).and_then(find).map(|spec| Entry::of(spec, &argv));
    entry.is_some_and(|entry| entry.has(flag::WRITE) && !entry.has(flag::CHANGES_ALL_SHARDS))
        && concerns_all_shards(request)
}

/// The request without `ONCE` or `SEQ`.
fn unwrapped(request: &[bytes::Bytes]) -> Argv {
    let argv: Argv = request.iter().cloned().collect();
    match argv.get(0).and_then(find).and_then(|spec| spec.wraps) {
        Some(at) if at < argv.len() => argv.from(at),
        _ => argv,
    }
}

/// Looks up a command that a script calls but the node does not serve. This includes those that Redis forbids there.
pub(crate) fn find_for_script(name: &[u8]) -> Option<&'static CommandInfo> {
    match find(name) {
        Some(spec) => Some(&**spec),
        None => absent::find(name).filter(|absent| absent.has(flag::NO_SCRIPT)),
    }
}

/// The lines of `HELP` for a command's subcommands.
fn subcommand_help(spec: &'static CommandSpec) -> impl Iterator<Item = String> {
    let line = move |sub: &CommandSpec| format!("{} {}", spec.name, sub.help());
    spec.subcommands.iter().map(line)
}

/// Parses a request.
///
/// # Errors
/// If the request is invalid. The text is Redis's where Redis has one.
pub(crate) fn parse(argv: &Argv) -> Result<Action, Error> {
    parse_at(lookup_request(argv), argv)
}

/// Looks up the command of a request.
pub(crate) fn lookup_request(argv: &Argv) -> Option<CommandId> {
    argv.get(0).and_then(lookup)
}

/// Looks up the command that a request for `id` wraps.
pub(crate) fn lookup_wrapped(id: Option<CommandId>, argv: &Argv) -> Option<CommandId> {
    lookup(argv.get(at(id?)?.wraps?)?)
}

/// The names of a request's command and subcommand.
pub(crate) fn subcommand_of(argv: &Argv) -> Option<(&'static str, &'static str)> {
    let spec = find(argv.get(0)?)?;
    spec.subcommand_of(argv).map(|sub| (spec.name, sub.name))
}

/// Like [`parse`], for a request that was already looked up with [`lookup_request`].
pub(crate) fn parse_at(id: Option<CommandId>, argv: &Argv) -> Result<Action, Error> {
    let Some(spec) = id.and_then(at) else {
        return Err(unknown(argv));
    };
    if !spec.subcommands.is_empty() && argv.is(1, "HELP") {
        Args::new(spec, argv)?.expect_len(2)?;
        return reply_with(strings(subcommand_help(spec)));
    }
    spec.parse(argv)
}

fn reply_with(reply: Reply) -> Result<Action, Error> {
    Ok(Action::Respond(Response::Reply(reply)))
}

fn administer(command: Administration) -> Result<Action, Error> {
    Ok(Action::Local(Local::Administer(command)))
}

/// Redis's error, with a space after each argument, or a pointer to our alternative to a Redis command.
fn unknown(argv: &Argv) -> Error {
    let name = argv.get(0).unwrap_or_default();
    if let Some(absent) = absent::find(name) {
        let name = escape::excerpt(name, 128);
        return err(format!("unknown command '{name}'; {}", absent.summary));
    }
    let mut shown = String::new();
    for argument in argv.iter().skip(1) {
        if shown.len() >= 128 {
            break;
        }
        shown.push_str(&format!("'{}' ", escape::excerpt(&argument, 128 - shown.len())));
    }
    err(format!(
        "unknown command '{}', with args beginning with: {shown}",
        escape::excerpt(name, 128)
    ))
}

#[cfg(test)]
mod tests;
