//! `raftline export`: copies the keys of a running cluster to a file or a Redis server.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use tokio::runtime::Runtime;

use super::library::{self, Library, and_libraries};
use super::rdb_writer::FileWriter;
use super::record::{Record, unix_ms};
use super::redis::{Redis, Url};
use super::redis_writer::RedisWriter;
use super::scan::scan;
use super::server::{Cluster, Server, Unavailable, databases_with_keys, significant_skew_ms};
use super::tally::{Tally, keys};
use super::{backup, held, jsonl};
use crate::base::slot::SlotRange;
use crate::cmd::backup::{check_slots, is_stdout};
use crate::cmd::remote::{BackupDenied, Download, Reply, request};
use crate::cmd::{
    DatabaseArgument, Failure, NodeArguments, positive_duration, progress, runtime, survivor, tell, warn,
};
use crate::kv::rdb::Stamp;
use crate::kv::{DATABASES_DEFAULT, DATABASES_MAX};
use crate::storage::fs::{Fs, RealFs};

/// The number of databases that Redis has by default.
const REDIS_DATABASES: u32 = 16;

type Sink<'a> = &'a mut dyn FnMut(Record) -> Result<()>;

/// Arguments of `raftline export`.
#[derive(Debug, Args)]
#[command(after_help = "\
The export has every key's database, type, value and expiry, and the function libraries. Writes continue while it
runs, and it holds one revision. The user needs +raft|backup, or else --scan. A file is replaced only once the export
has ended. Shards are read one after the other, each at its own revision.

Skipped keys are reported on standard error. The exit code is then 1, unless they have expired or Redis has them with
the same value.

With --stale, the export needs no quorum. It reads the same state as `raftline backup --stale`.

Examples:
  raftline export keys.jsonl
  raftline export --prefix config/ | raftline import --addr staging
  raftline export --format rdb dump.rdb
  raftline export redis://10.0.0.9:6379                  all databases; the password is read from REDISCLI_AUTH
  raftline export --db 1 redis://10.0.0.9:6379/2         from database 1 to database 2")]
#[command(mut_arg("db", |db| db.help("Export only this database [default: all]")))]
pub(in crate::cmd) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// A file, - for standard output, or a URL such as redis://USER@HOST:PORT/DB
    #[arg(default_value = "-")]
    target: PathBuf,
    /// The file's format [default: jsonl]
    #[arg(long)]
    format: Option<Format>,
    /// Export only the keys that start with this text
    #[arg(long)]
    prefix: Option<OsString>,
    /// Export the state of the most up-to-date node in --addr, without a quorum
    #[arg(long)]
    stale: bool,
    /// With --stale, confirm that the export holds only the shard with these slots
    #[arg(long, value_name = "FIRST-LAST", requires = "stale", value_parser = SlotRange::from_argument)]
    slots: Option<SlotRange>,
    /// Read the keys that the user may access, each at another time; writes meanwhile can make the copy inconsistent
    #[arg(long, conflicts_with = "stale")]
    scan: bool,
    /// Replace existing keys in Redis instead of skipping them
    #[arg(long)]
    overwrite: bool,
    /// For Redis or an RDB file, give keys that are attached to a lease this TTL instead of skipping them
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    leased_ttl: Option<Duration>,
    /// CA certificates for a rediss:// target (PEM) [default: the system's]
    #[arg(long, value_name = "FILE")]
    target_ca: Option<PathBuf>,
    /// Time limit for each request to the cluster, including retries
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = positive_duration)]
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Jsonl,
    Rdb,
}

impl Arguments {
    /// Checks that the flags fit the target, and returns that if it is a server.
    fn url(&self) -> Result<Option<Url>> {
        let text = self.target.to_str().filter(|text| text.contains("://"));
        let url = text.map(Url::parse).transpose()?;
        let (is_server, is_rdb) = (url.is_some(), self.format == Some(Format::Rdb));
        ensure!(
            !is_server || self.format.is_none(),
            "--format applies only to a file"
        );
        ensure!(
            is_server || !self.overwrite,
            "--overwrite requires a redis:// URL"
        );
        ensure!(
            is_server || is_rdb || self.leased_ttl.is_none(),
            "--leased-ttl requires --format rdb or a redis:// URL"
        );
        ensure!(
            url.as_ref().is_some_and(Url::is_tls) || self.target_ca.is_none(),
            "--target-ca requires a rediss:// URL"
        );
        ensure!(
            !(is_rdb && is_stdout(&self.target) && io::stdout().is_terminal()),
            "an RDB file is binary; name a file, or redirect the output"
        );
        Ok(url)
    }
}

/// Where the keys come from.
enum Origin {
    /// An unsharded cluster, or one shard.
    Cluster(Box<Cluster>),
    /// One node's state, for `--stale`.
    Survivor(Box<Download>, Runtime),
}

impl Origin {
    fn open(arguments: &Arguments) -> Result<Vec<Origin>, Failure> {
        if arguments.stale {
            let runtime = runtime()?;
            let mut download = runtime.block_on(survivor::download(&arguments.nodes, "export"))?;
            check_slots(runtime.block_on(download.shard())?, arguments.slots)?;
            return Ok(vec![Origin::Survivor(Box::new(download), runtime)]);
        }
        let mut origins = Vec::new();
        for mut cluster in Cluster::connect_within(&arguments.nodes, "export", arguments.timeout)? {
            // A backup always needs a quorum. A user who lacks this command reads linearizably by default.
            let mode = cluster.try_call(&request!["READ", "quorum"])?;
            if arguments.scan && mode.code() != Some(b"NOPERM") {
                mode.into_result()?;
            }
            is_empty(&mut cluster)?;
            origins.push(Origin::Cluster(Box::new(cluster)));
        }
        Ok(origins)
    }

    /// Without a quorum there is no cluster time, so this machine's clock applies.
    fn clock_offset_ms(&mut self) -> Result<Option<i64>> {
        match self {
            Origin::Cluster(cluster) => cluster.clock_offset_ms(),
            Origin::Survivor(..) => Ok(Some(0)),
        }
    }
}

/// The keys to export.
struct Source<'a> {
    origins: Vec<Origin>,
    prefix: &'a [u8],
    /// `None` for all.
    database: Option<u32>,
    leased_ttl: Option<Duration>,
    scans: bool,
    /// Whether to name what the cluster has besides keys, for a user who moves to Redis.
    is_for_redis: bool,
    tally: Tally,
    /// The revision of the last origin that was read from a backup.
    stamp: Option<Stamp>,
}

pub(in crate::cmd) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let url = arguments.url().context("export").map_err(Failure::Usage)?;
    let mut source = Source {
        origins: Origin::open(arguments).map_err(|failure| failure.context("nothing was exported"))?,
        prefix: arguments.prefix.as_deref().unwrap_or_default().as_bytes(),
        database: arguments.database.db,
        leased_ttl: arguments.leased_ttl,
        scans: arguments.scan,
        is_for_redis: url.is_some() || arguments.format == Some(Format::Rdb),
        tally: Tally::default(),
        stamp: None,
    };
    match url {
        Some(url) => to_server(&mut source, &url, arguments)?,
        None => to_path(&mut source, arguments.format, &arguments.target)?,
    }
    match source.tally.is_complete() {
        true => Ok(()),
        false => Err(anyhow!("the export is incomplete; see the report above").into()),
    }
}

fn to_path(source: &mut Source<'_>, format: Option<Format>, path: &Path) -> Result<(), Failure> {
    if format.is_none() && path.extension().is_some_and(|extension| extension == "rdb") {
        warn("this file gets JSON Lines; for a file that Redis loads, pass --format rdb");
    }
    let streamed = if is_stdout(path) {
        to_file(source, format, io::stdout().lock())
    } else if path.exists() && !path.is_file() {
        let stream = File::create(path).with_context(|| format!("cannot open {}", path.display()));
        stream.and_then(|stream| to_file(source, format, stream))
    } else {
        let summary = replace(path, |file| to_file(source, format, file));
        let summary = summary.with_context(|| format!("cannot export to {}", path.display()))?;
        return tell(format_args!("{}: {summary}", path.display()));
    };
    match streamed.context("the export is incomplete") {
        // A reader such as `head` needs no message.
        Err(error) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::BrokenPipe) => {
            Err(Failure::Exit(1))
        }
        result => Ok(result.map(drop)?),
    }
}

/// Writes a private temporary file, and renames it once it is durable.
pub(in crate::cmd) fn replace<T>(path: &Path, write: impl FnOnce(File) -> Result<T>) -> Result<T> {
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
        RealFs.sync_dir(path.parent().unwrap_or(&path))?;
        Ok(summary)
    });
    if result.is_err() {
        fs::remove_file(&temporary).ok();
    }
    result
}

/// Returns a summary of what it wrote.
fn to_file(source: &mut Source<'_>, format: Option<Format>, out: impl Write + IsTerminal) -> Result<String> {
    let counter = if out.is_terminal() {
        ProgressBar::hidden()
    } else {
        progress::key_counter("exporting")
    };
    let out = BufWriter::with_capacity(64 << 10, out);
    let libraries = match format {
        Some(Format::Rdb) => write_rdb(source, out, &counter)?,
        Some(Format::Jsonl) | None => write_lines(source, out, &counter)?,
    };
    let count = counter.position();
    counter.finish_and_clear();
    source.tally.report();
    Ok(keys(count) + &and_libraries(libraries))
}

/// Returns the number of libraries.
fn write_lines(source: &mut Source<'_>, mut out: impl Write, counter: &ProgressBar) -> Result<usize> {
    let libraries = source.read_each(Source::read, &mut |record| {
        counter.inc(u64::from(!record.more));
        let mut chunks = record.into_chunks();
        Ok(chunks.try_for_each(|chunk| jsonl::write(&chunk, &mut out))?)
    })?;
    libraries
        .iter()
        .try_for_each(|library| jsonl::write_library(library, &mut out))?;
    out.flush()?;
    Ok(libraries.len())
}

/// Returns the number of libraries.
fn write_rdb(source: &mut Source<'_>, out: impl Write, counter: &ProgressBar) -> Result<usize> {
    let (mut writer, mut last_database, mut has_field_ttls) = (FileWriter::new(out)?, 0, false);
    let has_one_origin = source.origins.len() == 1;
    let libraries = source.read_each(Source::read_for_redis, &mut |record| {
        counter.inc(u64::from(!record.more));
        last_database = record.database.max(last_database);
        has_field_ttls |= !record.field_expiries.is_empty();
        writer.write(&record)
    })?;
    writer.finish(&libraries, source.stamp.filter(|_| has_one_origin))?;
    if last_database >= REDIS_DATABASES {
        let count = last_database + 1;
        let note = format!("to load this file, Redis needs the setting `databases {count}`");
        source.tally.note(note);
    }
    if has_field_ttls {
        let note = "hash fields have TTLs, so this file needs Redis 7.4 or later; for Valkey, export to redis://HOST";
        source.tally.note(note.into());
    }
    Ok(libraries.len())
}

fn to_server(source: &mut Source<'_>, url: &Url, arguments: &Arguments) -> Result<(), Failure> {
    if url.database().is_some() {
        source.database = Some(arguments.database.or_zero());
    }
    let mut writer = open_server(source, url, arguments)
        .with_context(|| format!("Redis at {}", url.address()))
        .context("nothing was exported")?;
    let ours = source
        .origins
        .first_mut()
        .map_or(Ok(None), Origin::clock_offset_ms)?;
    let clocks = writer.clock_offset_ms.zip(ours);
    let skew_ms = significant_skew_ms(
        clocks.map_or(0, |(theirs, ours)| theirs.saturating_sub(ours)),
        warn,
    );
    let counter = progress::key_counter("exporting");
    let result = source.read_each(Source::read_for_redis, &mut |mut record| {
        counter.inc(u64::from(!record.more));
        record.shift_expiries(skew_ms);
        let database = url.database().unwrap_or(record.database);
        let mut chunks = Record { database, ..record }.into_chunks();
        chunks.try_for_each(|chunk| writer.write(&chunk))
    });
    let result = result.and_then(|libraries| writer.flush().and_then(|()| writer.load_libraries(&libraries)));
    counter.finish_and_clear();
    source.tally.report();
    if !writer.is_complete() {
        source.tally.mark_incomplete();
    }
    let exported = keys(writer.close());
    let libraries = result.with_context(|| format!("the export stopped after {exported}"))?;
    tell(format_args!("exported {exported}{}", and_libraries(libraries)))
}

/// Fails if the server lacks a database that it is to receive.
fn open_server(source: &mut Source<'_>, url: &Url, arguments: &Arguments) -> Result<RedisWriter> {
    let redis = Redis::connect(url, arguments.target_ca.as_deref(), runtime()?)?;
    let mut writer = RedisWriter::new(redis, arguments.overwrite)?;
    let named = url.database().or(source.database);
    let mut last = named;
    for origin in &mut source.origins {
        // A prefix may have no keys in the last database.
        if let (None, [], Origin::Cluster(cluster)) = (named, source.prefix, origin) {
            let info = cluster.read(request!["INFO", "keyspace"])?;
            last = last.max(
                info.as_string()
                    .and_then(|info| databases_with_keys(info).into_iter().max()),
            );
        }
    }
    writer.select(last.unwrap_or(0)).map(|()| writer)
}

impl Source<'_> {
    /// Reads one shard after the other. Returns the libraries of all.
    fn read_each(
        &mut self,
        read: impl Fn(&mut Self, &mut Origin, Sink<'_>) -> Result<Vec<Library>>,
        sink: Sink<'_>,
    ) -> Result<Vec<Library>> {
        let (mut libraries, mut agree) = (Vec::new(), true);
        for mut origin in std::mem::take(&mut self.origins) {
            agree &= library::merge(&mut libraries, read(self, &mut origin, sink)?);
        }
        let libraries = self.keep_if_whole(libraries);
        if !agree && !libraries.is_empty() {
            self.tally.mark_incomplete();
        }
        Ok(libraries)
    }

    /// Passes on what Redis can hold. Returns the libraries.
    fn read_for_redis(&mut self, origin: &mut Origin, sink: Sink<'_>) -> Result<Vec<Library>> {
        let now_ms = unix_ms().saturating_add_signed(origin.clock_offset_ms()?.unwrap_or(0));
        let lease_end = self
            .leased_ttl
            .map(|ttl| now_ms.saturating_add(ttl.as_millis() as u64));
        let mut leased = Tally::default();
        let mut convert = |mut record: Record| {
            if record.leased {
                record.expires_at_ms = lease_end;
            }
            match (record.leased && lease_end.is_none(), record.more) {
                (false, _) => return sink(record),
                (true, false) => leased.skip(&record.key, "attached to a lease; see --leased-ttl"),
                (true, true) => {}
            }
            Ok(())
        };
        let libraries = self.read(origin, &mut convert)?;
        leased.report();
        if !leased.is_complete() {
            self.tally.mark_incomplete();
        }
        Ok(libraries)
    }

    /// Passes on the keys. Returns the libraries.
    fn read(&mut self, origin: &mut Origin, sink: Sink<'_>) -> Result<Vec<Library>> {
        match origin {
            Origin::Cluster(cluster) if self.scans => self.scan(cluster, sink),
            _ => self.read_revision(origin, sink),
        }
    }

    /// Passes on the keys of one revision. Returns the libraries.
    fn read_revision(&mut self, origin: &mut Origin, sink: Sink<'_>) -> Result<Vec<Library>> {
        let (prefix, only) = (self.prefix, self.database);
        let mut select = |record: Record| {
            let is_wanted = record.key.starts_with(prefix) && only.is_none_or(|only| only == record.database);
            if is_wanted { sink(record) } else { Ok(()) }
        };
        let summary = match origin {
            Origin::Cluster(cluster) => {
                // This only checks that the database exists, so the user may lack the command.
                if let Some(Err(error)) = only.map(|database| cluster.select(database))
                    && !matches!(error.downcast_ref(), Some(Unavailable::Denied(_)))
                {
                    return Err(error);
                }
                let (mut download, runtime) = cluster.back_up().map_err(suggest_scan)?;
                let summary = backup::read(|| runtime.block_on(download.next_chunk()), &mut select)?;
                let owned = summary
                    .shard
                    .filter(|shard| !shard.is_fenced)
                    .map(|shard| shard.slots);
                ensure!(
                    owned == cluster.slots(),
                    "the slots have changed{}",
                    cluster.location()
                );
                summary
            }
            Origin::Survivor(download, runtime) => {
                backup::read(|| runtime.block_on(download.next_chunk()), &mut select)?
            }
        };
        summary.report_import();
        if self.is_for_redis {
            summary.report_left_behind();
        }
        self.stamp = summary.stamp;
        Ok(summary.libraries)
    }

    /// Passes on the keys that the user may read, each as it is when its turn comes. Returns the libraries.
    fn scan(&mut self, cluster: &mut Cluster, sink: Sink<'_>) -> Result<Vec<Library>> {
        let (prefix, tally) = (self.prefix, &mut self.tally);
        let is_importing = held::is_importing(cluster)?;
        if is_importing {
            warn(held::UNFINISHED);
        }
        for_each_database(cluster, self.database, &mut |cluster, database| {
            // Listing the leases takes a request for each.
            if is_empty(cluster)? {
                return Ok(());
            }
            let leased = cluster.leased_keys().unwrap_or_else(|error| {
                tally.note(format!(
                    "cannot list leases, so their keys are exported as ordinary keys: {error:#}"
                ));
                HashSet::new()
            });
            scan(cluster, prefix, tally, &mut |mut record: Record| {
                (record.database, record.leased) = (database, leased.contains(&record.key));
                if is_importing {
                    record.map_expiries(held::original);
                }
                sink(record)
            })
        })?;
        // The user has asked only for what it may read.
        library::read_all(cluster).map(Option::unwrap_or_default)
    }

    fn keep_if_whole(&self, mut libraries: Vec<Library>) -> Vec<Library> {
        if !self.prefix.is_empty() || self.database.is_some() {
            for skipped in libraries.drain(..) {
                library::report_skipped(
                    &skipped,
                    "only an export of all databases without --prefix has it",
                );
            }
        }
        libraries
    }
}

fn suggest_scan(error: anyhow::Error) -> anyhow::Error {
    match error.is::<BackupDenied>() {
        true => anyhow!(
            "{error}\nan export of one revision needs +raft|backup and all keys; to read this user's keys at \
             different times instead, pass --scan"
        ),
        false => error,
    }
}

/// Whether the current database is known to have no keys. Fails if the cluster cannot serve reads.
fn is_empty(cluster: &mut Cluster) -> Result<bool> {
    match cluster.read(request!["DBSIZE"])? {
        reply if reply.is_temporary() => reply.into_result().map(|_| false),
        reply => Ok(reply == Reply::Integer(0)),
    }
}

/// Selects and visits the database `only`, or else each one that the user may use. Fails if there is none.
fn for_each_database(
    cluster: &mut Cluster,
    only: Option<u32>,
    visit: &mut dyn FnMut(&mut Cluster, u32) -> Result<()>,
) -> Result<()> {
    if let Some(database) = only {
        cluster.select(database)?;
        return visit(cluster, database);
    }
    let (mut denial, mut has_visited) = (None, false);
    // Returns whether the database exists.
    let mut try_visit = |cluster: &mut Cluster, database: u32| match cluster.select(database) {
        Ok(()) => {
            has_visited = true;
            visit(cluster, database).map(|()| true)
        }
        Err(error) => match error.downcast_ref() {
            Some(Unavailable::Denied(_)) => {
                denial.get_or_insert(error);
                Ok(true)
            }
            Some(Unavailable::Missing(_)) if database > 0 => Ok(false),
            _ => Err(error),
        },
    };
    let (default, mut has_more) = (u32::from(DATABASES_DEFAULT), true);
    for database in 0..default {
        has_more = has_more && try_visit(cluster, database)?;
    }
    // There can be thousands more. INFO shows one node's state, which the quorum reads above have brought up to date.
    if has_more {
        let info = cluster.read(request!["INFO", "keyspace"])?;
        let further = match info.code() {
            Some(b"NOPERM") => Vec::from_iter(default..DATABASES_MAX.into()),
            _ => Vec::from_iter(databases_with_keys(
                &info.into_bytes().context("cannot list the databases")?,
            )),
        };
        for database in further.into_iter().filter(|database| *database >= default) {
            has_more = has_more && try_visit(cluster, database)?;
        }
    }
    // A user without SELECT is denied every database, although it can read the first.
    denial.filter(|_| !has_visited).map_or(Ok(()), Err)
}
