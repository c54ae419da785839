//! Commands about the process: what operators and the tools written for Redis ask of a server.

use super::administration::Administration;
use crate::client::protocol::reply::{Response, value};
use crate::kv::{Error, Query, Reply};
use crate::node::Operation;

use super::{Action, Args, Flag, Keys, Page, Row, Under, acl, answer, err};

pub(super) const ROWS: &[Row] = &[
    Row {
        name: "CONFIG",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: config,
        syntax: "GET|SET|RESETSTAT|HELP",
        summary: "reads and changes runtime settings by their Redis names; other settings are in the \
             configuration file",
    },
    Row {
        name: "ROLE",
        arity: 1,
        flags: &[Flag::Fast],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Page(Page::Role)),
        syntax: "",
        summary: "returns master, commit index and followers; or slave, the leader's address, its state and \
             commit index",
    },
    Row {
        name: "WAIT",
        arity: 3,
        flags: &[Flag::Connection],
        keys: Keys::NONE,
        parse: |args| match (args.integer(1), args.integer(2)) {
            (Ok(_), Ok(ms)) if ms < 0 => Err(err("timeout is negative")),
            (count, ms) => count.and(ms).map(|_| Action::Page(Page::Wait)),
        },
        syntax: "count ms",
        summary: "returns how many other nodes are known to hold all acknowledged writes; never blocks, because \
             a majority always does",
    },
    Row {
        name: "SLOWLOG",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: slowlog,
        syntax: "GET|LEN|RESET|HELP",
        summary: "inspects recent commands that took longer than CONFIG slowlog-log-slower-than",
    },
    Row {
        name: "LATENCY",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: latency,
        syntax: "HISTOGRAM|LATEST|HISTORY|RESET|DOCTOR|HELP",
        summary: "reports command latency, from request to reply",
    },
    Row {
        name: "MEMORY",
        arity: -2,
        flags: &[Flag::Read],
        keys: Keys::NONE,
        parse: memory,
        syntax: "USAGE|STATS|DOCTOR|HELP",
        summary: "reports memory usage",
    },
    Row {
        name: "OBJECT",
        arity: -2,
        flags: &[Flag::Read],
        keys: Keys::NONE,
        parse: object,
        syntax: "ENCODING|REFCOUNT|IDLETIME|FREQ|HELP",
        summary: "reports how a value is stored; values are always raw bytes",
    },
    Row {
        name: "MODULE",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |args| match args.is(1, "LIST") {
            true => answer(Reply::List(vec![])),
            false => Err(err("modules are not supported; MODULE LIST is empty")),
        },
        syntax: "LIST",
        summary: "returns an empty list",
    },
    Row {
        name: "BGSAVE",
        arity: -1,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |args| match args.len() == 1 || (args.len() == 2 && args.is(1, "SCHEDULE")) {
            true => Ok(Action::Administer(Administration::SaveInBackground)),
            false => Err(args.syntax(1)),
        },
        syntax: "[SCHEDULE]",
        summary: "starts a snapshot on this node, like RAFT SNAPSHOT, without waiting for it to finish",
    },
    Row {
        name: "SAVE",
        arity: 1,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |_| Ok(Action::operate(Operation::Snapshot)),
        syntax: "",
        summary: "the same as RAFT SNAPSHOT: writes a snapshot on this node; returns +OK when done",
    },
    Row {
        name: "LASTSAVE",
        arity: 1,
        flags: &[Flag::Admin, Flag::Fast],
        keys: Keys::NONE,
        parse: |_| Ok(Action::Page(Page::LastSave)),
        syntax: "",
        summary: "returns the Unix time in seconds of this node's latest snapshot, or of its start if it has none",
    },
    Row {
        name: "ACL",
        arity: -2,
        flags: &[],
        keys: Keys::NONE,
        parse: acl::acl,
        syntax: "WHOAMI|LIST|USERS|CAT|HELP",
        summary: "inspects users and permissions",
    },
    Row {
        name: "CLUSTER",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |_| Err(err("This instance has cluster support disabled")),
        syntax: "INFO|NODES|SLOTS|…",
        summary: "not supported: there are no slots, and every node serves every key; see RAFT MEMBERS",
    },
    Row {
        name: "DEBUG",
        arity: -2,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |_| {
            Err(err(
                "DEBUG command not allowed. raftline has none; see STATUS and RAFT STATUS",
            ))
        },
        syntax: "…",
        summary: "not supported: use STATUS or RAFT STATUS to inspect a node",
    },
    Row {
        name: "SHUTDOWN",
        arity: -1,
        flags: &[Flag::Admin],
        keys: Keys::NONE,
        parse: |_| {
            Err(err(
                "clients cannot stop a node: send its process SIGTERM, or use systemctl stop; nothing was done",
            ))
        },
        syntax: "",
        summary: "not supported: stop a node with SIGTERM or systemctl stop",
    },
];

const CONFIG: &[Under] = &[
    Under("GET", "pattern …", "returns the settings whose names match"),
    Under(
        "SET",
        "name value …",
        "changes settings until the node stops: maxclients, timeout, slowlog-…",
    ),
    Under("RESETSTAT", "", "resets the INFO statistics"),
    Under("HELP", "", "lists the subcommands"),
];

const SLOWLOG: &[Under] = &[
    Under(
        "GET",
        "[count]",
        "returns id, time, microseconds, arguments, client address and name, newest first; 10 entries by \
         default, -1 for all",
    ),
    Under("LEN", "", "returns the number of entries"),
    Under("RESET", "", "clears the slow log"),
    Under("HELP", "", "lists the subcommands"),
];

const LATENCY: &[Under] = &[
    Under(
        "HISTOGRAM",
        "[command …]",
        "returns call counts and cumulative latency histograms in microseconds",
    ),
    Under(
        "LATEST",
        "",
        "returns an empty list: latency events are not tracked; see HISTOGRAM and SLOWLOG",
    ),
    Under("HISTORY", "event", "returns an empty list"),
    Under("RESET", "[event …]", "0"),
    Under("DOCTOR", "", "suggests diagnostic commands"),
    Under("HELP", "", "lists the subcommands"),
];

const MEMORY: &[Under] = &[
    Under(
        "USAGE",
        "key [SAMPLES count]",
        "returns the key's approximate size in bytes, or _ if absent",
    ),
    Under("STATS", "", "returns this node's memory statistics"),
    Under("DOCTOR", "", "suggests diagnostic commands"),
    Under("HELP", "", "lists the subcommands"),
];

const OBJECT: &[Under] = &[
    Under("ENCODING", "key", "returns raw, or _ if absent"),
    Under("REFCOUNT", "key", "returns 1, or _ if absent"),
    Under("IDLETIME", "key", "not supported: key accesses are not tracked"),
    Under("FREQ", "key", "not supported: key accesses are not tracked"),
    Under("HELP", "", "lists the subcommands"),
];

/// The commands under one of these.
pub(super) fn under(name: &str) -> &'static [Under] {
    match name {
        "CONFIG" => CONFIG,
        "SLOWLOG" => SLOWLOG,
        "LATENCY" => LATENCY,
        "MEMORY" => MEMORY,
        "OBJECT" => OBJECT,
        "ACL" => acl::UNDER,
        _ => &[],
    }
}

fn administer(asked: Administration) -> Result<Action, Error> {
    Ok(Action::Administer(asked))
}

fn config(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"GET" if args.len() < 3 => Err(args.wrong_number_under()),
        b"GET" => {
            let patterns = (2..args.len()).map(|at| args.bytes(at).to_ascii_lowercase());
            administer(Administration::ConfigGet(patterns.collect()))
        }
        b"SET" if args.len() < 4 || args.len() % 2 == 1 => Err(args.wrong_number_under()),
        b"SET" => {
            let pairs = (2..args.len()).step_by(2);
            let pairs = pairs.map(|at| (args.shown(at).to_ascii_lowercase(), args.text(at + 1)));
            administer(Administration::ConfigSet(pairs.collect()))
        }
        b"RESETSTAT" => args
            .expect_len(2)
            .and_then(|()| administer(Administration::ResetStat)),
        b"REWRITE" => Err(err(
            "a node never rewrites its configuration file: edit the file instead; nothing was done",
        )),
        _ => Err(args.unknown_under()),
    }
}

fn slowlog(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"GET" if args.len() > 3 => Err(args.wrong_number_under()),
        b"GET" => {
            let count = if args.len() == 3 { args.integer(2)? } else { 10 };
            if count < -1 {
                return Err(err("count should be greater than or equal to -1"));
            }
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            administer(Administration::SlowlogGet(count))
        }
        b"LEN" => args
            .expect_len(2)
            .and_then(|()| administer(Administration::SlowlogLen)),
        b"RESET" => args
            .expect_len(2)
            .and_then(|()| administer(Administration::SlowlogReset)),
        _ => Err(args.unknown_under()),
    }
}

fn latency(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"HISTOGRAM" => {
            let names = (2..args.len()).map(|at| args.text(at).to_ascii_lowercase());
            administer(Administration::LatencyHistogram(names.collect()))
        }
        b"LATEST" => args.expect_len(2).and_then(|()| answer(Reply::List(vec![]))),
        b"HISTORY" => args.expect_len(3).and_then(|()| answer(Reply::List(vec![]))),
        b"RESET" => answer(Reply::Integer(0)),
        b"DOCTOR" => {
            let text = "Latency events are not tracked. Use LATENCY HISTOGRAM for per-command latency, SLOWLOG \
                 GET for slow commands, and STATUS for problems with the node.";
            Ok(Action::Answer(Response::Lines(vec![text.into()])))
        }
        _ => Err(args.unknown_under()),
    }
}

/// What a key takes beside its bytes, about: its node in the map, its record, the headers of two allocations.
const KEY_OVERHEAD_BYTES: usize = 112;

fn memory(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"USAGE" if args.len() == 5 && args.is(3, "SAMPLES") => {
            args.integer(4)?;
            usage(args)
        }
        b"USAGE" if args.len() == 3 => usage(args),
        b"USAGE" => Err(args.wrong_number_under()),
        b"STATS" => args.expect_len(2).map(|()| Action::Page(Page::MemoryStats)),
        b"DOCTOR" => {
            let text = "Every node holds all keys and values in memory. INFO memory reports their size, and \
                 limits.max_memory limits it.";
            Ok(Action::Answer(Response::Lines(vec![text.into()])))
        }
        _ => Err(args.unknown_under()),
    }
}

fn usage(args: &Args<'_>) -> Result<Action, Error> {
    of_value(args, |key, value| {
        Reply::Integer((KEY_OVERHEAD_BYTES + key.len() + value.len()) as i64)
    })
}

fn object(args: &Args<'_>) -> Result<Action, Error> {
    args.expect_len(3)?;
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"ENCODING" => of_value(args, |_, _| value("raw")),
        b"REFCOUNT" => of_value(args, |_, _| Reply::Integer(1)),
        b"IDLETIME" => Err(err(
            "An LRU maxmemory policy is not selected, idle time not tracked.",
        )),
        b"FREQ" => Err(err(
            "An LFU maxmemory policy is not selected, access frequency not tracked.",
        )),
        _ => Err(args.unknown_under()),
    }
}

/// What is made of the value of the key that is the third word; nothing if there is none.
fn of_value(args: &Args<'_>, derive: fn(&[u8], &[u8]) -> Reply) -> Result<Action, Error> {
    args.check_key(2)?;
    Ok(Action::OfValue(Query::Get(args.word(2)), args.word(2), derive))
}
