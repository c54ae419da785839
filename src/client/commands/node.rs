//! Commands about the node and its cluster.

use crate::base::address::{is_address, is_unspecified};
use crate::base::slot::SlotRange;
use crate::kv::flag::*;
use crate::kv::{Error, Fence, RecordBackup, Write};
use crate::node::{Inspection, MembershipChange, Rescue, Task};
use crate::raft::{Addresses, NodeId};

use super::administration::Administration;
use super::{
    Action, Args, BackupKind, CommandSpec, HistoryQuery, Local, Page, ViewRead, administer, err, spec,
    subcommand,
};

pub(super) const SPECS: &[CommandSpec] = &[
    super::help::SPEC,
    spec("STATUS", 1, FAST, &[])
        .summary("summarizes this node and its cluster, with any problems and their remedies")
        .parser(|_| Ok(Action::page(Page::Status))),
    CommandSpec::INFO,
    spec("RAFT", -2, ADMIN, &[])
        .syntax(
            "STATUS|MEMBERS|CLUSTER|EVENTS|ADD|PROMOTE|REMOVE|TRANSFER|SNAPSHOT|\
             BACKUP|VERIFY|REBUILD|SYNCTIME|ROTATE|FENCE|SPLIT|HELP",
        )
        .summary("manages the cluster")
        .subcommands(SUBCOMMANDS),
];

const SUBCOMMANDS: &[CommandSpec] = &[
    subcommand("STATUS", 2)
        .summary("returns this node's view of itself and the cluster as a JSON object")
        .parser(|_| Ok(Action::page(Page::Json))),
    subcommand("MEMBERS", 2)
        .summary(
            "lists each member's id, role, peer address, client address and match index (_ except on the leader)",
        )
        .parser(|_| Ok(Action::page(Page::Members))),
    subcommand("CLUSTER", 2)
        .summary("returns the cluster's health and every member's view as a JSON object")
        .parser(|_| Ok(inspect(Inspection::Cluster(None)))),
    subcommand("EVENTS", -2)
        .syntax("[count]")
        .summary("lists this node's latest elections, votes and other events, oldest first; 50 by default")
        .parser(events),
    subcommand("ADD", -5)
        .syntax("id peer client [VOTER]")
        .summary(
            "adds a node, or readmits one with an empty data directory; returns +OK once committed. The node is \
             a learner until it catches up; VOTER waits for that, with a timeout of at least 60 s",
        )
        .parser(add),
    subcommand("PROMOTE", 3)
        .syntax("id")
        .summary(
            "promotes a caught-up learner to voter, which also happens automatically; returns +OK once committed",
        )
        .parser(|args| Ok(change(MembershipChange::Promote(id(args)?)))),
    subcommand("REMOVE", 3)
        .syntax("id")
        .summary("removes a node; returns +OK once committed. A removed leader then transfers leadership")
        .parser(|args| Ok(change(MembershipChange::Remove(id(args)?)))),
    subcommand("VERIFY", 2)
        .summary(
            "compares the state of all nodes at one index; returns +OK if they match, otherwise the nodes that \
             differ",
        )
        .parser(|_| Ok(Action::Operate(Task::Verify))),
    subcommand("REBUILD", 2)
        .summary(
            "marks this node for a rebuild and stops it; after a restart it resyncs all data from the other nodes",
        )
        .parser(|_| Ok(Action::Operate(Task::Rebuild))),
    subcommand("TRANSFER", -2)
        .syntax("[id]")
        .summary(
            "transfers leadership to the given voter, or to the most up-to-date one; returns +OK when done",
        )
        .parser(transfer),
    subcommand("SNAPSHOT", 2)
        .summary("writes a snapshot on this node and compacts its log; returns +OK when done")
        .parser(|_| Ok(Action::Operate(Task::Snapshot))),
    subcommand("BACKUP", -2)
        .syntax("[STALE|POSITION|DONE|DELETIONS|FILES directory|READ file offset length]")
        .summary(
            "returns the whole state for raftline backup: its index, its key count, and the data in chunks; \
             STALE needs no quorum, POSITION shows where this node's log ends, and DONE records that a backup is \
             complete; the others serve raftline undo",
        )
        .parser(backup),
    subcommand("SYNCTIME", 2)
        .summary(
            "sets the cluster's time to that of the voters' wall clocks and preserves remaining TTLs; +OK when \
             committed",
        )
        .parser(|_| Ok(Action::Operate(Task::SyncTime))),
    subcommand("ROTATE", 2)
        .summary(
            "replaces the secret by which the members of a redis-server cluster admit each other; +OK when all \
             have stored it",
        )
        .parser(|_| administer(Administration::RotatePeerSecret)),
    subcommand("FENCE", 3)
        .denied_with(&["@write"])
        .syntax("first-last")
        .summary("gives up this cluster's slots for good, before it is split; the range must name all of them")
        .parser(fence),
    super::split::SPEC,
    CommandSpec::HELP,
];

fn fence(args: &Args<'_>) -> Result<Action, Error> {
    let slots = SlotRange::from_argument(&args.text(2)).map_err(err)?;
    Ok(Action::Operate(Write::new(Fence { slots }.into(), None).into()))
}

fn transfer(args: &Args<'_>) -> Result<Action, Error> {
    let target = match args.len() {
        2 => None,
        3 => Some(id(args)?),
        _ => return Err(args.wrong_subcommand_arity()),
    };
    Ok(Action::Operate(Task::Transfer(target)))
}

fn backup(args: &Args<'_>) -> Result<Action, Error> {
    if let Some(query) = history_query(args)? {
        return Ok(Action::Local(Local::History(Box::new(query))));
    }
    let has = |option: &[u8]| args.len() == 3 && args.bytes(2).eq_ignore_ascii_case(option);
    if has(b"POSITION") {
        return Ok(Action::Operate(Task::Rescue(Rescue::Position)));
    }
    if has(b"DONE") {
        return Ok(Action::Operate(Write::new(RecordBackup {}.into(), None).into()));
    }
    let kind = match has(b"STALE") {
        true => BackupKind::Stale,
        false => args.expect_len(2).map(|()| BackupKind::Current)?,
    };
    Ok(Action::View(Box::new(ViewRead::Backup(kind))))
}

fn history_query(args: &Args<'_>) -> Result<Option<HistoryQuery>, Error> {
    let invalid = |_| err("the offset and the length must be non-negative integers");
    Ok(match args.len() {
        3 if args.is(2, "DELETIONS") => Some(HistoryQuery::Deletions),
        4 if args.is(2, "FILES") => Some(HistoryQuery::Files(args.text(3))),
        6 if args.is(2, "READ") => Some(HistoryQuery::Read {
            name: args.text(3),
            offset: args.text(4).parse().map_err(invalid)?,
            length: args.text(5).parse().map_err(invalid)?,
        }),
        _ => None,
    })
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
    Action::Operate(Task::Change(change))
}

/// RAFT ADD id peer client [VOTER].
fn add(args: &Args<'_>) -> Result<Action, Error> {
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
