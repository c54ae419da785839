//! `raftline backup`: writes the state of a running cluster to a file or to standard output.
//!
//! One node streams a point-in-time view of its state, and each chunk is written as it arrives. Neither side holds a
//! second copy in memory, and writes continue. With `--data-dir`, the state is rebuilt from a data directory instead.

mod shards;

use std::io::{self, IsTerminal, Stdout};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use indicatif::{HumanBytes, HumanCount};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::offline::load_state;
use super::remote::{Affinity, Download, Link, Request, request};
use super::retention::{Directory, NewBackup};
use super::rewind::{Until, state_until};
use super::{Failure, NodeArguments, progress, runtime, say, survivor, warn};
use crate::base::slot::SlotRange;
use crate::base::words::counted;
use crate::kv::{Import, Shard};
use crate::net::TlsClient;
use crate::raft::Index;
use crate::storage::{BackupStream, BackupWriter, DiskError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Exceeds the default time in which a node replies to a write.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `raftline backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The backup is a consistent, checksummed copy of all keys. It is written under a temporary name, and replaces FILE
only once it is complete and synced to disk. If FILE is -, it goes to standard output; check the exit code.

With shards, --dir gives each one a file, and the files have no common instant. If any slots get no backup, the exit
code is 1 and --keep deletes nothing. FILE can hold only one shard, which --slots must name.

With --stale, it needs no quorum. It holds the state after the whole log of the most up-to-date node in --addr, or of
the stopped node in --data-dir. Writes that reached only other nodes are missing.

With --data-dir and --until, it holds an earlier state instead, rebuilt from the history of a running or stopped
node. This needs no connection. If memory is short, it works in TMPDIR. STATUS shows how far back the history reaches.

Examples:
  raftline backup --addr 10.0.0.1,10.0.0.2 monday.raftline
  raftline backup - | gzip > monday.raftline.gz
  raftline backup --dir backups --keep 7
  raftline backup --slots 0-8191 first-shard.raftline
  raftline backup --stale --addr 10.0.0.3 rescued.raftline
  raftline backup --data-dir /var/lib/raftline --until 10m before.raftline
  raftline inspect monday.raftline
  raftline restore monday.raftline --data-dir /var/lib/raftline")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// The backup file to write, or - for standard output
    #[arg(required_unless_present = "dir", conflicts_with_all = ["dir", "keep", "all_shards"])]
    file: Option<PathBuf>,
    /// Write a file named after the current time, and a shard's slots, to this directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// After a successful backup, delete all but the newest N of this cluster or shard; one from before a loss is kept
    #[arg(long, value_name = "N", requires = "dir")]
    keep: Option<NonZeroUsize>,
    /// Back up only the shard with these slots
    #[arg(long, value_name = "FIRST-LAST", env = "RAFTLINE_BACKUP_SLOTS", value_parser = SlotRange::from_argument)]
    slots: Option<SlotRange>,
    /// The default with --dir; installed backup timers pass it
    #[arg(long, requires = "dir", conflicts_with = "slots", hide = true)]
    all_shards: bool,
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
    let (addresses, slots) = (&arguments.nodes.addr, arguments.slots);
    let Some(directory) = &arguments.dir else {
        let file = arguments.file.unwrap_or_default();
        if is_stdout(&file) && io::stdout().is_terminal() {
            let text = "a backup is binary, and standard output is a terminal; redirect it, and in a container turn \
                        the terminal off (docker compose exec -T, or kubectl exec without -t)";
            return Err(Failure::Usage(anyhow!(text)));
        }
        match arguments.data_dir {
            Some(data_dir) => back_up_directory(&data_dir, arguments.until, slots, &file)?,
            None if arguments.stale => back_up_survivor(&arguments.nodes, slots, &file)?,
            None => {
                _ = shards::back_up_one(
                    &Client::new(&arguments.nodes)?,
                    addresses,
                    slots,
                    Target::File(&file),
                )?
            }
        }
        if arguments.stale {
            warn(
                "before you restore this backup, make sure that the lost nodes cannot start: a majority of them \
                 would serve beside the new cluster, and grant the same locks",
            );
        }
        return Ok(());
    };
    let failed = |action| format!("cannot {action} {}", directory.display());
    let target = Directory::create(directory).with_context(|| failed("create"))?;
    let client = Client::new(&arguments.nodes)?;
    let written = match slots {
        None => shards::back_up_all(&client, addresses, &target)?,
        Some(_) => Vec::from_iter(shards::back_up_one(
            &client,
            addresses,
            slots,
            Target::Directory(&target),
        )?),
    };
    let keep = arguments.keep.map_or(usize::MAX, NonZeroUsize::get);
    Ok(target
        .prune(&written, keep)
        .with_context(|| failed("delete old backups in"))?)
}

fn back_up_survivor(nodes: &NodeArguments, slots: Option<SlotRange>, file: &Path) -> Result<(), Failure> {
    runtime()?.block_on(async {
        let download = survivor::download(nodes, "backup").await?;
        let saved = save(download, Target::File(file), Wanted::Named(slots)).await;
        saved.context("no backup was made")?;
        Ok(())
    })
}

/// Without `until`, writes the state after the last entry.
fn back_up_directory(
    data_dir: &Path,
    until: Option<Until>,
    slots: Option<SlotRange>,
    file: &Path,
) -> Result<(), Failure> {
    let spinner = progress::spinner("reading the data directory");
    let store = until.map_or_else(|| load_state(data_dir), |until| state_until(data_dir, until));
    let store = store.context("no backup was made")?;
    check_slots(store.shard(), slots).context("no backup was made")?;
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

pub(super) fn is_stdout(file: &Path) -> bool {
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

#[derive(Clone, Copy)]
enum Target<'a> {
    File(&'a Path),
    /// The file's name depends on the slots in the backup.
    Directory(&'a Directory),
}

/// What a node's state must hold. Only the state is certain about that: a node can lag, or be fenced at any moment.
#[derive(Clone, Copy)]
enum Wanted {
    /// The slots in `--slots`, or else all. The shard may be fenced.
    Named(Option<SlotRange>),
    Unsharded,
    Owner(SlotRange),
}

impl Wanted {
    fn check(self, found: Option<Shard>) -> anyhow::Result<()> {
        match self {
            Wanted::Named(slots) => check_slots(found, slots)?,
            Wanted::Unsharded => ensure!(found.is_none(), "it has just become a shard; try again"),
            Wanted::Owner(slots) => ensure!(
                found == Some(Shard::owning(slots)),
                "it no longer owns these slots"
            ),
        }
        Ok(())
    }
}

/// Fails unless a state has exactly the slots in `--slots`, or else all.
pub(super) fn check_slots(found: Option<Shard>, named: Option<SlotRange>) -> anyhow::Result<()> {
    let Shard { slots, is_fenced } = found.unwrap_or(Shard::owning(SlotRange::ALL));
    match named {
        Some(named) => ensure!(slots == named, "this node has slots {slots}, not {named}"),
        None => ensure!(
            slots == SlotRange::ALL,
            "this node has only a part of the keys; to copy only its shard, pass --slots {slots}"
        ),
    }
    if is_fenced {
        warn(format_args!(
            "this shard is fenced: the copy lacks all that other shards write to slots {slots}"
        ));
    }
    Ok(())
}

/// Connects to nodes with the user's credentials. A run has only one, because they may come from a pipe.
struct Client {
    runtime: Runtime,
    login: Option<Request>,
    tls: Option<TlsClient>,
}

impl Client {
    fn new(nodes: &NodeArguments) -> Result<Client, Failure> {
        let (login, tls) = nodes.credentials("backup")?;
        let runtime = runtime()?;
        Ok(Client { runtime, login, tls })
    }

    async fn connect(&self, address: &str, affinity: &Affinity) -> anyhow::Result<Link> {
        let mut link = Link::open(address, self.tls.as_ref(), self.login.as_ref(), CONNECT_TIMEOUT).await?;
        affinity.verify(&mut link, address, Download::TIMEOUT).await?;
        Ok(link)
    }

    /// Tells the cluster that a backup from the node `source` is complete. The file is good even if this fails.
    async fn record(&self, source: &String, addresses: &[String], affinity: &Affinity) {
        let others = addresses.iter().filter(|address| *address != source);
        let mut problems = Vec::new();
        for address in [source].into_iter().chain(others) {
            let recording = async {
                let mut link = self.connect(address, affinity).await?;
                let reply = link.call(&request!["RAFT", "BACKUP", "DONE"], None).await?;
                // Below feature level 9, a cluster records no backup, so it reports no old one either.
                if reply.code() != Some(b"ERR") {
                    reply.into_result()?;
                }
                anyhow::Ok(())
            };
            match timeout(RECORD_TIMEOUT, recording).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => problems.push(format!("{address}: {error:#}")),
                Err(_) => problems.push(format!("{address}: no reply within {RECORD_TIMEOUT:?}")),
            }
        }
        warn(format_args!(
            "the backup is complete, but raftline status may not show it: {}",
            problems.join("; ")
        ));
    }

    /// Saves the state of the first node that delivers it. Returns the backup, if it is in a directory.
    fn back_up(
        &self,
        addresses: &[String],
        affinity: &Affinity,
        target: Target<'_>,
        wanted: Wanted,
    ) -> anyhow::Result<Option<NewBackup>> {
        let mut problems = Vec::new();
        for address in addresses {
            let mut has_begun = false;
            let fetched = self.runtime.block_on(async {
                let waiting = progress::spinner("preparing the backup");
                let link = self.connect(address, affinity).await?;
                let mut download = Download::start(link, request!["RAFT", "BACKUP"]).await?;
                has_begun = true;
                drop(waiting);
                let shard = download.shard().await?;
                let saved = save(download, target, wanted).await?;
                // A fenced shard takes no write, and its backup lacks the current keys.
                if !shard.is_some_and(|shard| shard.is_fenced) {
                    self.record(address, addresses, affinity).await;
                }
                anyhow::Ok(saved)
            });
            match fetched {
                // Another node would not help with a disk error.
                Err(error) if !error.is::<DiskError>() => problems.push(format!("{address}: {error:#}")),
                result => return result,
            }
            // What went to standard output cannot be taken back.
            if has_begun && matches!(target, Target::File(file) if is_stdout(file)) {
                break;
            }
        }
        Err(anyhow!("{}", problems.join("\n")).context("no backup was made"))
    }
}

async fn save(
    mut download: Download,
    target: Target<'_>,
    wanted: Wanted,
) -> anyhow::Result<Option<NewBackup>> {
    let bar = progress::bar("backing up", download.chunks);
    let shard = download.shard().await?;
    wanted.check(shard)?;
    let (mut writer, file, backup) = match target {
        Target::File(file) => (Output::begin(file, download.applied)?, file.to_owned(), None),
        Target::Directory(directory) => {
            let (writer, backup) =
                directory.begin(shard.map(|shard| shard.slots), Index(download.applied))?;
            (Output::File(writer), backup.path().to_owned(), Some(backup))
        }
    };
    while let Some(chunk) = download.next_chunk().await? {
        writer.write_chunk(&chunk)?;
        bar.inc(1);
    }
    let size_bytes = writer.commit()?;
    drop(bar);
    report(&file, download.keys, download.applied, size_bytes);
    Ok(backup)
}
