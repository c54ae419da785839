//! `raftline undo`: lists the recent bulk deletions, and restores the keys of some.
//!
//! A node only sends parts of its `files`. The tool replays them up to the deletion, keeps the deleted keys in a
//! temporary file, and imports that: first as a dry run, and then with the user's consent.

mod choice;
mod files;
mod members;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;

use self::choice::{Choice, Id, Listing, choose};
use self::members::Members;
use super::rewind::within_memory;
use super::transfer::extract::Extract;
use super::transfer::tally::keys;
use super::{Failure, NodeArguments, positive_duration, progress, tell};
use crate::base::escape::excerpt;
use crate::kv::DbIndex;

const NOT_RESTORED: &str = "nothing was restored";
/// How many keys of a database the plan names, and how much of each.
const EXAMPLES_MAX: usize = 3;
const EXAMPLE_MAX_BYTES: usize = 60;

/// Arguments of `raftline undo`.
#[derive(Debug, Args)]
#[command(after_help = "\
A bulk deletion is FLUSHALL, FLUSHDB, DELPREFIX, or a DEL or UNLINK of 1,000 keys or more. Only the keys that it removed
come back. The command first shows them and asks, and it skips those that exist again. Clients can keep running, and an
interrupted undo can be run again.

The user must be allowed to run RAFT BACKUP and to write the keys. The earlier state is rebuilt on this machine, which
needs as much memory as a node; if memory is short, it works in TMPDIR.

Examples:
  raftline undo                          list the recent bulk deletions
  raftline undo 4711                     restore the keys of one
  raftline undo last --yes               of the latest, without asking; a flush includes every shard that ran it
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
    /// Replace keys that were written since, instead of skipping them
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

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let shards = Members::of_all_shards(&arguments.nodes)?;
    if arguments.ids.is_empty() {
        let (shards, is_complete) = (shards.as_slice(), arguments.all);
        return tell(Listing { shards, is_complete });
    }
    let mut chosen = choose(&shards, &arguments.ids).context(NOT_RESTORED)?;
    // Of a key that was deleted twice, the later value must win.
    if !arguments.overwrite {
        chosen.reverse();
    }
    let (extract, plan) =
        within_memory(NOT_RESTORED, || extract(&chosen, arguments)).context(NOT_RESTORED)?;
    drop(shards);
    tell(plan.join("\n"))?;
    let count = extract.import(&arguments.nodes, true)?;
    let manner = if arguments.overwrite {
        ", and overwrite newer values"
    } else {
        ""
    };
    tell(format_args!("would restore {}{manner}", keys(count)))?;
    if arguments.dry_run || count == 0 {
        return Ok(());
    }
    if !arguments.yes {
        confirm()?;
    }
    let count = extract.import(&arguments.nodes, false)?;
    tell(format_args!("restored {}", keys(count)))
}

/// Collects the deleted keys, and the lines that describe them. Memory holds one state at a time.
fn extract(chosen: &[Choice<'_>], arguments: &Arguments) -> Result<(Extract, Vec<String>)> {
    let _spinner = progress::spinner("reading the history");
    let mut extract = Extract::new(arguments.overwrite, arguments.leased_ttl)?;
    let prefix = arguments.prefix.as_deref().unwrap_or_default().as_encoded_bytes();
    let (mut plan, mut only_source) = (Vec::new(), None);
    for choice in chosen {
        let deleted = choice.members.deleted_at(choice.revision)?;
        let mut found = BTreeMap::<u32, (u64, Vec<String>)>::new();
        extract.add(&deleted.before(), &mut |db, key| {
            let db = u32::from(deleted.database_of(DbIndex::new(db)?, key)?.get());
            if !key.starts_with(prefix) || arguments.from_db.is_some_and(|only| only != db) {
                return None;
            }
            let (count, examples) = found.entry(db).or_default();
            *count += 1;
            if examples.len() < EXAMPLES_MAX {
                examples.push(format!("'{}'", excerpt(key, EXAMPLE_MAX_BYTES)));
            }
            Some(arguments.into_db.unwrap_or(db))
        })?;
        plan.push(choice.to_string());
        for (db, (count, examples)) in found {
            ensure!(
                arguments.into_db.is_none() || *only_source.get_or_insert(db) == db,
                "--into-db would mix the keys of several databases; choose one with --from-db"
            );
            let into = arguments.into_db.map(|db| format!(", for database {db}"));
            let rest = if count > examples.len() as u64 {
                ", …"
            } else {
                ""
            };
            let (count, into, examples) = (keys(count), into.unwrap_or_default(), examples.join(", "));
            plan.push(format!("  {count} of database {db}{into}: {examples}{rest}"));
        }
    }
    Ok((extract, plan))
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        let error = anyhow!("{NOT_RESTORED}: there is no terminal to ask on; pass --yes");
        return Err(Failure::Usage(error));
    }
    write!(io::stderr(), "Restore them? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(anyhow!(NOT_RESTORED).into()),
    }
}
