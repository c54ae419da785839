//! Checks that each running member can be reached at the client address that the cluster advertises for it.
//!
//! A failure is only a warning, because applications may have a route that this machine lacks.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use futures::future::join_all;
use serde::Deserialize;

use crate::base::words::plain_error;
use crate::cmd::remote::{Link, Reply, request};
use crate::net::{Endpoint, Resolver, TlsClient};
use crate::node::{ClusterMember, ClusterView};

/// A firewall that drops packets delays the status by this much.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// A part of the reply to `RAFT STATUS`.
#[derive(Deserialize)]
struct Identity {
    cluster: String,
    node: u64,
}

/// Returns one warning for each address that does not lead to its member.
pub(super) async fn check(
    cluster: &ClusterView,
    tls: Option<&TlsClient>,
    needs_login: bool,
    limit: Duration,
) -> Vec<String> {
    let members = cluster.members.iter();
    let running = members.filter(|member| member.reachable && !member.client.is_empty());
    let checks = running.map(|member| async move {
        let checking = async {
            let endpoint = Resolver::default().resolve_within(&member.client, limit).await?;
            let limit = limit.min(TIMEOUT_MAX);
            let reaching = reach(&cluster.cluster, member, &endpoint, tls, needs_login, limit);
            let reached = tokio::time::timeout(limit, reaching).await;
            reached.unwrap_or_else(|_| Err(anyhow!("no reply within {limit:?}")))
        };
        let error = checking.await.err()?;
        let (id, peer, client) = (member.id, &member.peer, &member.client);
        Some(format!(
            "node {id} cannot be reached from here at its advertised client address {client}: {}; if applications \
             cannot reach it either, run RAFT ADD {id} {peer} HOST:PORT with the right address",
            plain_error(&format!("{error:#}"))
        ))
    });
    join_all(checks).await.into_iter().flatten().collect()
}

/// Never sends the password, because the address may belong to anyone. So where a login is needed, it shows only that
/// a server speaks RESP there, and that its certificate is valid.
async fn reach(
    cluster: &str,
    member: &ClusterMember,
    endpoint: &Endpoint<'_>,
    tls: Option<&TlsClient>,
    needs_login: bool,
    limit: Duration,
) -> anyhow::Result<()> {
    let mut link = Link::connect_to(endpoint, tls, limit).await?;
    if needs_login {
        link.call(&request!["QUIT"], None).await?;
        return Ok(());
    }
    let reply = link.call(&request!["RAFT", "STATUS"], None).await?;
    if matches!(&reply, Reply::Error(text) if !text.starts_with(b"ERR unknown command")) {
        return Ok(());
    }
    let identity = reply
        .as_string()
        .and_then(|json| serde_json::from_slice(json).ok());
    let found: Identity = identity.ok_or_else(|| anyhow!("the server there is not a raftline node"))?;
    ensure!(
        found.node == member.id && found.cluster == cluster,
        "the server there is node {} of cluster {}",
        found.node,
        found.cluster
    );
    Ok(())
}
