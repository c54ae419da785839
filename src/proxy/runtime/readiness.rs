//! Finds out whether a new client would be served, by opening a link.
//!
//! The watches cannot tell: they outlive a certificate that the proxy no longer trusts, and a leader's last free slot.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::exchange::Exchange;
use super::shared::Proxy;
use crate::wire::link::{Opening, TOKEN_BYTES, ToNode};

/// The time limit of a probe. `raftline ready` waits for 4 s.
const PROBE_MAX: Duration = Duration::from_secs(3);

/// How long its result holds. The admin port has no login, and must not multiply the leader's load.
const RESULT_HOLDS: Duration = Duration::from_millis(500);

/// How many nodes a probe tries behind a load balancer.
const TRIES_MAX: usize = 32;

/// The result of the last probe, and when it ended.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, Result<(), String>)>>);

impl Readiness {
    /// Fails with the reason why the proxy is not ready.
    pub(crate) async fn check(&self, proxy: &Proxy) -> Result<(), String> {
        let mut last = self.0.lock().await;
        proxy.view().leader.map_err(|outage| outage.to_string())?;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < RESULT_HOLDS) {
            return result.clone();
        }
        let result = timeout(PROBE_MAX, probe(proxy))
            .await
            .unwrap_or_else(|_| Err(io::Error::other("it does not respond")))
            .map_err(|error| format!("the leader accepts no link from the proxy: {error}"));
        if let Err(reason) = &result
            && last.as_ref().is_none_or(|(_, before)| before.is_ok())
        {
            tracing::warn!("{reason}");
        }
        *last = Some((Instant::now(), result.clone()));
        result
    }
}

async fn probe(proxy: &Proxy) -> io::Result<()> {
    let mut token = [0; TOKEN_BYTES];
    getrandom::fill(&mut token)?;
    for failures in 0..TRIES_MAX {
        let leader = proxy.view().leader.map_err(io::Error::other)?;
        let target = proxy.target(failures).ok_or(io::ErrorKind::NotConnected)?;
        let opening = Opening {
            token: Bytes::copy_from_slice(&token),
            cluster_id: Bytes::copy_from_slice(&leader.cluster_id),
            term: leader.term,
            members: leader.members,
            ..Opening::default()
        };
        let mut link = Exchange::open(proxy, &target).await?;
        link.send(ToNode {
            opening: Some(Box::new(opening)),
            ..ToNode::default()
        })
        .await?;
        if link.receive().await?.is_some() {
            link.send(ToNode {
                ends: true,
                ..ToNode::default()
            })
            .await?;
            // The node then no longer counts the link as a client.
            while link.receive().await?.is_some() {}
            return Ok(());
        }
    }
    Err(io::Error::other("it closes the connection"))
}
