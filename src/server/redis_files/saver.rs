//! Saves Redis's files on request, when a `save` rule is due, and at a clean stop.
//!
//! One save runs at a time, on its own thread, from a copy of the state. That copy keeps overwritten data alive, so the
//! node paces writes near its memory limit as it does during a snapshot.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::record::Record;
use super::replace::Replacement;
use super::watch::Watch;
use crate::base::lock;
use crate::client::{SaveRequest, Service};
use crate::config::{Config, Extensions, Persistence};
use crate::kv::{DataVersion, Import, Reply};
use crate::node::{HeldView, Node, NodeError, Operation, Outcome, ReadMode, Rescue, Task, yield_to_requests};
use crate::storage::volatile;

const RULE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a rule's save has failed, as in Redis.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping node tries to catch up with its cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

const BEHIND_AT_STOP: &str = "the data directory has every write, but Redis's files are behind";

pub(in crate::server) struct Saver {
    persistence: Persistence,
    data_dir: PathBuf,
    reserve_bytes: u64,
    node: Node,
    service: Arc<Service>,
    has_started: AtomicBool,
    /// Cancelled when only the last save remains.
    stop: CancellationToken,
    /// Held during a save, and during a check of the files.
    turn: tokio::sync::Mutex<Turn>,
}

struct Turn {
    /// The time of the last successful save, or of the start.
    saved_at: Instant,
    watch: Watch,
}

/// Why the node saves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Request { rewrites_log: bool },
    Rule,
    Stop,
}

impl Saver {
    /// Returns `None` unless the node runs as `redis-server`.
    pub(in crate::server) fn new(
        config: &Config,
        extensions: &Extensions,
        node: &Node,
        service: &Arc<Service>,
    ) -> Option<Arc<Saver>> {
        let persistence = extensions.persistence.clone()?;
        lock(&service.saves.rules).clone_from(&persistence.save);
        let requests = service
            .saves
            .write_files(persistence.appendonly, extensions.is_volatile);
        let saver = Arc::new(Saver {
            persistence,
            data_dir: config.node.data_dir.clone(),
            reserve_bytes: config.storage.min_free_space,
            node: node.clone(),
            service: Arc::clone(service),
            has_started: AtomicBool::new(false),
            stop: CancellationToken::new(),
            turn: Turn {
                saved_at: Instant::now(),
                watch: Watch::default(),
            }
            .into(),
        });
        tokio::spawn(Arc::clone(&saver).serve(requests));
        Some(saver)
    }

    /// Call it once the data directory is locked, and before the first write.
    pub(in crate::server) fn start(self: Arc<Self>) {
        self.has_started.store(true, Relaxed);
        let resumed = Record::resume(&self.persistence, &self.data_dir).and_then(|mut record| {
            let was_final = std::mem::take(&mut record.is_final);
            record.write(&self.data_dir)?;
            let is_used = !self.persistence.is_off() || record.dump.iter().any(|dump| dump.hash.is_some());
            Ok((record.digest(self.persistence.appendonly), is_used && !was_final))
        });
        let (digest, may_be_behind) = resumed
            .inspect_err(|error| tracing::warn!("{error:#}"))
            .unwrap_or_default();
        self.service.saves.on_seen(digest, None);
        tokio::spawn(async move {
            self.watch(&mut *self.turn.lock().await).await;
            self.service.until_loaded().await;
            while self.catch_up().await.is_err() {
                sleep(RULE_INTERVAL).await;
            }
            let version = self.version().await;
            self.service.saves.on_replayed(version);
            if may_be_behind && digest != Some(version.digest) {
                tracing::warn!(
                    "Redis's files are behind: the latest writes are only in {}. Run SAVE before you copy the files \
                     or return to Redis",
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
        while !self.stop.is_cancelled() {
            let mut turn = self.turn.lock().await;
            self.watch(&mut turn).await;
            let seconds = turn.saved_at.elapsed().as_secs();
            drop(turn);
            let is_due = |&(after, changes): &(u64, u64)| (after <= seconds).then_some(changes);
            let least = lock(&saves.rules).iter().filter_map(is_due).min();
            let has_due_rule = least.is_some() && saves.changes(self.version().await) >= least;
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

    /// Reports files that another program has changed.
    async fn watch(&self, turn: &mut Turn) {
        let (mut watch, persistence) = (turn.watch.clone(), self.persistence(false));
        let data_dir = self.data_dir.clone();
        let check = move || (watch.check(&persistence, &data_dir), watch);
        let Ok((seen, watch)) = spawn_blocking(check).await else {
            return;
        };
        turn.watch = watch;
        match seen {
            Ok(None) => {}
            Ok(Some(seen)) => self.service.saves.on_seen(seen.digest, seen.problem),
            Err(error) => tracing::warn!("{error:#}"),
        }
    }

    async fn save(&self, cause: Cause) -> Result<()> {
        let mut turn = self.turn.lock().await;
        let save = async {
            let caught_up = self.stop.run_until_cancelled(self.catch_up()).await;
            caught_up.context("the node is shutting down")??;
            let state = self.view(Task::Rescue(Rescue::Copy { has_tail: false })).await?;
            self.write(state, cause, &mut turn).await
        };
        save.await.inspect_err(report)?;
        turn.saved_at = Instant::now();
        Ok(())
    }

    pub(in crate::server) fn saves_at_stop(&self) -> bool {
        self.has_started.load(Relaxed)
            && (self.persistence.appendonly
                || self.service.saves.is_append_only()
                || !lock(&self.service.saves.rules).is_empty())
    }

    /// Makes the last save, once the clients have left. It includes the entries that the node has not applied, because
    /// without a quorum any of them may have been acknowledged.
    pub(in crate::server) async fn finish(&self) -> Result<(), NodeError> {
        self.stop.cancel();
        if !self.saves_at_stop() {
            return Ok(());
        }
        let mut turn = self.turn.lock().await;
        let _ = timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        let state = self.view(Task::Rescue(Rescue::Copy { has_tail: true })).await;
        // A node that is resyncing, or waits to be added, has nothing to save.
        let Ok(state) = state.inspect_err(report) else {
            return Ok(());
        };
        match self.write(state, Cause::Stop, &mut turn).await {
            // No save can ever succeed, as with a dump that is mounted to seed the data.
            Err(error) if is_read_only(&error) => {
                tracing::warn!("{BEHIND_AT_STOP}: {error:#}");
                Ok(())
            }
            written => written.map_err(|error| NodeError::System {
                what: BEHIND_AT_STOP,
                error: io::Error::other(format!("{error:#}")),
            }),
        }
    }

    async fn write(&self, state: HeldView, cause: Cause, turn: &mut Turn) -> Result<()> {
        self.watch(turn).await;
        let is_final = cause == Cause::Stop;
        // The next server follows the directive, whatever CONFIG SET has changed.
        let is_append_only =
            cause == Cause::Request { rewrites_log: true } || is_final && self.persistence.appendonly;
        let replacement = Replacement {
            persistence: self.persistence(is_append_only),
            reserve_bytes: (cause == Cause::Rule).then_some(self.reserve_bytes),
            data_dir: self.data_dir.clone(),
            is_final,
            cancel: if is_final {
                CancellationToken::new()
            } else {
                self.stop.clone()
            },
        };
        let write = move || {
            if !is_final {
                yield_to_requests();
            }
            let store = state.into_store()?;
            ensure!(store.import().is_none(), Import::NOTICE);
            // After a power failure, the node would prefer an intact but older log to these files.
            volatile::sync_if_marked(&replacement.data_dir)?;
            let version = store.data_version();
            replacement.run(store).map(|()| version)
        };
        let (start, (done, written)) = (Instant::now(), oneshot::channel());
        thread::Builder::new()
            .name("save".into())
            .spawn(move || done.send(write()))?;
        self.node.ledger().set_saving(true);
        let written = written.await;
        self.node.ledger().set_saving(false);
        self.service.saves.on_written(written??);
        turn.watch.on_saved(&self.persistence(false));
        let dir = self.persistence.dir.display();
        let elapsed_ms = start.elapsed().as_millis();
        // Users look for this line before they return to Redis.
        match is_final && !tracing::enabled!(tracing::Level::INFO) {
            true => tracing::warn!(%dir, elapsed_ms, "saved Redis's files"),
            false => tracing::info!(%dir, elapsed_ms, "saved Redis's files"),
        }
        Ok(())
    }

    /// Waits until the node has applied every acknowledged write.
    async fn catch_up(&self) -> Result<HeldView> {
        self.view(Operation::View(ReadMode::Quorum).into()).await
    }

    async fn view(&self, task: Task) -> Result<HeldView> {
        match self.node.perform(task).await {
            Some(Outcome::View(view)) => Ok(view),
            Some(Outcome::Reply(Reply::Error(error))) => Err(error.into()),
            _ => bail!("the node is overloaded or shutting down"),
        }
    }

    async fn version(&self) -> DataVersion {
        self.node.ask(Operation::Status).await;
        self.node.data_version()
    }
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
