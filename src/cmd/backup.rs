//! `raftline backup`: writes the state of a running cluster to a file.
//!
//! One node streams a point-in-time view of its state, and each chunk is written as it arrives. Neither side holds a
//! second copy in memory, and writes continue.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use indicatif::{HumanBytes, HumanCount};

use super::remote::{Affinity, Head, Link, Reply, Request, request};
use super::{Failure, NodeArguments, progress, retention, runtime, say};
use crate::net::TlsClient;
use crate::raft::Index;
use crate::storage::{BackupWriter, DiskError};

/// How long a node may be silent. It scans the whole state before it sends the first chunk.
const TIMEOUT: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const NO_STATE: &str =
    "unexpected reply to RAFT BACKUP; check that this is a raftline node of a compatible version";

/// Arguments of `raftline backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The backup is a consistent, checksummed copy of all keys. It is written under a temporary name, and replaces FILE
only once it is complete and synced to disk.

Examples:
  raftline backup --addr 10.0.0.1,10.0.0.2 monday.raftline
  raftline backup --dir backups --keep 7
  raftline inspect monday.raftline
  raftline restore monday.raftline --data-dir /var/lib/raftline")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// The backup file to write
    #[arg(required_unless_present = "dir", conflicts_with_all = ["dir", "keep"])]
    file: Option<PathBuf>,
    /// Write a file named after the current time to this directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// After a successful backup, delete all but the newest N that --dir has written
    #[arg(long, value_name = "N", requires = "dir")]
    keep: Option<NonZeroUsize>,
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    let Some(directory) = &arguments.dir else {
        return back_up(&arguments.nodes, &arguments.file.unwrap_or_default());
    };
    let failed =
        |action| move |error| Failure::Work(anyhow!("cannot {action} {}: {error}", directory.display()));
    std::fs::create_dir_all(directory).map_err(failed("create"))?;
    let file = retention::next_file(directory);
    back_up(&arguments.nodes, &file)?;
    let keep = arguments.keep.map_or(usize::MAX, NonZeroUsize::get);
    retention::prune(directory, &file, keep).map_err(failed("delete old backups in"))
}

fn back_up(nodes: &NodeArguments, file: &Path) -> Result<(), Failure> {
    if file == Path::new("-") || file == Path::new("/dev/stdout") {
        let text =
            "backup cannot write to standard output, because it syncs and renames its file; give a file name";
        return Err(Failure::Usage(anyhow!(text)));
    }
    let (login, tls) = nodes.credentials("backup")?;
    let runtime = runtime()?;
    let (affinity, mut problems) = (Affinity::default(), Vec::new());
    for address in &nodes.addr {
        match runtime.block_on(fetch(address, tls.as_ref(), login.as_ref(), &affinity, file)) {
            Ok(summary) => {
                say(summary);
                return Ok(());
            }
            // Another node would not help.
            Err(error) if error.is::<DiskError>() => return Err(Failure::Work(error)),
            Err(error) => problems.push(format!("{address}: {error:#}")),
        }
    }
    let error = anyhow!("{}", problems.join("\n")).context("no backup was made");
    Err(Failure::Work(error))
}

/// Writes this node's state to the file, and returns a summary line.
async fn fetch(
    address: &str,
    tls: Option<&TlsClient>,
    login: Option<&Request>,
    affinity: &Affinity,
    file: &Path,
) -> anyhow::Result<String> {
    let waiting = progress::spinner("preparing the backup");
    let mut link = Link::open(address, tls, login, CONNECT_TIMEOUT).await?;
    affinity.verify(&mut link, address, TIMEOUT).await?;
    link.send(&[request!["RAFT", "BACKUP"]]).await?;
    let chunks = match link.receive_head(Some(TIMEOUT)).await? {
        Head::List(len) if len > 2 => len - 2,
        Head::Reply(Reply::Error(text)) => bail!("{}", String::from_utf8_lossy(&text)),
        _ => bail!(NO_STATE),
    };
    let (applied, keys) = (number(&mut link).await?, number(&mut link).await?);
    let mut writer = BackupWriter::begin(file.into(), Index(applied))?;
    drop(waiting);
    let bar = progress::bar("backing up", chunks as u64);
    for _ in bar.wrap_iter(0..chunks) {
        let reply = link.receive(Some(TIMEOUT)).await;
        match reply.context("the transfer was interrupted")? {
            Reply::Value(chunk) => writer.write_chunk(&chunk)?,
            _ => bail!("the node sent an invalid backup chunk"),
        }
    }
    let committed = writer.commit()?;
    Ok(format!(
        "{}: {} keys as of entry {applied}, {}",
        file.display(),
        HumanCount(keys),
        HumanBytes(committed.size_bytes)
    ))
}

async fn number(link: &mut Link) -> anyhow::Result<u64> {
    match link.receive(Some(TIMEOUT)).await? {
        Reply::Integer(number) => Ok(number.unsigned_abs()),
        _ => bail!(NO_STATE),
    }
}
