//! Decides whether the node obeys a `SHUTDOWN`.
//!
//! A member does not: libraries resend the command when the connection closes, and would stop every node behind a load
//! balancer. A stop cannot be taken back, so a single node saves first, while it still serves. The stop saves again
//! only if the log has grown since.

use std::sync::Arc;

use anyhow::Result;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{Cause, RESTORE_REMEDY, Saver, Turn, report};
use crate::base::lock;
use crate::client::{Shutdown, ShutdownRequest};
use crate::kv::{Error, err};

/// The `SHUTDOWN` that stops the node.
pub(super) struct Obeyed {
    pub options: Shutdown,
    pub saved_revision: Option<u64>,
}

impl Saver {
    /// Before a stop, this completes only if a client has asked for one.
    pub(in crate::server) async fn until_shutdown(&self) {
        self.stop.cancelled().await;
    }

    pub(super) async fn serve_shutdowns(self: Arc<Self>, mut requests: mpsc::Receiver<ShutdownRequest>) {
        while let Some(ShutdownRequest { options, done }) = requests.recv().await {
            let _ = done.send(self.shut_down(options).await);
        }
    }

    async fn shut_down(&self, options: Result<Shutdown, Error>) -> Result<(), Error> {
        let status = self.status_if_alone().await.filter(|_| self.is_configured_single);
        let (status, options) = (status.ok_or_else(Shutdown::rejection)?, options?);
        if options.save == Some(false) {
            // A running save would replace the dump.
            lock(&self.interrupt).cancel();
        }
        let mut turn = self.turn.lock().await;
        *lock(&self.interrupt) = self.stop.child_token();
        if self.stop.is_cancelled() {
            return Ok(());
        }
        let saved_revision = match self.prepare_stop(options, status.cluster_id, &mut turn).await {
            Ok(revision) => revision,
            Err(_) if options.is_forced => None,
            Err(_) => return Err(err("Errors trying to SHUTDOWN. Check logs.")),
        };
        self.shutdown.get_or_init(|| Obeyed {
            options,
            saved_revision,
        });
        self.stop.cancel();
        Ok(())
    }

    /// Does what can fail, and logs the error. Returns the revision that it has saved.
    async fn prepare_stop(
        &self,
        options: Shutdown,
        cluster_id: Option<[u8; 16]>,
        turn: &mut Turn,
    ) -> Result<Option<u64>> {
        let revision = match self.last_save(options.save).filter(|_| !options.is_forced) {
            Some(writes_dump) => Some(self.save_in_turn(Cause::Shutdown { writes_dump }, turn).await?),
            None => None,
        };
        if options.save == Some(false) {
            let (watch, persistence, dir) =
                (turn.watch.clone(), self.persistence(false), self.data_dir.clone());
            let prefer =
                move || Ok(!persistence.appendonly && watch.prefer_dump(&persistence, &dir, cluster_id)?);
            match spawn_blocking(prefer).await?.inspect_err(report)? {
                true => tracing::warn!("the dump has changed, so a start without appendonly will load it"),
                false => {
                    tracing::info!("the data directory keeps every write; to load a dump, {RESTORE_REMEDY}")
                }
            }
        }
        Ok(revision)
    }
}
