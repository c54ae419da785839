//! Connects the data directory to the transport's knowledge that the cluster exists.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node;
use crate::storage::{has_cluster_marker, has_data_to_offer, write_cluster_marker};
use crate::transport::{Transport, respond_while_loading};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// If the data directory has data, tells empty members so until the result is dropped.
pub(super) fn announce_data(listener: &TcpListener, options: &node::Options) -> DropGuard {
    let loaded = CancellationToken::new();
    if has_data_to_offer(&options.storage.dir) {
        // After a quick start, the transport serves the waiting connections itself.
        let delay = Duration::from_millis(options.raft.election_timeout_ms / 4);
        let (socket, options) = (listener.as_fd().try_clone_to_owned(), options.transport.clone());
        tokio::spawn(loaded.clone().run_until_cancelled_owned(async move {
            sleep(delay).await;
            match socket.and_then(|socket| TcpListener::from_std(socket.into())) {
                Ok(listener) => respond_while_loading(listener, options).await,
                Err(error) => tracing::warn!(%error, "cannot respond to other nodes while loading"),
            }
        }));
    }
    loaded.drop_guard()
}

/// Tells the transport what the data directory remembers, or records it once the transport learns it.
pub(super) fn remember_cluster(transport: &Transport, dir: PathBuf, stop: CancellationToken) {
    // A backup may have been restored into the directory since.
    if has_cluster_marker(&dir) && !has_data_to_offer(&dir) {
        return transport.set_cluster_exists();
    }
    let learned = transport.until_cluster_exists();
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        learned.await;
        while let Err(error) = record(&dir).await {
            tracing::error!(%error, "failed to record that the cluster exists; retrying");
            sleep(RETRY_INTERVAL).await;
        }
        tracing::info!("a member has data; this empty node will not found a cluster");
    }));
}

async fn record(dir: &Path) -> io::Result<()> {
    let dir = dir.to_owned();
    spawn_blocking(move || write_cluster_marker(&dir).map_err(io::Error::other)).await?
}
