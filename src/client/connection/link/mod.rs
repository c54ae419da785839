//! Serves a connection from a proxy: a link for one client, a watch of this node's leadership, or a referral.

mod pump;
mod referral;
mod watch;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::future::AbortHandle;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::lifetime::serve_client;
use super::restore::Accepted;
use super::state::link::{Pipe, Transport};
use super::state::timed_out;
use crate::client::service::Service;
use crate::client::service::counters::Connected;
use crate::client::service::proxies::Counted;
use crate::client::service::registry::{Client, Registered};
use crate::kv::Reply;
use crate::node::{Node, OpenLink, Outcome, ReadMode, Task};
use crate::wire::link::{Opening, TOKEN_BYTES};
use pump::Pump;

/// How long a proxy may take to send its first frame, and the node to apply its log for it.
const OPENING_MAX: Duration = Duration::from_secs(5);

/// The pause between two looks at the applied index.
const APPLY_POLL: Duration = Duration::from_millis(2);

/// `input` is what has followed the greeting, and `proxy` the client as which the connection began.
pub(super) async fn serve_proxy<S: AsyncRead + AsyncWrite + Unpin>(
    service: &Arc<Service>,
    (stream, input): (&mut S, BytesMut),
    (proxy, connected): (&Client, Connected<'_>),
    opened_after: Instant,
    shutdown: &CancellationToken,
) -> io::Result<()> {
    service.node.broker().expect_proxies();
    let (pipe, opened_at) = (Pipe::default(), Instant::now());
    let mut pump = Pump::new(stream, input, pipe.clone(), service.node.ledger());
    let first = promptly(service, shutdown, pump.next_frame()).await?;
    if let Some(first) = &first.referral {
        drop(pump);
        return promptly(service, shutdown, referral::refer(service, stream, proxy, first)).await;
    }
    let opening = match first.opening {
        Some(opening) if opening.token.len() == TOKEN_BYTES => *opening,
        None if first.watches => {
            drop((pump, connected));
            let _listed = service.proxies.on_watch(proxy, first.identity);
            return watch::announce(service, stream, shutdown).await;
        }
        _ => return Err(io::Error::other("the first frame opens no link or watch")),
    };
    let link = promptly(service, shutdown, open(&service.node, &opening)).await?;
    let (killer, killable) = AbortHandle::new_pair();
    let (registered, _counted) = register(service, proxy, link.id.token, &opening, killer);
    let accepted = Accepted {
        id: link.id,
        pipe: pipe.clone(),
        opening,
        opened_at,
    };
    // A node that stops drops its links instead of draining them.
    let (transport, never) = (Transport::<S>::Linked(pipe), CancellationToken::new());
    let client = (registered.client(), killable);
    let mut served = Box::pin(serve_client(
        service,
        transport,
        client,
        Some(&accepted),
        opened_after,
        &never,
    ));
    let pumped = pump.run(served.as_mut(), &link, shutdown).await;
    drop(link);
    if let Err(error) = pumped {
        registered.client().disconnect();
        return served.await.and(Err(error));
    }
    drop(served);
    drop((registered, connected));
    let (pauses, limit) = (&service.pauses, service.options.stall_timeout);
    let finished = shutdown.run_until_cancelled(pauses.timeout(limit, pump.finish()));
    finished.await.flatten().unwrap_or(Ok(()))
}

/// Lists the link's client, and counts it for its proxy.
fn register<'a>(
    service: &'a Service,
    proxy: &Client,
    token: u128,
    opening: &Opening,
    killer: AbortHandle,
) -> (Registered, Counted<'a>) {
    let (origin, mode) = (
        opening.origin.clone().unwrap_or_default(),
        service.options.read_mode,
    );
    let claimed_address = origin.client.parse().ok();
    (
        service
            .clients
            .register_link(proxy, (token, claimed_address), mode, killer),
        service.proxies.on_link(proxy, origin.proxy),
    )
}

async fn promptly<T>(
    service: &Service,
    shutdown: &CancellationToken,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let result = shutdown
        .run_until_cancelled(service.pauses.timeout(OPENING_MAX, step))
        .await;
    result
        .flatten()
        .unwrap_or_else(|| Err(timed_out("the link was not opened in time")))
}

/// Closes the client's other link, and waits until the journal has all that the earlier links have done.
async fn open(node: &Node, opening: &Opening) -> io::Result<OpenLink> {
    let not_leading = || io::Error::other("this node does not lead in the proxy's term");
    let token = u128::from_le_bytes(
        Sha256::digest(&opening.token)
            .first_chunk()
            .copied()
            .unwrap_or_default(),
    );
    let link = node
        .links()
        .open(token, &opening.cluster_id, opening.term)
        .ok_or_else(not_leading)?;
    if opening.sent > 0 {
        let applied = link.closed.run_until_cancelled(apply_log(node)).await;
        applied.flatten().ok_or_else(not_leading)?;
    }
    Ok(link)
}

/// Waits until the node has applied its log to the present end, and a quorum has confirmed that it leads.
async fn apply_log(node: &Node) -> Option<()> {
    let number = async |task| match node.ask(task).await {
        Some(Outcome::Reply(Reply::Integer(number))) => Some(number.cast_unsigned()),
        _ => None,
    };
    let end = number(Task::LogEnd).await?;
    number(Task::barrier(ReadMode::Quorum)).await?;
    while node.links().journal().applied() < end {
        sleep(APPLY_POLL).await;
    }
    Some(())
}
