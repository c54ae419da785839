//! The commands that continue an incomplete recovery.

use std::collections::BTreeSet;

use super::Arguments;
use super::plan::Plan;
use crate::cmd::shell::shell_word;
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
            &format!("{} --merge", ids.join(" ")),
            arguments.from_db,
            arguments,
        );
        remedies.push(format!(
            "to add the deleted elements to the newer ones, run:\n  {command}"
        ));
    }
    let taken = plans
        .iter()
        .flat_map(|plan| plan.databases(None).chain(plan.occupied.iter().copied()));
    let taken: BTreeSet<_> = taken.collect();
    let mut spare = (1..).filter(|db| !taken.contains(db));
    for plan in plans {
        let left_out = [Fate::Unmergeable, Fate::Colliding].map(|fate| lost(plan, fate));
        for (from, into) in BTreeSet::from_iter(left_out.concat()).into_iter().zip(&mut spare) {
            let command = command(
                &format!("{} --into-db {into}", plan.choice.id()),
                Some(from),
                arguments,
            );
            remedies.push(format!(
                "to get what cannot be merged into an empty database, run:\n  {command}"
            ));
        }
    }
    if lacks_shard && arguments.names_last() {
        remedies.push("once the missing shard works, run this command again".into());
    }
    remedies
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
