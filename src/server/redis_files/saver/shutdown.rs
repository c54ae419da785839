//! Decides whether the node obeys a `SHUTDOWN`.
//!
//! A member does not: libraries resend the command when the connection closes, and would stop every node behind a load
//! balancer. A stop cannot be taken back, so a single node saves first, while it still serves. The stop saves again
//! only if the log has grown since.

use std::sync::Arc;

use anyhow::Result;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{Cause, Saver, Turn, report};
use crate::base::lock;
use crate::client::{Shutdown, ShutdownRequest};
use crate::kv::{Error, err};
use crate::server::redis_files::set_nosave;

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
        if !self.is_configured_single || !self.is_alone().await {
            return Err(Shutdown::rejection());
        }
        let options = options?;
        if options.save == Some(false) {
            // A running save would replace the dump.
            lock(&self.interrupt).cancel();
        }
        let mut turn = self.turn.lock().await;
        *lock(&self.interrupt) = self.stop.child_token();
        if self.stop.is_cancelled() {
            return Ok(());
        }
        let saved_revision = match self.prepare_stop(options, &mut turn).await {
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
    async fn prepare_stop(&self, options: Shutdown, turn: &mut Turn) -> Result<Option<u64>> {
        if options.save == Some(false) {
            self.watch(turn).await;
            if self.service.saves.has_unsaved_flush(self.version().await) {
                self.save_in_turn(Cause::Rule, turn).await?;
            }
        }
        let revision = match self.last_save(options.save).filter(|_| !options.is_forced) {
            Some(writes_dump) => Some(self.save_in_turn(Cause::Shutdown { writes_dump }, turn).await?),
            None => None,
        };
        let is_stored = !self.node.sync_switch().is_blank();
        if options.save == Some(false) && is_stored && !self.persistence(false).appendonly {
            let dir = self.data_dir.clone();
            spawn_blocking(move || set_nosave(&dir, true))
                .await?
                .inspect_err(report)?;
            tracing::info!(
                "the next start serves Redis's files, and keeps any data directory that they replace"
            );
        }
        Ok(revision)
    }
}
