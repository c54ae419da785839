//! `raftline import --follow`: replicates a Redis server, or all masters of a Redis Cluster, until it is stopped.
//!
//! Each server has a `replica` thread, which fills a `queue`. The main thread empties them in turn: it loads each
//! `copy`, and passes the changes of each `source` through `rewrite` to the `writers`, one `writer` for each shard.
//! Meanwhile, `ownership` keeps other writers out, and no key expires until `expiry` releases them. At the end,
//! `failover` confirms that the sources are still the masters.

mod copy;
mod expiry;
mod failover;
mod ownership;
mod queue;
mod replica;
pub(super) mod rewrite;
mod shared;
mod source;
mod split;
mod writer;
mod writers;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use indicatif::{HumanBytes, HumanCount};

use self::failover::Inquiry;
use self::queue::Message;
use self::replica::Replica;
use self::shared::{Feed, Shared};
use self::source::Source;
use self::writer::{Superseded, Writer};
use self::writers::Writers;
use super::capacity::Need;
use super::import::Routes;
use super::library;
use super::masters::Master;
use super::redis::{Redis, Url};
use super::sentinel::SentinelArguments;
use super::server::{Cluster, Server, databases_with_keys, info_field, info_number, significant_skew_ms};
use super::settings::Settings;
use super::tally::keys;
use crate::cmd::remote::request;
use crate::cmd::{Failure, NodeArguments, runtime, tell, warn};

pub(super) use self::ownership::{abort, finish};

/// How long the main thread waits for a message before it checks for signals.
const POLL: Duration = Duration::from_millis(100);
/// The import has caught up once its lag is below this.
const CAUGHT_UP: Duration = Duration::from_secs(1);
/// It has fallen behind once its lag is above this.
const BEHIND: Duration = Duration::from_secs(10);
/// The number of messages that are taken from one queue before the next.
const MESSAGES_MAX: usize = 256;
/// How long the source may be unreachable after the expiries have been released.
const CONFIRM_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn run(
    nodes: &NodeArguments,
    url: Url,
    ca: Option<&Path>,
    sentinel: &SentinelArguments,
) -> Result<(), Failure> {
    let (tls, mut shards) = (url.tls_client(ca)?, Cluster::connect(nodes, "import")?);
    let inquiry = Inquiry { tls: tls.clone() };
    let (feeds, settings) = Master::find(&url, ca, sentinel)
        .and_then(|first| first.with_others(ca))
        .with_context(|| format!("Redis at {}", url.address()))
        .and_then(|masters| examine(masters, &mut shards, nodes, &inquiry))
        .context("nothing was imported")?;
    let shared = Shared::new();
    shared.clone().handle_signals()?;
    let mut follower = Follower {
        writers: ownership::begin(shards, &shared).context("nothing was imported")?,
        shared: shared.clone(),
        inquiry,
        missing_copies: feeds.len(),
        changes: 0,
        is_caught_up: false,
        is_stopping: false,
    };
    let started = feeds.iter().try_for_each(|feed| {
        let replica = Replica::new(feed.clone(), feeds.clone(), tls.clone(), shared.clone());
        let (runtime, thread) = (runtime()?, thread::Builder::new().name("replica".into()));
        thread.spawn(move || runtime.block_on(replica.run())).map(drop)
    });
    let mut sources: Vec<_> = feeds.iter().cloned().map(Source::new).collect();
    let followed = started
        .context("cannot start a thread")
        .and_then(|()| follower.follow(&mut sources))
        .and_then(|()| follower.merge_libraries(&mut sources, ca));
    let result = follower
        .conclude(&mut sources, followed)
        .map_err(|error| follower.abandon(error));
    follower.writers.close();
    shared.clear_status();
    let count = result?;
    settings.report(&mut Vec::from_iter(
        follower.writers.0.iter_mut().map(Writer::cluster),
    ));
    let except = if sources.iter().any(|source| source.has_omissions) {
        ", except as reported above"
    } else {
        ""
    };
    tell(format_args!(
        "safe to switch: the cluster has all data of Redis{except}: {}",
        keys(count)
    ))
}

/// Reports the settings that the cluster lacks, and whether the data may not fit or the switch cannot be confirmed.
fn examine(
    mut masters: Vec<Master>,
    shards: &mut [Cluster],
    nodes: &NodeArguments,
    inquiry: &Inquiry,
) -> Result<(Arc<[Arc<Feed>]>, Settings)> {
    let (mut bytes, mut databases, mut is_replica) = (0_u64, vec![0], false);
    for master in &mut masters {
        let info = master.redis.read(request!["INFO"])?;
        bytes = bytes.saturating_add(info_number(&info, "used_memory_dataset").unwrap_or(0));
        is_replica |= info_field(&info, "role") == Some("slave");
        databases.extend(
            info.as_string()
                .into_iter()
                .flat_map(|info| databases_with_keys(info)),
        );
    }
    let routes = Routes::from_iter(databases.into_iter().map(|number| (number, number)));
    let mut shards = Vec::from_iter(shards);
    let settings = Settings::read(&mut masters, &routes, &shards, nodes)?;
    settings.report(&mut shards);
    for shard in shards {
        Need::like_redis(shard.share(bytes)).check(shard)?;
    }
    let count = masters.len();
    let feed = |master: Master| Feed::new(master, count).map(Arc::new);
    let feeds: Arc<[Arc<Feed>]> = masters.into_iter().map(feed).collect::<Result<_>>()?;
    if let Some(feed) = feeds.first().filter(|_| is_replica)
        && let Err(error) = runtime()?.block_on(inquiry.find_master(feed))
    {
        warn(format_args!(
            "the source is a replica, and the switch cannot be confirmed while its master is unreachable: {error:#}"
        ));
    }
    Ok((feeds, settings))
}

/// The time up to which the cluster has the changes of all sources.
fn verified(sources: &[Source]) -> Option<Duration> {
    sources.iter().map(|source| source.verified).min().flatten()
}

struct Follower {
    shared: Arc<Shared>,
    writers: Writers,
    inquiry: Inquiry,
    /// The number of sources that are not whole.
    missing_copies: usize,
    changes: u64,
    is_caught_up: bool,
    is_stopping: bool,
}

impl Follower {
    /// Whether the cluster has a complete copy of every source, however old.
    fn is_whole(&self) -> bool {
        self.missing_copies == 0
    }

    /// Returns once a stop has been requested, the sources are quiet, and the cluster has all their changes.
    fn follow(&mut self, sources: &mut [Source]) -> Result<()> {
        loop {
            self.supervise(sources)?;
            for source in sources.iter_mut() {
                self.drain(source)?;
            }
            self.writers.each(Writer::flush)?;
            sources.iter_mut().for_each(Source::on_commit);
            let are_quiet = |stop| sources.iter().all(|source| source.is_quiet(stop));
            if self.shared.stop_requested().is_some_and(are_quiet) {
                return Ok(());
            }
            if sources.iter().all(|source| source.feed.queue.unread_bytes() == 0) {
                thread::park_timeout(POLL);
            }
        }
    }

    /// Handles the queued messages of a source, at most up to its next mark.
    fn drain(&mut self, source: &mut Source) -> Result<()> {
        for _ in 0..MESSAGES_MAX {
            match source.feed.queue.pop(Duration::ZERO)? {
                mut next @ Some(Message::Copy { .. }) => {
                    self.writers.each(Writer::flush)?;
                    while let Some(Message::Copy { new_history_keys }) = next {
                        next = self.load_copy(source, new_history_keys)?;
                    }
                }
                Some(Message::Changes {
                    offset,
                    time_ms,
                    commands,
                }) => {
                    for change in source.parse(commands, time_ms)? {
                        self.changes += change.len() as u64;
                        source.apply(change, &mut self.writers)?;
                    }
                    source.offset = offset;
                }
                Some(Message::Mark(at)) => source.mark = Some(at),
                Some(Message::Chunk(_) | Message::CopyEnd { .. }) => {
                    bail!("a part of a copy arrived without its start")
                }
                None => break,
            }
            if source.mark.is_some() || self.shared.is_aborted() {
                break;
            }
        }
        Ok(())
    }

    /// If the libraries of a Redis Cluster differed or have changed, replaces those of the cluster with their union.
    fn merge_libraries(&mut self, sources: &mut [Source], ca: Option<&Path>) -> Result<()> {
        let first = sources.first().and_then(|source| source.libraries.as_ref());
        let is_current = |source: &Source| {
            source.feed.slots.is_none() || (first.is_some() && source.libraries.as_ref() == first)
        };
        if sources.iter().all(is_current) {
            return Ok(());
        }
        let mut libraries = Vec::new();
        for source in sources {
            let read = || {
                let mut redis = Redis::connect(&source.feed.url(), ca, runtime()?)?;
                let reply = redis.read(request!["FUNCTION", "LIST"])?;
                ensure!(
                    reply.code() != Some(b"NOPERM"),
                    "the user may not run FUNCTION LIST"
                );
                library::read_all(&mut redis).map(Option::unwrap_or_default)
            };
            let own =
                read().with_context(|| format!("cannot copy the functions of {}", source.feed.name()))?;
            source.has_omissions |= !self.shared.without_status(|| library::merge(&mut libraries, own));
        }
        let mut commands = vec![request!["FUNCTION", "FLUSH"]];
        commands.extend(libraries.iter().map(|library| library.load(true)));
        commands
            .into_iter()
            .try_for_each(|command| self.writers.add_atomic(vec![(0, command)]))
    }

    /// Reports the progress, and fails if the import must stop at once.
    fn supervise(&mut self, sources: &[Source]) -> Result<()> {
        let (shared, is_stopping) = (&self.shared, self.shared.stop_requested().is_some());
        ensure!(
            !shared.is_aborted() && (self.is_whole() || !is_stopping),
            "the import was stopped"
        );
        if is_stopping && !std::mem::replace(&mut self.is_stopping, true) {
            shared.say("stopping once Redis has no more writes; press Ctrl-C again to stop without them");
        }
        let queued = HumanBytes(
            sources
                .iter()
                .map(|source| source.feed.queue.unread_bytes())
                .sum(),
        );
        let changes = HumanCount(self.changes);
        let Some(verified) = verified(sources) else {
            shared.show_status(match self.is_whole() {
                true => format!("catching up: {changes} changes applied, {queued} queued"),
                false => "waiting for Redis to send a copy".into(),
            });
            return Ok(());
        };
        let lag = shared.elapsed().saturating_sub(verified);
        if !self.is_caught_up && lag < CAUGHT_UP {
            self.is_caught_up = true;
            shared.say("caught up; to switch, stop the writers and then press Ctrl-C here");
        } else if self.is_caught_up && lag > BEHIND {
            self.is_caught_up = false;
            shared.say("fallen behind; do not switch yet");
        }
        let quiet_since = sources.iter().map(|source| source.quiet_since).max();
        let (lag, quiet) = (
            lag.as_secs_f64(),
            verified.saturating_sub(quiet_since.unwrap_or_default()).as_secs(),
        );
        shared.show_status(format!(
            "lag {lag:.1} s, {changes} changes applied, {queued} queued, last write {quiet} s ago"
        ));
        Ok(())
    }

    /// Releases the expiries of a complete copy. If it has every change, ends the import and returns its size in keys.
    fn conclude(&mut self, sources: &mut [Source], followed: Result<()>) -> Result<u64> {
        if sources.iter().all(|source| source.copies == 0) {
            return followed.map(|()| 0).context("nothing was imported");
        }
        if !self.is_whole() {
            return followed.map(|()| 0).context("the copy is incomplete");
        }
        if followed.as_ref().is_err_and(anyhow::Error::is::<Superseded>) {
            return followed.map(|()| 0).context("not safe to switch");
        }
        let released = self.writers.each(Writer::flush).and(self.release(sources));
        if let (Err(error), Err(_)) = (&released, &followed) {
            self.shared.say(format_args!("{error:#}"));
        }
        followed.with_context(|| match verified(sources) {
            Some(at) => {
                let age = self.shared.elapsed().saturating_sub(at).as_secs() + 1;
                format!("not safe to switch: the cluster may lack the changes of the last {age} s")
            }
            None => "not safe to switch: the cluster lacks changes since the copy".into(),
        })?;
        released
            .and_then(|()| {
                let feeds = Vec::from_iter(sources.iter().map(|source| source.feed.clone()));
                runtime()?.block_on(self.inquiry.confirm(&feeds, &self.shared))?;
                let now = self.shared.elapsed();
                sources
                    .iter_mut()
                    .try_for_each(|source| self.confirm(source, now))
            })
            .context("not safe to switch")?;
        let count = self.writers.count_keys(None)?;
        self.writers
            .each(Writer::end_import)
            .context("not safe to switch")?;
        Ok(count)
    }

    /// After a failure, ends an import that has left no data. Otherwise the operator decides, and the error says how.
    fn abandon(&mut self, error: anyhow::Error) -> anyhow::Error {
        if error.is::<Superseded>() {
            return error;
        }
        let has_no_library =
            |writer: &mut Writer| library::names(writer.cluster()).is_ok_and(|names| names.is_empty());
        let is_empty = self.writers.count_keys(None).is_ok_and(|count| count == 0)
            && self.writers.0.iter_mut().all(has_no_library);
        let remedy = match is_empty.then(|| self.writers.each(Writer::end_import)) {
            Some(Ok(())) => return error,
            Some(Err(cause)) if cause.is::<Superseded>() => return error,
            _ if self.is_whole() => "--finish to keep its data as it is, or --abort to delete it",
            _ => "--abort, which deletes the incomplete copy",
        };
        anyhow!("{error:#}; the cluster rejects writes until you run raftline import {remedy}")
    }

    fn release(&mut self, sources: &[Source]) -> Result<()> {
        self.shared.say("setting the TTLs");
        let with_fields = sources.iter().any(|source| source.has_field_expiries);
        let release = |writer: &mut Writer| {
            // The first request may include a failover, which would count as skew.
            writer.cluster().clock_offset_ms()?;
            let cluster_ms = writer.cluster().clock_offset_ms()?.unwrap_or(0);
            let skews = Vec::from_iter(sources.iter().map(|Source { feed, .. }| {
                let skew_ms = cluster_ms.saturating_sub(feed.clock_offset_ms.load(Ordering::Relaxed));
                (feed, significant_skew_ms(skew_ms, |line| self.shared.say(line)))
            }));
            let skew_ms = |key: &[u8]| {
                let own = skews
                    .iter()
                    .find(|(feed, skew_ms)| *skew_ms != 0 && feed.has_key(key));
                own.map_or(0, |(_, skew_ms)| *skew_ms)
            };
            expiry::release(writer, &skew_ms, with_fields, &self.shared)
        };
        self.writers.each(release).context("cannot set the TTLs")
    }

    /// Confirms that the source had no writes while the expiries were released, and applies its deletions since.
    fn confirm(&mut self, source: &mut Source, released: Duration) -> Result<()> {
        loop {
            let Some(message) = source.feed.queue.pop(CONFIRM_LIMIT)? else {
                bail!("Redis has not confirmed that it had no writes while the TTLs were set")
            };
            match message {
                Message::Changes {
                    time_ms, commands, ..
                } => {
                    let deletions = source.parse(commands, time_ms)?;
                    ensure!(
                        !source.has_new_writes,
                        "Redis was written to while the TTLs were set"
                    );
                    for deletion in deletions {
                        source.apply(deletion, &mut self.writers)?;
                    }
                }
                Message::Mark(at) if at >= released => return self.writers.each(Writer::flush),
                Message::Mark(_) => {}
                _ => bail!("changes were missed while the TTLs were set, because the link to Redis broke"),
            }
            ensure!(!self.shared.is_aborted(), "the import was stopped");
        }
    }
}
