//! `raftline restore`: seeds a new cluster with the state of a backup.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use indicatif::HumanCount;

use super::offline::load_state;
use super::{Failure, backup_error, progress, tell};
use crate::base::words::counted;
use crate::kv::Store;
use crate::node::write_snapshot;
use crate::raft::Index;
use crate::storage::{seed, seed_header};

/// Arguments of `raftline restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
Creates the data directory for one node of a new cluster. Restore the same file on every node before starting any of
them, and use one release throughout. As for any new cluster, `cluster.members` defines the members.

Each restore creates a new cluster, which rejects the nodes of earlier restores. If clients have used a cluster restored
from this file before, pass `--generation 2` (then 3, and so on), so that they do not see the same revisions twice.

If a majority of the nodes is permanently lost, stop a surviving node and use its data directory instead of a backup.
Choose the node whose last entry has the highest term, then the highest index, as shown by `raftline inspect`.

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
    /// Numbers the clusters restored from this file; use the same value on every node
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    generation: u32,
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
    let store = store.for_new_cluster(arguments.generation);
    // The first leader generates the id, so that two restores of one backup are different clusters.
    let store = store.without_cluster_id();
    let header = seed_header(Index(store.applied()));
    spinner.set_message(format!("writing {} keys", HumanCount(store.len() as u64)));
    let written = write_snapshot(&seed(&arguments.data_dir)?, &header, &store.view(), || true);
    let _ = written.map_err(backup_error)?;
    Ok(store.len() as u64)
}

/// Reads a backup through a temporary file in the data directory, which may be a container's only writable place.
fn load_stdin(data_dir: &Path) -> anyhow::Result<Store> {
    ensure!(!io::stdin().is_terminal(), "it is a terminal");
    // Locks the directory, and fails if it holds a node's data.
    let _locked = seed(data_dir)?;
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
