//! `raftline import`: copies keys from a file or a Redis server into a running cluster.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::Args;

use super::file::{self, Format};
use super::loader::{Loader, Policy};
use super::record::Record;
use super::redis::{Redis, Url};
use super::scan::scan;
use super::server::Cluster;
use super::tally::{Tally, keys};
use crate::cmd::{Failure, NodeArguments, positive_duration, progress, runtime, tell};
use crate::kv::SizeLimits;

/// Arguments of `raftline import`.
#[derive(Debug, Args)]
#[command(after_help = "\
A file is validated completely before anything is written. Each key is written atomically, so an interrupted import
can be run again. Skipped keys are reported on standard error.

Examples:
  raftline import keys.jsonl
  raftline import redis://10.0.0.9:6379/0                the password is read from REDISCLI_AUTH
  etcdctl get '' --prefix -w json | raftline import
  consul kv export | raftline import --overwrite")]
pub(in crate::cmd) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// A file, - for standard input, or a URL such as redis://USER@HOST:PORT/DB [default: standard input]
    source: Option<PathBuf>,
    /// The file's format [default: detected from its content]
    #[arg(long)]
    format: Option<Format>,
    /// Replace existing keys instead of skipping them
    #[arg(long)]
    overwrite: bool,
    /// Report what would be imported, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Import keys that were attached to a lease with this TTL instead of skipping them
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    leased_ttl: Option<Duration>,
    /// CA certificates for a rediss:// source (PEM) [default: the system's]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
}

enum Source {
    File {
        file: File,
        records: u64,
        /// The size and key of the largest request.
        largest: (usize, Bytes),
    },
    Redis(Box<Redis>),
}

impl Source {
    fn check_fits(&self, cluster: &Cluster) -> anyhow::Result<()> {
        match self {
            Source::File {
                largest: (bytes, key),
                ..
            } => cluster.check_request_size(key, *bytes),
            Source::Redis(_) => Ok(()),
        }
    }
}

pub(in crate::cmd) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let source = open(arguments)?;
    // A command that fails at the start of a pipeline leaves the same input as an empty export.
    let note = match source {
        Source::File { records: 0, .. } => "; the input has none",
        _ => "",
    };
    let policy = Policy {
        overwrite: arguments.overwrite,
        dry_run: arguments.dry_run,
        leased_ttl: arguments.leased_ttl,
    };
    let cluster = Cluster::connect(&arguments.nodes, "import")?;
    let mut loader = source
        .check_fits(&cluster)
        .and_then(|()| Loader::new(cluster, policy))
        .context("nothing was imported")?;
    let mut tally = Tally::default();
    let result = copy(source, arguments.format, &mut loader, &mut tally);
    tally.report();
    let imported = keys(loader.close());
    result.with_context(|| format!("the import stopped after {imported}"))?;
    let verb = if arguments.dry_run {
        "would import"
    } else {
        "imported"
    };
    tell(format_args!("{verb} {imported}{note}"))
}

fn open(arguments: &Arguments) -> Result<Source, Failure> {
    if arguments.source.is_none() && io::stdin().is_terminal() {
        return Err(Failure::Usage(anyhow!(
            "import: give a file or a redis:// URL, or pipe in the data"
        )));
    }
    let path = arguments.source.as_deref().unwrap_or(Path::new("-"));
    let source = if let Some(url) = path.to_str().filter(|text| text.contains("://")) {
        let url = Url::parse(url).map_err(Failure::Usage)?;
        let redis = Redis::connect(&url, arguments.source_ca.as_deref(), runtime()?);
        redis
            .map(|redis| Source::Redis(redis.into()))
            .with_context(|| format!("Redis at {}", url.address()))
    } else {
        let name = if path == Path::new("-") {
            Path::new("standard input")
        } else {
            path
        };
        validate(path, arguments.format).with_context(|| name.display().to_string())
    };
    source.context("nothing was imported").map_err(Failure::Work)
}

fn validate(path: &Path, format: Option<Format>) -> anyhow::Result<Source> {
    let file = file::open(path)?;
    let bar = progress::bar("validating", file.metadata()?.len());
    let (mut records, mut largest) = (0, (0, Bytes::new()));
    file::read(bar.wrap_read(&file), format, &mut Tally::default(), |record| {
        records += 1;
        for chunk in record.into_requests(0, SizeLimits::LATEST) {
            if chunk.request_bytes() > largest.0 {
                largest = (chunk.request_bytes(), chunk.key);
            }
        }
        Ok(())
    })?;
    Ok(Source::File {
        file,
        records,
        largest,
    })
}

fn copy(
    source: Source,
    format: Option<Format>,
    loader: &mut Loader,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    match source {
        Source::File { file, records, .. } => {
            let bar = progress::bar("importing", records);
            file::read(file, format, tally, |record| {
                bar.inc(1);
                loader.load(record)
            })?;
        }
        Source::Redis(mut redis) => {
            let counter = progress::key_counter("importing");
            scan(redis.as_mut(), b"", tally, &mut |record: Record| {
                counter.inc(u64::from(!record.more));
                loader.load(record)
            })?;
        }
    }
    loader.flush()
}
