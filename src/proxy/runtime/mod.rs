//! The proxy's I/O: a task for each client, and one for each address that it watches.

mod client;
mod memory;
mod pacing;
mod shared;
mod watcher;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::net::{Accepted, Acceptor, Sockets};
pub(crate) use shared::{Options, Proxy};

/// How long a proxy that stops waits for the replies to the requests in flight.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Serves clients until `stop`, and then lets them have their last replies.
pub(crate) async fn serve(proxy: Arc<Proxy>, sockets: Sockets, stop: CancellationToken) {
    let _watcher = AbortOnDropHandle::new(tokio::spawn(watcher::watch_all(Arc::clone(&proxy))));
    let _purger = AbortOnDropHandle::new(tokio::spawn(proxy.memory.clone().return_unused()));
    let (acceptor, clients) = (
        Acceptor::over(sockets, proxy.options.max_clients),
        TaskTracker::new(),
    );
    while let Some(Accepted { stream, slot, .. }) = stop.run_until_cancelled(acceptor.accept()).await {
        if let Some(slot) = slot {
            clients.spawn(client::serve(Arc::clone(&proxy), stream).map(|()| drop(slot)));
        } else if let Ok(mut stream) = stream.into_std() {
            proxy.counts().rejected += 1;
            // Does not block. A client that has already sent a request may see a reset instead.
            let _ = stream.write(b"-ERR max number of clients reached\r\n");
        }
    }
    drop(acceptor);
    proxy.begin_to_stop();
    clients.close();
    if timeout(DRAIN_MAX, clients.wait()).await.is_err() {
        tracing::warn!(
            clients = clients.len(),
            "closing connections that still await replies"
        );
    }
}
