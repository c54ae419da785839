//! `raftline restore`: a new cluster begins with the state of a backup.

use std::path::PathBuf;

use clap::Args;
use indicatif::HumanCount;

use super::folder::state_of;
use super::{Failure, of_backup, tell};
use crate::node::write_snapshot;
use crate::raft::Index;
use crate::storage::{seed, seed_header};

/// Arguments of `raftline restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
It makes the data folder of one node of a new cluster. Do the same with the same file for each of its nodes, before the
first one is started. Who the members are says `cluster.members` in the configuration, as for every new cluster.

Each restore creates a new cluster, which rejects the nodes of earlier restores. If clients have used a cluster restored
from this file before, pass `--generation 2` (then 3, and so on), so that they do not see the same revisions twice.

Where a majority of the nodes is lost for good, take the data folder of one that is left, stopped, in the place of a
backup: the one that ends, as `raftline inspect` shows it, with the greatest term, and of several the greatest entry.

Example, on each machine:
  raftline restore monday.raftline --data-dir /var/lib/raftline
  chown -R raftline: /var/lib/raftline
  systemctl start raftline")]
pub(super) struct Arguments {
    /// A backup, or the data folder of a stopped node
    file: PathBuf,
    /// The new data folder; made where it is missing; no node may have its state there
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Which cluster this is of those that begin with this file; the same for each of its nodes
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    generation: u32,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let keys = restore(arguments).map_err(Failure::Work)?;
    tell(format_args!(
        "{}: {} keys; start the node when all nodes of the new cluster have this state",
        arguments.data_dir.display(),
        HumanCount(keys),
    ))
}

/// How many keys there are.
fn restore(arguments: &Arguments) -> anyhow::Result<u64> {
    let store = state_of(&arguments.file)?.for_new_cluster(arguments.generation);
    // The first leader generates the id, so that two restores of one backup are different clusters.
    let store = store.without_cluster_id();
    let header = seed_header(Index(store.applied()));
    let written = write_snapshot(&seed(&arguments.data_dir)?, &header, &store.view(), || true);
    let _ = written.map_err(of_backup)?;
    Ok(store.len() as u64)
}
