//! Serves one client. A request passes four stages, which `event_loop` calls in this order:
//!
//! | Stage | Turns | Into |
//! | --- | --- | --- |
//! | `decode` | The client's bytes | A `Request` |
//! | `check` | A request | The same request, an error in its place, or a reason to wait |
//! | `submit` | A request that may start | A `Slot` in the pipeline, and usually a task for the node |
//! | `reply` | The node's outcomes, messages and events | Bytes for the client, or a closed connection |
//!
//! The stages know neither each other nor the loop. What they share is the `Context` of `state`, which knows none of
//! them. `tests/tidy` enforces that.
//!
//! The client of a proxy passes the same stages. `link` unwraps its bytes, and `restore` gives it its earlier state.
//!
//! A linearizable read also confirms the requests that its connection had already received, until that connection
//! writes. With a lease, only a read without keys does. A pipeline of `SUBSCRIBE`s or `WATCH`es therefore takes one
//! round trip.

mod check;
mod decode;
mod event_loop;
mod lifetime;
mod link;
mod login;
mod reply;
mod restore;
mod state;
mod submit;

use std::io;
use std::sync::Arc;

use futures::future::AbortHandle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::service::Service;
use event_loop::Greeted;
use lifetime::serve_client;
pub(crate) use state::StreamHooks;
use state::link::Transport;

/// The addresses of a connection, for display.
#[derive(Clone, Debug)]
pub struct Ends {
    /// The client's address.
    pub client: String,
    /// The address that it connected to; empty if unknown.
    pub local: String,
}

/// Serves one client until it disconnects, violates the protocol, is killed, or has all its replies after `shutdown`.
pub async fn serve_connection<S>(service: Arc<Service>, stream: S, ends: Ends, shutdown: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    serve_stream(
        service,
        stream,
        StreamHooks::default(),
        ends,
        Instant::now(),
        shutdown,
    )
    .await;
}

/// Like [`serve_connection`], for a stream with hooks into the kernel. `queued_since` is the earliest time at which the
/// connection may have been waiting to be accepted, apart from a pause of the process.
pub(crate) async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(
    service: Arc<Service>,
    mut stream: S,
    hooks: StreamHooks<S>,
    ends: Ends,
    queued_since: Instant,
    shutdown: CancellationToken,
) {
    service.pauses.watch();
    let connected = service.counters.on_connected();
    let (killer, killable) = AbortHandle::new_pair();
    let registered = service
        .clients
        .register(ends.client, ends.local, service.options.read_mode, killer);
    let opened_after = service.pauses.running_before(queued_since);
    let transport = Transport::Direct {
        stream: &mut stream,
        hooks: &hooks,
    };
    let client = registered.client();
    let Err(error) = serve_client(
        &service,
        transport,
        (client, killable),
        None,
        opened_after,
        &shutdown,
    )
    .await
    else {
        return;
    };
    match error
        .downcast::<Greeted>()
        .map_err(io::Error::downcast::<reply::StoppedNode>)
    {
        Ok(Greeted(input)) => {
            service.clients.remove(client);
            // A link that is closed by mistake is resumed, so a dead host may be found early.
            hooks
                .set_waiting
                .inspect(|set_waiting| set_waiting(&stream, true));
            let served = link::serve_proxy(
                &service,
                (&mut stream, input),
                (client, connected),
                opened_after,
                &shutdown,
            );
            if let Err(error) = Box::pin(served).await {
                tracing::debug!(proxy = client.address, %error, "link ended");
            }
        }
        // A script may copy the files or start a server once the socket closes, so leave that to the exit.
        Err(Ok(reply::StoppedNode)) => std::mem::forget(stream),
        Err(Err(_)) => {}
    }
}

/// Waits briefly until the log has the fate of every pop. Call it once all connections have ended, before the node
/// stops.
pub(crate) async fn finish_serving(service: &Service) {
    state::unsent_pops::flush_unsent_pops(service).await;
    service.receipts.flush().await;
}

#[cfg(test)]
mod tests;
