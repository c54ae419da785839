//! The proxy's I/O: a task for each client, and one for each address that it watches.

mod client;
mod exchange;
mod memory;
mod pacing;
mod readiness;
mod referral;
mod shared;
mod watcher;

use std::io::Write;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::net::{Accepted, Acceptor, Sockets};
pub(crate) use readiness::Readiness;
pub(crate) use shared::{Options, Proxy};

/// How long the first clients stay in the kernel's queue while the proxy looks for the leader. An accepted one would
/// meet an outage, in which a client that has closed its sending half is not served.
const STARTING_MAX: Duration = Duration::from_secs(1);

/// A proxy that stops serves on until it has had no client for `QUIET`, or for `GRACE_MAX` in all. An application that
/// stops with it still needs the store, for example to return its jobs.
const QUIET: Duration = Duration::from_secs(2);
pub(crate) const GRACE_MAX: Duration = Duration::from_secs(30);

/// How long it then waits for the replies to the requests in flight.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// The two steps by which a proxy is stopped.
#[derive(Clone, Default)]
pub(crate) struct Stop {
    /// Begins the grace period.
    pub(crate) soon: CancellationToken,
    /// Ends it early.
    pub(crate) now: CancellationToken,
}

/// Serves clients until the end of the grace period, and then lets them have their last replies.
pub(crate) async fn serve(proxy: Arc<Proxy>, sockets: Sockets, stop: Stop) {
    let _watcher = AbortOnDropHandle::new(tokio::spawn(watcher::watch_all(Arc::clone(&proxy))));
    let _purger = AbortOnDropHandle::new(tokio::spawn(proxy.memory.clone().return_unused()));
    let _ = timeout(STARTING_MAX, until_settled(&proxy)).await;
    let (acceptor, clients) = (
        Acceptor::over(sockets, proxy.options.max_clients),
        TaskTracker::new(),
    );
    // It still takes tasks, but `wait` now returns whenever it has none.
    clients.close();
    let mut grace = pin!(async {
        stop.soon.cancelled().await;
        stop.now.run_until_cancelled(sleep(GRACE_MAX)).await;
    });
    loop {
        let quiet = async {
            stop.soon.cancelled().await;
            clients.wait().await;
            sleep(QUIET).await;
        };
        tokio::select! {
            biased;
            () = &mut grace => break,
            accepted = acceptor.accept() => admit(&proxy, accepted, &clients),
            () = quiet => break,
        }
    }
    drop(acceptor);
    proxy.begin_to_stop();
    if timeout(DRAIN_MAX, clients.wait()).await.is_err() {
        tracing::warn!(
            clients = clients.len(),
            "closing connections that still await replies"
        );
    }
}

/// Waits until a client would not have to wait.
async fn until_settled(proxy: &Proxy) {
    loop {
        let changed = proxy.changed.notified();
        if proxy.outage().is_none_or(|outage| outage.is_lasting()) {
            return;
        }
        changed.await;
    }
}

fn admit(proxy: &Arc<Proxy>, Accepted { stream, slot, .. }: Accepted, clients: &TaskTracker) {
    if let Some(slot) = slot {
        clients.spawn(client::serve(Arc::clone(proxy), stream).map(|()| drop(slot)));
    } else if let Ok(mut stream) = stream.into_std() {
        proxy.counts().rejected += 1;
        // Does not block. A client that has already sent a request may see a reset instead.
        let _ = stream.write(b"-ERR max number of clients reached\r\n");
    }
}
