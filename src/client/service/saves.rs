//! Runs SAVE, BGSAVE and BGREWRITEAOF, and keeps what INFO and LASTSAVE say about them.
//!
//! Each takes a snapshot. Under the name `redis-server`, the server then writes Redis's files. It also decides
//! on SHUTDOWN, which depends on a save.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::base::lock;
use crate::base::platform::unix_time;
use crate::client::commands::administration::Shutdown;
use crate::kv::rdb::state_properties;
use crate::kv::{Code, DataVersion, Error, Reply, Store};
use crate::node::{Node, Outcome, Task, stopping};

/// Asks the server to write Redis's files.
#[derive(Debug)]
pub(crate) struct SaveRequest {
    /// Includes the append-only files even without `appendonly`.
    pub rewrites_log: bool,
    pub done: oneshot::Sender<Result<(), String>>,
}

/// Asks the server to stop.
#[derive(Debug)]
pub(crate) struct ShutdownRequest {
    pub options: Result<Shutdown, Error>,
    pub done: oneshot::Sender<Result<(), Error>>,
}

/// Returns the properties of a save, given its state and the data directory.
type PropertyReader = fn(&Store, &Path) -> Vec<(String, Bytes)>;

#[derive(Debug, Default)]
pub(crate) struct Saves {
    properties: OnceLock<(PropertyReader, PathBuf)>,
    shutdowns: OnceLock<mpsc::Sender<ShutdownRequest>>,
    files: OnceLock<mpsc::Sender<SaveRequest>>,
    /// The `save` directive, as pairs of seconds and changes.
    pub rules: Mutex<Vec<(u64, u64)>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the background save that is running began.
    begun_at: Option<Instant>,
    last_duration: Option<Duration>,
    last_failed: bool,
    /// The `appendonly` directive.
    is_append_only: bool,
    /// Whether `appendonly` was turned on, and the save that follows has not begun.
    is_rewrite_scheduled: bool,
    /// Whether the node has started with persistence turned off.
    is_volatile: bool,
    /// Whether it has started as `valkey-server`.
    is_valkey: bool,
    /// The [`DataVersion`] of Redis's files, as far as it is known.
    digest: Option<u64>,
    changes: Option<u64>,
    flushes: Option<u64>,
    written_at_s: Option<u64>,
    /// Why Redis's files need the operator's attention.
    problem: Option<&'static str>,
    /// Names the replaced data directories that have unsaved writes.
    unsaved_problem: Option<String>,
    /// The last value that CONFIG SET has given `auto-aof-rewrite-percentage`.
    rewrite_percentage: Option<u32>,
}

impl Saves {
    /// From now on, each save sends a request to the result.
    pub(crate) fn write_files(&self, is_append_only: bool, is_volatile: bool) -> mpsc::Receiver<SaveRequest> {
        let (sender, requests) = mpsc::channel(1);
        self.files.get_or_init(|| sender);
        let mut state = lock(&self.state);
        (state.is_append_only, state.is_volatile) = (is_append_only, is_volatile);
        state.written_at_s = Some(unix_time().as_secs());
        requests
    }

    pub(crate) fn set_property_reader(&self, read: PropertyReader, data_dir: &Path) {
        self.properties.get_or_init(|| (read, data_dir.into()));
    }

    /// The properties that a save of this state would have. Can block on the disk.
    pub(crate) fn properties(&self, store: &Store) -> Vec<(String, Bytes)> {
        match self.properties.get() {
            Some((read, data_dir)) => read(store, data_dir),
            None => state_properties(store),
        }
    }

    /// From now on, each SHUTDOWN sends a request to the result.
    pub(crate) fn accept_shutdowns(&self) -> mpsc::Receiver<ShutdownRequest> {
        let (sender, requests) = mpsc::channel(1);
        self.shutdowns.get_or_init(|| sender);
        requests
    }

    /// Succeeds once the node has begun to stop.
    pub(crate) async fn shut_down(&self, options: Result<Shutdown, Error>) -> Result<(), Error> {
        let shutdowns = self.shutdowns.get().ok_or_else(Shutdown::rejection)?;
        let (done, result) = oneshot::channel();
        let sent = shutdowns.send(ShutdownRequest { options, done }).await;
        sent.map_err(|_| stopping())?;
        result.await.map_err(|_| stopping())?
    }

    pub(crate) fn is_volatile(&self) -> bool {
        lock(&self.state).is_volatile
    }

    pub(crate) fn is_valkey(&self) -> bool {
        lock(&self.state).is_valkey
    }

    pub(crate) fn set_valkey(&self, is_valkey: bool) {
        lock(&self.state).is_valkey = is_valkey;
    }

    pub(crate) fn is_append_only(&self) -> bool {
        lock(&self.state).is_append_only
    }

    /// As in Redis, turning it on schedules a save that writes the append-only files.
    pub(crate) fn set_append_only(&self, is_on: bool) {
        let mut state = lock(&self.state);
        (state.is_append_only, state.is_rewrite_scheduled) = (is_on, is_on);
    }

    /// Redis's procedure for a backup sets it to 0, waits until no rewrite is in progress, and copies the append-only
    /// files. They must then have the earlier writes.
    pub(crate) fn set_rewrite_percentage(&self, percentage: u32) {
        let mut state = lock(&self.state);
        state.rewrite_percentage = Some(percentage);
        state.is_rewrite_scheduled |= percentage == 0 && state.is_append_only;
    }

    /// It has no other effect.
    pub(crate) fn rewrite_percentage(&self) -> u32 {
        lock(&self.state).rewrite_percentage.unwrap_or(100)
    }

    pub(crate) fn is_rewrite_scheduled(&self) -> bool {
        lock(&self.state).is_rewrite_scheduled
    }

    pub(crate) fn has_files(&self) -> bool {
        self.files.get().is_some()
    }

    pub(crate) async fn save(&self, node: &Node, rewrites_log: bool) -> Result<(), Error> {
        match node.ask(Task::Snapshot).await {
            // Redis's files do not depend on the snapshot.
            Some(Outcome::Reply(Reply::Error(error))) if !self.has_files() => return Err(error),
            Some(_) => {}
            None if node.is_stopped() => return Err(stopping()),
            None => {
                return Err(Error::new(
                    Code::Busy,
                    "too many requests are waiting; nothing was saved",
                ));
            }
        }
        let Some(files) = self.files.get() else {
            return Ok(());
        };
        let (done, result) = oneshot::channel();
        files
            .send(SaveRequest { rewrites_log, done })
            .await
            .map_err(|_| stopping())?;
        result
            .await
            .map_err(|_| stopping())?
            .map_err(|text| Error::new(Code::Err, text))
    }

    /// Whether a background save is running or scheduled.
    pub(crate) fn in_progress(&self) -> bool {
        let state = lock(&self.state);
        state.begun_at.is_some() || state.is_rewrite_scheduled
    }

    /// Also true before the first save.
    pub(crate) fn last_succeeded(&self) -> bool {
        !lock(&self.state).last_failed
    }

    /// Starts a background save, unless one is running.
    pub(crate) fn begin(&self) -> bool {
        let mut state = lock(&self.state);
        let was_running = state.begun_at.is_some();
        state.begun_at.get_or_insert_with(Instant::now);
        state.is_rewrite_scheduled &= was_running;
        !was_running
    }

    pub(crate) fn end(&self, succeeded: bool) {
        let mut state = lock(&self.state);
        state.last_duration = state.begun_at.take().map(|at| at.elapsed());
        state.last_failed = !succeeded;
    }

    /// How long the running background save and the last one have taken.
    pub(crate) fn durations(&self) -> [Option<Duration>; 2] {
        let state = lock(&self.state);
        [state.begun_at.map(|at| at.elapsed()), state.last_duration]
    }

    /// Sets the digest of the data in the files that the node has found.
    pub(crate) fn on_seen(&self, digest: Option<u64>, problem: Option<&'static str>) {
        let mut state = lock(&self.state);
        state.digest = digest;
        if std::mem::replace(&mut state.problem, problem) != problem
            && let Some(problem) = problem
        {
            tracing::warn!("{problem}");
        }
    }

    pub(crate) fn set_unsaved_problem(&self, problem: Option<String>) {
        lock(&self.state).unsaved_problem = problem;
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let state = lock(&self.state);
        Vec::from_iter(
            state
                .problem
                .map(String::from)
                .into_iter()
                .chain(state.unsaved_problem.clone()),
        )
    }

    /// Changes count from this version on, unless there has been a save.
    pub(crate) fn on_replayed(&self, version: DataVersion) {
        let mut state = lock(&self.state);
        state.changes.get_or_insert(version.changes);
        state.flushes.get_or_insert(version.flushes);
    }

    pub(crate) fn on_written(&self, version: DataVersion) {
        let mut state = lock(&self.state);
        (state.digest, state.changes) = (Some(version.digest), Some(version.changes));
        (state.written_at_s, state.last_failed) = (Some(unix_time().as_secs()), false);
        (state.flushes, state.problem) = (Some(version.flushes), None);
    }

    /// When Redis's files were written, or else when the node started. `None` if it keeps no such files.
    pub(crate) fn written_at_s(&self) -> Option<u64> {
        lock(&self.state).written_at_s
    }

    /// Whether a `FLUSHALL` needs a save. Redis saves at once if it has rules, so that no start brings the keys back.
    pub(crate) fn has_unsaved_flush(&self, now: DataVersion) -> bool {
        let has_rules = !lock(&self.rules).is_empty();
        let state = lock(&self.state);
        // Without a digest, the files are not this node's last save, and may be a backup to restore.
        has_rules && state.digest.is_some() && state.flushes.is_some_and(|saved| now.flushes > saved)
    }

    /// How many changes Redis's files lack, if the node keeps any. Only 0 is exact.
    pub(crate) fn changes(&self, now: DataVersion) -> Option<u64> {
        let state = lock(&self.state);
        // A snapshot from the leader restarts the count.
        let count = state.changes.map_or(0, |saved| now.changes.abs_diff(saved));
        let is_current = state.digest == Some(now.digest);
        self.has_files()
            .then_some(if is_current { 0 } else { count.max(1) })
    }
}
