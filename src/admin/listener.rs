//! Serves HTTP/1 with hyper, and bounds what a client may send or hold.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::reply::Reply;
use crate::net::Acceptor;

/// Bounds on what clients may do.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The maximum number of connections; more wait in the kernel's queue. Default 64.
    pub connections_max: usize,
    /// How long the node may take to reply. Default 1 s.
    pub patience: Duration,
    /// How long a client may take to send a request head, including the next one on a keep-alive connection.
    /// Default 10 s.
    pub head_timeout: Duration,
    /// The maximum lifetime of a connection; it is closed between requests. A client that does not read occupies a
    /// connection for this long. Default 30 s.
    pub life_max: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            connections_max: 64,
            patience: Duration::from_secs(1),
            head_timeout: Duration::from_secs(10),
            life_max: Duration::from_secs(30),
        }
    }
}

/// Handles the requests of one listener.
pub(crate) trait Routes: Send + Sync + 'static {
    /// `closing` is cancelled shortly before the connection is closed, so that a streamed response can end.
    fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        closing: CancellationToken,
    ) -> impl Future<Output = Reply> + Send;
}

/// Serves until `stop`, then finishes the responses in flight.
pub(crate) async fn serve_routes(
    listener: TcpListener,
    routes: impl Routes,
    options: Options,
    stop: CancellationToken,
) {
    let acceptor = Acceptor::new(listener, options.connections_max);
    // Beyond the limit, clients wait in the kernel's queue, because no resources are left to reject them with.
    let permits = Arc::new(Semaphore::new(options.connections_max));
    let connections = TaskTracker::new();
    let routes = Arc::new(routes);
    loop {
        let permit = tokio::select! {
            permit = Arc::clone(&permits).acquire_owned() => permit,
            () = stop.cancelled() => break,
        };
        let accepted = tokio::select! {
            accepted = acceptor.accept() => accepted,
            () = stop.cancelled() => break,
        };
        let serving = connection(
            Arc::clone(&routes),
            accepted.stream,
            options.clone(),
            stop.child_token(),
        );
        connections.spawn(async move {
            serving.await;
            drop(permit);
        });
    }
    connections.close();
    connections.wait().await;
}

async fn connection(
    routes: Arc<impl Routes>,
    socket: TcpStream,
    options: Options,
    closing: CancellationToken,
) {
    const HEAD_BYTES_MAX: usize = 16 << 10;
    const GRACE: Duration = Duration::from_secs(1);
    let service = service_fn(|request| {
        let reply = Arc::clone(&routes).respond(request, closing.clone());
        async move { Ok::<_, Infallible>(reply.await) }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(options.head_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(64)
        .half_close(true)
        .serve_connection(TokioIo::new(socket), service);
    let mut serving = pin!(serving);
    let ended = tokio::select! {
        ended = serving.as_mut() => Some(ended),
        () = closing.cancelled() => None,
        () = sleep(options.life_max) => None,
    };
    // A client that does not read its response is disconnected after the grace period.
    let ended = match ended {
        Some(ended) => Ok(ended),
        None => {
            closing.cancel();
            serving.as_mut().graceful_shutdown();
            timeout(GRACE, serving).await
        }
    };
    if let Ok(Err(error)) = ended {
        tracing::debug!(%error, "admin: connection failed");
    }
}
