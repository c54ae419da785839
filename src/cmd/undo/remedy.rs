//! The commands that continue an incomplete recovery.

use std::collections::BTreeSet;

use anyhow::{Error, anyhow};

use super::Arguments;
use super::ids::IdUse;
use super::plan::Plan;
use crate::cmd::shell::shell_word;
use crate::cmd::transfer::capacity::NoCapacity;
use crate::kv::Fate;

/// Each with its purpose. None if the recovery is complete.
pub(super) fn all(plans: &[Plan<'_>], arguments: &Arguments, lacks_shard: bool) -> Vec<String> {
    let lost = |plan: &Plan<'_>, fate| {
        plan.databases(Some(fate))
            .filter(|_| !arguments.overwrite)
            .collect::<Vec<_>>()
    };
    let mut remedies = Vec::new();
    let unmerged = plans
        .iter()
        .filter(|plan| !lost(plan, Fate::Mergeable).is_empty());
    let ids: Vec<_> = unmerged.map(|plan| plan.choice.id()).collect();
    if !arguments.merge && !ids.is_empty() {
        let command = command(
            &format!("{} --merge{}", ids.join(" "), id_option(plans)),
            arguments.from_db,
            arguments,
        );
        remedies.push(format!(
            "to add the deleted elements to the newer ones, run:\n  {command}"
        ));
    }
    if plans.iter().any(|plan| !lost(plan, Fate::Colliding).is_empty()) {
        remedies
            .push("if no counter has given the deleted IDs to new records, use --merge --ids kept".into());
    }
    let taken = plans
        .iter()
        .flat_map(|plan| plan.databases(None).chain(plan.occupied.iter().copied()));
    let taken: BTreeSet<_> = taken.collect();
    let mut spare = (1..).filter(|db| !taken.contains(db) && !plans.iter().any(|plan| plan.is_cache(*db)));
    for plan in plans {
        let left_out = [Fate::Unmergeable, Fate::Colliding].map(|fate| lost(plan, fate));
        for (from, into) in BTreeSet::from_iter(left_out.concat()).into_iter().zip(&mut spare) {
            let command = command(
                &format!("{} --into-db {into}", plan.choice.id()),
                Some(from),
                arguments,
            );
            let condition = match into < plan.database_count {
                true => String::new(),
                false => format!("add one with CONFIG SET databases {}, and ", into + 1),
            };
            remedies.push(format!(
                "to get what cannot be merged into an empty database, {condition}run:\n  {command}"
            ));
        }
    }
    if lacks_shard && arguments.names_last() {
        remedies.push("once the missing shard works, run this command again".into());
    }
    remedies
}

/// Repeats the user's answer.
fn id_option(plans: &[Plan<'_>]) -> &'static str {
    match plans.iter().find_map(|plan| plan.keys.ids.stated) {
        Some(IdUse::Kept) => " --ids kept",
        Some(IdUse::Reused) => " --ids reused",
        None => "",
    }
}

/// If the keys do not fit and some are cached values, adds the commands that restore the others.
pub(super) fn without_caches(error: Error, plans: &[Plan<'_>], arguments: &Arguments) -> Error {
    let sources = BTreeSet::from_iter(plans.iter().flat_map(|plan| plan.databases(None)));
    let (caches, others): (Vec<u32>, Vec<u32>) = sources
        .into_iter()
        .partition(|db| plans.iter().all(|plan| plan.is_cache(*db)));
    if !error.is::<NoCapacity>() || caches.is_empty() || others.is_empty() {
        return error;
    }
    let ids = Vec::from_iter(plans.iter().map(|plan| plan.choice.id())).join(" ");
    let start = match (arguments.overwrite, arguments.merge) {
        (true, _) => format!("{ids} --overwrite"),
        (_, true) => format!("{ids} --merge{}", id_option(plans)),
        _ => ids + id_option(plans),
    };
    let commands = Vec::from_iter(others.into_iter().map(|db| command(&start, Some(db), arguments)));
    anyhow!(
        "{error:#}\nto restore the databases that are not caches, run:\n  {}",
        commands.join("\n  ")
    )
}

/// The error for `last` if nobody reads the plan, which may be that of an earlier, intended deletion.
pub(super) fn for_unknown_last(plans: &[Plan<'_>]) -> String {
    let ids: Vec<_> = plans.iter().map(|plan| plan.choice.id()).collect();
    format!(
        "the latest deletion may be on the missing shard; if the plan is right, replace last with {}",
        ids.join(" ")
    )
}

/// Repeats the options that choose the cluster and the keys.
fn command(start: &str, from_db: Option<u32>, arguments: &Arguments) -> String {
    const REPEATED: [&str; 7] = [
        "--addr",
        "--user",
        "--ca",
        "--cert",
        "--key",
        "--prefix",
        "--leased-ttl",
    ];
    let (mut words, mut given) = (vec![format!("raftline undo {start}")], std::env::args_os());
    while let Some(word) = given.next() {
        let text = word.to_string_lossy();
        if REPEATED.contains(&text.split('=').next().unwrap_or_default()) {
            words.push(shell_word(&text));
            if !text.contains('=') {
                words.extend(given.next().map(|value| shell_word(value.display())));
            }
        }
    }
    words.extend(from_db.map(|db| format!("--from-db {db}")));
    words.extend(arguments.yes.then(|| "--yes".into()));
    words.join(" ")
}
