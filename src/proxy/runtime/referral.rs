//! Asks a follower for the address of a leader that the proxy does not know.
//!
//! A node tells that only after a login, and the proxy has none. So the waiting clients lend theirs, one at a time.

use std::io;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::exchange::Exchange;
use super::shared::{Proxy, View};
use crate::proxy::relay::Relay;
use crate::wire::link::{Referral, ToNode};

/// The time limit of one request, which includes a password's hash and a quorum.
const REQUEST_MAX: Duration = Duration::from_secs(5);

/// The pause before a client tries again. Its login may not have arrived whole.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// One client's request, with its wait for the others.
#[derive(Default)]
pub(super) struct Referrals<'a>(Option<BoxFuture<'a, ()>>);

impl<'a> Referrals<'a> {
    /// Keeps asking for as long as the proxy needs it and the client waits.
    pub(super) fn poll(&mut self, proxy: &'a Proxy, view: &View, relay: &Relay, cx: &mut Context<'_>) {
        if !view.needs_referral {
            self.0 = None;
            return;
        }
        loop {
            self.0 = self
                .0
                .take()
                .or_else(|| Some(lend(proxy, relay.login()?).boxed()));
            if self
                .0
                .take_if(|lending| lending.poll_unpin(cx).is_ready())
                .is_none()
            {
                return;
            }
        }
    }
}

async fn lend(proxy: &Proxy, login: Referral) {
    let turn = proxy.referral_turn.lock().await;
    if let Ok(Err(error)) = timeout(REQUEST_MAX, request(proxy, login)).await {
        tracing::debug!(%error, "a follower has not named its leader");
    }
    drop(turn);
    sleep(RETRY_AFTER).await;
}

async fn request(proxy: &Proxy, login: Referral) -> io::Result<()> {
    let referrer = proxy.update(|discovery| {
        let (target, term) = discovery.referrer()?;
        Some((target.clone(), discovery.cluster_id()?, term))
    });
    let Some((target, cluster_id, term)) = referrer else {
        return Ok(());
    };
    let first = Referral {
        cluster_id: Bytes::copy_from_slice(&cluster_id),
        ..Referral::default()
    };
    let (mut exchange, mut address) = (Exchange::open(proxy, &target).await?, String::new());
    for referral in [first, login] {
        let frame = ToNode {
            referral: Some(Box::new(referral)),
            ..ToNode::default()
        };
        exchange.send(frame).await?;
        address = exchange
            .receive()
            .await?
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .leader;
    }
    proxy.update(|discovery| discovery.on_referred(cluster_id, term, address));
    Ok(())
}
