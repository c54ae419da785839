//! Applies changes to the cluster in order and exactly once, in transactions under a session.

use std::mem::take;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::shared::Shared;
use super::split::split;
use crate::cmd::remote::{Reply, Request, request};
use crate::cmd::transfer::record::{quoted, weight};
use crate::cmd::transfer::server::{Cluster, Server, Unavailable};
use crate::cmd::transfer::session::Session;
use crate::kv::REMEMBERED_MAX_BYTES;

/// Small enough not to delay other clients' writes noticeably.
const BATCH_BYTES: usize = 256 << 10;
/// A larger transaction of the source is split, because it might exceed a limit of the cluster.
const ATOMIC_MAX_BYTES: usize = 2 << 20;
/// Half of what a session caches. The rest is for the replies of `SELECT` and of [`WITHOUT_REPLY`].
const REPLY_BYTES: usize = REMEMBERED_MAX_BYTES / 2;
/// No command of [`Cost::of`] returns more than this for each of its arguments.
const REPLY_BYTES_PER_ARGUMENT: usize = 32;
/// Runs a command whose reply a session could not cache.
const WITHOUT_REPLY: &str = "redis.call(unpack(ARGV))";
/// Lua unpacks fewer than 8,000 values. The commands that are still longer after [`split`] have short replies.
const UNPACKED_MAX: usize = 4000;
/// A leader that stalls can make any script exceed its time limit.
const SCRIPT_ATTEMPTS: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What commands use of the limits that a transaction shares.
#[derive(Clone, Copy, Default)]
struct Cost {
    work: usize,
    /// The size of the returned elements.
    reply: usize,
    /// The rest of the reply, which counts only in a transaction that has a script.
    framing: usize,
}

impl Cost {
    fn of(command: &[Bytes]) -> Cost {
        let name = command.first().map_or(&[][..], |name| &name[..]);
        // The work of these depends on the stored values.
        let is_heavy =
            name.ends_with(b"STORE") || matches!(name, b"SORT" | b"COPY" | b"BITOP" | b"LREM" | b"LINSERT");
        let reply = match name {
            b"LMOVE" | b"RPOPLPUSH" => REMEMBERED_MAX_BYTES + 1,
            // Redis replicates a claim with one ID.
            b"XCLAIM" => 4 * REPLY_BYTES_PER_ARGUMENT,
            b"HPEXPIREAT" => command.len().saturating_sub(4) * REPLY_BYTES_PER_ARGUMENT,
            b"XDELEX" | b"XACKDEL" | b"BITFIELD" | b"HPERSIST" => command.len() * REPLY_BYTES_PER_ARGUMENT,
            _ => 0,
        };
        let framing = match name {
            b"EVAL" => 2,
            b"XADD" | b"ZADD" | b"ZINCRBY" => 48,
            _ => 12,
        };
        Cost {
            work: weight(command) + if is_heavy { BATCH_BYTES / 8 } else { 0 },
            reply,
            framing,
        }
    }

    fn all_replies(self) -> usize {
        self.reply + self.framing
    }

    fn plus(self, other: Cost) -> Cost {
        Cost {
            work: self.work + other.work,
            reply: self.reply + other.reply,
            framing: self.framing + other.framing,
        }
    }
}

fn fits_one_transaction(commands: &[(u32, Request)]) -> bool {
    let cost = commands
        .iter()
        .map(|(_, command)| Cost::of(command))
        .fold(Cost::default(), Cost::plus);
    // Dropped replies and those of `SELECT` still take a few bytes of the session's cache.
    let replies_fit = cost.reply <= REMEMBERED_MAX_BYTES || 4 * commands.len() < REPLY_BYTES;
    cost.work <= ATOMIC_MAX_BYTES && replies_fit
}

/// If the replies of a transaction exceed what a session caches, makes its commands drop them. Returns its cost.
fn limit_replies(commands: &mut [(u32, Request)]) -> Cost {
    let elements: usize = commands.iter().map(|(_, command)| Cost::of(command).reply).sum();
    let mut cost = Cost::default();
    for (_, command) in commands {
        let is_over =
            elements > REMEMBERED_MAX_BYTES && cost.plus(Cost::of(command)).all_replies() > REPLY_BYTES;
        // A script cannot call FUNCTION.
        if is_over && command.len() <= UNPACKED_MAX && command.first().is_some_and(|name| name != "FUNCTION")
        {
            *command = [request!["EVAL", WITHOUT_REPLY, "0"], take(command)].concat();
        }
        cost = cost.plus(Cost::of(command));
    }
    cost
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this import no longer owns the cluster: another client has finished it, aborted it or closed its session"
)]
pub(super) struct Superseded;

pub(super) struct Writer {
    cluster: Cluster,
    shared: Arc<Shared>,
    /// The connection's database. A retry must start in the same one, so every transaction returns to it.
    home: u32,
    /// The cluster has at least this many databases.
    databases: u32,
    session: Session,
    batch: Vec<Request>,
    /// The database at the end of the batch.
    selected: Option<u32>,
    cost: Cost,
}

impl Writer {
    pub(super) fn new(cluster: Cluster, session: Session, shared: Arc<Shared>) -> Writer {
        Writer {
            cluster,
            shared,
            home: 0,
            databases: 0,
            session,
            batch: Vec::new(),
            selected: None,
            cost: Cost::default(),
        }
    }

    /// For reads, which do not see the batch.
    pub(super) fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    pub(super) fn session(&self) -> Session {
        self.session.clone()
    }

    /// Selects the database for reads.
    pub(super) fn select(&mut self, database: u32) -> Result<()> {
        self.cluster.select(database)?;
        self.home = database;
        Ok(())
    }

    pub(super) fn count_databases(&mut self) -> Result<u32> {
        loop {
            match self.select(self.databases) {
                Ok(()) => self.databases += 1,
                Err(error) if matches!(error.downcast_ref(), Some(Unavailable::Missing(_))) => {
                    // Until a SELECT succeeds, the connection may not run FLUSHDB.
                    return self.select(self.home).map(|()| self.databases);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// A `SELECT` that fails in a transaction would leave the commands after it in another database.
    pub(super) fn require_database(&mut self, database: u32) -> Result<()> {
        ensure!(
            database < self.databases || database < self.count_databases()?,
            "Redis uses database {database}, which the cluster lacks; raise their number with CONFIG SET databases"
        );
        Ok(())
    }

    pub(super) fn count_keys(&mut self) -> Result<u64> {
        let mut count = 0;
        for database in 0..self.count_databases()? {
            self.select(database)?;
            count += self
                .cluster
                .read(request!["DBSIZE"])?
                .into_integer()?
                .unsigned_abs();
        }
        Ok(count)
    }

    /// Adds commands that take effect together, unless they are too large. Their names must be in upper case.
    pub(super) fn add(&mut self, database: u32, commands: Vec<Request>) -> Result<()> {
        self.add_atomic(commands.into_iter().map(|command| (database, command)).collect())
    }

    /// Like [`Writer::add`], with a database for each command.
    pub(super) fn add_atomic(&mut self, commands: Vec<(u32, Request)>) -> Result<()> {
        for (database, _) in &commands {
            self.require_database(*database)?;
        }
        let parts = |(database, command)| split(command).into_iter().map(move |part| (database, part));
        let commands: Vec<_> = commands.into_iter().flat_map(parts).collect();
        if fits_one_transaction(&commands) {
            return self.add_to_batch(commands);
        }
        commands
            .into_iter()
            .try_for_each(|command| self.add_to_batch(vec![command]))
    }

    fn add_to_batch(&mut self, mut commands: Vec<(u32, Request)>) -> Result<()> {
        let cost = limit_replies(&mut commands);
        let total = self.cost.plus(cost);
        if total.work > BATCH_BYTES || total.all_replies() > REPLY_BYTES {
            self.flush()?;
        }
        self.cost = self.cost.plus(cost);
        for (database, command) in commands {
            if self.selected.replace(database) != Some(database) {
                self.batch.push(request!["SELECT", database.to_string()]);
            }
            self.batch.push(command);
        }
        Ok(())
    }

    /// Returns once the cluster has committed all commands. Fails if one of them failed.
    pub(super) fn flush(&mut self) -> Result<()> {
        let mut batch = take(&mut self.batch);
        (self.cost, self.selected) = (Cost::default(), None);
        if batch.is_empty() {
            return Ok(());
        }
        batch.push(request!["SELECT", self.home.to_string()]);
        let exec = self.session.wrap(request!["EXEC"]);
        let mut replies = Reply::Nil;
        for _ in 0..SCRIPT_ATTEMPTS {
            replies = self.retry(|cluster| cluster.try_transact(batch.clone(), &exec))?;
            if !is_script_timeout(&replies) || self.shared.is_aborted() {
                break;
            }
        }
        ensure!(
            !replies.is_import_rejection() && replies.code() != Some(b"NOSESSION"),
            Superseded
        );
        for (command, reply) in batch
            .iter()
            .zip(replies.into_list().context("the cluster rejected a change")?)
        {
            reply
                .into_result()
                .with_context(|| format!("{} failed in the cluster", describe(command)))?;
        }
        Ok(())
    }

    /// Outlasts an outage of the cluster, unless the import is aborted.
    fn retry(&mut self, mut attempt: impl FnMut(&mut Cluster) -> Result<Reply>) -> Result<Reply> {
        let mut has_warned = false;
        loop {
            let result = attempt(&mut self.cluster);
            if result.as_ref().is_ok_and(|reply| !reply.is_temporary()) || self.shared.is_aborted() {
                return result;
            }
            if let (Err(error), false) = (result.and_then(Reply::into_result), has_warned) {
                self.shared
                    .say(format_args!("waiting for the cluster: {error:#}"));
                has_warned = true;
            }
            sleep(RETRY_PAUSE);
        }
    }

    /// Deletes all keys and libraries.
    pub(super) fn delete_copy(&mut self) -> Result<()> {
        self.run(vec![
            request!["IMPORT", "COPYING"],
            request!["FLUSHALL"],
            request!["FUNCTION", "FLUSH"],
        ])
    }

    /// Records that a part of the copy is about to be replaced.
    pub(super) fn reopen_copy(&mut self) -> Result<()> {
        self.run(vec![request!["IMPORT", "COPYING"]])
    }

    /// Records that the copy is complete, which `--finish` requires.
    pub(super) fn complete_copy(&mut self) -> Result<()> {
        self.run(vec![request!["IMPORT", "COPIED"]])
    }

    /// Lets other clients write.
    pub(super) fn end_import(&mut self) -> Result<()> {
        self.run(vec![request!["IMPORT", "END"]])
    }

    /// Commits a transaction of its own, once all earlier commands have succeeded.
    fn run(&mut self, commands: Vec<Request>) -> Result<()> {
        self.flush()?;
        self.batch = commands;
        self.flush()
    }

    /// A session that cannot be closed expires, or is closed by the next owner of the cluster.
    pub(super) fn close(&mut self) {
        self.session.close(&mut self.cluster).ok();
    }
}

fn is_script_timeout(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"ERR the script exceeded the time limit"))
}

/// A command's name and first argument, for a message.
pub(super) fn describe(command: &[Bytes]) -> String {
    match command {
        [_, script, _, inner @ ..] if script == WITHOUT_REPLY => describe(inner),
        _ => quoted(&command.get(..2).unwrap_or(command).join(&b' ')),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scripts_among(first: Request, additions: usize) -> usize {
        let mut commands = vec![(0, request!["XADD", "s", "1-1", "f", "v"]); additions + 1];
        commands[0].1 = first;
        let cost = limit_replies(&mut commands);
        let scripts = commands
            .iter()
            .filter(|(_, command)| command[0] == "EVAL")
            .count();
        assert!(scripts == 0 || cost.all_replies() <= REMEMBERED_MAX_BYTES);
        scripts
    }

    #[test]
    fn all_replies_count_only_in_a_transaction_that_needs_a_script() {
        let lmove = request!["LMOVE", "a", "b", "LEFT", "LEFT"];
        assert_eq!(scripts_among(request!["DEL", "a"], 5000), 0);
        assert_eq!(scripts_among(lmove.clone(), 10), 1);
        assert!(scripts_among(lmove, 5000) > 4000);
    }
}
