//! Writes records to a cluster, in transactions that a session makes safe to retry.
//!
//! Small keys go in a [`Bundle`], unless the feature level, the user's permissions or `limits.max_request` forbid that.
//! Any other collection, or a string too long for one request, goes through [`Staging`].
//!
//! Batches of whole keys are sent concurrently. Those with a part of a key are sent one at a time.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::bundle::{Bundle, Bundled};
use super::capacity::Need;
use super::compare::{self, DIFFERENT, Digest, EQUAL};
use super::library::{self, Library};
use super::rdb_writer::has_plain_encoding;
use super::record::{Record, quoted, unix_ms, weight};
use super::senders::{Outcome, Senders, Transaction};
use super::server::{Cluster, Server};
use super::session::Session;
use super::staging::{PADDING, Staging, has_expired};
use super::tally::Tally;
use crate::base::limits::IMPORTED_MAX_BYTES;
use crate::base::slot::key_slot;
use crate::cmd::remote::{Reply, Request, request};
use crate::kv::{SizeLimits, ValueType};

/// Small enough not to delay other clients' writes noticeably.
const BATCH_BYTES: usize = 128 << 10;
/// The latest expiry that a command accepts, in 146 million years. Redis and relative TTLs can exceed it.
pub(super) const EXPIRY_MAX_MS: u64 = i64::MAX as u64 / 2;

const EXISTS: &str = "already present; see --overwrite";
const EMPTY: &str = "empty collection";
pub(super) const EXPIRED: &str = "expired";
pub(super) const OBSTACLES: &str = "see the keys and databases that cannot be imported";

#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    pub overwrite: bool,
    /// Whether a key that exists is read, to tell whether it has the same value.
    pub compares: bool,
    pub dry_run: bool,
    pub leased_ttl: Option<Duration>,
}

/// What a command's reply means.
enum Step {
    Prepare,
    /// Returns 0 if the staging key is gone.
    Refresh,
    /// Returns nil or 0 if the key exists.
    Publish(Digest),
    /// See [`Bundle::into_request`].
    Bundle(Bundled),
    /// The last command of a merge.
    Merge,
    /// `EXISTS` in a dry run, for a key that needs this memory.
    Probe(Need, Digest),
}

/// The key and the meaning of each command in a batch.
type Steps = Vec<(Bytes, Step)>;

/// The state of the key that is being loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Current {
    Empty,
    Started,
    Skipped,
}

pub(super) struct Loader {
    cluster: Cluster,
    policy: Policy,
    /// The database of the batch; `None` until one is selected.
    database: Option<u32>,
    session: Session,
    /// The end of the staging keys' names.
    suffix: String,
    /// How far the cluster's clock is ahead of this machine's.
    clock_offset_ms: i64,
    commands: Vec<Request>,
    steps: Steps,
    /// The keys of the batch that are in no command yet.
    bundle: Bundle,
    /// See [`Loader::may_combine`].
    combines: Option<bool>,
    batch_bytes: usize,
    /// The batch's staging keys, which remain if their keys exist.
    leftovers: Vec<Bytes>,
    /// Started by the first full batch.
    senders: Option<Senders>,
    in_flight: VecDeque<(Steps, Outcome)>,
    /// In a dry run, the memory for the current key, for the keys that the cluster lacks, and for all keys.
    key_need: Need,
    need: Need,
    total_need: Need,
    current: Current,
    /// Of the current key, if the policy compares.
    digest: Digest,
    /// The keys of the latest batch that exist, and have yet to be compared.
    present: Vec<(Bytes, Digest)>,
    /// A staging key that outlives its transaction.
    staged: Option<Staging>,
    /// Whether the staged hash has a field that keeps it from vanishing when its other fields expire.
    has_placeholder: bool,
    /// The key that the last command of each batch names.
    marker: Option<Staging>,
    has_conflicts: bool,
    imported: u64,
    tally: Tally,
}

impl Loader {
    pub(super) fn new(mut cluster: Cluster, policy: Policy) -> Result<Loader> {
        let session = match policy.dry_run {
            true => Session::default(),
            false => Session::open(&mut cluster)?,
        };
        Loader::in_session(cluster, session, policy)
    }

    pub(super) fn in_session(mut cluster: Cluster, session: Session, policy: Policy) -> Result<Loader> {
        let padding = cluster.slots().map_or("", |_| PADDING);
        Ok(Loader {
            clock_offset_ms: cluster.clock_offset_ms()?.unwrap_or(0),
            cluster,
            policy,
            database: None,
            suffix: format!(".raftline-import-{}{padding}", session.id),
            session,
            commands: Vec::new(),
            steps: Vec::new(),
            bundle: Bundle::default(),
            combines: None,
            batch_bytes: 0,
            leftovers: Vec::new(),
            senders: None,
            in_flight: VecDeque::new(),
            key_need: Need::default(),
            need: Need::default(),
            total_need: Need::default(),
            current: Current::Empty,
            digest: Digest::default(),
            present: Vec::new(),
            staged: None,
            has_placeholder: false,
            marker: None,
            has_conflicts: false,
            imported: 0,
            tally: Tally::new(policy.dry_run),
        })
    }

    pub(super) fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// The time on the cluster's clock, which decides when keys expire.
    fn now_ms(&self) -> u64 {
        unix_ms().saturating_add_signed(self.clock_offset_ms)
    }

    /// Completes the batch, and continues in this database.
    fn select(&mut self, database: u32) -> Result<()> {
        if self.database != Some(database) {
            self.flush()?;
            self.cluster.select(database)?;
            self.database = Some(database);
        }
        Ok(())
    }

    /// Gives a record its final expiry, and splits it into requests.
    fn split(&self, mut record: Record) -> impl Iterator<Item = Record> + use<> {
        if let Some(ttl) = self.policy.leased_ttl.filter(|_| record.leased) {
            record.expires_at_ms = Some(self.now_ms().saturating_add(ttl.as_millis() as u64));
            record.leased = false;
        }
        record.expires_at_ms = record.expires_at_ms.map(|time| time.min(EXPIRY_MAX_MS));
        record.into_requests(self.cluster.max_request().unwrap_or(0))
    }

    /// Fails if [`Loader::load`] would need too large a request. Writes nothing, and must precede the first `load`.
    pub(super) fn check_size(&mut self, record: Record) -> Result<()> {
        for chunk in self.split(record) {
            if self.current == Current::Skipped || self.reason_to_skip(&chunk).is_some() {
                self.current = Current::Skipped;
            } else {
                self.cluster
                    .check_request_size(&chunk.key, chunk.request_bytes())?;
            }
            if !chunk.more {
                self.current = Current::Empty;
            }
        }
        Ok(())
    }

    pub(super) fn load(&mut self, record: Record) -> Result<()> {
        self.select(record.database)?;
        if self.policy.compares {
            let has_expiries = !record.field_expiries.is_empty();
            self.digest
                .add(&record, if has_expiries { self.now_ms() } else { 0 });
        }
        for chunk in self.split(record) {
            let is_last = !chunk.more;
            if self.current != Current::Skipped {
                self.load_chunk(chunk)?;
            }
            if is_last {
                (self.current, self.has_placeholder, self.key_need) =
                    (Current::Empty, false, Need::default());
                self.digest = Digest::default();
            }
            if self.batch_bytes >= BATCH_BYTES {
                self.send()?;
            }
        }
        Ok(())
    }

    /// Sends commands that add a chunk to an existing key. They run after those of all earlier calls.
    pub(super) fn merge(&mut self, chunk: &Record, commands: &[Request]) -> Result<()> {
        self.select(chunk.database)?;
        if self.policy.dry_run {
            self.need += Need::of(chunk);
            self.imported += u64::from(!chunk.more);
            return self.cluster.check_request_size(&chunk.key, chunk.request_bytes());
        }
        self.prepare(chunk, commands.iter().cloned());
        if let Some((_, step)) = self.steps.last_mut().filter(|_| !chunk.more) {
            *step = Step::Merge;
        }
        if self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Ends each transaction with the `DEL` of an absent key with this prefix, which identifies it in the history.
    pub(super) fn mark_batches(&mut self, prefix: &str) {
        let mut marker = Staging(format!("{prefix}{PADDING}").into());
        marker.move_to_slot(self.cluster.slots().map_or(0, |slots| slots.first));
        self.marker = Some(marker);
    }

    /// Whether a write has found that its key exists.
    pub(super) fn has_conflicts(&self) -> bool {
        self.has_conflicts
    }

    /// See [`Tally::is_complete`]. All batches must be acknowledged.
    pub(super) fn is_complete(&self) -> bool {
        self.tally.is_complete()
    }

    /// Counts a key that is not to be imported, once for all its chunks.
    pub(super) fn omit(&mut self, record: &Record, reason: &str) {
        if !record.more {
            self.tally.omit(&record.key, reason);
        }
    }

    fn load_chunk(&mut self, record: Record) -> Result<()> {
        let chunk = &record;
        if let Some(reason) = self.reason_to_skip(chunk) {
            match reason {
                EXPIRED | EMPTY => self.tally.omit(&chunk.key, reason),
                _ => self.tally.skip(&chunk.key, reason),
            }
            self.current = Current::Skipped;
            if let Some(staging) = self.staged.take() {
                self.queue(chunk, Step::Prepare, staging.command("DEL"));
            }
            return Ok(());
        }
        let fits = self.cluster.check_request_size(&chunk.key, chunk.request_bytes());
        if !self
            .tally
            .require(&chunk.key, "an element exceeds limits.max_request", fits)?
        {
            self.current = Current::Skipped;
            return Ok(());
        }
        if self.policy.dry_run {
            self.probe(chunk);
        } else if self.current == Current::Empty
            && has_plain_encoding(chunk)
            && self.may_combine(&chunk.key)?
        {
            return self.add_to_bundle(record);
        } else if chunk.kind == ValueType::String && !chunk.more && self.staged.is_none() {
            self.set_string(chunk);
        } else {
            self.stage(chunk)?;
        }
        if !chunk.is_empty() {
            self.current = Current::Started;
        }
        Ok(())
    }

    /// Whether one command may name all keys of a batch: `IMPORT KEYS`, or in a dry run `EXISTS`. The first call asks
    /// the cluster.
    fn may_combine(&mut self, first: &[u8]) -> Result<bool> {
        if let Some(combines) = self.combines {
            return Ok(combines);
        }
        let mut combines = self.cluster.is_known_to_accept(IMPORTED_MAX_BYTES);
        if combines && !self.policy.dry_run {
            let empty = self.session.wrap(Bundle::default().into_request(false).0);
            let reply = self
                .cluster
                .write(&empty)
                .and_then(|reply| match reply.is_temporary() {
                    true => reply.into_result(),
                    false => Ok(reply),
                });
            combines = reply
                .with_context(|| cannot_import_batch(first))?
                .code()
                .is_none();
        }
        Ok(*self.combines.insert(combines))
    }

    fn add_to_bundle(&mut self, record: Record) -> Result<()> {
        // On a shard, the keys of a command need the same slot.
        let is_apart = |last: &Bytes| key_slot(last) != key_slot(&record.key);
        if self.cluster.slots().is_some() && self.bundle.last_key().is_some_and(is_apart) {
            self.end_bundle();
        }
        self.batch_bytes += self.bundle.add(record, self.digest)?;
        Ok(())
    }

    fn end_bundle(&mut self) {
        if self.bundle.last_key().is_some() {
            let (command, keys) = take(&mut self.bundle).into_request(self.policy.overwrite);
            let first = keys.first().map(|(key, _)| key.clone()).unwrap_or_default();
            self.commands.push(command);
            self.steps.push((first, Step::Bundle(keys)));
        }
    }

    fn reason_to_skip(&self, chunk: &Record) -> Option<&'static str> {
        if chunk.expires_at_ms.is_some_and(|time| time <= self.now_ms()) && !chunk.leased {
            Some(EXPIRED)
        } else if chunk.check_limits().is_err() {
            Some("key or value outside the size limits")
        } else if chunk.leased {
            Some("attached to a lease; see --leased-ttl")
        } else if self.current == Current::Empty && chunk.is_empty() && !chunk.more {
            Some(EMPTY)
        } else {
            None
        }
    }

    fn probe(&mut self, chunk: &Record) {
        self.key_need += Need::of(chunk);
        if !chunk.more {
            self.total_need += self.key_need;
            let step = Step::Probe(self.key_need, self.digest);
            self.queue(chunk, step, request!["EXISTS", chunk.key.clone()]);
        }
    }

    fn set_string(&mut self, record: &Record) {
        let mut set = Request::with_capacity(6);
        set.extend([Bytes::from("SET"), record.key.clone()]);
        set.extend_from_slice(&record.items);
        if let Some(time) = record.expires_at_ms {
            set.extend(request!["PXAT", time.to_string()]);
        }
        if !self.policy.overwrite {
            set.push("NX".into());
        }
        self.queue(record, Step::Publish(self.digest), set);
    }

    /// It differs for different keys.
    fn staging_key(&self, key: &Bytes) -> Bytes {
        let key_max = SizeLimits::LATEST.key_max_bytes;
        if key.len() + self.suffix.len() <= key_max {
            return [key.as_ref(), self.suffix.as_bytes()].concat().into();
        }
        let suffix = format!("{}-{:032x}", self.suffix, xxh3_128(key));
        let start = key.slice(..key_max - suffix.len());
        [start.as_ref(), suffix.as_bytes()].concat().into()
    }

    fn stage(&mut self, chunk: &Record) -> Result<()> {
        let mut staging = Staging(self.staging_key(&chunk.key));
        if self.cluster.slots().is_some() {
            staging.move_to_slot(key_slot(&chunk.key));
        }
        if self.staged.is_some() {
            self.queue(chunk, Step::Refresh, staging.refresh());
        }
        self.prepare(chunk, staging.add(chunk, self.current == Current::Empty));
        if chunk.more && !chunk.field_expiries.is_empty() && !self.has_placeholder {
            self.prepare(chunk, [staging.add_placeholder()]);
            self.has_placeholder = true;
        }
        self.prepare(chunk, staging.expire_fields(chunk));
        // One of a stream's commands could fail after others have created the key.
        if !chunk.is_empty() && (chunk.more || chunk.kind == ValueType::Stream) {
            self.prepare(chunk, [staging.refresh()]);
            self.staged = Some(staging.clone());
        }
        if chunk.more {
            Ok(())
        } else {
            self.publish(chunk, staging)
        }
    }

    fn publish(&mut self, last: &Record, staging: Staging) -> Result<()> {
        let (was_staged, is_shard) = (self.staged.is_some(), self.cluster.slots().is_some());
        if was_staged {
            // A failed command does not abort its transaction, so confirm every chunk before the rename.
            self.flush()?;
            self.queue(last, Step::Refresh, staging.command("PERSIST"));
            self.staged = None;
        }
        self.prepare(last, staging.complete(last, self.has_placeholder));
        self.queue(
            last,
            Step::Publish(self.digest),
            staging.rename(&last.key, self.policy.overwrite),
        );
        match (self.policy.overwrite, is_shard) {
            (true, _) => {}
            (false, true) => self.prepare(last, [staging.command("DEL")]),
            (false, false) => self.leftovers.push(staging.0),
        }
        // The staging key could expire before this shard's batch is full.
        if was_staged && is_shard {
            self.send()
        } else {
            Ok(())
        }
    }

    fn prepare(&mut self, record: &Record, commands: impl IntoIterator<Item = Request>) {
        for command in commands {
            self.queue(record, Step::Prepare, command);
        }
    }

    fn queue(&mut self, record: &Record, step: Step, command: Request) {
        self.end_bundle();
        self.batch_bytes += weight(&command);
        self.commands.push(command);
        self.steps.push((record.key.clone(), step));
    }

    /// Sends a full batch, and waits for it only if later ones depend on it.
    fn send(&mut self) -> Result<()> {
        if self.policy.dry_run || self.staged.is_some() {
            return self.flush();
        }
        let senders = self.senders.get_or_insert_with(|| Senders::start(&self.cluster));
        let Some(others) = senders.count().checked_sub(1) else {
            return self.flush();
        };
        self.collect(others)?;
        let (transaction, steps) = self.take_batch();
        if let Some(senders) = &mut self.senders {
            self.in_flight.push_back((steps, senders.send(transaction)));
        }
        Ok(())
    }

    /// Sends the batch, and returns once all batches are acknowledged.
    pub(super) fn flush(&mut self) -> Result<()> {
        self.collect(0)?;
        self.end_bundle();
        if self.commands.is_empty() {
            return Ok(());
        }
        let (transaction, steps) = self.take_batch();
        let replies = match self.policy.dry_run {
            true => self.read_probes(&transaction.commands, &steps),
            false => transaction.run(&mut self.cluster),
        };
        self.count_batch(steps, replies)
    }

    /// Usually none of the keys exists, which one request can show.
    fn read_probes(&mut self, probes: &[Request], steps: &Steps) -> Result<Vec<Reply>> {
        let all_absent = Reply::Integer(0);
        let mut exists = request!["EXISTS"];
        exists.extend(steps.iter().map(|(key, _)| key.clone()));
        if self.cluster.slots().is_none()
            && self.may_combine(b"")?
            && self.cluster.read(exists)? == all_absent
        {
            return Ok(vec![all_absent; probes.len()]);
        }
        self.cluster.read_all(probes)
    }

    fn take_batch(&mut self) -> (Transaction, Steps) {
        self.end_bundle();
        if let Some(first) = self.leftovers.first() {
            self.steps.push((first.clone(), Step::Prepare));
            self.commands
                .push([request!["DEL"], take(&mut self.leftovers)].concat());
        }
        if let Some(marker) = &self.marker {
            self.steps.push((marker.0.clone(), Step::Prepare));
            self.commands.push(marker.command("DEL"));
        }
        self.batch_bytes = 0;
        // For a transaction, a node would copy each block that it changes, in order to roll back.
        let is_alone = matches!(self.steps.as_slice(), [(_, Step::Bundle(_))]);
        let last = self.commands.pop_if(|_| is_alone);
        let transaction = Transaction {
            database: self.database.unwrap_or(0),
            commands: take(&mut self.commands),
            exec: self.session.wrap(last.unwrap_or_else(|| request!["EXEC"])),
        };
        (transaction, take(&mut self.steps))
    }

    /// Waits for the oldest batches, until at most `left` are in flight.
    fn collect(&mut self, left: usize) -> Result<()> {
        while self.in_flight.len() > left
            && let Some((steps, outcome)) = self.in_flight.pop_front()
        {
            self.count_batch(steps, outcome.wait())?;
        }
        Ok(())
    }

    fn count_batch(&mut self, steps: Steps, replies: Result<Vec<Reply>>) -> Result<()> {
        let first = steps.first().map(|(key, _)| key.clone()).unwrap_or_default();
        let replies = replies.with_context(|| cannot_import_batch(&first))?;
        for ((key, step), reply) in steps.into_iter().zip(replies) {
            self.count(&key, step, reply)
                .with_context(|| format!("cannot import {}", quoted(&key)))?;
        }
        compare::report_present(&mut self.cluster, &take(&mut self.present), &mut self.tally);
        Ok(())
    }

    fn count(&mut self, key: &Bytes, step: Step, reply: Reply) -> Result<()> {
        if has_expired(&reply) {
            self.tally.omit(key, EXPIRED);
            return Ok(());
        }
        if reply.code() == Some(b"NOPERM") {
            let denied = reply.into_result().map(drop);
            return self
                .tally
                .require(key, "the user may not access it", denied)
                .map(drop);
        }
        let reply = reply.into_result()?;
        let is_zero = matches!(reply, Reply::Nil | Reply::Integer(0));
        match step {
            Step::Bundle(keys) => self.count_bundle(&keys, reply)?,
            Step::Prepare => {}
            Step::Refresh => ensure!(!is_zero, "its staging key expired or was deleted"),
            Step::Publish(digest) if is_zero => {
                self.has_conflicts = true;
                self.count_present(key, digest);
            }
            Step::Probe(_, digest) if !is_zero && !self.policy.overwrite => self.count_present(key, digest),
            Step::Probe(need, _) if is_zero => {
                self.need += need;
                self.imported += 1;
            }
            Step::Publish(_) | Step::Merge | Step::Probe(..) => self.imported += 1,
        }
        Ok(())
    }

    fn count_bundle(&mut self, keys: &Bundled, reply: Reply) -> Result<()> {
        let positions = reply.into_list()?;
        self.imported += keys.len().saturating_sub(positions.len()) as u64;
        for position in positions {
            let present = keys.get(usize::try_from(position.into_integer()?)?);
            let (key, digest) = present.context("unexpected reply to IMPORT KEYS")?;
            self.has_conflicts = true;
            self.count_present(key, *digest);
        }
        Ok(())
    }

    fn count_present(&mut self, key: &Bytes, digest: Digest) {
        match self.policy.compares {
            true => self.present.push((key.clone(), digest)),
            false => self.tally.skip(key, EXISTS),
        }
    }

    /// At the end of a dry run, prints what the data needs, including the keys that are present already.
    pub(super) fn report_size(&self) {
        self.total_need.report(&self.cluster);
    }

    /// At the end of a dry run, takes this much of the cluster's data for free memory.
    pub(super) fn allow_eviction(&mut self, bytes: u64) {
        self.need = self.need.less(bytes);
    }

    /// At the end of a dry run, fails if the import would probably evict keys.
    pub(super) fn check_no_eviction(&mut self) -> Result<()> {
        // The values that it replaces may be far smaller.
        let need = if self.policy.overwrite {
            self.total_need
        } else {
            self.need
        };
        need.check_no_eviction(&mut self.cluster)
    }

    /// At the end of a dry run, fails if the import would.
    pub(super) fn check_obstacles(&mut self) -> Result<()> {
        self.need.check(&mut self.cluster)?;
        ensure!(!self.tally.has_obstacles(), OBSTACLES);
        Ok(())
    }

    /// Reports the libraries that it skips, and returns the number of the others. The batch must be empty.
    pub(super) fn load_libraries(&mut self, libraries: &[Library]) -> Result<usize> {
        let (names, present) = match self.policy.overwrite || libraries.is_empty() {
            true => (Vec::new(), Vec::new()),
            false => (
                library::names(&mut self.cluster).unwrap_or_default(),
                library::present(&mut self.cluster)?,
            ),
        };
        let mut loaded = 0;
        for library in libraries {
            if present.contains(library) {
                library::report_skipped(library, EQUAL);
                continue;
            }
            let load = library.load(self.policy.overwrite);
            let reply = match names.contains(&library.name) {
                true => Reply::error(DIFFERENT),
                false if self.policy.dry_run => Reply::Nil,
                false => self.cluster.read(self.session.wrap(load))?,
            };
            match (
                reply.is_temporary() || reply.is_import_rejection(),
                reply.into_result(),
            ) {
                (_, Ok(_)) => loaded += 1,
                (false, Err(error)) => {
                    library::report_skipped(library, &error.to_string());
                    self.tally.mark_incomplete();
                }
                (true, Err(error)) => {
                    return Err(error.context(format!("cannot load {}", quoted(&library.name))));
                }
            }
        }
        Ok(loaded)
    }

    /// Waits for the batches in flight, reports the skipped keys, and returns the number imported.
    pub(super) fn finish(&mut self) -> u64 {
        while !self.in_flight.is_empty() {
            self.collect(self.in_flight.len() - 1).ok();
        }
        self.tally.report();
        self.imported
    }

    /// Like [`Loader::finish`], and closes the session. What cannot be cleaned up expires.
    pub(super) fn close(mut self) -> u64 {
        let imported = self.finish();
        if !self.policy.dry_run
            && self.session.close(&mut self.cluster).is_ok()
            && let Some(staging) = self.staged
        {
            self.cluster.call(&staging.command("DEL")).ok();
        }
        imported
    }
}

fn cannot_import_batch(first: &[u8]) -> String {
    format!("cannot import the batch that starts at {}", quoted(first))
}
