//! Queries the nodes of a `dev` cluster, mostly through their admin ports.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::nodes::{Plan, shards};
use crate::cmd::remote::{Link, Shard, http};
use crate::node::{Browse, Cursor, MemberView};

const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);

/// A node that reports itself as leader, confirmed by a quorum.
#[derive(Debug)]
struct Leader {
    id: u64,
    term: u64,
}

/// Waits until each shard of these nodes has a leader, and describes the leaders.
pub(super) async fn leaders(plans: Vec<Plan>) -> String {
    let leaders = join_all(shards(&plans).map(leader)).await;
    for plan in plans.iter().filter(|_| leaders.len() > 1) {
        while misses_a_shard(plan).await {
            sleep(PAUSE).await;
        }
    }
    let describe = |Leader { id, term }| format!("node {id} leads in term {term}");
    leaders.into_iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Whether a running node does not know the owner of every slot yet. A cluster client would fail to start there.
async fn misses_a_shard(plan: &Plan) -> bool {
    let Ok(mut link) = Link::connect(&format!("127.0.0.1:{}", plan.client), None, TIMEOUT).await else {
        return false;
    };
    let shards = Shard::list(&mut link, TIMEOUT).await;
    shards
        .and_then(|shards| Shard::check_coverage(&shards))
        .is_err_and(|error| !error.to_string().starts_with("NOAUTH"))
}

/// Waits until there is a leader that can serve. Polls all nodes, including those restarted by hand.
async fn leader(plans: &[Plan]) -> Leader {
    loop {
        let responses = join_all(plans.iter().map(|plan| leads(plan.admin))).await;
        let latest = responses.into_iter().flatten().max_by_key(|leader| leader.term);
        if let Some(leader) = latest {
            return leader;
        }
        sleep(PAUSE).await;
    }
}

async fn leads(admin: u16) -> Option<Leader> {
    let status: serde_json::Value = serde_json::from_str(&get(admin, "/status", &[]).await?).ok()?;
    if status.get("role")?.as_str()? != "leader" {
        return None;
    }
    let leader = Leader {
        id: status.get("node")?.as_u64()?,
        term: status.get("term")?.as_u64()?,
    };
    get(admin, "/readyz", &[]).await.map(|_| leader)
}

/// A node's view of itself, if it responds.
pub(super) async fn member(admin: u16, cursor: Option<Cursor>) -> Option<MemberView> {
    let header = match cursor {
        Some(cursor) => Some(format!("Last-Event-ID: {}", serde_json::to_string(&cursor).ok()?)),
        None => None,
    };
    serde_json::from_str(&get(admin, "/member", header.as_slice()).await?).ok()
}

/// Keys or a log entry of a node, as JSON.
pub(super) async fn browse(plan: &Plan, request: &Browse) -> anyhow::Result<String> {
    let (id, body) = (plan.id, serde_json::to_string(request)?);
    let length = format!("Content-Length: {}", body.len());
    let headers = [
        "Host: localhost".into(),
        "Content-Type: application/json".into(),
        length,
    ];
    let response = send(plan.admin, "POST /browse", &headers, &body).await;
    let (status, body) = response.with_context(|| format!("node {id} does not respond"))?;
    match status {
        200 => Ok(body.trim_end().into()),
        404 => bail!("node {id} was started separately, so it shows no keys or commands"),
        _ => bail!("{}", body.trim_start_matches("ERR ").trim_end()),
    }
}

/// Returns the body of a page if the status is 200.
async fn get(port: u16, path: &str, headers: &[String]) -> Option<String> {
    let (status, body) = send(port, &format!("GET {path}"), headers, "").await?;
    (status == 200).then_some(body)
}

/// Returns the status and the body of the response.
async fn send(port: u16, target: &str, headers: &[String], body: &str) -> Option<(u16, String)> {
    let exchange = async {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        http::exchange(socket, target, headers, body).await
    };
    timeout(TIMEOUT, exchange).await.ok()?.ok()?
}
