//! `raftline backup`: writes the state of a running cluster to a file or to standard output.
//!
//! One node streams a point-in-time view of its state, and each chunk is written as it arrives. Neither side holds a
//! second copy in memory, and writes continue. With `--data-dir`, the state is rebuilt from a data directory instead.

use std::io::{self, IsTerminal, Stdout};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use indicatif::{HumanBytes, HumanCount};

use super::offline::load_state;
use super::remote::{Affinity, Download, Link, Request, request};
use super::rewind::{Until, state_until};
use super::{Failure, NodeArguments, progress, retention, runtime, say, survivor, warn};
use crate::base::words::counted;
use crate::kv::Import;
use crate::net::TlsClient;
use crate::raft::Index;
use crate::storage::{BackupStream, BackupWriter, DiskError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `raftline backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The backup is a consistent, checksummed copy of all keys. It is written under a temporary name, and replaces FILE
only once it is complete and synced to disk. If FILE is -, it goes to standard output; check the exit code.

With --stale, it needs no quorum. It holds the state after the whole log of the most up-to-date node in --addr, or of
the stopped node in --data-dir. Writes that reached only other nodes are missing.

With --data-dir and --until, it holds an earlier state instead, rebuilt from the history of a running or stopped
node. This needs no connection. If memory is short, it works in TMPDIR. STATUS shows how far back the history reaches.

Examples:
  raftline backup --addr 10.0.0.1,10.0.0.2 monday.raftline
  raftline backup - | gzip > monday.raftline.gz
  raftline backup --dir backups --keep 7
  raftline backup --stale --addr 10.0.0.3 rescued.raftline
  raftline backup --data-dir /var/lib/raftline --until 10m before.raftline
  raftline inspect monday.raftline
  raftline restore monday.raftline --data-dir /var/lib/raftline")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// The backup file to write, or - for standard output
    #[arg(required_unless_present = "dir", conflicts_with_all = ["dir", "keep"])]
    file: Option<PathBuf>,
    /// Write a file named after the current time to this directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// After a successful backup, delete all but the newest N that --dir has written; one from before a loss is kept
    #[arg(long, value_name = "N", requires = "dir")]
    keep: Option<NonZeroUsize>,
    /// Save a node's own state, without a quorum
    #[arg(long, group = "point", conflicts_with = "dir")]
    stale: bool,
    /// For --until or --stale, read this data directory without connecting to the cluster
    #[arg(long, value_name = "DIR", requires = "point", conflicts_with = "dir")]
    data_dir: Option<PathBuf>,
    /// Write the state as of a revision, a time (RFC 3339) or an age such as 10m
    #[arg(long, value_name = "WHEN", requires = "data_dir", conflicts_with = "dir", value_parser = Until::parse)]
    #[arg(group = "point")]
    until: Option<Until>,
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    let Some(directory) = &arguments.dir else {
        let file = arguments.file.unwrap_or_default();
        if is_stdout(&file) && io::stdout().is_terminal() {
            let text = "a backup is binary, and standard output is a terminal; redirect it, and in a container turn \
                        the terminal off (docker compose exec -T, or kubectl exec without -t)";
            return Err(Failure::Usage(anyhow!(text)));
        }
        match arguments.data_dir {
            Some(data_dir) => back_up_directory(&data_dir, arguments.until, &file)?,
            None if arguments.stale => back_up_survivor(&arguments.nodes, &file)?,
            None => back_up(&arguments.nodes, &file)?,
        }
        if arguments.stale {
            warn(
                "before you restore this backup, make sure that the lost nodes cannot start: a majority of them \
                 would serve beside the new cluster, and grant the same locks",
            );
        }
        return Ok(());
    };
    let failed =
        |action| move |error| Failure::Work(anyhow!("cannot {action} {}: {error}", directory.display()));
    std::fs::create_dir_all(directory).map_err(failed("create"))?;
    let file = retention::next_file(directory);
    back_up(&arguments.nodes, &file)?;
    let keep = arguments.keep.map_or(usize::MAX, NonZeroUsize::get);
    retention::prune(directory, &file, keep).map_err(failed("delete old backups in"))
}

fn back_up_survivor(nodes: &NodeArguments, file: &Path) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let download = survivor::download(nodes, "backup").await?;
        Ok(save(download, file).await.context("no backup was made")?)
    })
}

/// Without `until`, writes the state after the last entry.
fn back_up_directory(data_dir: &Path, until: Option<Until>, file: &Path) -> Result<(), Failure> {
    let spinner = progress::spinner("reading the data directory");
    let store = until.map_or_else(|| load_state(data_dir), |until| state_until(data_dir, until));
    let store = store.context("no backup was made")?;
    let mut writer = Output::begin(file, store.applied())?;
    for chunk in store.view().chunks() {
        writer.write_chunk(&chunk)?;
    }
    let size_bytes = writer.commit()?;
    drop(spinner);
    report(file, store.len() as u64, store.applied(), size_bytes);
    // Freeing a state that is on disk would read and write all of it.
    std::mem::forget(store);
    Ok(())
}

fn is_stdout(file: &Path) -> bool {
    file == Path::new("-") || file == Path::new("/dev/stdout")
}

/// The destination of a backup.
enum Output {
    File(BackupWriter),
    Stdout(BackupStream<Stdout>),
}

impl Output {
    const FAILED: &str = "cannot write to standard output";

    fn begin(file: &Path, applied: u64) -> Result<Output, DiskError> {
        match is_stdout(file) {
            true => Ok(Output::Stdout(BackupStream::new(io::stdout(), Index(applied)))),
            false => BackupWriter::begin(file.into(), Index(applied)).map(Output::File),
        }
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        if let Some(import) = Import::in_chunk(chunk) {
            warn(import.backup_warning());
        }
        match self {
            Output::File(writer) => Ok(writer.write_chunk(chunk)?),
            Output::Stdout(stream) => stream.write_chunk(chunk).context(Output::FAILED),
        }
    }

    /// Completes the backup, and returns its size.
    fn commit(self) -> anyhow::Result<u64> {
        match self {
            Output::File(writer) => Ok(writer.commit()?.size_bytes),
            Output::Stdout(stream) => stream.finish().context(Output::FAILED),
        }
    }
}

fn report(file: &Path, keys: u64, applied: u64, size_bytes: u64) {
    let (keys, size) = (counted(HumanCount(keys), "key"), HumanBytes(size_bytes));
    let summary = format!("{keys} as of entry {applied}, {size}");
    match is_stdout(file) {
        true => warn(summary),
        false => say(format_args!("{}: {summary}", file.display())),
    }
}

fn back_up(nodes: &NodeArguments, file: &Path) -> Result<(), Failure> {
    let (login, tls) = nodes.credentials("backup")?;
    let runtime = runtime()?;
    let (affinity, mut problems) = (Affinity::anchored(&nodes.addr), Vec::new());
    for address in &nodes.addr {
        let mut has_begun = false;
        let fetched = fetch(
            address,
            tls.as_ref(),
            login.as_ref(),
            &affinity,
            file,
            &mut has_begun,
        );
        match runtime.block_on(fetched) {
            Ok(()) => return Ok(()),
            // Another node would not help.
            Err(error) if error.is::<DiskError>() => return Err(Failure::Work(error)),
            Err(error) => problems.push(format!("{address}: {error:#}")),
        }
        // What went to standard output cannot be taken back.
        if has_begun && is_stdout(file) {
            break;
        }
    }
    let error = anyhow!("{}", problems.join("\n")).context("no backup was made");
    Err(Failure::Work(error))
}

/// Writes this node's state to the file. Sets `has_begun` before the first chunk.
async fn fetch(
    address: &str,
    tls: Option<&TlsClient>,
    login: Option<&Request>,
    affinity: &Affinity,
    file: &Path,
    has_begun: &mut bool,
) -> anyhow::Result<()> {
    let waiting = progress::spinner("preparing the backup");
    let mut link = Link::open(address, tls, login, CONNECT_TIMEOUT).await?;
    affinity.verify(&mut link, address, Download::TIMEOUT).await?;
    let download = Download::start(link, request!["RAFT", "BACKUP"]).await?;
    *has_begun = true;
    drop(waiting);
    if let Some(slots) = affinity.slots() {
        warn(format_args!(
            "this backup holds only slots {slots}; back up each shard separately"
        ));
    }
    save(download, file).await
}

async fn save(mut download: Download, file: &Path) -> anyhow::Result<()> {
    let mut writer = Output::begin(file, download.applied)?;
    let bar = progress::bar("backing up", download.chunks);
    while let Some(chunk) = download.next_chunk().await? {
        writer.write_chunk(&chunk)?;
        bar.inc(1);
    }
    let size_bytes = writer.commit()?;
    drop(bar);
    report(file, download.keys, download.applied, size_bytes);
    Ok(())
}
