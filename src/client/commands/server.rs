//! Commands about the process, for operators and for tools that were written for Redis.

use super::administration::Administration;
use crate::client::protocol::REDIS_VERSION;
use crate::client::protocol::reply::Response;
use crate::kv::{Describe, Error, Reply};
use crate::node::Operation;

use super::{
    Action, Args, CommandSpec, ConnectionAction, Flag, Keys, Page, Subcommand, acl, administer, err,
    reply_with, spec,
};

pub(super) const SPECS: &[CommandSpec] = &[
    spec("CONFIG", -2, &[Flag::Admin], Keys::NONE)
        .syntax("GET|SET|RESETSTAT|HELP")
        .summary(
            "reads and changes runtime settings by their Redis names; other settings are in the \
             configuration file",
        )
        .subcommands(CONFIG)
        .parser(config),
    spec("ROLE", 1, &[Flag::Fast], Keys::NONE)
        .summary(
            "returns master, commit index and followers; or slave, the leader's address, its state \
             and commit index",
        )
        .parser(|_| Ok(Action::Page(Page::Role))),
    spec("WAIT", 3, &[Flag::Connection], Keys::NONE)
        .syntax("count ms")
        .summary(
            "waits until count followers, or all running ones, hold all acknowledged writes; returns how many do",
        )
        .parser(|args| {
            let count = follower_count(args.integer(1)?);
            let timeout_ms = args.integer_in(2, .., "timeout is negative")?;
            Ok(Action::Page(Page::Wait { count, timeout_ms, is_synced: false }))
        }),
    spec("WAITAOF", 4, &[Flag::Connection], Keys::NONE)
        .syntax("local count ms")
        .summary("like WAIT; returns 1 and the number of further members that have synced all acknowledged writes")
        .parser(wait_for_sync),
    spec("MONITOR", 1, &[Flag::Admin], Keys::NONE)
        .summary("streams the commands that this node receives, without passwords, until RESET")
        .parser(|_| Ok(Action::Connection(ConnectionAction::Monitor))),
    spec("SLOWLOG", -2, &[Flag::Admin], Keys::NONE)
        .syntax("GET|LEN|RESET|HELP")
        .summary("inspects recent commands that took longer than CONFIG slowlog-log-slower-than")
        .subcommands(SLOWLOG)
        .parser(slowlog),
    spec("LATENCY", -2, &[Flag::Admin], Keys::NONE)
        .syntax("HISTOGRAM|LATEST|HISTORY|RESET|DOCTOR|HELP")
        .summary("reports command latency, from request to reply")
        .subcommands(LATENCY)
        .parser(latency),
    spec("MEMORY", -2, &[Flag::Read], Keys::NONE)
        .syntax("USAGE|STATS|DOCTOR|HELP")
        .summary("reports memory usage")
        .subcommands(MEMORY)
        .parser(memory),
    CommandSpec::OBJECT,
    spec("MODULE", -2, &[Flag::Admin], Keys::NONE)
        .syntax("LIST")
        .summary("returns an empty list")
        .parser(|args| match args.is(1, "LIST") {
            true => reply_with(Reply::List(vec![])),
            false => Err(err("modules are not supported; MODULE LIST is empty")),
        }),
    spec("BGSAVE", -1, &[Flag::Admin], Keys::NONE)
        .syntax("[SCHEDULE]")
        .summary("starts a snapshot on this node, like RAFT SNAPSHOT, without waiting for it to finish")
        .parser(
            |args| match args.len() == 1 || (args.len() == 2 && args.is(1, "SCHEDULE")) {
                true => administer(Administration::SaveInBackground),
                false => Err(args.syntax(1)),
            },
        ),
    spec("BGREWRITEAOF", 1, &[Flag::Admin], Keys::NONE)
        .summary("the same as BGSAVE: starts a snapshot, after which this node compacts its log")
        .parser(|_| administer(Administration::RewriteLog)),
    spec("LOLWUT", -1, &[Flag::Fast], Keys::NONE)
        .syntax("[VERSION n]")
        .summary("returns the versions of raftline and of the Redis that it is compatible with")
        .parser(|args| {
            if args.is_option(1, "VERSION", 1) {
                args.integer(2)?;
            }
            let line = format!("raftline {}, compatible with Redis ver. {REDIS_VERSION}", env!("CARGO_PKG_VERSION"));
            Ok(Action::Respond(Response::Lines(vec![line])))
        }),
    spec("SAVE", 1, &[Flag::Admin], Keys::NONE)
        .summary("the same as RAFT SNAPSHOT: writes a snapshot on this node; returns +OK when done")
        .parser(|_| Ok(Action::operate(Operation::Snapshot))),
    spec("LASTSAVE", 1, &[Flag::Admin, Flag::Fast], Keys::NONE)
        .summary(
            "returns the Unix time in seconds of this node's latest snapshot, or of its start if it \
             has none",
        )
        .parser(|_| Ok(Action::Page(Page::LastSave))),
    spec("ACL", -2, &[], Keys::NONE)
        .syntax("SETUSER|DELUSER|GETUSER|LIST|WHOAMI|…")
        .summary("manages users and permissions")
        .subcommands(acl::SUBCOMMANDS)
        .parser(acl::acl),
    spec("DEBUG", -2, &[Flag::Admin], Keys::NONE)
        .syntax("…")
        .summary("not supported: use STATUS or RAFT STATUS to inspect a node")
        .parser(|_| {
            Err(err(
                "DEBUG command not allowed. raftline has none; see STATUS and RAFT STATUS",
            ))
        }),
    spec("SHUTDOWN", -1, &[Flag::Admin], Keys::NONE)
        .summary("not supported: stop a node with SIGTERM or systemctl stop")
        .parser(|_| {
            Err(err(
                "clients cannot stop a node: send its process SIGTERM, or use systemctl \
                     stop; nothing was done",
            ))
        }),
];

const CONFIG: &[Subcommand] = &[
    Subcommand("GET", "pattern …", "returns the settings whose names match"),
    Subcommand(
        "SET",
        "name value …",
        "changes settings until the node stops: maxclients, timeout, slowlog-…",
    ),
    Subcommand("RESETSTAT", "", "resets the INFO statistics"),
    Subcommand("HELP", "", "lists the subcommands"),
];

const SLOWLOG: &[Subcommand] = &[
    Subcommand(
        "GET",
        "[count]",
        "returns id, time, microseconds, arguments, client address and name, newest first; 10 entries by \
         default, -1 for all",
    ),
    Subcommand("LEN", "", "returns the number of entries"),
    Subcommand("RESET", "", "clears the slow log"),
    Subcommand("HELP", "", "lists the subcommands"),
];

const LATENCY: &[Subcommand] = &[
    Subcommand(
        "HISTOGRAM",
        "[command …]",
        "returns call counts and cumulative latency histograms in microseconds",
    ),
    Subcommand(
        "LATEST",
        "",
        "returns an empty list: latency events are not tracked; see HISTOGRAM and SLOWLOG",
    ),
    Subcommand("HISTORY", "event", "returns an empty list"),
    Subcommand("RESET", "[event …]", "0"),
    Subcommand("DOCTOR", "", "suggests diagnostic commands"),
    Subcommand("HELP", "", "lists the subcommands"),
];

const MEMORY: &[Subcommand] = &[
    Subcommand(
        "USAGE",
        "key [SAMPLES count]",
        "returns the key's approximate size in bytes, or _ if absent",
    ),
    Subcommand("STATS", "", "returns this node's memory statistics"),
    Subcommand("DOCTOR", "", "suggests diagnostic commands"),
    Subcommand("HELP", "", "lists the subcommands"),
];

fn follower_count(requested: i64) -> u32 {
    u32::try_from(requested.max(0)).unwrap_or(u32::MAX)
}

fn wait_for_sync(args: &Args<'_>) -> Result<Action, Error> {
    // An acknowledged write always has a first copy.
    args.integer_in(1, 0..=1, "value is out of range, value must between 0 and 1")?;
    let count = args
        .at_least(2, 0, "value is out of range, must be positive")?
        .cast_signed();
    let timeout = args
        .integer(3)
        .map_err(|_| err("timeout is not an integer or out of range"))?;
    Ok(Action::Page(Page::Wait {
        count: follower_count(count),
        timeout_ms: timeout.try_into().map_err(|_| err("timeout is negative"))?,
        is_synced: true,
    }))
}

fn config(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"GET" if args.len() < 3 => Err(args.wrong_subcommand_arity()),
        b"GET" => {
            let patterns = (2..args.len()).map(|at| args.bytes(at).to_ascii_lowercase());
            administer(Administration::ConfigGet(patterns.collect()))
        }
        b"SET" if args.len() < 4 || args.len() % 2 == 1 => Err(args.wrong_subcommand_arity()),
        b"SET" => {
            let pairs = (2..args.len()).step_by(2);
            let pairs = pairs.map(|at| (args.shown(at).to_ascii_lowercase(), args.text(at + 1)));
            administer(Administration::ConfigSet(pairs.collect()))
        }
        b"RESETSTAT" => args.expect_len(2).and(administer(Administration::ResetStat)),
        b"REWRITE" => Err(err(
            "a node never rewrites its configuration file: edit the file instead; \
                     nothing was done",
        )),
        _ => Err(args.unknown_subcommand()),
    }
}

fn slowlog(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"GET" if args.len() > 3 => Err(args.wrong_subcommand_arity()),
        b"GET" => {
            let count = if args.len() == 3 { args.integer(2)? } else { 10 };
            if count < -1 {
                return Err(err("count should be greater than or equal to -1"));
            }
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            administer(Administration::SlowlogGet(count))
        }
        b"LEN" => args.expect_len(2).and(administer(Administration::SlowlogLen)),
        b"RESET" => args.expect_len(2).and(administer(Administration::SlowlogReset)),
        _ => Err(args.unknown_subcommand()),
    }
}

fn latency(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"HISTOGRAM" => {
            let names = (2..args.len()).map(|at| args.text(at).to_ascii_lowercase());
            administer(Administration::LatencyHistogram(names.collect()))
        }
        b"LATEST" => args.expect_len(2).and_then(|()| reply_with(Reply::List(vec![]))),
        b"HISTORY" => args.expect_len(3).and_then(|()| reply_with(Reply::List(vec![]))),
        b"RESET" => reply_with(Reply::Integer(0)),
        b"DOCTOR" => {
            let text = "Latency events are not tracked. Use LATENCY HISTOGRAM for per-command latency, SLOWLOG \
                 GET for slow commands, and STATUS for problems with the node.";
            Ok(Action::Respond(Response::Lines(vec![text.into()])))
        }
        _ => Err(args.unknown_subcommand()),
    }
}

fn memory(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"USAGE" => Describe::parse_usage(args).map(Action::Describe),
        b"STATS" => args.expect_len(2).map(|()| Action::Page(Page::MemoryStats)),
        b"DOCTOR" => {
            let text = "Every node holds all keys and values in memory. INFO memory reports their size, and \
                 limits.max_memory limits it.";
            Ok(Action::Respond(Response::Lines(vec![text.into()])))
        }
        _ => Err(args.unknown_subcommand()),
    }
}
