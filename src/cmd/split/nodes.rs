//! The connections of a split, and which of their errors are retried.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use futures::future::join_all;

use crate::cmd::remote::{Affinity, BackupDenied, Download, Link, Reply, Request, request};
use crate::net::TlsClient;
use crate::node::SplitInfo;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the default of `limits.request_timeout`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// An error that another attempt would get too. All others are retried.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Rejected(pub(super) String);

/// Like `ensure!`, with a [`Rejected`].
macro_rules! require {
    ($condition:expr, $($text:tt)+) => {
        anyhow::ensure!($condition, $crate::cmd::split::nodes::Rejected(format!($($text)+)))
    };
}
pub(super) use require;

pub(super) fn checked(reply: Reply) -> Result<Reply> {
    match &reply {
        Reply::Error(text) if !reply.is_temporary() => bail!(Rejected(String::from_utf8_lossy(text).into())),
        _ => reply.into_result(),
    }
}

/// The login for the old nodes and the new ones.
pub(super) struct Credentials {
    pub(super) login: Option<Request>,
    pub(super) tls: Option<TlsClient>,
}

/// A node, with a connection that is opened on demand.
pub(super) struct Node<'a> {
    pub(super) address: String,
    credentials: &'a Credentials,
    link: Option<Link>,
}

impl<'a> Node<'a> {
    pub(super) fn all(addresses: &[String], credentials: &'a Credentials) -> Vec<Node<'a>> {
        let node = |address: &String| Node {
            address: address.clone(),
            credentials,
            link: None,
        };
        addresses.iter().map(node).collect()
    }

    /// Takes the connection, or opens one.
    pub(super) async fn take_link(&mut self) -> Result<Link> {
        if let Some(link) = self.link.take().filter(|link| !link.is_stale()) {
            return Ok(link);
        }
        let mut link = Link::connect(&self.address, self.credentials.tls.as_ref(), CONNECT_TIMEOUT).await?;
        for request in self.credentials.login.iter().chain([&Affinity::request()]) {
            checked(link.call(request, Some(REPLY_TIMEOUT)).await?)?;
        }
        Ok(link)
    }

    pub(super) async fn call(&mut self, request: &Request) -> Result<Reply> {
        let exchange = async {
            let mut link = self.take_link().await?;
            let reply = link.call(request, Some(REPLY_TIMEOUT)).await?;
            self.link = Some(link);
            checked(reply)
        };
        let result = exchange.await;
        result.with_context(|| self.address.clone())
    }

    pub(super) async fn info(&mut self) -> Result<SplitInfo> {
        let json = self.call(&request!["RAFT", "SPLIT", "INFO"]).await?;
        serde_json::from_slice(&json.into_bytes()?).context("unexpected reply to RAFT SPLIT INFO")
    }

    /// Like [`Node::info`], after a linearizable read. It therefore needs a quorum, and is not out of date.
    pub(super) async fn current_info(&mut self) -> Result<SplitInfo> {
        self.call(&request!["RAFT", "SPLIT", "BARRIER"]).await?;
        self.info().await
    }

    /// The names and rules of the users in the node's configuration.
    pub(super) async fn configured_users(&mut self) -> Result<BTreeSet<Bytes>> {
        let reply = self.call(&request!["RAFT", "SPLIT", "USERS"]).await?;
        Ok(reply.into_strings()?.into_iter().collect())
    }

    pub(super) async fn download(&mut self) -> Result<Download> {
        let link = self.take_link().await;
        let started = async { Download::start(link?, request!["RAFT", "BACKUP"]).await }.await;
        let started = started.map_err(|error| match error.is::<BackupDenied>() {
            true => Rejected(error.to_string()).into(),
            false => error,
        });
        started.with_context(|| self.address.clone())
    }
}

/// Asks all nodes at once.
pub(super) async fn survey(nodes: &mut [Node<'_>]) -> Vec<Result<SplitInfo>> {
    join_all(nodes.iter_mut().map(Node::info)).await
}

/// Returns the first success among the members of one cluster. Those that fail move to the end.
pub(super) async fn any<'a, T>(
    members: &mut [Node<'a>],
    mut attempt: impl AsyncFnMut(&mut Node<'a>) -> Result<T>,
) -> Result<T> {
    let mut failure = anyhow!("no member is known");
    for _ in 0..members.len() {
        let Some(member) = members.first_mut() else { break };
        match attempt(member).await {
            Err(error) if !error.is::<Rejected>() => failure = error,
            result => return result,
        }
        members.rotate_left(1);
    }
    Err(failure)
}
