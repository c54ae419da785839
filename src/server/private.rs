//! A node that serves only its own process, for the duration of one task.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;

use anyhow::{Result, anyhow};
use tokio_util::sync::CancellationToken;

use super::{Budget, Parts, Ports, assemble, memory};
use crate::config::{Settings, Tls};
use crate::net;
use crate::systemd::Watchdog;

/// Runs a node on a free loopback port, without TLS and peers, and calls `work` with its address on another thread.
/// The node has stopped when this returns. Signals keep their default action.
pub(crate) fn run_private(
    settings: &Settings,
    work: &(dyn Fn(SocketAddr) -> Result<()> + Sync),
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let bind = || runtime.block_on(net::listen("127.0.0.1:0"));
    let (client, peer) = (bind()?, bind()?);
    let mut extensions = settings.extensions.clone();
    extensions.rejects_peers = true;
    extensions.directives = Default::default();
    extensions.persistence = None;
    let (address, stop) = (client.local_addr()?, CancellationToken::new());
    let entered = runtime.enter();
    let running = assemble(Parts {
        config: Arc::new(settings.config.clone()),
        extensions,
        clients: client.into(),
        peer,
        stop: stop.clone(),
        watchdog: Watchdog::from_environment(),
        tls: Ports::load(&Tls::default())?,
        budget: Budget::acquire(&settings.config, false)?,
    });
    memory::limit(&running, settings.extensions.max_resident_memory);
    drop(entered);
    thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, || {
            let _stop = stop.drop_guard();
            work(address)
        })?;
        let ended = runtime.block_on(running.ended);
        // Closes the port, so that the worker of a failed node gives up.
        runtime.shutdown_background();
        let worked = worker.join().map_err(|_| anyhow!("the task has panicked"));
        ended?;
        worked?
    })
}
