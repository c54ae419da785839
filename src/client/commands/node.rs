//! Commands about the node and its cluster.

use std::iter::once;

use crate::base::address::{is_address, is_unspecified};
use crate::client::protocol::reply::value;
use crate::kv::{Error, Reply};
use crate::node::{Inspection, MembershipChange, Operation, Rescue, Task};
use crate::raft::{Addresses, NodeId};

use super::{
    Action, Args, CommandSpec, Flag, Keys, Page, Subcommand, err, find, reply_with, spec, specs,
    subcommand_help,
};

pub(super) const SPECS: &[CommandSpec] = &[
    spec("HELP", -1, &[Flag::Fast], Keys::NONE)
        .syntax("[command]")
        .summary("lists all commands, or describes one")
        .parser(help),
    spec("STATUS", 1, &[Flag::Fast], Keys::NONE)
        .summary("summarizes this node and its cluster, with any problems and their remedies")
        .parser(|_| Ok(Action::Page(Page::Status))),
    spec("INFO", -1, &[Flag::Fast], Keys::NONE)
        .syntax("[section …]")
        .summary("returns this node's statistics, using Redis field names")
        .parser(|args| {
            let sections = (1..args.len()).map(|at| args.text(at).to_ascii_lowercase());
            Ok(Action::Page(Page::Info(sections.collect())))
        }),
    spec("RAFT", -2, &[Flag::Admin], Keys::NONE)
        .syntax(
            "STATUS|MEMBERS|CLUSTER|EVENTS|ADD|PROMOTE|REMOVE|TRANSFER|SNAPSHOT|\
             BACKUP|VERIFY|REBUILD|SYNCTIME|HELP",
        )
        .summary("administers the cluster; see RAFT HELP")
        .subcommands(SUBCOMMANDS)
        .parser(raft),
];

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand(
        "STATUS",
        "",
        "returns this node's view of itself and the cluster as a JSON object",
    ),
    Subcommand(
        "MEMBERS",
        "",
        "lists each member's id, role, peer address, client address and match index (_ except on the leader)",
    ),
    Subcommand(
        "CLUSTER",
        "",
        "returns the cluster's health and every member's view as a JSON object",
    ),
    Subcommand(
        "EVENTS",
        "[count]",
        "lists this node's latest elections, votes and other events, oldest first; 50 by default",
    ),
    Subcommand(
        "ADD",
        "id peer client [VOTER]",
        "adds a node, or readmits one with an empty data directory; returns +OK once committed. The node is a \
         learner until it catches up; VOTER waits for that, with a timeout of at least 60 s",
    ),
    Subcommand(
        "PROMOTE",
        "id",
        "promotes a caught-up learner to voter, which also happens automatically; returns +OK once committed",
    ),
    Subcommand(
        "REMOVE",
        "id",
        "removes a node; returns +OK once committed. A removed leader then transfers leadership",
    ),
    Subcommand(
        "VERIFY",
        "",
        "compares the state of all nodes at one index; returns +OK if they match, otherwise the nodes that differ",
    ),
    Subcommand(
        "REBUILD",
        "",
        "marks this node for a rebuild and stops it; after a restart it resyncs all data from the other nodes",
    ),
    Subcommand(
        "TRANSFER",
        "[id]",
        "transfers leadership to the given voter, or to the most up-to-date one; returns +OK when done",
    ),
    Subcommand(
        "SNAPSHOT",
        "",
        "writes a snapshot on this node and compacts its log; returns +OK when done",
    ),
    Subcommand(
        "BACKUP",
        "[STALE|POSITION]",
        "returns the whole state for raftline backup: its index, its key count, and the data in chunks; STALE \
         needs no quorum, and POSITION shows where this node's log ends",
    ),
    Subcommand(
        "SYNCTIME",
        "",
        "sets the cluster's time to that of the voters' wall clocks and preserves remaining TTLs; +OK when committed",
    ),
    Subcommand("HELP", "", "lists the subcommands"),
];

fn raft(args: &Args<'_>) -> Result<Action, Error> {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"STATUS" => args.expect_len(2).map(|()| Action::Page(Page::Json)),
        b"MEMBERS" => args.expect_len(2).map(|()| Action::Page(Page::Members)),
        b"TRANSFER" if args.len() == 2 => Ok(Action::operate(Operation::Transfer(None))),
        b"TRANSFER" => Ok(Action::operate(Operation::Transfer(Some(only_id(args)?)))),
        b"CLUSTER" => args.expect_len(2).map(|()| inspect(Inspection::Cluster(None))),
        b"EVENTS" => events(args),
        b"ADD" => add(args),
        b"PROMOTE" => Ok(change(MembershipChange::Promote(only_id(args)?))),
        b"REMOVE" => Ok(change(MembershipChange::Remove(only_id(args)?))),
        b"VERIFY" => args.expect_len(2).map(|()| Action::operate(Operation::Verify)),
        b"REBUILD" => args.expect_len(2).map(|()| Action::operate(Operation::Rebuild)),
        b"SNAPSHOT" => args.expect_len(2).map(|()| Action::operate(Operation::Snapshot)),
        b"SYNCTIME" => args.expect_len(2).map(|()| Action::Operate(Task::SyncTime)),
        b"BACKUP" => backup(args),
        _ => Err(args.unknown_subcommand()),
    }
}

fn backup(args: &Args<'_>) -> Result<Action, Error> {
    let has = |option: &[u8]| args.len() == 3 && args.bytes(2).eq_ignore_ascii_case(option);
    if has(b"POSITION") {
        Ok(Action::Operate(Task::Rescue(Rescue::Position)))
    } else if has(b"STALE") {
        Ok(Action::Backup { is_stale: true })
    } else {
        args.expect_len(2).map(|()| Action::Backup { is_stale: false })
    }
}

fn inspect(inspection: Inspection) -> Action {
    Action::Operate(Task::Inspect(inspection))
}

fn events(args: &Args<'_>) -> Result<Action, Error> {
    const DEFAULT_COUNT: usize = 50;
    if args.len() == 2 {
        return Ok(inspect(Inspection::Events(DEFAULT_COUNT)));
    }
    args.expect_len(3)?;
    let count = args
        .text(2)
        .parse()
        .map_err(|_| err("the count must be a non-negative integer"))?;
    Ok(inspect(Inspection::Events(count)))
}

fn change(change: MembershipChange) -> Action {
    Action::operate(Operation::Change(change))
}

/// RAFT ADD id peer client [VOTER].
fn add(args: &Args<'_>) -> Result<Action, Error> {
    if args.len() < 5 {
        return Err(args.wrong_subcommand_arity());
    }
    let voter = args.len() > 5;
    if voter && !(args.len() == 6 && args.is(5, "VOTER")) {
        let text = "syntax error: usage: RAFT ADD id peer client [VOTER]";
        return Err(err(text));
    }
    let id = id(args)?;
    let (peer, client) = (address(args, 3)?, address(args, 4)?);
    if peer == client {
        return Err(err("the peer address and the client address must differ"));
    }
    let addresses = Addresses { peer, client };
    Ok(change(MembershipChange::Add { id, addresses, voter }))
}

/// Parses a node id that is the subcommand's only argument.
fn only_id(args: &Args<'_>) -> Result<NodeId, Error> {
    args.expect_len(3)?;
    id(args)
}

fn id(args: &Args<'_>) -> Result<NodeId, Error> {
    match args.text(2).parse() {
        Ok(id) if id > 0 => Ok(NodeId(id)),
        _ => Err(err("a node id must be a positive integer; see RAFT MEMBERS")),
    }
}

/// Parses an address at which others can reach a node.
fn address(args: &Args<'_>, at: usize) -> Result<String, Error> {
    let text = args.text(at);
    if !is_address(&text, 1) || is_unspecified(&text) {
        return Err(err(format!(
            "'{}' is not a HOST:PORT address at which others can reach the node",
            args.shown(at)
        )));
    }
    Ok(text)
}

fn help(args: &Args<'_>) -> Result<Action, Error> {
    if args.len() == 1 {
        let lines = specs().map(|spec| value(spec.help()));
        return reply_with(Reply::List(lines.collect()));
    }
    let Some(spec) = find(args.bytes(1)) else {
        return Err(err(format!(
            "there is no command '{}'; HELP lists all commands",
            args.shown(1)
        )));
    };
    let lines = once(spec.help()).chain(subcommand_help(spec.name, spec.subcommands));
    reply_with(Reply::List(lines.map(value).collect()))
}
