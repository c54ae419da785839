//! SENTINEL and CLUSTER, with which Redis clients find the members and the leader.

use super::{Action, Args, CommandSpec, Page, ViewRead, err, spec, subcommand};
use crate::base::slot::SLOTS;
use crate::kv::Error;
use crate::kv::flag::*;

/// A SENTINEL subcommand that concerns one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceQuery {
    Address,
    Master,
    Replicas,
    Sentinels,
    Quorum,
}

/// A request for the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Discovery {
    Masters,
    /// With the name of the service.
    Service(ServiceQuery, String),
    Slots,
    Shards,
    Nodes,
    /// With the node name of the master.
    Replicas(String),
    Info,
    MyId,
    MyShardId,
    SentinelId,
}

impl Discovery {
    /// Whether it is a subcommand of SENTINEL, not of CLUSTER.
    pub(crate) fn is_sentinel(&self) -> bool {
        matches!(
            self,
            Discovery::Masters | Discovery::Service(..) | Discovery::SentinelId
        )
    }
}

pub(super) const SPECS: &[CommandSpec] = &[
    spec("SENTINEL", -2, ADMIN, &[])
        .syntax("GET-MASTER-ADDR-BY-NAME|MASTERS|MASTER|REPLICAS|SLAVES|SENTINELS|CKQUORUM|MYID|HELP")
        .summary("describes the members to Redis Sentinel clients")
        .subcommands(SENTINEL)
        .otherwise(|args| Err(unsupported(args))),
    spec("CLUSTER", -2, ADMIN, &[])
        .syntax("SLOTS|SHARDS|NODES|REPLICAS|SLAVES|INFO|MYID|MYSHARDID|KEYSLOT|COUNTKEYSINSLOT|GETKEYSINSLOT|HELP")
        .summary("describes the shards, their members and slots")
        .subcommands(CLUSTER)
        .otherwise(|args| Err(unsupported(args))),
];

const SENTINEL: &[CommandSpec] = &[
    subcommand("GET-MASTER-ADDR-BY-NAME", 3)
        .syntax("name")
        .summary("returns the leader's host and port; name is cluster.name")
        .parser(|args| service(args, ServiceQuery::Address)),
    subcommand("MASTERS", 2)
        .summary("returns a list that describes the leader")
        .parser(|_| discover(Discovery::Masters)),
    subcommand("MASTER", 3)
        .syntax("name")
        .summary("describes the leader")
        .parser(|args| service(args, ServiceQuery::Master)),
    subcommand("REPLICAS", 3)
        .syntax("name")
        .summary("describes all members except the leader")
        .parser(|args| service(args, ServiceQuery::Replicas)),
    subcommand("SLAVES", 3)
        .syntax("name")
        .summary("the same as REPLICAS")
        .parser(|args| service(args, ServiceQuery::Replicas)),
    subcommand("SENTINELS", 3)
        .syntax("name")
        .summary("describes all members except this node")
        .parser(|args| service(args, ServiceQuery::Sentinels)),
    subcommand("CKQUORUM", 3)
        .syntax("name")
        .summary("checks that this node hears from a majority of the voters")
        .parser(|args| service(args, ServiceQuery::Quorum)),
    subcommand("MYID", 2)
        .summary("returns this node's id as 40 hexadecimal digits")
        .parser(|_| discover(Discovery::SentinelId)),
    CommandSpec::HELP,
];

const CLUSTER: &[CommandSpec] = &[
    subcommand("SLOTS", 2)
        .summary("returns each slot range with its leader and the other running members")
        .parser(|_| discover(Discovery::Slots)),
    subcommand("SHARDS", 2)
        .summary("returns each shard with all its members")
        .parser(|_| discover(Discovery::Shards)),
    subcommand("NODES", 2)
        .summary("returns one line for each member")
        .parser(|_| discover(Discovery::Nodes)),
    subcommand("REPLICAS", 3)
        .syntax("id")
        .summary("returns the lines of all members except the given leader")
        .parser(|args| discover(Discovery::Replicas(args.shown(2)))),
    subcommand("SLAVES", 3)
        .syntax("id")
        .summary("the same as REPLICAS")
        .parser(|args| discover(Discovery::Replicas(args.shown(2)))),
    subcommand("INFO", 2)
        .summary("returns the cluster's state, which is ok while a leader is known")
        .parser(|_| discover(Discovery::Info)),
    subcommand("MYID", 2)
        .summary("returns this node's id as 40 hexadecimal digits")
        .parser(|_| discover(Discovery::MyId)),
    subcommand("MYSHARDID", 2)
        .summary("returns the id of this node's shard as 40 hexadecimal digits")
        .parser(|_| discover(Discovery::MyShardId)),
    CommandSpec::CLUSTER_KEYSLOT,
    spec("COUNTKEYSINSLOT", 3, READ, &[])
        .syntax("slot")
        .summary("returns the number of keys that this shard has in a hash slot")
        .parser(|args| in_slot(args, None, "Invalid slot")),
    spec("GETKEYSINSLOT", 4, READ, &[])
        .syntax("slot count")
        .summary("returns the first keys that this shard has in a hash slot")
        .parser(|args| {
            let invalid = "Invalid slot or number of keys";
            in_slot(args, Some(args.integer_in(3, 0.., invalid)?), invalid)
        }),
    CommandSpec::HELP,
];

fn service(args: &Args<'_>, query: ServiceQuery) -> Result<Action, Error> {
    discover(Discovery::Service(query, args.text(2)))
}

fn in_slot(args: &Args<'_>, listed: Option<u64>, invalid: &str) -> Result<Action, Error> {
    let slot = args.integer_in(2, ..u64::from(SLOTS), invalid)? as u16;
    Ok(Action::View(Box::new(ViewRead::Slot { slot, listed })))
}

fn discover(query: Discovery) -> Result<Action, Error> {
    Ok(Action::page(Page::Discovery(Box::new(query))))
}

fn unsupported(args: &Args<'_>) -> Error {
    match args.bytes(1).to_ascii_uppercase().as_slice() {
        b"FAILOVER" => err("use RAFT TRANSFER to change the leader; nothing was done"),
        b"MEET" | b"FORGET" | b"REPLICATE" | b"MONITOR" | b"REMOVE" => {
            err("use RAFT ADD and RAFT REMOVE to change the members; nothing was done")
        }
        _ => args.unknown_subcommand(),
    }
}
