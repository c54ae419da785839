//! The routes of a node's admin port.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use hyper::{Method, Request, StatusCode};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::kv::Reply as KvReply;
use crate::node::{ClusterView, Cursor, Cursors, Inspection, MemberView, Node, Outcome, Status, Task};

use super::Metrics;
use super::console::{Hosts, Source, Viewers, asset, check_origin, last_event_id, read_json};
use super::listener::{Options, Routes, serve_routes};
use super::metrics::in_plain_text;
use super::ready::probe;
use super::reply::{Reply, json, method_not_allowed, plain, reply};

const PAGES: [&str; 8] = [
    "/", "/healthz", "/readyz", "/status", "/metrics", "/cluster", "/member", "/events",
];
const NOT_RESPONDING: &str = "the node is not responding: it is overloaded or has stopped";

struct Admin {
    node: Node,
    metrics: Metrics,
    patience: Duration,
    viewers: Viewers,
    is_dev: bool,
}

/// Serves until `stop`, then finishes the responses in flight and closes the connections.
/// If `raftline dev` started the node, its console can also read keys and log entries.
pub(crate) async fn serve_node(
    listener: TcpListener,
    node: Node,
    metrics: Metrics,
    options: Options,
    is_dev: bool,
    stop: CancellationToken,
) {
    let admin = Admin {
        is_dev,
        node,
        metrics,
        patience: options.patience,
        viewers: Viewers::new(options.connections_max),
    };
    serve_routes(listener, admin, options, stop).await;
}

impl Routes for Admin {
    async fn respond(self: Arc<Self>, request: Request<Incoming>, closing: CancellationToken) -> Reply {
        if self.is_dev && request.method() == Method::POST && request.uri().path() == "/browse" {
            return self.browse(request).await;
        }
        let (path, headers) = (request.uri().path(), request.headers());
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return if PAGES.contains(&path) {
                method_not_allowed("GET, HEAD")
            } else {
                not_found()
            };
        }
        match path {
            "/healthz" => self.healthz(),
            "/readyz" => self.readyz().await,
            "/status" => self.status_json().await,
            "/metrics" => self.metrics(&request).await,
            "/cluster" => json(self.cluster(None).await.and_then(|view| encode(&view))),
            "/member" => json(
                self.member(last_event_id(headers))
                    .await
                    .and_then(|view| encode(&view)),
            ),
            "/events" => self.viewers.stream(Arc::clone(&self), headers, closing),
            _ => asset(path).unwrap_or_else(not_found),
        }
    }
}

impl Source for Admin {
    async fn next_view(&self, cursors: &mut Cursors) -> Result<Bytes, String> {
        let view = self.cluster(Some(cursors.clone())).await?;
        view.advance(cursors);
        encode(&view)
    }
}

impl Admin {
    /// This port has no login, so the view names no proxy's host.
    async fn cluster(&self, cursors: Option<Cursors>) -> Result<ClusterView, String> {
        let json = self.inspect(Inspection::Cluster(cursors)).await?;
        let mut view: ClusterView = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
        view.proxies.remove_details();
        Ok(view)
    }

    /// Like [`Admin::cluster`], for this node.
    async fn member(&self, cursor: Option<Cursor>) -> Result<MemberView, String> {
        let json = self.inspect(Inspection::Member(cursor)).await?;
        let mut view: MemberView = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
        view.resources.proxies.remove_details();
        Ok(view)
    }

    async fn inspect(&self, inspection: Inspection) -> Result<Bytes, String> {
        let patience = self
            .patience
            .saturating_add(Duration::from_millis(Inspection::PEER_TIMEOUT_MS));
        match timeout(patience, self.node.inspect(inspection)).await {
            Ok(Some(Outcome::Reply(KvReply::Value(json)))) => Ok(json),
            Ok(Some(Outcome::Reply(KvReply::Error(error)))) => Err(error.to_string()),
            _ => Err(NOT_RESPONDING.into()),
        }
    }

    async fn browse(&self, request: Request<Incoming>) -> Reply {
        if let Err(reason) = check_origin(request.headers(), Hosts::Loopback) {
            return plain(StatusCode::FORBIDDEN, format!("{reason}\n"));
        }
        match read_json(request).await {
            Ok(request) => json(self.inspect(Inspection::Browse(request)).await),
            Err(reason) => plain(StatusCode::BAD_REQUEST, format!("{reason}\n")),
        }
    }

    fn healthz(&self) -> Reply {
        if self.node.is_stopped() {
            return plain(StatusCode::SERVICE_UNAVAILABLE, "the node has stopped\n".into());
        }
        plain(StatusCode::OK, "ok\n".into())
    }

    async fn readyz(&self) -> Reply {
        // The read waits out a short election, and notices a lost quorum before the node's next own probe does.
        let probed = probe(&self.node, self.patience).await;
        let mut lines = match self.status().await {
            Ok(status) if probed.is_ok() && status.why_not_ready.is_none() => {
                return plain(StatusCode::OK, "ready\n".into());
            }
            Ok(status) => status.problems,
            Err(why) if probed.is_ok() => vec![format!("{}{}", Status::NOT_READY, why.trim_end())],
            Err(_) => Vec::new(),
        };
        if let Err(why) = probed {
            lines.insert(0, format!("{}{why}", Status::NOT_READY));
        }
        plain(StatusCode::SERVICE_UNAVAILABLE, lines.join("\n") + "\n")
    }

    async fn status_json(&self) -> Reply {
        match self.status().await {
            Ok(status) => reply(
                StatusCode::OK,
                "application/json",
                format!("{}\n", status.to_json()),
            ),
            Err(why) => plain(StatusCode::SERVICE_UNAVAILABLE, why),
        }
    }

    async fn metrics(self: &Arc<Self>, request: &Request<Incoming>) -> Reply {
        let status = match self.status().await {
            Ok(status) => status,
            Err(why) => return plain(StatusCode::SERVICE_UNAVAILABLE, why),
        };
        let accept = request.headers().get(ACCEPT);
        let is_open = accept.is_some_and(|accept| {
            accept
                .to_str()
                .is_ok_and(|accept| accept.contains("application/openmetrics-text"))
        });
        let content_type = match is_open {
            true => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            false => "text/plain; version=0.0.4; charset=utf-8",
        };
        // Off the event loop, because counting the open files takes longer with each client.
        let admin = Arc::clone(self);
        let page = tokio::task::spawn_blocking(move || admin.metrics.page(&status)).await;
        match page.unwrap_or(Err(std::fmt::Error)) {
            Ok(page) if is_open => reply(StatusCode::OK, content_type, page),
            Ok(page) => reply(StatusCode::OK, content_type, in_plain_text(&page)),
            Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        }
    }

    /// The node's status, or a line that says why it is unavailable.
    async fn status(&self) -> Result<Box<Status>, String> {
        match timeout(self.patience, self.node.ask(Task::Status)).await {
            Ok(Some(Outcome::Status(status))) => Ok(status),
            // The node is still loading its data directory.
            Ok(Some(Outcome::Reply(KvReply::Error(error)))) => Err(format!("{error}\n")),
            _ => Err(format!("{NOT_RESPONDING}\n")),
        }
    }
}

fn encode(view: &impl Serialize) -> Result<Bytes, String> {
    serde_json::to_vec(view)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}

fn not_found() -> Reply {
    plain(
        StatusCode::NOT_FOUND,
        format!("no such page; available pages: {}\n", PAGES.join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::kv::Code;
    use crate::node::{Answer, Stamp};

    /// A node that replies to every read with `reply`, and to every request if `reply` says that the node is loading.
    fn node(reply: Option<KvReply>) -> Node {
        let (node, mut queue) = Node::channel(16);
        let is_loading = matches!(&reply, Some(KvReply::Error(error)) if error.code == Code::Loading);
        tokio::spawn(async move {
            let mut held = Vec::new();
            while let Some(submission) = queue.recv_tasks().await {
                for (ticket, task) in submission.requests {
                    let outcome = match (&task, &reply) {
                        (Task::Status, _) if !is_loading => Outcome::Status(Box::default()),
                        (_, Some(reply)) => Outcome::Reply(reply.clone()),
                        (_, None) => {
                            held.push(submission.answers.clone());
                            continue;
                        }
                    };
                    let at = Stamp::default();
                    submission.answers.send(Answer { ticket, outcome, at }).ok();
                }
            }
        });
        node
    }

    async fn start(reply: Option<KvReply>, options: Options) -> (SocketAddr, CancellationToken) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(serve_node(
            listener,
            node(reply),
            Metrics::new(),
            options,
            false,
            stop.clone(),
        ));
        (address, stop)
    }

    /// Sends these bytes, and returns everything received until the server closes the connection.
    async fn exchange(address: SocketAddr, bytes: &str) -> String {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(bytes.as_bytes()).await.unwrap();
        let mut answer = String::new();
        // The server may reset the connection after its response if it left input unread.
        socket.read_to_string(&mut answer).await.ok();
        answer
    }

    async fn get(address: SocketAddr, path: &str) -> String {
        exchange(
            address,
            &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"),
        )
        .await
    }

    #[tokio::test]
    async fn the_routes_respond() {
        let (address, _stop) = start(Some(KvReply::Integer(0)), Options::default()).await;
        for (path, status, part) in [
            ("/healthz", "200 OK", "ok\n"),
            ("/readyz", "200 OK", "ready\n"),
            ("/status", "200 OK", "\"role\":\"follower\""),
            ("/status?x=1", "200 OK", "content-type: application/json"),
            ("/metrics", "200 OK", "raftline_term 0\n"),
            ("/", "200 OK", "<!doctype html>"),
            ("/", "200 OK", "content-security-policy: default-src 'none'"),
            ("/control", "404 Not Found", "no such page"),
            ("/nothing", "404 Not Found", "available pages: /"),
        ] {
            let answer = get(address, path).await;
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}\r\n")),
                "{path}: {answer}"
            );
            assert!(answer.contains(part), "{path}: {answer}");
        }
        let answer = exchange(address, "POST /status HTTP/1.0\r\n\r\n").await;
        assert!(
            answer.contains(" 405 ") && answer.contains("allow: GET, HEAD"),
            "{answer}"
        );
        let answer = exchange(address, "HEAD /healthz HTTP/1.0\r\n\r\n").await;
        assert!(answer.contains(" 200 ") && !answer.contains("ok\n"), "{answer}");
    }

    #[tokio::test]
    async fn not_ready_reports_the_reason() {
        let refused = KvReply::error(Code::ClusterDown, "no leader is known");
        let (address, _stop) = start(Some(refused), Options::default()).await;
        let answer = get(address, "/readyz").await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        assert!(
            answer.contains("rejected: CLUSTERDOWN no leader is known\n"),
            "{answer}"
        );

        let patience = Duration::from_millis(20);
        let (address, _stop) = start(
            None,
            Options {
                patience,
                ..Options::default()
            },
        )
        .await;
        let answer = get(address, "/readyz").await;
        assert!(answer.contains("took longer than 20 ms\n"), "{answer}");
    }

    #[tokio::test]
    async fn a_loading_node_reports_that_it_is_loading() {
        let loading = KvReply::error(Code::Loading, "the node is loading its data directory");
        let (address, _stop) = start(Some(loading), Options::default()).await;
        for path in ["/readyz", "/status", "/metrics"] {
            let answer = get(address, path).await;
            assert!(answer.starts_with("HTTP/1.1 503 "), "{path}: {answer}");
            assert!(
                answer.contains("LOADING the node is loading its data directory\n"),
                "{path}: {answer}"
            );
        }
    }

    #[tokio::test]
    async fn invalid_requests_long_headers_and_slow_clients_are_disconnected() {
        let head_timeout = Duration::from_millis(50);
        let options = Options {
            head_timeout,
            connections_max: 2,
            ..Options::default()
        };
        let (address, _stop) = start(Some(KvReply::Integer(0)), options).await;
        let rubbish = exchange(address, "\0\x01rubbish\r\n\r\n").await;
        assert!(rubbish.starts_with("HTTP/1.1 400 "), "{rubbish}");
        let long = format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "a".repeat(64 << 10));
        let long = exchange(address, &long).await;
        assert!(long.is_empty() || long.starts_with("HTTP/1.1 431 "), "{long}");
        // More silent clients than permits: they are dropped, and the next one is served.
        let mut silent = Vec::new();
        for _ in 0..4 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let answer = get(address, "/healthz").await;
        assert!(answer.ends_with("ok\n"), "{answer}");
    }

    #[tokio::test]
    async fn stop_closes_kept_connections() {
        let (address, stop) = start(Some(KvReply::Integer(0)), Options::default()).await;
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket
            .write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        let mut first = [0; 12];
        socket.read_exact(&mut first).await.unwrap();
        stop.cancel();
        let mut rest = Vec::new();
        timeout(Duration::from_secs(5), socket.read_to_end(&mut rest))
            .await
            .unwrap()
            .unwrap();
    }
}
