//! `raftline export`: writes the keys of a running cluster as JSON Lines.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use indicatif::ProgressBar;

use super::jsonl;
use super::record::Record;
use super::scan::scan;
use super::server::Cluster;
use super::tally::{Tally, keys};
use crate::cmd::remote::request;
use crate::cmd::{Failure, NodeArguments, progress, tell, warn};

/// Arguments of `raftline export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The export has every key's type, value and expiry. Writes continue while it runs, so it is not a point-in-time copy;
`raftline backup` makes one. FILE is replaced only once the export is complete.

Examples:
  raftline export keys.jsonl
  raftline export --prefix config/ | raftline import --addr staging")]
pub(in crate::cmd) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// The file to write, or - for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Export only the keys that start with this text
    #[arg(long)]
    prefix: Option<OsString>,
}

pub(in crate::cmd) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut cluster = Cluster::connect(&arguments.nodes, "export")?;
    let (path, prefix) = (
        &arguments.file,
        arguments.prefix.as_deref().unwrap_or_default().as_bytes(),
    );
    let streamed = if path == Path::new("-") || path == Path::new("/dev/stdout") {
        export(&mut cluster, prefix, io::stdout().lock())
    } else if path.exists() && !path.is_file() {
        let stream = File::create(path).with_context(|| format!("cannot open {}", path.display()));
        stream.and_then(|stream| export(&mut cluster, prefix, stream))
    } else {
        let count = replace(path, |file| export(&mut cluster, prefix, file));
        let count = count.with_context(|| format!("cannot export to {}", path.display()))?;
        return tell(format_args!("{}: {}", path.display(), keys(count)));
    };
    match streamed {
        Err(error) if error.downcast_ref().map(io::Error::kind) != Some(io::ErrorKind::BrokenPipe) => {
            Err(Failure::Work(error.context("the export is incomplete")))
        }
        _ => Ok(()),
    }
}

/// Writes a private temporary file, and renames it once it is durable.
fn replace(path: &Path, write: impl FnOnce(File) -> Result<u64>) -> Result<u64> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    let result = write(file.try_clone()?).and_then(|count| {
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(path.parent().unwrap_or(&path))?.sync_all()?;
        Ok(count)
    });
    if result.is_err() {
        fs::remove_file(&temporary).ok();
    }
    result
}

/// Returns the number of keys.
fn export(cluster: &mut Cluster, prefix: &[u8], out: impl Write + IsTerminal) -> Result<u64> {
    cluster.call(&request!["READ", "quorum"])?;
    let leased = cluster.leased_keys().inspect_err(|error| {
        warn(format_args!(
            "cannot list leases, so their keys are exported as ordinary keys: {error:#}"
        ));
    });
    let leased = leased.unwrap_or_default();
    let counter = if out.is_terminal() {
        ProgressBar::hidden()
    } else {
        progress::key_counter("exporting")
    };
    let (mut out, mut tally) = (BufWriter::new(out), Tally::default());
    scan(cluster, prefix, &mut tally, &mut |mut record: Record| {
        record.leased = leased.contains(&record.key);
        counter.inc(u64::from(!record.more));
        Ok(record
            .into_chunks()
            .iter()
            .try_for_each(|chunk| jsonl::write(chunk, &mut out))?)
    })?;
    out.flush()?;
    let count = counter.position();
    counter.finish_and_clear();
    tally.report();
    Ok(count)
}
