//! `raftline import --follow`: replicates a Redis server into a cluster until it is stopped.
//!
//! One thread is the `replica`, which fills the `queue`. The main thread empties it: it loads each `copy`, and passes
//! the changes through `rewrite` to the `writer`. Meanwhile, `ownership` keeps other writers out, and no key expires
//! until `expiry` releases them.

mod copy;
mod expiry;
mod ownership;
mod queue;
mod replica;
mod rewrite;
mod shared;
mod split;
mod writer;

use std::mem::take;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use indicatif::{HumanBytes, HumanCount};

use self::queue::Message;
use self::replica::Replica;
use self::rewrite::rewrite;
use self::shared::Shared;
use self::writer::{Superseded, Writer, describe};
use super::library;
use super::redis::Url;
use super::server::{Cluster, Server, significant_skew_ms};
use super::tally::keys;
use crate::cmd::remote::{Decoder, Request};
use crate::cmd::{Failure, NodeArguments, runtime, tell};

pub(super) use self::ownership::{abort, finish};

/// How long the main thread waits for a message before it checks for signals.
const POLL: Duration = Duration::from_millis(100);
/// The import has caught up once its lag is below this.
const CAUGHT_UP: Duration = Duration::from_secs(1);
/// It has fallen behind once its lag is above this.
const BEHIND: Duration = Duration::from_secs(10);
/// The writers count as stopped after this long without a write.
const QUIET: Duration = Duration::from_secs(1);
/// How long the source may be unreachable after the expiries have been released.
const CONFIRM_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn run(nodes: &NodeArguments, url: Url, ca: Option<&Path>) -> Result<(), Failure> {
    let (tls, mut cluster) = (url.tls_client(ca)?, Cluster::connect(nodes, "import")?);
    let shared = Arc::new(Shared::new()?);
    let (mut replica, runtime) = (Replica::new(url, tls, shared.clone()), runtime()?);
    runtime
        .block_on(replica.check_source())
        .context("nothing was imported")?;
    shared.clone().handle_signals()?;
    let session = ownership::begin(&mut cluster).context("nothing was imported")?;
    let mut follower = Follower::new(Writer::new(cluster, session, shared.clone()), shared.clone());
    let started = thread::Builder::new()
        .name("replica".into())
        .spawn(move || runtime.block_on(replica.run()));
    let followed = started
        .context("cannot start a thread")
        .and_then(|_| follower.follow());
    let result = follower
        .conclude(followed)
        .map_err(|error| follower.abandon(error));
    follower.writer.close();
    shared.clear_status();
    let except = if follower.has_omissions {
        ", except as reported above"
    } else {
        ""
    };
    tell(format_args!(
        "safe to switch: the cluster has all data of Redis{except}: {}",
        keys(result?)
    ))
}

/// Times are measured from the start of the import.
struct Follower {
    shared: Arc<Shared>,
    writer: Writer,
    /// The number of copies that have started.
    copies: u64,
    /// Whether the cluster has a complete copy, however old.
    is_whole: bool,
    /// Whether that copy had data beside its keys, such as a module's, that was left out with a warning.
    has_omissions: bool,
    /// The source's selected database and replication offset, after the last change that the writer has.
    database: u32,
    offset: u64,
    changes: u64,
    has_field_expiries: bool,
    /// The time of the last mark: the cluster has every change from before it.
    verified: Option<Duration>,
    /// The time of the first mark after the last write. Deletions do not count, because expiries arrive as such.
    quiet_since: Duration,
    has_new_writes: bool,
    is_caught_up: bool,
    is_stopping: bool,
}

impl Follower {
    fn new(writer: Writer, shared: Arc<Shared>) -> Follower {
        Follower {
            writer,
            shared,
            copies: 0,
            is_whole: false,
            has_omissions: false,
            database: 0,
            offset: 0,
            changes: 0,
            has_field_expiries: false,
            verified: None,
            quiet_since: Duration::ZERO,
            has_new_writes: false,
            is_caught_up: false,
            is_stopping: false,
        }
    }

    /// Returns once a stop has been requested, the source is quiet, and the cluster has all its changes.
    fn follow(&mut self) -> Result<()> {
        let mut next = None;
        loop {
            self.supervise()?;
            if next.is_none() {
                next = self.shared.queue.pop(Duration::ZERO)?;
            }
            let Some(message) = next.take() else {
                self.commit()?;
                next = self.shared.queue.pop(POLL)?;
                continue;
            };
            match message {
                Message::Copy { new_history_keys } => {
                    self.commit()?;
                    next = self.load_copy(new_history_keys)?;
                }
                Message::Changes {
                    offset,
                    time_ms,
                    commands,
                } => {
                    for change in self.parse(commands, time_ms)? {
                        self.changes += change.len() as u64;
                        self.writer.add_atomic(change)?;
                    }
                    self.offset = offset;
                }
                Message::Mark(at) => {
                    self.commit()?;
                    self.verified = Some(at);
                    if take(&mut self.has_new_writes) {
                        self.quiet_since = at;
                    }
                    let is_after_stop = self.shared.stop_requested().is_some_and(|stop| at >= stop);
                    if is_after_stop && at >= self.quiet_since + QUIET {
                        return Ok(());
                    }
                }
                Message::Chunk(_) | Message::CopyEnd { .. } => {
                    bail!("a part of a copy arrived without its start")
                }
            }
        }
    }

    /// Completes the batch, and lets the replica acknowledge it.
    fn commit(&mut self) -> Result<()> {
        self.writer.flush()?;
        let position = (self.copies, self.offset);
        if self.is_whole && *self.shared.applied.borrow() != position {
            self.shared.applied.send_replace(position);
        }
        Ok(())
    }

    /// Returns each transaction, and each command outside one, as commands for the cluster with their databases.
    fn parse(&mut self, commands: Bytes, time_ms: u64) -> Result<Vec<Vec<(u32, Request)>>> {
        let (mut input, mut decoder) = (BytesMut::from(commands), Decoder::default());
        let (mut changes, mut change, mut in_transaction) = (Vec::new(), Vec::new(), false);
        while let Some(command) = decoder.decode(&mut input)? {
            let command = command.into_strings()?;
            let (name, arguments) = command.split_first().context("Redis sent an empty command")?;
            let context = || format!("cannot apply {}", describe(&command));
            match (name.to_ascii_uppercase().as_slice(), arguments) {
                (b"MULTI", _) => in_transaction = true,
                (b"EXEC", _) => in_transaction = false,
                (b"SELECT", [number]) => {
                    self.database = String::from_utf8_lossy(number).parse().with_context(context)?;
                }
                (name, _) => {
                    let rewritten = rewrite(name, arguments, time_ms).with_context(context)?;
                    self.has_new_writes |=
                        !rewritten.is_empty() && !matches!(name, b"DEL" | b"UNLINK" | b"HDEL");
                    self.has_field_expiries |= rewritten.iter().any(|command| {
                        command
                            .first()
                            .is_some_and(|name| name == "HPEXPIREAT" || name == "HSETEX")
                    });
                    change.extend(rewritten.into_iter().map(|command| (self.database, command)));
                }
            }
            if !in_transaction && !change.is_empty() {
                changes.push(take(&mut change));
            }
        }
        Ok(changes)
    }

    /// Reports the progress, and fails if the import must stop at once.
    fn supervise(&mut self) -> Result<()> {
        let (shared, is_stopping) = (&self.shared, self.shared.stop_requested().is_some());
        ensure!(
            !shared.is_aborted() && (self.is_whole || !is_stopping),
            "the import was stopped"
        );
        if is_stopping && !std::mem::replace(&mut self.is_stopping, true) {
            shared.say("stopping once Redis has no more writes; press Ctrl-C again to stop without them");
        }
        let (changes, queued) = (HumanCount(self.changes), HumanBytes(shared.queue.unread_bytes()));
        let Some(verified) = self.verified else {
            shared.show_status(match self.is_whole {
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
        let (lag, quiet) = (
            lag.as_secs_f64(),
            verified.saturating_sub(self.quiet_since).as_secs(),
        );
        shared.show_status(format!(
            "lag {lag:.1} s, {changes} changes applied, {queued} queued, last write {quiet} s ago"
        ));
        Ok(())
    }

    /// Releases the expiries of a complete copy. If it has every change, ends the import and returns its size in keys.
    fn conclude(&mut self, followed: Result<()>) -> Result<u64> {
        if self.copies == 0 {
            return followed.map(|()| 0).context("nothing was imported");
        }
        if !self.is_whole {
            return followed.map(|()| 0).context("the copy is incomplete");
        }
        if followed.as_ref().is_err_and(anyhow::Error::is::<Superseded>) {
            return followed.map(|()| 0).context("not safe to switch");
        }
        let released = self.writer.flush().and(self.release());
        if let (Err(error), Err(_)) = (&released, &followed) {
            self.shared.say(format_args!("{error:#}"));
        }
        followed.with_context(|| match self.verified {
            Some(at) => {
                let age = self.shared.elapsed().saturating_sub(at).as_secs() + 1;
                format!("not safe to switch: the cluster may lack the changes of the last {age} s")
            }
            None => "not safe to switch: the cluster lacks changes since the copy".into(),
        })?;
        released
            .and_then(|()| self.confirm())
            .context("not safe to switch")?;
        let count = self.writer.count_keys()?;
        self.writer.end_import().context("not safe to switch")?;
        Ok(count)
    }

    /// After a failure, ends an import that has left no data. Otherwise the operator decides, and the error says how.
    fn abandon(&mut self, error: anyhow::Error) -> anyhow::Error {
        if error.is::<Superseded>() {
            return error;
        }
        let is_empty = self.writer.count_keys().is_ok_and(|count| count == 0)
            && library::names(self.writer.cluster()).is_ok_and(|names| names.is_empty());
        let remedy = match is_empty.then(|| self.writer.end_import()) {
            Some(Ok(())) => return error,
            Some(Err(cause)) if cause.is::<Superseded>() => return error,
            _ if self.is_whole => "--finish to keep its data, or --abort to delete it",
            _ => "--abort",
        };
        anyhow!("{error:#}; the cluster rejects writes until you run raftline import {remedy}")
    }

    fn release(&mut self) -> Result<()> {
        self.shared.say("setting the TTLs");
        let mut release = || {
            // The first request may include a failover, which would count as skew.
            self.writer.cluster().clock_offset_ms()?;
            let cluster_ms = self.writer.cluster().clock_offset_ms()?.unwrap_or(0);
            let skew_ms = cluster_ms.saturating_sub(self.shared.clock_offset_ms.load(Ordering::Relaxed));
            let skew_ms = significant_skew_ms(skew_ms, |line| self.shared.say(line));
            expiry::release(&mut self.writer, skew_ms, self.has_field_expiries, &self.shared)
        };
        release().context("cannot set the TTLs")
    }

    /// Confirms that the source had no writes while the expiries were released, and applies its deletions since.
    fn confirm(&mut self) -> Result<()> {
        let released = self.shared.elapsed();
        loop {
            let Some(message) = self.shared.queue.pop(CONFIRM_LIMIT)? else {
                bail!("Redis has not confirmed that it had no writes while the TTLs were set")
            };
            match message {
                Message::Changes {
                    time_ms, commands, ..
                } => {
                    let deletions = self.parse(commands, time_ms)?;
                    ensure!(
                        !self.has_new_writes,
                        "Redis was written to while the TTLs were set"
                    );
                    for deletion in deletions {
                        self.writer.add_atomic(deletion)?;
                    }
                }
                Message::Mark(at) if at >= released => return self.writer.flush(),
                Message::Mark(_) => {}
                _ => bail!("changes were missed while the TTLs were set, because the link to Redis broke"),
            }
            ensure!(!self.shared.is_aborted(), "the import was stopped");
        }
    }
}
