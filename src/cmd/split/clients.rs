//! What a split does to the applications of the old shard.
//!
//! A cluster that has all slots serves any client. Its split therefore needs consent, unless the members have recorded
//! that each connected [program](program_id) has loaded the slots. Connections without a library name count as one
//! program for each host and user, but only while the one that loaded the slots is open, because it may have been a
//! single command from `redis-cli`. That also stops a Cluster client that loaded them only before a restart, but a
//! needless stop costs a `--yes`, and the fence is final.
//!
//! The clients of a deployment can load the slots from another shard. There, only a request to Sentinel counts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures::future::join_all;

use super::nodes::Node;
use super::plan::Plan;
use crate::base::address::split_address;
use crate::base::slot::SlotRange;
use crate::base::words::{counted, printable};
use crate::client::{client_field, program_id};
use crate::cmd::remote::{Reply, request};
use crate::cmd::{say, warn};

const LISTED_MAX: usize = 20;

/// The connections from one host with the same library and user.
#[derive(Default)]
struct Program {
    /// Both addresses of each. Every member lists it.
    connections: BTreeSet<String>,
    /// Whether any of them is not known to belong to a Cluster client.
    needs_consent: bool,
}

struct Usage {
    clients: String,
    /// The programs that have loaded the slots.
    loaders: Vec<u64>,
}

/// Prints what will stop working. Returns whether that may include a connected client.
pub(super) async fn report(plan: &mut Plan<'_>) -> bool {
    let usages = join_all(plan.old.iter_mut().map(async |node| {
        let failed = |error: &anyhow::Error| warn(format_args!("cannot list the clients of {error:#}"));
        usage(node).await.inspect_err(failed).ok()
    }))
    .await;
    let serves_any_client = plan.slots == SlotRange::ALL;
    let has_unlisted = serves_any_client && usages.iter().any(Option::is_none);
    let usages = Vec::from_iter(usages.into_iter().flatten());
    let mut programs = Vec::from_iter(programs(&usages, serves_any_client));
    programs.sort_by_key(|(_, program)| !program.needs_consent);
    say("after the split, only Redis Cluster clients work; plain and Sentinel clients get MOVED");
    for (name, program) in programs.iter().take(LISTED_MAX) {
        let verdict = match program.needs_consent {
            true => "WILL STOP WORKING, unless it is a Cluster client",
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
        say("Cluster clients can connect before the split if all nodes have redis.mode = \"cluster\"");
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
    has_unlisted || programs.iter().any(|(_, program)| program.needs_consent)
}

/// Groups the lines of `CLIENT LIST`, without those of tools and health checks.
fn programs(usages: &[Usage], serves_any_client: bool) -> BTreeMap<String, Program> {
    let loaders = BTreeSet::from_iter(usages.iter().flat_map(|usage| &usage.loaders));
    let lines = || usages.iter().flat_map(|usage| usage.clients.lines());
    let is_loader = |line: &str| loaders.contains(&program_id(line));
    let pools = BTreeSet::from_iter(lines().filter(|line| is_loader(line)).filter_map(unnamed_pool));
    let mut programs = BTreeMap::<_, Program>::new();
    for line in lines() {
        let field = |name| client_field(line, name);
        let command = field("cmd").split('|').next().unwrap_or_default();
        let library = match (field("lib-name"), command) {
            ("", "NULL" | "raft" | "client" | "info" | "command") => continue,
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
        let has_slots = match unnamed_pool(line) {
            Some(pool) => pools.contains(&pool),
            None => is_loader(line),
        };
        program.needs_consent |= command == "sentinel" || serves_any_client && !has_slots;
    }
    programs
}

/// The host and the user of a connection that names no library.
fn unnamed_pool(line: &str) -> Option<(&str, &str)> {
    let field = |name| client_field(line, name);
    (field("lib-name").is_empty()).then(|| (split_address(field("addr")).0, field("user")))
}

async fn usage(node: &mut Node<'_>) -> Result<Usage> {
    let clients = node.call(&request!["CLIENT", "LIST"]).await?.into_bytes()?;
    Ok(Usage {
        clients: String::from_utf8_lossy(&clients).into(),
        loaders: loaders(node).await?,
    })
}

async fn loaders(node: &mut Node<'_>) -> Result<Vec<u64>> {
    let programs = node
        .call(&request!["RAFT", "SPLIT", "PROGRAMS"])
        .await?
        .into_list()?;
    let id = |reply| match reply {
        Reply::Integer(id) => Some(id.cast_unsigned()),
        _ => None,
    };
    Ok(programs.into_iter().filter_map(id).collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn line(id: u16, host: &str, library: &str) -> String {
        format!("id={id} addr={host}:{id} laddr=node:1 cmd=get user=app lib-name={library}")
    }

    fn stopping(usage: Usage) -> Vec<String> {
        let programs = programs(&[usage], true).into_iter();
        Vec::from_iter(programs.filter_map(|(name, program)| program.needs_consent.then_some(name)))
    }

    #[test]
    fn an_open_connection_that_loaded_the_slots_stands_for_its_unnamed_pool() {
        let [open, closed] = [line(1, "a", ""), line(2, "b", "")];
        let loaders = vec![program_id(&open), program_id(&closed)];
        let clients = [open, line(3, "a", ""), line(4, "b", ""), line(5, "a", "redis-py")].join("\n");
        let usage = Usage { clients, loaders };
        assert_eq!(stopping(usage), ["a client on b as app", "redis-py on a as app"]);
    }
}
