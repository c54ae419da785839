//! `raftline import`: copies keys from a file, a backup or a Redis server into a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;

use super::backup;
use super::file::{self, Format};
use super::follow;
use super::library::{self, Library, and_libraries};
use super::loader::{Loader, OBSTACLES, Policy};
use super::loaders::Loaders;
use super::masters::Master;
use super::record::Record;
use super::redis::Url;
use super::scan::scan;
use super::sentinel::SentinelArguments;
use super::server::{Cluster, Server, Unavailable, significant_skew_ms};
use super::settings::Settings;
use super::tally::{Tally, keys};
use crate::cmd::{DatabaseArgument, Failure, NodeArguments, positive_duration, progress, tell, warn};
use crate::storage::SnapshotReader;
use crate::storage::fs::FrozenFs;

/// Arguments of `raftline import`.
#[derive(Debug, Args)]
#[command(after_help = "\
A file is validated completely before anything is written. Each key is written atomically, so an interrupted import
can be run again. Skipped keys are reported on standard error. The exit code is then 1, unless they have expired or
the cluster has them with the same value.

Keys keep their database number, except that the database named in a URL goes to database 0. With --db N, only
database N is written: it receives the source's only database, or else the source's database N.
--source-db names another.

One address of a Redis Cluster stands for all its masters, and one of a sharded raftline for all its shards.
The address of a Sentinel stands for its current master.

Examples:
  raftline import keys.jsonl
  raftline import --prefix users/ monday.raftline        the keys of a backup that the cluster lacks
  raftline import --source-db 0 --db 9 monday.raftline   into a spare database, beside the current keys
  raftline import redis://10.0.0.9:6379                  all databases; the password is read from REDISCLI_AUTH
  raftline import --db 1 redis://10.0.0.9:6379/2         from database 2 to database 1
  raftline import --follow redis://10.0.0.9:6379         all databases and their changes, until Ctrl-C
  etcdctl get '' --prefix -w json | raftline import
  consul kv export | raftline import --overwrite")]
#[command(mut_arg("db", |db| db.help("Write only this database [default: those of the source]")))]
pub(in crate::cmd) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// A file, - for standard input, or a URL such as redis://USER@HOST:PORT/DB [default: standard input]
    source: Option<PathBuf>,
    /// The database of the source that goes into --db
    #[arg(long, value_name = "N", requires = "db")]
    source_db: Option<u32>,
    /// The file's format [default: detected from its content]
    #[arg(long)]
    format: Option<Format>,
    /// Import only the keys that start with this text
    #[arg(long)]
    prefix: Option<OsString>,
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
    #[command(flatten)]
    sentinel: SentinelArguments,
    /// Of a Redis Cluster, import only the server in the URL instead of all masters
    #[arg(long, conflicts_with_all = ["follow", "finish", "abort"])]
    single_server: bool,
    /// Attach to Redis as a replica, and apply its changes until stopped; the cluster must be empty, and rejects other
    /// writers meanwhile
    #[arg(long, conflicts_with_all = ["format", "prefix", "overwrite", "dry_run", "leased_ttl"])]
    follow: bool,
    /// End an unfinished --follow and keep its data: give keys their TTLs, and let clients write
    #[arg(long, conflicts_with_all = ["source", "follow", "prefix", "dry_run"])]
    finish: bool,
    /// End an unfinished --follow and delete its data
    #[arg(long, conflicts_with_all = ["source", "follow", "finish", "prefix", "dry_run"])]
    abort: bool,
}

impl Arguments {
    fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Whether the function libraries are imported too.
    fn has_libraries(&self) -> bool {
        self.database.db.is_none() && self.prefix.is_none()
    }
}

enum Input {
    Backup(Box<SnapshotReader<FrozenFs>>),
    Other(File),
}

enum Source {
    File {
        input: Input,
        records: u64,
        has_libraries: bool,
        /// The size of the largest request, even if its key will be skipped.
        largest: usize,
    },
    Redis {
        masters: Vec<Master>,
        /// Whether the user named no database.
        is_whole: bool,
    },
}

/// The databases of the source that are imported, each with its destination.
pub(super) type Routes = BTreeMap<u32, u32>;

/// `databases` are those of the source, and `only` is the value of `--db`.
fn routes(databases: BTreeSet<u32>, only: Option<u32>) -> Routes {
    match (only, databases.first()) {
        (None, _) => databases.iter().map(|database| (*database, *database)).collect(),
        (Some(to), Some(from)) if databases.len() == 1 => Routes::from([(*from, to)]),
        (Some(to), _) => Routes::from([(to, to)]),
    }
}

impl Source {
    /// The end of the summary, if the source may not be all that the user expects.
    fn caveat(&mut self, arguments: &Arguments) -> anyhow::Result<Option<String>> {
        Ok(match self {
            // A command that fails at the start of a pipeline leaves the same input as an empty export.
            Source::File {
                records: 0,
                has_libraries: false,
                ..
            } if arguments.prefix.is_none() => Some("; the input has none".into()),
            Source::File { .. } => None,
            Source::Redis { masters, .. } => match masters.as_mut_slice() {
                [only] => match only.redis.shortfall()? {
                    Some(reason) if !arguments.single_server => bail!("the source {reason}; import again"),
                    reason => reason
                        .map(|reason| format!("; this server {reason}: import from each master in turn")),
                },
                all => Some(format!(" from {} masters", all.len())),
            },
        })
    }

    /// Checks that a file's requests fit into the cluster's limit, or compares Redis's mode and clock with its own.
    fn prepare(
        &mut self,
        mut shards: Vec<Cluster>,
        routes: &Routes,
        arguments: &Arguments,
    ) -> anyhow::Result<Loaders> {
        let policy = Policy {
            overwrite: arguments.overwrite,
            compares: !arguments.overwrite,
            dry_run: arguments.dry_run,
            leased_ttl: arguments.leased_ttl,
        };
        match self {
            // In a dry run, the loader lists every such key.
            Source::File { input, largest, .. }
                if !policy.dry_run && !shards.iter().all(|shard| shard.accepts_request(*largest)) =>
            {
                let mut loader = Loaders::new(shards, policy)?;
                if let Err(error) = check_sizes(input, routes, arguments, &mut loader) {
                    loader.close();
                    return Err(error);
                }
                return Ok(loader);
            }
            Source::File { .. } => {}
            Source::Redis { masters, .. } => {
                let ours = shards.first_mut().map_or(Ok(None), Server::clock_offset_ms)?;
                for master in masters {
                    let clocks = ours.zip(master.redis.clock_offset_ms()?);
                    let offset_ms = clocks.map_or(0, |(ours, theirs)| ours.saturating_sub(theirs));
                    master.skew_ms = significant_skew_ms(offset_ms, warn);
                }
            }
        }
        Loaders::new(shards, policy)
    }

    /// A failure is only a warning, because a proxy may disconnect at a command that it lacks.
    fn report_settings(&mut self, routes: &Routes, arguments: &Arguments, loaders: &mut Loaders) {
        let Source::Redis { masters, .. } = self else {
            return;
        };
        let ca = arguments.source_ca.as_deref();
        let connected = masters.iter_mut().try_for_each(|master| master.reconnect(ca));
        let mut shards = Vec::from_iter(loaders.0.iter_mut().map(Loader::cluster));
        match connected.and_then(|()| Settings::read(masters, routes, &shards, &arguments.nodes)) {
            Ok(settings) => settings.report(&mut shards),
            Err(error) => warn(format_args!("cannot read the settings of Redis: {error:#}")),
        }
    }

    /// Fails if the cluster rejects a destination. Of a whole Redis server, such a database is left out instead.
    /// A dry run reports it and continues.
    fn check_routes(
        &self,
        routes: &Routes,
        shards: &mut [Cluster],
        is_dry_run: bool,
    ) -> anyhow::Result<Routes> {
        let may_skip = matches!(self, Source::Redis { is_whole: true, .. });
        let mut accepted = Routes::new();
        for (&from, &to) in routes {
            match shards.iter_mut().try_for_each(|shard| shard.select(to)) {
                Err(error) if may_skip && error.is::<Unavailable>() => {
                    warn(format_args!("skipped database {from}: {error:#}"));
                    continue;
                }
                Err(error) if is_dry_run && error.is::<Unavailable>() => {
                    warn(format_args!("cannot import database {from}: {error:#}"));
                    continue;
                }
                result => result?,
            }
            accepted.insert(from, to);
        }
        ensure!(!may_skip || !accepted.is_empty(), "every database was skipped");
        Ok(accepted)
    }
}

pub(in crate::cmd) fn run(arguments: &Arguments) -> Result<(), Failure> {
    if !arguments.follow && !arguments.finish && !arguments.abort {
        return import_once(arguments);
    }
    let usage = |text: &str| Failure::Usage(anyhow!("import: {text}"));
    let one_database = || {
        usage("--follow, --finish and --abort cover all databases; name none in the URL, --db or RAFTLINE_DB")
    };
    if arguments.database.db.is_some() {
        return Err(one_database());
    }
    if arguments.finish {
        return follow::finish(&arguments.nodes);
    }
    if arguments.abort {
        return follow::abort(&arguments.nodes);
    }
    let url = arguments
        .source
        .as_deref()
        .and_then(Path::to_str)
        .filter(|text| text.contains("://"));
    let url =
        Url::parse(url.ok_or_else(|| usage("--follow needs a redis:// URL"))?).map_err(Failure::Usage)?;
    match url.database() {
        Some(_) => Err(one_database()),
        None => follow::run(
            &arguments.nodes,
            url,
            arguments.source_ca.as_deref(),
            &arguments.sentinel,
        ),
    }
}

fn import_once(arguments: &Arguments) -> Result<(), Failure> {
    let (mut source, wanted) = open(arguments)?;
    let mut note = source.caveat(arguments)?;
    let mut shards = Cluster::connect(&arguments.nodes, "import")?;
    let routes = source
        .check_routes(&wanted, &mut shards, arguments.dry_run)
        .context("nothing was imported")?;
    let lacks_databases = routes != wanted && !matches!(source, Source::Redis { is_whole: true, .. });
    let mut loader = source
        .prepare(shards, &routes, arguments)
        .context("nothing was imported")?;
    let mut tally = Tally::new(arguments.dry_run);
    let result = copy(&mut source, &routes, arguments, &mut loader, &mut tally).and_then(|mut libraries| {
        // Slots may have moved meanwhile.
        note = source.caveat(arguments)?.or(note.take());
        if !arguments.has_libraries() {
            for skipped in libraries.drain(..) {
                library::report_skipped(&skipped, "only an import without --db and --prefix has it");
            }
        }
        let count = loader.load_libraries(&libraries)?;
        if arguments.dry_run {
            source.report_settings(&routes, arguments, &mut loader);
            loader.0.iter().for_each(Loader::report_size);
            loader.0.iter_mut().try_for_each(Loader::check_obstacles)?;
            ensure!(!lacks_databases && !tally.has_obstacles(), OBSTACLES);
        }
        Ok(count)
    });
    tally.report();
    let is_complete = routes == wanted && tally.is_complete() && loader.0.iter().all(Loader::is_complete);
    let imported = keys(loader.close());
    let libraries = result.with_context(|| match arguments.dry_run {
        true => "the import would fail".into(),
        false => format!("the import stopped after {imported}"),
    })?;
    let (verb, tense) = match arguments.dry_run {
        true => ("would import", "would be"),
        false => ("imported", "is"),
    };
    let (libraries, note) = (and_libraries(libraries), note.unwrap_or_default());
    tell(format_args!("{verb} {imported}{libraries}{note}"))?;
    match is_complete {
        true => Ok(()),
        false => Err(anyhow!("the import {tense} incomplete; see the report above").into()),
    }
}

fn open(arguments: &Arguments) -> Result<(Source, Routes), Failure> {
    if arguments.source.is_none() && io::stdin().is_terminal() {
        return Err(Failure::Usage(anyhow!(
            "import: give a file or a redis:// URL, or pipe in the data"
        )));
    }
    let path = arguments.source.as_deref().unwrap_or(Path::new("-"));
    let source = if let Some(url) = path.to_str().filter(|text| text.contains("://")) {
        let url = Url::parse(url).map_err(Failure::Usage)?;
        connect(&url, arguments).with_context(|| format!("Redis at {}", url.address()))
    } else {
        let name = if path == Path::new("-") {
            Path::new("standard input")
        } else {
            path
        };
        validate(path, arguments).with_context(|| name.display().to_string())
    };
    source.context("nothing was imported").map_err(Failure::Work)
}

fn connect(url: &Url, arguments: &Arguments) -> anyhow::Result<(Source, Routes)> {
    let ca = arguments.source_ca.as_deref();
    let first = Master::find(url, ca, &arguments.sentinel)?;
    let mut masters = match arguments.single_server {
        true => vec![first],
        false => first
            .with_others(ca)
            .map_err(|error| anyhow!("{error:#}; --single-server imports only this server's keys"))?,
    };
    ensure!(
        url.database().is_none() || arguments.source_db.is_none(),
        "name its database either in the URL or with --source-db"
    );
    let named = url.database().or(arguments.source_db).or(arguments.database.db);
    let routes = match named {
        Some(from) => {
            for Master { redis, .. } in &mut masters {
                redis.select(from)?;
                redis.warn_of_others(from);
            }
            Routes::from([(from, arguments.database.or_zero())])
        }
        None => routes(
            masters
                .iter()
                .flat_map(|master| master.redis.databases())
                .collect(),
            None,
        ),
    };
    let is_whole = named.is_none();
    Ok((Source::Redis { masters, is_whole }, routes))
}

fn validate(path: &Path, arguments: &Arguments) -> anyhow::Result<(Source, Routes)> {
    let file = file::open(path)?;
    let bar = progress::bar("validating", file.metadata()?.len());
    let (mut records, mut largest) = (0, 0);
    let (mut databases, mut matching) = (BTreeSet::new(), BTreeSet::new());
    let mut measure = |record: Record| -> anyhow::Result<()> {
        databases.insert(record.database);
        if record.key.starts_with(arguments.prefix()) {
            records += 1;
            matching.insert(record.database);
            for chunk in record.into_requests(0) {
                largest = chunk.request_bytes().max(largest);
            }
        }
        Ok(())
    };
    let (input, libraries) = match backup::open(&file, path)? {
        Some(mut reader) => {
            ensure!(
                arguments.format.is_none(),
                "this is a raftline backup; omit --format"
            );
            let libraries = backup::read_file(&mut reader, &mut measure)?.libraries;
            (Input::Backup(Box::new(reader)), libraries)
        }
        None => {
            let mut tally = Tally::new(arguments.dry_run);
            let libraries = file::read(bar.wrap_read(&file), arguments.format, &mut tally, measure)?;
            (Input::Other(file), libraries)
        }
    };
    let routes = match (arguments.database.db, arguments.source_db) {
        (None, _) => routes(matching, None),
        (Some(to), Some(from)) => Routes::from([(from, to)]),
        // A script that restores each database in turn must not overwrite one that was empty with the keys of another.
        (Some(only), None) if arguments.overwrite && matches!(input, Input::Backup(_)) => {
            Routes::from([(only, only)])
        }
        (only, None) => routes(databases, only),
    };
    let source = Source::File {
        input,
        records,
        has_libraries: !libraries.is_empty(),
        largest,
    };
    Ok((source, routes))
}

/// Reads a file with an oversized request again, because only the loader knows whether it would skip that key.
fn check_sizes(
    input: &mut Input,
    routes: &Routes,
    arguments: &Arguments,
    loader: &mut Loaders,
) -> anyhow::Result<()> {
    let mut check = |record: Record| -> anyhow::Result<()> {
        match record.key.starts_with(arguments.prefix()) && routes.contains_key(&record.database) {
            true => loader.owner(&record.key)?.check_size(record),
            false => Ok(()),
        }
    };
    match input {
        Input::Other(file) => file::read(file, arguments.format, &mut Tally::default(), check).map(drop),
        Input::Backup(reader) => backup::read_file(reader, &mut check).map(drop),
    }
}

/// Copies the keys, and returns the function libraries.
fn copy(
    source: &mut Source,
    routes: &Routes,
    arguments: &Arguments,
    loader: &mut Loaders,
    tally: &mut Tally,
) -> anyhow::Result<Vec<Library>> {
    let libraries = match source {
        Source::File { input, records, .. } => copy_file(input, *records, routes, arguments, loader, tally)?,
        Source::Redis { masters, .. } => {
            let mut libraries = Vec::new();
            for master in masters {
                let own = copy_master(master, routes, arguments, loader, tally)?;
                if !library::merge(&mut libraries, own) && arguments.has_libraries() {
                    tally.mark_incomplete();
                }
            }
            libraries
        }
    };
    loader.flush().map(|()| libraries)
}

fn copy_master(
    master: &mut Master,
    routes: &Routes,
    arguments: &Arguments,
    loader: &mut Loaders,
    tally: &mut Tally,
) -> anyhow::Result<Vec<Library>> {
    master.reconnect(arguments.source_ca.as_deref())?;
    let (redis, skew_ms) = (&mut master.redis, master.skew_ms);
    let (before, counter) = (redis.check_state()?, progress::key_counter("importing"));
    for (&from, &database) in routes {
        redis.select(from)?;
        scan(redis, arguments.prefix(), tally, &mut |mut record: Record| {
            counter.inc(u64::from(!record.more));
            record.shift_expiries(skew_ms);
            loader.load(Record { database, ..record })
        })?;
    }
    let libraries = library::read_all(redis)?;
    if libraries.is_none() && arguments.has_libraries() {
        tally.mark_incomplete();
    }
    counter.finish_and_clear();
    redis.report_changes(&before)?;
    master.check_role().map(|()| libraries.unwrap_or_default())
}

fn copy_file(
    input: &mut Input,
    records: u64,
    routes: &Routes,
    arguments: &Arguments,
    loader: &mut Loaders,
    tally: &mut Tally,
) -> anyhow::Result<Vec<Library>> {
    let bar = progress::bar("importing", records);
    let mut load = |record: Record| -> anyhow::Result<()> {
        if !record.key.starts_with(arguments.prefix()) {
            return Ok(());
        }
        bar.inc(1);
        match (routes.get(&record.database), arguments.database.db) {
            (Some(&database), _) => return loader.load(Record { database, ..record }),
            (None, Some(_)) => loader
                .owner(&record.key)?
                .omit(&record, "in another database; see --db and --source-db"),
            (None, None) => loader
                .owner(&record.key)?
                .omit(&record, "its database is unavailable"),
        }
        Ok(())
    };
    match input {
        Input::Other(file) => file::read(file, arguments.format, tally, load),
        Input::Backup(reader) => {
            let summary = backup::read_file(reader, &mut load)?;
            bar.finish_and_clear();
            summary.report_other_shards();
            summary.report_import();
            summary.report_left_behind();
            Ok(summary.libraries)
        }
    }
}
