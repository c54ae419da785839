//! Saves Redis's files on request, when a `save` rule is due, after `FLUSHALL`, and at a clean stop.
//!
//! One save runs at a time, on its own thread, from a copy of the state. That copy keeps overwritten data alive, so the
//! node paces writes near its memory limit as it does during a snapshot.

mod shutdown;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::shutdown::Obeyed;
use super::current::{RESTORE_REMEDY, is_configured_single};
use super::names::record_instance;
use super::nosave::{self, replaced_directories};
use super::properties::properties;
use super::record::Record;
use super::replace::Replacement;
use super::watch::Watch;
use crate::base::lock;
use crate::client::{SaveRequest, Service};
use crate::config::{Config, Persistence};
use crate::kv::{DataVersion, DbIndex, Import, Reply};
use crate::node::{HeldView, Node, NodeError, Outcome, ReadMode, Rescue, Task, yield_to_requests};
use crate::storage::volatile;

const RULE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a rule's save has failed, as in Redis.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping node tries to catch up with its cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

const BEHIND_AT_STOP: &str = "the data directory has every write, but Redis's files are behind";
/// Users look for this before they return to Redis.
const SAVED: &str = "saved Redis's files";
const CLUSTER_REMEDY: &str =
    "To return to Redis, stop the writers, and run SAVE here before you stop any node";

pub(in crate::server) struct Saver {
    persistence: Persistence,
    data_dir: PathBuf,
    reserve_bytes: u64,
    node: Node,
    service: Arc<Service>,
    is_configured_single: bool,
    has_started: AtomicBool,
    /// Cancelled when only the last save remains.
    stop: CancellationToken,
    /// A child of `stop`, which ends any save but the last. `SHUTDOWN NOSAVE` cancels and replaces it.
    interrupt: Mutex<CancellationToken>,
    shutdown: OnceLock<Obeyed>,
    /// Held during a save, and during a check of the files.
    turn: tokio::sync::Mutex<Turn>,
}

struct Turn {
    /// The time of the last successful save, or of the start.
    saved_at: Instant,
    watch: Watch,
    /// The replaced data directories that may have unsaved writes.
    replaced: Vec<PathBuf>,
}

/// Why the node saves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Request {
        rewrites_log: bool,
    },
    Rule,
    /// Precedes the stop, which happens only if it succeeds.
    Shutdown {
        writes_dump: bool,
    },
    Stop {
        writes_dump: bool,
    },
}

impl Saver {
    /// Returns `None` unless the node runs as `redis-server`.
    pub(in crate::server) fn new(config: &Config, node: &Node, service: &Arc<Service>) -> Option<Arc<Saver>> {
        let persistence = config.launch.persistence.clone()?;
        lock(&service.saves.rules).clone_from(&persistence.save);
        let requests = service
            .saves
            .write_files(persistence.appendonly, config.launch.is_volatile);
        service.saves.set_valkey(persistence.is_valkey);
        service
            .saves
            .set_property_reader(properties, &config.node.data_dir);
        let stop = CancellationToken::new();
        let saver = Arc::new(Saver {
            persistence,
            data_dir: config.node.data_dir.clone(),
            reserve_bytes: config.storage.min_free_space,
            node: node.clone(),
            service: Arc::clone(service),
            has_started: AtomicBool::new(false),
            is_configured_single: is_configured_single(config),
            interrupt: stop.child_token().into(),
            stop,
            shutdown: OnceLock::new(),
            turn: Turn {
                saved_at: Instant::now(),
                watch: Watch::default(),
                replaced: Vec::new(),
            }
            .into(),
        });
        tokio::spawn(Arc::clone(&saver).serve(requests));
        tokio::spawn(Arc::clone(&saver).serve_shutdowns(service.saves.accept_shutdowns()));
        Some(saver)
    }

    /// Call it once the data directory is locked, and before the first write.
    pub(in crate::server) fn start(self: Arc<Self>) {
        self.has_started.store(true, Relaxed);
        let resumed = Record::resume(&self.persistence, &self.data_dir).and_then(|mut record| {
            let was_final = std::mem::take(&mut record.is_final);
            record.preferred = None;
            record_instance(&self.persistence, &self.data_dir)?;
            record.write(&self.data_dir)?;
            let is_used = !self.persistence.is_off() || record.dump.iter().any(|dump| dump.hash.is_some());
            Ok((record.digest(self.persistence.appendonly), is_used && !was_final))
        });
        let (digest, may_be_behind) = resumed
            .inspect_err(|error| tracing::warn!("{error:#}"))
            .unwrap_or_default();
        self.service.saves.on_seen(digest, None);
        let mut replaced = replaced_directories(&self.data_dir);
        self.service
            .saves
            .set_unsaved_problem(nosave::problem(&mut replaced));
        tokio::spawn(async move {
            let mut turn = self.turn.lock().await;
            turn.replaced = replaced;
            self.watch(&mut turn).await;
            drop(turn);
            self.service.until_loaded().await;
            while self.catch_up().await.is_err() {
                sleep(RULE_INTERVAL).await;
            }
            let version = self.version().await;
            self.service.saves.on_replayed(version);
            if may_be_behind && !self.node.sync_switch().is_blank() && digest != Some(version.digest) {
                tracing::warn!(
                    "Redis's files are behind: the latest writes are only in {}. Run SAVE before you copy the files \
                     or return to Redis. That overwrites them; to load the dump instead, {RESTORE_REMEDY}",
                    self.data_dir.display()
                );
            }
            self.follow_rules().await;
        });
    }

    async fn serve(self: Arc<Self>, mut requests: mpsc::Receiver<SaveRequest>) {
        while let Some(SaveRequest { rewrites_log, done }) = requests.recv().await {
            let _ = done.send(
                self.save(Cause::Request { rewrites_log })
                    .await
                    .map_err(|error| format!("{error:#}")),
            );
        }
    }

    async fn follow_rules(&self) {
        let saves = &self.service.saves;
        loop {
            let mut turn = self.turn.lock().await;
            if self.stop.is_cancelled() {
                return;
            }
            self.watch(&mut turn).await;
            let seconds = turn.saved_at.elapsed().as_secs();
            drop(turn);
            let is_due = |&(after, changes): &(u64, u64)| (after <= seconds).then_some(changes);
            let least = lock(&saves.rules).iter().filter_map(is_due).min();
            let has_due_rule = least.is_some() && saves.changes(self.version().await) >= least
                || saves.has_unsaved_flush(self.node.data_version());
            if (has_due_rule || saves.is_rewrite_scheduled()) && saves.begin() {
                let has_succeeded = self.save(Cause::Rule).await.is_ok();
                saves.end(has_succeeded);
                if !has_succeeded {
                    sleep(RETRY_INTERVAL).await;
                }
            }
            sleep(RULE_INTERVAL).await;
        }
    }

    /// The directives with which to save or watch the files.
    fn persistence(&self, is_append_only: bool) -> Persistence {
        Persistence {
            appendonly: is_append_only || self.service.saves.is_append_only(),
            ..self.persistence.clone()
        }
    }

    /// Reports files that another program has changed, and replaced directories with unsaved writes.
    async fn watch(&self, turn: &mut Turn) {
        let (mut watch, persistence) = (turn.watch.clone(), self.persistence(false));
        let (data_dir, mut replaced) = (self.data_dir.clone(), turn.replaced.clone());
        let check = move || {
            (
                watch.check(&persistence, &data_dir),
                watch,
                nosave::problem(&mut replaced),
            )
        };
        let Ok((seen, watch, unsaved)) = spawn_blocking(check).await else {
            return;
        };
        turn.watch = watch;
        self.service.saves.set_unsaved_problem(unsaved);
        match seen {
            Ok(None) => {}
            Ok(Some(seen)) => self.service.saves.on_seen(seen.digest, seen.problem),
            Err(error) => tracing::warn!("{error:#}"),
        }
    }

    async fn save(&self, cause: Cause) -> Result<()> {
        self.save_in_turn(cause, &mut *self.turn.lock().await)
            .await
            .map(drop)
    }

    /// Returns the revision that it has saved.
    async fn save_in_turn(&self, cause: Cause, turn: &mut Turn) -> Result<u64> {
        let save = async {
            let caught_up = self.stop.run_until_cancelled(self.catch_up()).await;
            caught_up.context("the node is shutting down")??;
            let state = into_view(self.node.copy_for_file().await)?;
            self.write(state, cause, None, turn).await
        };
        let revision = save.await.inspect_err(report)?;
        turn.saved_at = Instant::now();
        Ok(revision)
    }

    pub(in crate::server) fn saves_at_stop(&self) -> bool {
        self.last_save(self.shutdown.get().and_then(|obeyed| obeyed.options.save))
            .is_some()
    }

    /// Whether the last save writes the dump, if there is such a save. `save` is the choice of a `SHUTDOWN`.
    fn last_save(&self, save: Option<bool>) -> Option<bool> {
        let is_append_only = self.persistence.appendonly || self.service.saves.is_append_only();
        let writes_dump = save.unwrap_or(is_append_only || !lock(&self.service.saves.rules).is_empty());
        (self.has_started.load(Relaxed) && (writes_dump || is_append_only)).then_some(writes_dump)
    }

    /// Makes the last save, once the clients have left. It includes the entries that the node has not applied, because
    /// without a quorum any of them may have been acknowledged.
    pub(in crate::server) async fn finish(&self) -> Result<(), NodeError> {
        self.stop.cancel();
        let options = self
            .shutdown
            .get()
            .map(|obeyed| obeyed.options)
            .unwrap_or_default();
        let Some(writes_dump) = self.last_save(options.save) else {
            return Ok(());
        };
        let mut turn = self.turn.lock().await;
        let caught_up = timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        let doubt = match caught_up.is_ok_and(|view| view.is_ok()) {
            _ if self.is_alone().await => None,
            true => Some("the other members can still take writes"),
            false => Some("this member has not caught up with its cluster"),
        };
        let state = self.view(Task::Rescue(Rescue::Copy { has_tail: true })).await;
        // A node that is resyncing, or waits to be added, has nothing to save.
        let Ok(state) = state.inspect_err(report) else {
            return Ok(());
        };
        match self
            .write(state, Cause::Stop { writes_dump }, doubt, &mut turn)
            .await
        {
            Ok(_) => Ok(()),
            // If it is read-only, no save can ever succeed, as with a dump that is mounted to seed the data.
            Err(error) if is_read_only(&error) || options.is_forced => {
                tracing::warn!("{BEHIND_AT_STOP}: {error:#}");
                Ok(())
            }
            Err(error) => Err(NodeError::System {
                what: BEHIND_AT_STOP,
                error: io::Error::other(format!("{error:#}")),
            }),
        }
    }

    fn replacement(&self, cause: Cause) -> Replacement {
        let is_final = matches!(cause, Cause::Stop { .. });
        let (is_append_only, writes_dump) = match cause {
            Cause::Request { rewrites_log } => (rewrites_log, true),
            Cause::Rule => (false, true),
            // The next server follows the directive, whatever CONFIG SET has changed.
            Cause::Shutdown { writes_dump } | Cause::Stop { writes_dump } => {
                (self.persistence.appendonly, writes_dump)
            }
        };
        Replacement {
            persistence: self.persistence(is_append_only),
            reserve_bytes: (cause == Cause::Rule).then_some(self.reserve_bytes),
            data_dir: self.data_dir.clone(),
            is_final,
            writes_dump,
            cancel: if is_final {
                CancellationToken::new()
            } else {
                lock(&self.interrupt).clone()
            },
        }
    }

    /// Returns the revision of `state`. `doubt` says why that may lack acknowledged writes.
    async fn write(
        &self,
        state: HeldView,
        cause: Cause,
        doubt: Option<&str>,
        turn: &mut Turn,
    ) -> Result<u64> {
        self.watch(turn).await;
        let replacement = self.replacement(cause);
        let (is_final, writes_dump) = (replacement.is_final, replacement.writes_dump);
        let saved = self.shutdown.get().and_then(|obeyed| obeyed.saved_revision);
        let write = move || {
            if matches!(cause, Cause::Request { .. } | Cause::Rule) {
                yield_to_requests();
            }
            let store = state.into_store()?;
            ensure!(store.import().is_none(), Import::NOTICE);
            // After a power failure, the node would prefer an intact but older log to these files.
            volatile::sync_if_marked(&replacement.data_dir)?;
            let (version, revision) = (store.data_version(), store.applied());
            match is_final && saved == Some(revision) {
                true => replacement.confirm()?,
                false => replacement.run(store)?,
            }
            Ok((version, revision, replacement.stale_logs(version.digest)))
        };
        let (start, (done, written)) = (Instant::now(), oneshot::channel());
        thread::Builder::new()
            .name("save".into())
            .spawn(move || done.send(write()))?;
        self.node.ledger().set_saving(true);
        let written = written.await;
        self.node.ledger().set_saving(false);
        let (version, revision, stale) = written??;
        if writes_dump {
            self.service.saves.on_written(version);
            turn.watch.on_saved(&self.persistence(false));
        }
        let dir = self.persistence.dir.display();
        let elapsed_ms = start.elapsed().as_millis();
        match caveats(doubt, &stale) {
            // Writes can follow this save, so only the stop says that the files are complete.
            _ if matches!(cause, Cause::Shutdown { .. }) => {}
            Some(caveats) => tracing::warn!(%dir, elapsed_ms, "{SAVED}, but {caveats}"),
            None if is_final && !tracing::enabled!(tracing::Level::INFO) => {
                tracing::warn!(%dir, elapsed_ms, "{SAVED}")
            }
            None => tracing::info!(%dir, elapsed_ms, "{SAVED}"),
        }
        Ok(revision)
    }

    /// Whether this node is its cluster's only member.
    async fn is_alone(&self) -> bool {
        match self.node.ask(Task::Status).await {
            Some(Outcome::Status(status)) => matches!(&status.members[..], [only] if only.id == status.node),
            _ => false,
        }
    }

    /// Waits until the node has applied every acknowledged write.
    async fn catch_up(&self) -> Result<HeldView> {
        self.view(Task::View(DbIndex::ZERO, ReadMode::Quorum)).await
    }

    async fn view(&self, task: Task) -> Result<HeldView> {
        into_view(self.node.ask(task).await)
    }

    async fn version(&self) -> DataVersion {
        self.node.ask(Task::Status).await;
        self.node.data_version()
    }
}

fn into_view(outcome: Option<Outcome>) -> Result<HeldView> {
    match outcome {
        Some(Outcome::View(view)) => Ok(view),
        Some(Outcome::Reply(Reply::Error(error))) => Err(error.into()),
        _ => bail!("the node is overloaded or shutting down"),
    }
}

/// Why Redis may start with old data in spite of a save.
fn caveats(doubt: Option<&str>, stale: &[PathBuf]) -> Option<String> {
    let names = Vec::from_iter(stale.iter().map(|path| path.to_string_lossy())).join(", ");
    let behind = doubt.map(|doubt| format!("they may be behind, because {doubt}. {CLUSTER_REMEDY}"));
    let stale = (!stale.is_empty()).then(|| {
        format!(
            "the append-only files are stale, and Redis would load them with --appendonly yes: {names}. Give this \
             node that flag, or move them away"
        )
    });
    behind
        .into_iter()
        .chain(stale)
        .reduce(|first, second| format!("{first}. Also, {second}"))
}

/// A file that is a mount point cannot be replaced either.
fn is_read_only(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(
        kind,
        Some(ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy)
    )
}

fn report(error: &anyhow::Error) {
    tracing::warn!("cannot save Redis's files: {error:#}");
}
