//! Saves Redis's files on request, when a `save` rule is due, and at a clean stop.
//!
//! One save runs at a time, on its own thread, from a copy of the state. That copy keeps overwritten data alive, so the
//! node paces writes near its memory limit as it does during a snapshot.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::record::Record;
use super::replace::Replacement;
use crate::base::{lock, units};
use crate::client::{SaveRequest, Service};
use crate::config::{Config, Extensions, Persistence};
use crate::kv::{DataVersion, Import, Reply};
use crate::node::{HeldView, Node, NodeError, Operation, Outcome, ReadMode, Rescue, Task, yield_to_requests};
use crate::storage::fs::{Fs, RealFs};
use crate::storage::volatile;

const RULE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a rule's save has failed, as in Redis.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping node tries to catch up with its cluster.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::server) struct Saver {
    persistence: Persistence,
    data_dir: PathBuf,
    reserve_bytes: u64,
    node: Node,
    service: Arc<Service>,
    has_started: AtomicBool,
    /// Cancelled when only the last save remains.
    stop: CancellationToken,
    /// Held during a save. Has the time of the last successful one, or of the start.
    saved_at: tokio::sync::Mutex<Instant>,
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
            saved_at: Instant::now().into(),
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
        self.service.saves.resume(digest);
        tokio::spawn(async move {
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
                self.save(rewrites_log)
                    .await
                    .map_err(|error| format!("{error:#}")),
            );
        }
    }

    async fn follow_rules(&self) {
        let saves = &self.service.saves;
        while !self.stop.is_cancelled() {
            let seconds = self.saved_at.lock().await.elapsed().as_secs();
            let is_due = |&(after, changes): &(u64, u64)| (after <= seconds).then_some(changes);
            let least = lock(&saves.rules).iter().filter_map(is_due).min();
            let has_due_rule = least.is_some() && saves.changes(self.version().await) >= least;
            if (has_due_rule || saves.is_rewrite_scheduled()) && saves.begin() {
                let has_succeeded =
                    self.check_space().await.inspect_err(report).is_ok() && self.save(false).await.is_ok();
                saves.end(has_succeeded);
                if !has_succeeded {
                    sleep(RETRY_INTERVAL).await;
                }
            }
            sleep(RULE_INTERVAL).await;
        }
    }

    /// A save that no client has requested must not take the space that writes need.
    async fn check_space(&self) -> Result<()> {
        let copies = 1 + u64::from(self.service.saves.is_append_only());
        let (bytes, dir) = (
            self.catch_up().await?.bytes() * copies,
            self.persistence.dir.clone(),
        );
        let free_bytes = tokio::task::spawn_blocking(move || RealFs.free_space_bytes(&dir)).await??;
        ensure!(
            bytes <= free_bytes.saturating_sub(self.reserve_bytes),
            "the volume needs about {} of free space beyond storage.min_free_space",
            units::size(bytes.next_multiple_of(1 << 20))
        );
        Ok(())
    }

    async fn save(&self, rewrites_log: bool) -> Result<()> {
        let mut saved_at = self.saved_at.lock().await;
        let save = async {
            let caught_up = self.stop.run_until_cancelled(self.catch_up()).await;
            caught_up.context("the node is shutting down")??;
            let state = self.view(Task::Rescue(Rescue::Copy { has_tail: false })).await?;
            self.write(state, rewrites_log, false).await
        };
        save.await.inspect_err(report)?;
        *saved_at = Instant::now();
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
        let _turn = self.saved_at.lock().await;
        let _ = timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        let state = self.view(Task::Rescue(Rescue::Copy { has_tail: true })).await;
        // A node that is resyncing, or waits to be added, has nothing to save.
        let Ok(state) = state.inspect_err(report) else {
            return Ok(());
        };
        self.write(state, false, true)
            .await
            .map_err(|error| NodeError::System {
                what: "the data directory has every write, but Redis's files are behind",
                error: io::Error::other(format!("{error:#}")),
            })
    }

    async fn write(&self, state: HeldView, rewrites_log: bool, is_final: bool) -> Result<()> {
        let mut replacement = Replacement {
            persistence: self.persistence.clone(),
            data_dir: self.data_dir.clone(),
            is_final,
            cancel: if is_final {
                CancellationToken::new()
            } else {
                self.stop.clone()
            },
        };
        // The next server follows the directive, whatever CONFIG SET has changed.
        replacement.persistence.appendonly =
            rewrites_log || self.service.saves.is_append_only() || is_final && self.persistence.appendonly;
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
        let dir = self.persistence.dir.display();
        tracing::info!(%dir, elapsed_ms = start.elapsed().as_millis(), "saved Redis's files");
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

fn report(error: &anyhow::Error) {
    tracing::warn!("cannot save Redis's files: {error:#}");
}
