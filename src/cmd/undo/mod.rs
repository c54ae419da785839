//! `raftline undo`: lists the recent bulk deletions, and restores the keys of some.
//!
//! A node only sends parts of its `files`. The tool replays them up to the present, and makes a `plan` from the deleted
//! keys and from what later requests did to them. It checks the plan in a dry run, and then writes with the user's
//! consent. Its own writes are in the history too, so a repeated undo writes nothing twice.

mod bullmq;
mod choice;
mod files;
mod ids;
mod members;
mod merge;
#[cfg(test)]
mod model;
mod plan;
mod remedy;
mod triage;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;

use self::choice::{Id, LISTED_MAX, Listing, Table, candidates, choose};
use self::ids::{Doubts, IdUse};
use self::members::Members;
use self::plan::Plan;
use super::rewind::within_memory;
use super::shell::ask;
use super::transfer::extract::Destination;
use super::transfer::tally::keys;
use super::{Failure, NodeArguments, positive_duration, tell};
use crate::kv::DbIndex;

const NOT_RESTORED: &str = "nothing was restored";
const STOPPED: &str = "the undo stopped; run it again";
/// How often a deletion is planned and written, if clients create its keys between the two.
const ATTEMPTS_MAX: u32 = 5;
/// How many earlier deletions of a shard are replayed to show that `last` cannot mean them.
const RIVALS_MAX: usize = 8;
const RIGHTS: &str =
    "~* &* +raft|backup +@write +@transaction +@connection +exists +info +session +seq +cluster";

/// Arguments of `raftline undo`.
#[derive(Debug, Args)]
#[command(after_help = "\
Stop the writers first. The list has FLUSHALL, FLUSHDB, DELPREFIX, and each DEL or UNLINK of 1,000 keys or more; any
other revision that deleted keys is an ID too. The command shows its plan and asks. It holds back the keys that clients
have written or removed since, and an interrupted undo can be run again.

The ID last is the latest deletion outside the cache databases. It fails if an earlier one has keys to restore too.

Run it as an administrator. The earlier state is rebuilt on this machine, which needs as much memory as a node; if
memory is short, it works in TMPDIR.

Exit codes: 0 complete; 1 failed, or incomplete, with the command that continues; 2 invalid arguments.

Examples:
  raftline undo                          list the recent bulk deletions
  raftline undo 4711                     restore the keys of one
  raftline undo last --yes               of the latest, on every shard that ran it, without asking
  raftline undo last --merge             also into the queues and counters that are in use again
  raftline undo last --merge --ids kept  also into the records that clients have updated since
  raftline undo last --into-db 9         into a spare database, beside the current keys")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// The deletions to undo: IDs from the list, or last [default: print the list]
    #[arg(value_name = "ID", value_parser = Id::parse)]
    ids: Vec<Id>,
    /// List all deletions instead of the latest 20
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    /// Restore the keys without asking
    #[arg(long, requires = "ids")]
    yes: bool,
    /// Show what would be restored, and write nothing
    #[arg(long, requires = "ids", conflicts_with = "yes")]
    dry_run: bool,
    /// Add the deleted content to the collections and counters that are in use again
    #[arg(long, requires = "ids", conflicts_with_all = ["overwrite", "into_db"])]
    merge: bool,
    /// Whether records of the same name are one (kept), or a counter has given deleted IDs to new records (reused)
    /// [default: in case of doubt, ask or write nothing]
    #[arg(
        long = "ids",
        value_name = "FACT",
        requires = "ids",
        conflicts_with = "overwrite"
    )]
    id_use: Option<IdUse>,
    /// Restore every key as it was, even if clients have written or removed it since
    #[arg(long, requires = "ids")]
    overwrite: bool,
    /// Restore only the keys that start with this text
    #[arg(long, requires = "ids")]
    prefix: Option<OsString>,
    /// Restore only the keys that were deleted from this database
    #[arg(long, value_name = "N", requires = "ids")]
    from_db: Option<u32>,
    /// Write the keys to this database instead of their own
    #[arg(long, value_name = "N", requires = "ids")]
    into_db: Option<u32>,
    /// Restore keys that were attached to a lease with this TTL instead of skipping them
    #[arg(long, value_name = "TIME", requires = "ids", value_parser = positive_duration)]
    leased_ttl: Option<Duration>,
}

impl Arguments {
    /// Whether `--prefix` and `--from-db` include this key.
    fn selects(&self, db: DbIndex, key: &[u8]) -> bool {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        key.starts_with(prefix.as_encoded_bytes())
            && self.from_db.is_none_or(|only| only == u32::from(db.get()))
    }

    fn names_last(&self) -> bool {
        self.ids.iter().any(|id| matches!(id, Id::Last))
    }

    fn destination<'a>(&self, members: &'a Members) -> Destination<'a> {
        Destination {
            caller: &members.caller,
            slots: members.slots,
            overwrite: self.overwrite,
            leased_ttl: self.leased_ttl,
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    undo(arguments).map_err(|failure| match failure {
        Failure::Work(error) if format!("{error:#}").contains("NOPERM") => {
            anyhow!("{error:#}\nan undo needs these rights: {RIGHTS}").into()
        }
        failure => failure,
    })
}

fn undo(arguments: &Arguments) -> Result<(), Failure> {
    let (shards, lacks_shard) = Members::of_shards(&arguments.nodes, &arguments.ids)?;
    if arguments.ids.is_empty() {
        let (shards, is_complete) = (shards.as_slice(), arguments.all);
        tell(Listing { shards, is_complete })?;
        return if lacks_shard {
            Err(anyhow!("this list lacks a shard").into())
        } else {
            Ok(())
        };
    }
    let mut plans = propose(&shards, arguments)?;
    let explain = |error| remedy::without_caches(error, &plans, arguments);
    let count = check(&plans, arguments).map_err(explain).context(NOT_RESTORED)?;
    let manner = if arguments.overwrite {
        ", and overwrite newer values"
    } else {
        ""
    };
    tell(format_args!("would restore {}{manner}", keys(count)))?;
    if !arguments.dry_run && count > 0 {
        if !arguments.yes {
            confirm()?;
        } else if lacks_shard && arguments.names_last() {
            return Err(anyhow!("{NOT_RESTORED}: {}", remedy::for_unknown_last(&plans)).into());
        }
        let count = write(&mut plans, arguments).context(STOPPED)?;
        tell(format_args!("restored {}", keys(count)))?;
        if arguments.merge {
            tell("check any merged counter or list: what the application had rebuilt is now in it twice")?;
        }
        if plans.iter().any(|plan| plan.cause_of_unseen_removals().is_some()) {
            tell("check the restored keys: one that a client had tried to remove may have returned")?;
        }
    }
    let remedies = remedy::all(&plans, arguments, lacks_shard).join("\n");
    match (remedies.is_empty(), arguments.dry_run) {
        (true, _) => Ok(()),
        (false, true) => tell(format_args!("the recovery would be incomplete\n{remedies}")),
        (false, false) => Err(anyhow!("the recovery is incomplete\n{remedies}").into()),
    }
}

/// Makes the plans and shows them. If they depend on `--ids` and the user has not passed it, this asks or fails.
fn propose<'a>(shards: &'a [Members], arguments: &'a Arguments) -> Result<Vec<Plan<'a>>, Failure> {
    let mut plans = within_memory(NOT_RESTORED, || plan(shards, arguments)).context(NOT_RESTORED)?;
    let doubts = doubts(&plans, arguments);
    let Some(open) = doubts.as_ref().filter(|doubts| !doubts.is_answered) else {
        plans.iter().try_for_each(tell)?;
        doubts.map_or(Ok(()), tell)?;
        return Ok(plans);
    };
    plans.iter().try_for_each(|plan| tell(plan.choice))?;
    tell(open)?;
    if arguments.yes || arguments.dry_run || !io::stdin().is_terminal() {
        return Err(anyhow!("{NOT_RESTORED}: pass --ids kept or --ids reused").into());
    }
    let id_use = IdUse::ask()?
        .context("answer kept or reused")
        .context(NOT_RESTORED)?;
    for plan in &mut plans {
        let answered = || Plan::new(plan.choice, arguments, Some(id_use));
        *plan = within_memory(NOT_RESTORED, answered).context(NOT_RESTORED)?;
        tell(plan)?;
    }
    Ok(plans)
}

fn doubts<'a>(plans: &'a [Plan<'_>], arguments: &Arguments) -> Option<Doubts<'a>> {
    Doubts::of(plans.iter().map(|plan| &plan.keys.ids), arguments.dry_run)
}

/// Fails if a deletion that is not among the plans has keys to restore too, so that `last` could mean that one.
fn check_last(shards: &[Members], plans: &[Plan<'_>], arguments: &Arguments) -> Result<()> {
    let mut all = candidates(shards);
    let rivals = all
        .iter()
        .filter(|choice| plans.iter().all(|plan| plan.choice.id() != choice.id()));
    let rivals = Vec::from_iter(rivals.copied());
    let is_settled =
        |choice| Plan::new(choice, arguments, arguments.id_use).is_ok_and(|plan| !plan.keys.has_losses());
    if rivals.len() <= RIVALS_MAX * shards.len() && rivals.into_iter().all(is_settled) {
        return Ok(());
    }
    all.truncate(LISTED_MAX);
    all.reverse();
    let table = Table(&all).to_string();
    bail!(
        "last could mean several deletions; replace it with an ID:\n{}",
        table.trim_end()
    )
}

/// The plans of a shard are adjacent. Memory holds the states of one deletion at a time.
fn plan<'a>(shards: &'a [Members], arguments: &'a Arguments) -> Result<Vec<Plan<'a>>> {
    let mut chosen = choose(shards, &arguments.ids)?;
    // Of a key that was deleted twice, the later value must win.
    if !arguments.overwrite {
        chosen.reverse();
    }
    let plans = chosen
        .into_iter()
        .map(|choice| Plan::new(choice, arguments, arguments.id_use));
    let mut plans = plans.collect::<Result<Vec<_>>>()?;
    let named = plans.iter().filter(|plan| !plan.choice.is_inferred);
    let prefixes: Vec<_> = named.map(|plan| plan.prefixes.clone()).collect();
    plans.retain(|plan| prefixes.contains(&plan.prefixes));
    if arguments.names_last() {
        check_last(shards, &plans, arguments)?;
    }
    let sources: BTreeSet<_> = plans.iter().flat_map(|plan| plan.databases(None)).collect();
    ensure!(
        arguments.into_db.is_none() || sources.len() <= 1,
        "--into-db would mix the keys of several databases; choose one with --from-db"
    );
    Ok(plans)
}

/// Returns the number of keys that [`write`] would restore.
fn check(plans: &[Plan<'_>], arguments: &Arguments) -> Result<u64> {
    let mut count = 0;
    for of_shard in plans.chunk_by(|a, b| a.choice.members.slots == b.choice.members.slots) {
        if let [first, ..] = of_shard {
            let extracts = of_shard.iter().map(|plan| &plan.keys.extract);
            let evictable_bytes = of_shard.iter().map(Plan::evictable_bytes).min().unwrap_or(0);
            count += arguments
                .destination(first.choice.members)
                .check(extracts, evictable_bytes)?;
        }
    }
    Ok(count)
}

/// Returns the number of restored keys. Replaces each plan that has become outdated.
fn write<'a>(plans: &mut [Plan<'a>], arguments: &'a Arguments) -> Result<u64> {
    let holds_back = !arguments.overwrite && arguments.into_db.is_none();
    let (mut total, mut written_shards) = (0, BTreeSet::new());
    for at in 0..plans.len() {
        let (earlier, rest) = plans.split_at_mut(at);
        let Some((plan, later)) = rest.split_first_mut() else {
            break;
        };
        let (choice, destination) = (plan.choice, arguments.destination(plan.choice.members));
        let id_use = plan.keys.ids.stated;
        let plan_again = || {
            let plan = within_memory(STOPPED, || Plan::new(choice, arguments, id_use))?;
            let all = earlier.iter().chain(&*later).chain([&plan]);
            ensure!(
                Doubts::of(all.map(|plan| &plan.keys.ids), false).is_none_or(|doubts| doubts.is_answered),
                "a counter may have given a deleted ID to a new record meanwhile; pass --ids"
            );
            Ok(plan)
        };
        let follows_merge = arguments.merge && !written_shards.insert(destination.slots);
        // Clients may have written while the user read the plan.
        if holds_back && (!arguments.yes || follows_merge) {
            *plan = plan_again()?;
            destination.check([&plan.keys.extract].into_iter(), plan.evictable_bytes())?;
        }
        for attempt in 1.. {
            let (count, has_conflicts) = destination.write(&plan.keys.extract)?;
            total += count;
            if !(holds_back && has_conflicts) && plan.keys.extract.id_counters.is_empty() {
                break;
            }
            ensure!(
                attempt < ATTEMPTS_MAX,
                "clients keep creating the deleted keys; stop them"
            );
            *plan = plan_again()?;
        }
    }
    Ok(total)
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let error = anyhow!("{NOT_RESTORED}: there is no terminal to ask on; pass --yes");
        return Err(Failure::Usage(error));
    }
    match ask("Restore them?")? {
        true => Ok(()),
        false => Err(anyhow!(NOT_RESTORED).into()),
    }
}
