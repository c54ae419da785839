//! `raftline restore`: seeds a new cluster with the state of a backup.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use indicatif::HumanCount;

use super::offline::load_state;
use super::{Failure, backup_error, progress, tell, warn};
use crate::base::slot::SlotRange;
use crate::base::words::counted;
use crate::kv::Store;
use crate::node::{has_skipped, seed_state, write_snapshot};
use crate::raft::Index;
use crate::storage::{lock_unused, seed, seed_header};

const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// Arguments of `raftline restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
Creates the data directory for one node of a new cluster. Restore the same file on every node before starting any of
them, and use one release throughout. As for any new cluster, `cluster.members` defines the members.

Each restore creates a new cluster, which rejects the nodes of earlier ones. Its revisions, fencing tokens and lease IDs
start at a number that follows the clock, above those of any earlier cluster.

First make sure that the old cluster's nodes cannot start: a majority of them would serve beside the new cluster. If a
majority is permanently lost, `raftline backup --stale` saves the state of a survivor.

Example, on each machine:
  raftline restore monday.raftline --data-dir /var/lib/raftline
  chown -R raftline: /var/lib/raftline
  systemctl start raftline")]
pub(super) struct Arguments {
    /// A backup file, - for standard input, or the data directory of a stopped node
    file: PathBuf,
    /// The new data directory; created if missing; must not contain a node's data
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Keeps this restore apart from others of the same file; if given, use the same value on every node
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    generation: u32,
    /// Makes the new cluster a shard with only these hash slots; required for the backup of a shard
    #[arg(long, value_name = "FIRST-LAST", value_parser = SlotRange::from_argument)]
    slots: Option<SlotRange>,
    /// Takes part of the slots although the backup precedes RAFT FENCE; only to replace a shard that is lost
    #[arg(long, requires = "slots")]
    unfenced: bool,
    /// Makes an unsharded cluster from a backup with all slots, as when a split is abandoned
    #[arg(long, conflicts_with = "slots")]
    unsharded: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let keys = restore(arguments)?;
    tell(format_args!(
        "{}: {}; start the node once every node of the new cluster has been restored",
        arguments.data_dir.display(),
        counted(HumanCount(keys), "key"),
    ))
}

/// Returns the number of keys restored.
fn restore(arguments: &Arguments) -> anyhow::Result<u64> {
    let spinner = progress::spinner("reading and verifying");
    let store = match arguments.file == Path::new("-") {
        true => load_stdin(&arguments.data_dir).context("cannot restore from standard input")?,
        false => load_state(&arguments.file)?,
    };
    if let Some(import) = store.import() {
        warn(import.backup_warning());
    }
    let saved_at = UNIX_EPOCH + Duration::from_millis(store.unix_ms(store.time_ms()));
    let lead = saved_at.duration_since(SystemTime::now()).unwrap_or_default();
    if lead > CLOCK_TOLERANCE {
        warn(format_args!(
            "the backup's last write is {} s ahead of this machine's clock; fencing tokens can repeat if the \
             nodes start before their clocks have passed the old cluster's",
            lead.as_secs()
        ));
    }
    let store = seed_state(select_slots(store, arguments)?, arguments.generation);
    let header = seed_header(Index(store.applied()));
    spinner.set_message(format!("writing {} keys", HumanCount(store.len() as u64)));
    let written = write_snapshot(&seed(&arguments.data_dir)?, &header, &store.view(), || true);
    let _ = written.map_err(backup_error)?;
    Ok(store.len() as u64)
}

fn select_slots(store: Store, arguments: &Arguments) -> anyhow::Result<Store> {
    let wanted = match (arguments.slots, store.shard()) {
        (Some(wanted), _) => wanted,
        (None, None) => return Ok(store),
        (None, Some(_)) if arguments.unsharded => SlotRange::ALL,
        (None, Some(shard)) if shard.slots == SlotRange::ALL => bail!(
            "this is a backup of a shard with slots {}: name with --slots those that no other shard has taken since, \
             or pass --unsharded if none has",
            shard.slots
        ),
        (None, Some(shard)) => bail!(
            "this is a backup of a shard with slots {}: name with --slots those that no other shard has taken since",
            shard.slots
        ),
    };
    let held = store.splittable_slots().map_err(|why| anyhow!(why))?;
    ensure!(
        held.contains(wanted.first) && held.contains(wanted.last),
        "the backup has only slots {held}"
    );
    ensure!(
        wanted == held || store.is_fenced() || arguments.unfenced,
        "the cluster of this backup may still serve slots {wanted}: run RAFT FENCE {held} on it, and take a new backup"
    );
    if store.shard().is_some_and(|shard| !shard.is_fenced) {
        warn(format_args!(
            "the backup's shard was not fenced: before you start this one, check that no other serves slots {wanted}"
        ));
    }
    if let Some(split) = store.own_split() {
        warn(format_args!(
            "raftline split has assigned the slots to {}: before you start this shard, make sure that no node of \
             those parts can serve slots {wanted}",
            split.describe()
        ));
    }
    if !arguments.unsharded {
        return Ok(store.into_shard(wanted));
    }
    let (applied, store) = (store.applied(), store.into_unsharded());
    // Its index would be decades ahead of the clock, which later restores rely on.
    ensure!(
        !has_skipped(store.applied() - applied),
        "this shard has issued lease IDs that are too high for an unsharded cluster: restore it with --slots, or load \
         the file with raftline import"
    );
    Ok(store)
}

/// Reads a backup through a temporary file in the data directory, which may be a container's only writable place.
fn load_stdin(data_dir: &Path) -> anyhow::Result<Store> {
    ensure!(!io::stdin().is_terminal(), "it is a terminal");
    let _locked = lock_unused(data_dir)?;
    let path = data_dir.join("standard-input.tmp");
    let copied = File::create(&path).and_then(|mut file| io::copy(&mut io::stdin().lock(), &mut file));
    let store = copied
        .with_context(|| path.display().to_string())
        .and_then(|size_bytes| {
            ensure!(size_bytes > 0, "it is empty");
            load_state(&path)
        });
    fs::remove_file(&path).ok();
    store
}
