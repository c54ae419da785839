//! Commands about the process, for operators and for tools that were written for Redis.

use super::administration::{Administration, Shutdown};
use crate::client::protocol::REDIS_VERSION;
use crate::client::protocol::reply::Response;
use crate::kv::flag::*;
use crate::kv::{Aggregation, Error, Fanout, Reply};

use super::{
    Action, Args, CommandSpec, ConnectionAction, Page, acl, administer, err, reply_with, spec, subcommand,
};

pub(super) const SPECS: &[CommandSpec] = &[
    spec("CONFIG", -2, ADMIN | NO_SCRIPT | LOADING, &[])
        .syntax("GET|SET|RESETSTAT|HELP")
        .summary(
            "reads and changes runtime settings by their Redis names; other settings are in the \
             configuration file",
        )
        .subcommands(CONFIG)
        .otherwise(unsupported_config),
    spec("ROLE", 1, FAST | NO_SCRIPT, &[])
        .summary(
            "returns master, commit index and followers; or slave, the leader's address, its state \
             and commit index",
        )
        .parser(|_| Ok(Action::page(Page::Role))),
    CommandSpec::WAIT,
    CommandSpec::WAITAOF,
    spec("MONITOR", 1, ADMIN | NO_SCRIPT | LOADING, &[])
        .summary("streams the commands that this node receives, without passwords, until RESET")
        .parser(|_| Ok(Action::Connection(ConnectionAction::Monitor))),
    spec("SLOWLOG", -2, ADMIN | LOADING, &[])
        .syntax("GET|LEN|RESET|HELP")
        .summary("inspects recent commands that took longer than CONFIG slowlog-log-slower-than")
        .subcommands(SLOWLOG),
    spec("LATENCY", -2, ADMIN | NO_SCRIPT | LOADING, &[])
        .syntax("HISTOGRAM|LATEST|HISTORY|RESET|DOCTOR|HELP")
        .summary("reports command latency, from request to reply")
        .subcommands(LATENCY),
    spec("MEMORY", -2, READ, &[])
        .syntax("USAGE|STATS|DOCTOR|PURGE|HELP")
        .summary("reports memory usage")
        .subcommands(MEMORY),
    CommandSpec::OBJECT,
    spec("MODULE", -2, ADMIN | NO_SCRIPT, &[])
        .syntax("LIST")
        .summary("returns an empty list")
        .subcommands(MODULE)
        .otherwise(|_| Err(err("modules are not supported; MODULE LIST is empty"))),
    spec("BGSAVE", -1, ADMIN | NO_SCRIPT, &[])
        .syntax("[SCHEDULE]")
        .summary("starts a snapshot on this node, like RAFT SNAPSHOT, without waiting for it to finish")
        .parser(
            |args| match args.len() == 1 || (args.len() == 2 && args.is(1, "SCHEDULE")) {
                true => administer(Administration::SaveInBackground),
                false => Err(args.syntax(1)),
            },
        ),
    spec("BGREWRITEAOF", 1, ADMIN | NO_SCRIPT, &[])
        .summary("the same as BGSAVE: starts a snapshot, after which this node compacts its log")
        .parser(|_| administer(Administration::RewriteLog)),
    spec("LOLWUT", -1, FAST, &[])
        .syntax("[VERSION n]")
        .summary("returns the versions of raftline and of the Redis that it is compatible with")
        .parser(|args| {
            if args.is_option(1, "VERSION", 1) {
                args.integer(2)?;
            }
            let line = format!(
                "raftline {}, compatible with Redis ver. {REDIS_VERSION}",
                env!("CARGO_PKG_VERSION")
            );
            Ok(Action::Respond(Response::Lines(vec![line])))
        }),
    spec("SAVE", 1, ADMIN | NO_SCRIPT | NO_MULTI, &[])
        .summary("the same as RAFT SNAPSHOT: writes a snapshot on this node; returns +OK when done")
        .parser(|_| administer(Administration::Save)),
    spec("LASTSAVE", 1, ADMIN | FAST, &[])
        .summary(
            "returns the Unix time in seconds of this node's latest snapshot, or of its start if it \
             has none",
        )
        .parser(|_| Ok(Action::page(Page::LastSave))),
    spec("ACL", -2, NO_SCRIPT | LOADING, &[])
        .syntax("SETUSER|DELUSER|GETUSER|LIST|WHOAMI|…")
        .summary("manages users and permissions")
        .subcommands(acl::SUBCOMMANDS)
        .otherwise(acl::unsupported),
    spec("DEBUG", -2, ADMIN | NO_SCRIPT, &[])
        .syntax("…")
        .summary("not supported: use STATUS or RAFT STATUS to inspect a node")
        .parser(|_| {
            Err(err(
                "DEBUG command not allowed. raftline has none; see STATUS and RAFT STATUS",
            ))
        }),
    spec("SHUTDOWN", -1, ADMIN | NO_SCRIPT | NO_MULTI, &[])
        .syntax("[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]")
        .summary(
            "stops a single node that runs as redis-server; stop any other with SIGTERM or systemctl stop",
        )
        .parser(|args| administer(Administration::Shutdown(Box::new(shutdown(args))))),
];

const CONFIG: &[CommandSpec] = &[
    subcommand("GET", -3)
        .syntax("pattern …")
        .summary("returns the settings whose names match")
        .parser(|args| {
            let patterns = (2..args.len()).map(|at| args.bytes(at).to_ascii_lowercase());
            administer(Administration::ConfigGet(patterns.collect()))
        }),
    spec("SET", -4, CHANGES_ALL_SHARDS, &[])
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .syntax("name value …")
        .summary("changes settings of this node until it stops, or of the whole cluster")
        .parser(config_set),
    subcommand("RESETSTAT", 2)
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .summary("resets the INFO statistics")
        .parser(|_| administer(Administration::ResetStat)),
    CommandSpec::HELP,
];

const SLOWLOG: &[CommandSpec] = &[
    subcommand("GET", -2)
        .routed(Fanout::AllNodes, Aggregation::Concatenate)
        .syntax("[count]")
        .summary(
            "returns id, time, microseconds, arguments, client address and name, newest first; 10 entries by \
             default, -1 for all",
        )
        .parser(slowlog_get),
    subcommand("LEN", 2)
        .routed(Fanout::AllNodes, Aggregation::Sum)
        .summary("returns the number of entries")
        .parser(|_| administer(Administration::SlowlogLen)),
    subcommand("RESET", 2)
        .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
        .summary("clears the slow log")
        .parser(|_| administer(Administration::SlowlogReset)),
    CommandSpec::HELP,
];

const LATENCY: &[CommandSpec] = &[
    subcommand("HISTOGRAM", -2)
        .routed(Fanout::AllNodes, Aggregation::Special)
        .syntax("[command …]")
        .summary("returns call counts and cumulative latency histograms in microseconds")
        .parser(|args| {
            let names = (2..args.len()).map(|at| args.text(at).to_ascii_lowercase());
            administer(Administration::LatencyHistogram(names.collect()))
        }),
    subcommand("LATEST", 2)
        .routed(Fanout::AllNodes, Aggregation::Special)
        .summary("returns an empty list: latency events are not tracked; see HISTOGRAM and SLOWLOG")
        .parser(|_| reply_with(Reply::List(vec![]))),
    subcommand("HISTORY", 3)
        .routed(Fanout::AllNodes, Aggregation::Special)
        .syntax("event")
        .summary("returns an empty list")
        .parser(|_| reply_with(Reply::List(vec![]))),
    subcommand("RESET", -2)
        .routed(Fanout::AllNodes, Aggregation::Sum)
        .syntax("[event …]")
        .summary("returns 0: latency events are not tracked")
        .parser(|_| reply_with(Reply::Integer(0))),
    subcommand("DOCTOR", 2)
        .routed(Fanout::AllNodes, Aggregation::Special)
        .summary("suggests diagnostic commands")
        .parser(|_| Ok(Action::Respond(Response::Lines(vec![LATENCY_ADVICE.into()])))),
    CommandSpec::HELP,
];

const MEMORY: &[CommandSpec] = &[
    CommandSpec::MEMORY_USAGE,
    subcommand("STATS", 2)
        .routed(Fanout::AllShards, Aggregation::Special)
        .summary("returns this node's memory statistics")
        .parser(|_| Ok(Action::page(Page::MemoryStats))),
    subcommand("DOCTOR", 2)
        .routed(Fanout::AllShards, Aggregation::Special)
        .summary("describes this node's memory limits and what uses the memory")
        .parser(|_| Ok(Action::page(Page::MemoryDoctor))),
    subcommand("PURGE", 2)
        .routed(Fanout::AllShards, Aggregation::AllSucceeded)
        .summary("has no effect, because a node returns free memory to the system by itself")
        .parser(|_| reply_with(Reply::Ok)),
    CommandSpec::HELP,
];

const MODULE: &[CommandSpec] = &[
    subcommand("LIST", 2)
        .summary("returns an empty list")
        .parser(|_| reply_with(Reply::List(vec![]))),
    CommandSpec::HELP,
];

const LATENCY_ADVICE: &str = "Latency events are not tracked. Use LATENCY HISTOGRAM for per-command latency, SLOWLOG \
    GET for slow commands, and STATUS for problems with the node.";

fn config_set(args: &Args<'_>) -> Result<Action, Error> {
    if args.len() % 2 == 1 {
        return Err(args.wrong_subcommand_arity());
    }
    let pairs = (2..args.len()).step_by(2).map(|at| {
        let name = args.shown(at).to_ascii_lowercase();
        match str::from_utf8(args.bytes(at + 1)) {
            Ok(value) => Ok((name, value.to_owned())),
            Err(_) => Err(err(format!(
                "CONFIG SET failed (possibly related to argument '{name}') - the value is not valid UTF-8"
            ))),
        }
    });
    administer(Administration::ConfigSet(pairs.collect::<Result<_, _>>()?))
}

fn unsupported_config(args: &Args<'_>) -> Result<Action, Error> {
    Err(match args.is(1, "REWRITE") {
        true => err("a node never rewrites its configuration file: edit the file instead; nothing was done"),
        false => args.unknown_subcommand(),
    })
}

/// NOW and Valkey's SAFE concern replicas and Redis Cluster. ABORT ends a wait for replicas, which never occurs.
fn shutdown(args: &Args<'_>) -> Result<Shutdown, Error> {
    let counts = ["SAVE", "NOSAVE", "FORCE", "ABORT", "NOW", "SAFE"]
        .map(|name| (1..args.len()).filter(|at| args.is(*at, name)).count());
    let ([save, no_save, force, abort, ..], all) = (counts, args.len() - 1);
    if counts.iter().sum::<usize>() < all || save.min(no_save) > 0 || (1..all).contains(&abort) {
        return Err(err("syntax error"));
    }
    if abort > 0 {
        return Err(err("No shutdown in progress."));
    }
    Ok(Shutdown {
        save: (save + no_save > 0).then_some(save > 0),
        is_forced: force > 0,
    })
}

fn slowlog_get(args: &Args<'_>) -> Result<Action, Error> {
    let count = match args.len() {
        2 => 10,
        3 => args.integer(2)?,
        _ => return Err(args.wrong_subcommand_arity()),
    };
    if count < -1 {
        return Err(err("count should be greater than or equal to -1"));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    administer(Administration::SlowlogGet(count))
}
