//! The proxy's HTTP port: health, readiness and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::admin::reply::{Reply, method_not_allowed, plain, reply};
use crate::admin::{Metrics, Options, Routes, serve_routes};
use crate::proxy::{Proxy, Readiness};

struct Admin {
    proxy: Arc<Proxy>,
    metrics: Metrics,
    stopping: CancellationToken,
    readiness: Readiness,
    /// The result of the last check, for the metrics.
    is_ready: Arc<AtomicBool>,
}

/// Serves until the process exits, so that the pages also describe a proxy that is `stopping`.
pub(super) async fn serve(listener: TcpListener, proxy: Arc<Proxy>, stopping: CancellationToken) {
    let is_ready = Arc::default();
    let admin = Admin {
        metrics: metrics(&proxy, Arc::clone(&is_ready)),
        proxy,
        stopping,
        readiness: Readiness::default(),
        is_ready,
    };
    serve_routes(listener, admin, Options::default(), CancellationToken::new()).await;
}

impl Admin {
    async fn check(&self) -> Result<(), String> {
        let result = match self.stopping.is_cancelled() {
            true => Err("the proxy is stopping".into()),
            false => self.readiness.check(&self.proxy).await,
        };
        self.is_ready.store(result.is_ok(), Ordering::Relaxed);
        result
    }
}

impl Routes for Admin {
    async fn respond(self: Arc<Self>, request: Request<Incoming>, _: CancellationToken) -> Reply {
        match request.uri().path() {
            _ if ![Method::GET, Method::HEAD].contains(request.method()) => method_not_allowed("GET, HEAD"),
            "/healthz" => plain(StatusCode::OK, "ok\n".into()),
            "/readyz" => match self.check().await {
                Ok(()) => plain(StatusCode::OK, "ready\n".into()),
                Err(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
            },
            "/metrics" => {
                let _ = self.check().await;
                // Off the event loop, because counting the open files takes longer with each client.
                match tokio::task::spawn_blocking(move || self.metrics.page_without_node()).await {
                    Ok(Ok(page)) => reply(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page),
                    _ => plain(
                        StatusCode::INTERNAL_SERVER_ERROR,
                        "cannot encode the metrics\n".into(),
                    ),
                }
            }
            _ => plain(
                StatusCode::NOT_FOUND,
                "the pages are /healthz, /readyz and /metrics\n".into(),
            ),
        }
    }
}

fn metrics(proxy: &Arc<Proxy>, is_ready: Arc<AtomicBool>) -> Metrics {
    fn of<T>(proxy: &Arc<Proxy>, read: fn(&Proxy) -> T) -> impl Fn() -> T + use<T> {
        let proxy = Arc::clone(proxy);
        move || read(&proxy)
    }
    fn rows(counts: &BTreeMap<&str, u64>) -> Vec<(String, u64)> {
        counts
            .iter()
            .map(|(reason, count)| (reason.to_string(), *count))
            .collect()
    }
    let mut metrics = Metrics::new();
    metrics.gauge(
        "proxy_has_leader",
        "Whether the proxy is ready: it is not stopping, and a leader accepts its links",
        move || is_ready.load(Ordering::Relaxed).into(),
    );
    metrics.gauge(
        "proxy_clients",
        "Open connections from clients",
        of(proxy, |proxy| proxy.counts().clients),
    );
    metrics.gauge(
        "proxy_buffered_bytes",
        "Requests, replies and states that the proxy holds",
        of(proxy, |proxy| proxy.memory.bytes() as u64),
    );
    metrics.counter(
        "proxy_rejected_clients",
        "Connections beyond --max-clients",
        of(proxy, |proxy| proxy.counts().rejected),
    );
    metrics.counter(
        "proxy_moves",
        "Times that the proxy has found a leader",
        of(proxy, |proxy| proxy.counts().moves),
    );
    metrics.counter(
        "proxy_resumptions",
        "Connections that have continued on a new link",
        of(proxy, |proxy| proxy.counts().resumptions),
    );
    metrics.counters(
        "proxy_doubts",
        "Requests that got an error because of a lost link",
        "reason",
        of(proxy, |proxy| rows(&proxy.counts().doubts)),
    );
    metrics.counters(
        "proxy_closes",
        "Connections from clients that have ended",
        "reason",
        of(proxy, |proxy| rows(&proxy.counts().closes)),
    );
    metrics.process();
    metrics
}
