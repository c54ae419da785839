//! The proxy's HTTP port: health, readiness and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::admin::reply::{Reply, method_not_allowed, plain, reply};
use crate::admin::{Metrics, Options, Routes, serve_routes};
use crate::proxy::Proxy;

struct Admin {
    proxy: Arc<Proxy>,
    metrics: Metrics,
}

pub(super) async fn serve(listener: TcpListener, proxy: Arc<Proxy>, stop: CancellationToken) {
    let metrics = metrics(&proxy);
    serve_routes(listener, Admin { proxy, metrics }, Options::default(), stop).await;
}

impl Routes for Admin {
    async fn respond(self: Arc<Self>, request: Request<Incoming>, _: CancellationToken) -> Reply {
        match (request.uri().path(), self.proxy.outage()) {
            _ if ![Method::GET, Method::HEAD].contains(request.method()) => method_not_allowed("GET, HEAD"),
            ("/healthz", _) => plain(StatusCode::OK, "ok\n".into()),
            ("/readyz", None) => plain(StatusCode::OK, "ready\n".into()),
            ("/readyz", Some(outage)) => {
                plain(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {outage}\n"))
            }
            // Off the event loop, because counting the open files takes longer with each client.
            ("/metrics", _) => {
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

fn metrics(proxy: &Arc<Proxy>) -> Metrics {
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
        "Whether the proxy knows a leader",
        of(proxy, |proxy| proxy.outage().is_none().into()),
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
