//! `raftline export`: writes the keys of a running cluster as JSON Lines.

use std::collections::HashSet;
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
use super::library::{self, and_libraries};
use super::record::Record;
use super::scan::scan;
use super::server::{Cluster, Server, Unavailable, databases_with_keys};
use super::tally::{Tally, keys};
use crate::cmd::remote::{Reply, request};
use crate::cmd::{DatabaseArgument, Failure, NodeArguments, progress, tell, warn};
use crate::kv::DATABASES_DEFAULT;

/// Arguments of `raftline export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The export has every key's database, type, value and expiry, and the function libraries. Writes continue while it
runs, so it is not a point-in-time copy; `raftline backup` makes one.
FILE is replaced only once the export is complete.

Examples:
  raftline export keys.jsonl
  raftline export --prefix config/ | raftline import --addr staging")]
#[command(mut_arg("db", |db| db.help("Export only this database [default: all that the user may use]")))]
pub(in crate::cmd) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// The file to write, or - for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Export only the keys that start with this text
    #[arg(long)]
    prefix: Option<OsString>,
}

pub(in crate::cmd) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut cluster = Cluster::connect(&arguments.nodes, "export")?;
    let path = &arguments.file;
    let streamed = if path == Path::new("-") || path == Path::new("/dev/stdout") {
        export(&mut cluster, arguments, io::stdout().lock())
    } else if path.exists() && !path.is_file() {
        let stream = File::create(path).with_context(|| format!("cannot open {}", path.display()));
        stream.and_then(|stream| export(&mut cluster, arguments, stream))
    } else {
        let summary = replace(path, |file| export(&mut cluster, arguments, file));
        let summary = summary.with_context(|| format!("cannot export to {}", path.display()))?;
        return tell(format_args!("{}: {summary}", path.display()));
    };
    match streamed {
        Err(error) if error.downcast_ref().map(io::Error::kind) != Some(io::ErrorKind::BrokenPipe) => {
            Err(Failure::Work(error.context("the export is incomplete")))
        }
        _ => Ok(()),
    }
}

/// Writes a private temporary file, and renames it once it is durable.
fn replace(path: &Path, write: impl FnOnce(File) -> Result<String>) -> Result<String> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    let result = write(file.try_clone()?).and_then(|summary| {
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(path.parent().unwrap_or(&path))?.sync_all()?;
        Ok(summary)
    });
    if result.is_err() {
        fs::remove_file(&temporary).ok();
    }
    result
}

/// Returns a summary of what it wrote.
fn export(cluster: &mut Cluster, arguments: &Arguments, out: impl Write + IsTerminal) -> Result<String> {
    let prefix = arguments.prefix.as_deref().unwrap_or_default().as_bytes();
    cluster.call(&request!["READ", "quorum"])?;
    let counter = if out.is_terminal() {
        ProgressBar::hidden()
    } else {
        progress::key_counter("exporting")
    };
    let (mut out, mut tally, mut lease_error) = (BufWriter::new(out), Tally::default(), None);
    for_each_database(cluster, arguments.database.db, &mut |cluster, database| {
        // Listing the leases takes a request for each.
        if cluster.read(request!["DBSIZE"])? == Reply::Integer(0) {
            return Ok(());
        }
        let leased = cluster.leased_keys().unwrap_or_else(|error| {
            lease_error = Some(error);
            HashSet::new()
        });
        scan(cluster, prefix, &mut tally, &mut |mut record: Record| {
            (record.database, record.leased) = (database, leased.contains(&record.key));
            counter.inc(u64::from(!record.more));
            Ok(record
                .into_chunks()
                .iter()
                .try_for_each(|chunk| jsonl::write(chunk, &mut out))?)
        })
    })?;
    let mut libraries = library::read_all(cluster)?;
    if !prefix.is_empty() || arguments.database.db.is_some() {
        for skipped in libraries.drain(..) {
            library::report_skipped(&skipped, "only an export without --prefix and --db has it");
        }
    }
    libraries
        .iter()
        .try_for_each(|library| jsonl::write_library(library, &mut out))?;
    out.flush()?;
    let count = counter.position();
    counter.finish_and_clear();
    if let Some(error) = lease_error {
        warn(format_args!(
            "cannot list leases, so their keys are exported as ordinary keys: {error:#}"
        ));
    }
    tally.report();
    Ok(keys(count) + &and_libraries(libraries.len()))
}

/// Selects and visits the database `only`, or else each one that the user may use.
fn for_each_database(
    cluster: &mut Cluster,
    only: Option<u32>,
    visit: &mut dyn FnMut(&mut Cluster, u32) -> Result<()>,
) -> Result<()> {
    if let Some(database) = only {
        cluster.select(database)?;
        return visit(cluster, database);
    }
    // Returns whether the database exists.
    let mut try_visit = |cluster: &mut Cluster, database: u32| match cluster.select(database) {
        Ok(()) => visit(cluster, database).map(|()| true),
        Err(error) => match error.downcast_ref() {
            Some(Unavailable::Denied(_)) => Ok(true),
            Some(Unavailable::Missing(_)) if database > 0 => Ok(false),
            _ => Err(error),
        },
    };
    let default = u32::from(DATABASES_DEFAULT);
    for database in 0..default {
        if !try_visit(cluster, database)? {
            return Ok(());
        }
    }
    // There can be thousands more. INFO shows one node's state, which the quorum reads above have brought up to date.
    let info = cluster.read(request!["INFO", "keyspace"])?.into_bytes();
    for database in databases_with_keys(&info.context("cannot list the databases")?) {
        if database >= default {
            try_visit(cluster, database)?;
        }
    }
    Ok(())
}
