//! The console of a `dev` cluster. It queries each node's admin port, so it sees both sides of a partition and
//! outlives any node. Each shard has its own.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context, Error};
use bytes::Bytes;
use futures::future::join_all;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::clients::{ClientRequest, Clients};
use super::control::Control;
use super::nodes::{Condition, Plan};
use super::watch;
use crate::admin::console::{Hosts, Source, Viewers, asset, check_origin, read_json};
use crate::admin::reply::{Reply, json, method_not_allowed, plain, reply};
use crate::admin::{Options, Routes, serve_routes};
use crate::node::{Browse, ClusterView, Cursors};

/// A request to the loop that owns the processes.
pub(super) enum Call {
    Conditions(oneshot::Sender<Vec<Condition>>),
    Control(Control, oneshot::Sender<anyhow::Result<()>>),
}

struct Console {
    plans: Vec<Plan>,
    calls: mpsc::Sender<Call>,
    viewers: Viewers,
    clients: Clients,
    hosts: Hosts,
}

/// The body of `POST /browse`.
#[derive(Deserialize)]
struct BrowseNode {
    node: u16,
    request: Browse,
}

#[derive(Serialize)]
struct DevView {
    #[serde(flatten)]
    cluster: ClusterView,
    dev: Vec<Condition>,
}

/// Serves the console on the port after the first node's admin port, or on any free port if that one is taken.
pub(super) async fn start(plans: &[Plan], calls: mpsc::Sender<Call>) -> io::Result<SocketAddr> {
    let preferred = plans
        .first()
        .and_then(|plan| plan.admin.checked_add(1))
        .unwrap_or(0);
    let host = plans.first().map_or(Ipv4Addr::LOCALHOST, |plan| plan.bind);
    let addresses = [preferred, 0].map(|port| SocketAddr::from((host, port)));
    let listener = TcpListener::bind(addresses.as_slice()).await?;
    let address = listener.local_addr()?;
    let options = Options::default();
    let console = Console {
        plans: plans.to_vec(),
        calls,
        viewers: Viewers::new(options.connections_max),
        clients: Clients::default(),
        hosts: if host.is_loopback() {
            Hosts::Loopback
        } else {
            Hosts::AnyAddress
        },
    };
    tokio::spawn(serve_routes(listener, console, options, CancellationToken::new()));
    Ok(address)
}

impl Routes for Console {
    async fn respond(self: Arc<Self>, request: Request<Incoming>, closing: CancellationToken) -> Reply {
        if let Err(reason) = check_origin(request.headers(), self.hosts) {
            return plain(StatusCode::FORBIDDEN, format!("{reason}\n"));
        }
        match (request.method(), request.uri().path()) {
            (&Method::POST, "/control") => outcome(self.control(request).await),
            (&Method::POST, "/client") => match self.client(request, &closing).await {
                Ok(body) => reply(StatusCode::OK, "application/octet-stream", body),
                Err(error) => outcome(Err(error)),
            },
            (&Method::POST, "/browse") => match self.browse(request).await {
                Ok(body) => json(Ok(body.into())),
                failure => outcome(failure),
            },
            (_, "/control" | "/client" | "/browse") => method_not_allowed("POST"),
            (&Method::GET | &Method::HEAD, path) => match path {
                "/events" => self.viewers.stream(Arc::clone(&self), request.headers(), closing),
                "/cluster" => json(self.view(None).await.map_err(|error| error.to_string())),
                _ => asset(path).unwrap_or_else(|| plain(StatusCode::NOT_FOUND, "no such page\n".into())),
            },
            _ => method_not_allowed("GET, HEAD"),
        }
    }
}

impl Source for Console {
    async fn next_view(&self, cursors: &mut Cursors) -> Result<Bytes, String> {
        self.view(Some(cursors)).await.map_err(|error| error.to_string())
    }
}

impl Console {
    async fn call<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> anyhow::Result<T> {
        let (sender, result) = oneshot::channel();
        // A failed send drops `sender`.
        self.calls.send(call(sender)).await.ok();
        result.await.context("raftline dev is stopping")
    }

    async fn view(&self, cursors: Option<&mut Cursors>) -> anyhow::Result<Bytes> {
        let mut dev = self.call(Call::Conditions).await?;
        dev.retain(|condition| self.plans.iter().any(|plan| u64::from(plan.id) == condition.id));
        let mut requests = Vec::new();
        for (plan, condition) in self.plans.iter().zip(&dev) {
            if !condition.paused {
                let cursor = cursors
                    .as_ref()
                    .map(|all| all.get(&condition.id).copied().unwrap_or_default());
                requests.push(watch::member(plan.admin, cursor));
            }
        }
        let cluster = ClusterView::new(None, join_all(requests).await.into_iter().flatten().collect());
        if let Some(cursors) = cursors {
            cluster.advance(cursors);
        }
        Ok(serde_json::to_vec(&DevView { cluster, dev })?.into())
    }

    async fn control(&self, request: Request<Incoming>) -> anyhow::Result<String> {
        let control = read_json(request).await.map_err(Error::msg)?;
        self.call(|result| Call::Control(control, result)).await??;
        Ok("ok".into())
    }

    async fn client(
        &self,
        request: Request<Incoming>,
        closing: &CancellationToken,
    ) -> anyhow::Result<Vec<u8>> {
        match read_json(request).await.map_err(Error::msg)? {
            ClientRequest::Open { node } => {
                return Ok(self.clients.open(self.plan(node)?.client).await?.into());
            }
            ClientRequest::Receive { id } => return self.clients.receive(&id, closing).await,
            ClientRequest::Send { id, line } => self.clients.send(&id, &line).await?,
            ClientRequest::Close { id } => self.clients.close(&id),
        }
        Ok(Vec::new())
    }

    async fn browse(&self, request: Request<Incoming>) -> anyhow::Result<String> {
        let BrowseNode { node, request } = read_json(request).await.map_err(Error::msg)?;
        watch::browse(self.plan(node)?, &request).await
    }

    fn plan(&self, node: u16) -> anyhow::Result<&Plan> {
        let plan = self.plans.iter().find(|plan| plan.id == node);
        plan.with_context(|| format!("there is no node {node}"))
    }
}

fn outcome(result: anyhow::Result<String>) -> Reply {
    match result {
        Ok(text) => plain(StatusCode::OK, format!("{text}\n")),
        Err(error) => plain(StatusCode::BAD_REQUEST, format!("{error:#}\n")),
    }
}
