//! What a split does to the applications of the old shard.
//!
//! The pooled connections of a Cluster client look like those of a plain client. A client therefore counts as broken
//! only if one of these holds:
//!
//! - The last command of one of its connections was `SENTINEL`.
//! - It names its library, and no member has served the slots. That also hits a Cluster client that loaded them only
//!   before a restart, but a needless stop costs a `--yes`, and the fence is final. The tools may have no name.
//! - The members have served `SENTINEL`, and none has served the slots. Some libraries close that connection.
//! - All members have `redis.mode = "standalone"`, with which no Cluster client can start.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures::future::join_all;

use super::nodes::Node;
use super::plan::Plan;
use crate::base::address::split_address;
use crate::base::slot::SlotRange;
use crate::base::words::{counted, printable};
use crate::cmd::remote::{Reply, request};
use crate::cmd::{say, warn};

const LISTED_MAX: usize = 20;

/// The connections from one host with the same library and user.
#[derive(Default)]
struct Program {
    /// Both addresses of each. With `redis.mode = "standalone"`, every member lists it.
    connections: BTreeSet<String>,
    uses_sentinel: bool,
    names_library: bool,
}

#[derive(Default)]
struct Usage {
    clients: String,
    /// The reply to `RAFT SPLIT CLIENTS`, which 0.1.4 lacks.
    kinds: Option<Kinds>,
}

#[derive(Clone, Copy)]
struct Kinds {
    has_asked_sentinel: bool,
    has_loaded_slots: bool,
    hides_slots: bool,
}

/// Prints what will stop working. Returns whether that is known to include a connected client.
pub(super) async fn report(plan: &mut Plan<'_>) -> bool {
    let usages = join_all(plan.old.iter_mut().map(async |node| {
        let failed = |error: &anyhow::Error| warn(format_args!("cannot list the clients of {error:#}"));
        usage(node).await.inspect_err(failed).unwrap_or_default()
    }))
    .await;
    let members: Option<Vec<Kinds>> = usages.iter().map(|usage| usage.kinds).collect();
    // The clients of a deployment can load the slots from another shard.
    let members = members.as_deref().filter(|_| plan.slots == SlotRange::ALL);
    let is_broken =
        |program: &Program| program.uses_sentinel || members.is_some_and(|all| lacks_slots(program, all));
    let mut programs = Vec::from_iter(programs(&usages));
    programs.sort_by_key(|(_, program)| !is_broken(program));
    say("after the split, only Redis Cluster clients work; plain and Sentinel clients get MOVED");
    for (name, program) in programs.iter().take(LISTED_MAX) {
        let verdict = match is_broken(program) {
            true => "WILL STOP WORKING",
            false => "check that it is a Cluster client",
        };
        let count = counted(program.connections.len(), "connection");
        say(format_args!("  {name}, {count}: {verdict}"));
    }
    if programs.len() > LISTED_MAX {
        say(format_args!(
            "  and {} more; see CLIENT LIST",
            programs.len() - LISTED_MAX
        ));
    }
    if plan.info.slots.is_none() {
        say(
            "a command, transaction or script with keys of several slots gets CROSSSLOT; SWAPDB and SORT patterns fail",
        );
        let used = join_all(plan.old.iter_mut().map(commands)).await;
        let used = BTreeSet::from_iter(used.into_iter().flat_map(Result::unwrap_or_default));
        if !used.is_empty() {
            say(format_args!(
                "  check the keys of: {}",
                Vec::from_iter(used).join(", ")
            ));
        }
    }
    say("raftline undo cannot restore what was deleted before the split");
    programs.iter().any(|(_, program)| is_broken(program))
}

fn lacks_slots(program: &Program, members: &[Kinds]) -> bool {
    let is_application = program.names_library || members.iter().any(|node| node.has_asked_sentinel);
    members.iter().all(|node| node.hides_slots)
        || is_application && !members.iter().any(|node| node.has_loaded_slots)
}

/// Groups the lines of `CLIENT LIST`, without those of tools and health checks.
fn programs(usages: &[Usage]) -> BTreeMap<String, Program> {
    let mut programs = BTreeMap::<_, Program>::new();
    for line in usages.iter().flat_map(|usage| usage.clients.lines()) {
        let fields = BTreeMap::from_iter(line.split(' ').filter_map(|field| field.split_once('=')));
        let field = |name: &str| fields.get(name).copied().unwrap_or_default();
        let command = field("cmd").split('|').next().unwrap_or_default();
        let library = match (field("lib-name"), command) {
            ("raftline", _) | ("", "NULL" | "raft" | "client" | "info" | "command") => continue,
            ("", _) => "a client",
            (name, _) => name,
        };
        let name = format!(
            "{library} on {} as {}",
            split_address(field("addr")).0,
            field("user")
        );
        let program = programs.entry(printable(&name)).or_default();
        program
            .connections
            .insert([field("addr"), field("laddr")].join(" "));
        program.uses_sentinel |= command == "sentinel";
        program.names_library = !field("lib-name").is_empty();
    }
    programs
}

async fn usage(node: &mut Node<'_>) -> Result<Usage> {
    let clients = node.call(&request!["CLIENT", "LIST"]).await?.into_bytes()?;
    Ok(Usage {
        clients: String::from_utf8_lossy(&clients).into(),
        kinds: kinds(node).await.ok(),
    })
}

async fn kinds(node: &mut Node<'_>) -> Result<Kinds> {
    let flags = node
        .call(&request!["RAFT", "SPLIT", "CLIENTS"])
        .await?
        .into_array()?;
    let [has_asked_sentinel, has_loaded_slots, hides_slots] =
        flags.map(|flag| matches!(flag, Reply::Integer(1)));
    Ok(Kinds {
        has_asked_sentinel,
        has_loaded_slots,
        hides_slots,
    })
}

/// The commands in use that can name several keys.
async fn commands(node: &mut Node<'_>) -> Result<Vec<String>> {
    let stats = node.call(&request!["INFO", "commandstats"]).await?.into_bytes()?;
    let (stats, mut used) = (String::from_utf8_lossy(&stats), Vec::new());
    for row in node.call(&request!["COMMAND"]).await?.into_list()? {
        if let [
            Reply::Value(name),
            _,
            flags,
            Reply::Integer(first),
            Reply::Integer(last),
            ..,
        ] = &row.into_list()?[..]
        {
            let name = String::from_utf8_lossy(name);
            let is_movable = flags
                .clone()
                .into_strings()?
                .iter()
                .any(|flag| flag == "movablekeys");
            if (first != last || is_movable || name == "multi") && stats.contains(&format!("cmdstat_{name}:"))
            {
                used.push(printable(&name.to_uppercase()));
            }
        }
    }
    Ok(used)
}
