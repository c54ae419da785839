//! Serves the census requests of other members.
//!
//! One task does this in quanta, as a connection would. Only counting receivers runs patterns and can take long. Such
//! a request moves to a second queue, so that it does not make the cheap ones miss their deadline.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::control::{kill_here, unblock_here};
use super::query::{Fill, Listing, Page, Query, Topic, encode_counts};
use crate::base::platform::unix_time;
use crate::client::commands::administration::Filter;
use crate::client::service::{Service, quantum::Quantum};
use crate::node::{CensusCall, TopicKind};
use crate::raft::NodeId;

/// The size of a range of client IDs.
const CLIENT_IDS_PER_NODE: u64 = 10_000_000_000_000;

/// The ranges of client IDs below 2^53, which JavaScript holds exactly.
const EXACT_RANGES: u64 = 900;

/// The clients that one page examines.
const PAGE_CLIENTS: usize = 128;

/// Returns the task that serves the other members until `stop`. Call it before the first connection.
pub(crate) fn serve_census(
    service: Arc<Service>,
    node: NodeId,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send {
    service
        .clients
        .continue_after(first_client_id(node, unix_time().as_millis() as u64));
    let mut calls = service.node.census_calls();
    async move {
        // Bounded like `calls`: the node counts each call until it is dropped.
        let (slow_sender, mut slow_calls) = mpsc::unbounded_channel();
        let quick = async {
            let mut quantum = service.contenders.quantum();
            while let Some(call) = calls.recv().await {
                match quantum.run(|| Query::decode(call.request())).await {
                    Some(Query::Receivers(channels)) => {
                        match count_quickly(&service, &channels, &mut quantum).await {
                            Some(counts) => call.respond(encode_counts(counts)),
                            None => drop(slow_sender.send((call, Query::Receivers(channels)))),
                        }
                    }
                    Some(Query::AllReceivers(channels)) => {
                        if let Some(counts) =
                            count_all(&service, call.caller(), &channels, &mut quantum).await
                        {
                            call.respond(encode_counts(counts));
                        }
                    }
                    Some(query) => serve(&service, call, &query, &mut quantum).await,
                    None => {}
                }
            }
        };
        let slow = async {
            let mut quantum = service.contenders.quantum();
            while let Some((call, query)) = slow_calls.recv().await {
                serve(&service, call, &query, &mut quantum).await;
            }
        };
        tokio::select! {
            // Each yields when its quantum is spent. The slow calls come first, because their number is bounded.
            biased;
            () = stop.cancelled() => {}
            () = slow => {}
            () = quick => {}
        }
    }
}

/// Distinct ranges keep REDIRECT and CLIENT KILL from taking the ID of another node's client for a local one. Nodes
/// with high IDs share a range, and start at scattered points of it. Another node's list may outlive this process, so
/// the time keeps a restart from reusing the IDs in it.
fn first_client_id(node: NodeId, unix_ms: u64) -> u64 {
    let scatter = (node.0 / EXACT_RANGES).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    node.0 % EXACT_RANGES * CLIENT_IDS_PER_NODE + scatter.wrapping_add(unix_ms) % (CLIENT_IDS_PER_NODE / 2)
}

/// On the leader, the receivers on all members but the caller.
async fn count_all(
    service: &Service,
    caller: NodeId,
    channels: &[Topic],
    quantum: &mut Quantum<'_>,
) -> Option<Vec<usize>> {
    let (broker, mut counts) = (
        service.node.broker(),
        count_quickly(service, channels, quantum).await?,
    );
    for (count, (kind, name)) in counts.iter_mut().zip(channels) {
        *count += quantum
            .run(|| broker.remote_receivers(Some(caller), name, *kind == TopicKind::Shard))
            .await?;
    }
    Some(counts)
}

/// The receivers of each channel, unless one of them takes more than one chunk of work.
async fn count_quickly(
    service: &Service,
    channels: &[Topic],
    quantum: &mut Quantum<'_>,
) -> Option<Vec<usize>> {
    let mut counts = Vec::with_capacity(channels.len());
    for (kind, name) in channels {
        let mut receivers = service.node.broker().receivers(name, *kind == TopicKind::Shard);
        match quantum.run(|| receivers.advance()).await {
            Poll::Ready(count) => counts.push(count),
            Poll::Pending => return None,
        }
    }
    Some(counts)
}

async fn serve(service: &Service, call: CensusCall, query: &Query, quantum: &mut Quantum<'_>) {
    if Instant::now() < call.deadline()
        && let Ok(response) = timeout_at(call.deadline(), respond(service, query, quantum)).await
    {
        call.respond(response);
    }
}

/// This node's response. Permissions are the caller's concern.
pub(super) async fn respond(service: &Service, query: &Query, quantum: &mut Quantum<'_>) -> Bytes {
    let broker = service.node.broker();
    quantum.complete(|| broker.clean_up()).await;
    let mut counts = Vec::new();
    match query {
        Query::Receivers(channels) => {
            for (kind, name) in channels {
                let mut receivers = broker.receivers(name, *kind == TopicKind::Shard);
                counts.push(quantum.complete(|| receivers.advance()).await);
            }
        }
        Query::Subscribers(topics) => {
            for (kind, name) in topics {
                let count = || broker.with_topics(|topics| topics.subscribers(*kind, name));
                counts.push(quantum.run(count).await);
            }
        }
        Query::AllReceivers(_) => return Bytes::new(),
        // No client has the ID 0.
        Query::Kill(filter) => counts.push(quantum.run(|| kill_here(service, filter, 0)).await),
        Query::Unblock { client, with_error } => {
            counts.extend(unblock_here(service, *client, *with_error).await)
        }
        Query::List(listing, cursor) => return quantum.run(|| page(service, listing, cursor).encode()).await,
    }
    encode_counts(counts)
}

fn page(service: &Service, listing: &Listing, cursor: &Bytes) -> Page {
    let (mut page, mut fill) = (Page::default(), Fill::default());
    match listing {
        Listing::Topics(kind, prefix) => service.node.broker().with_topics(|topics| {
            let names = topics.names_from(*kind, cursor.max(prefix));
            for name in names.take_while(|name| name.starts_with(prefix)) {
                if fill.is_full() {
                    page.next = Some(name.clone());
                    break;
                }
                fill.add(name);
                page.items.push(name.clone());
            }
        }),
        Listing::Clients { is_subscriber } => {
            let filter = Filter {
                is_subscriber: *is_subscriber,
                ..Filter::default()
            };
            let first = cursor.first_chunk::<8>().map_or(0, |id| u64::from_be_bytes(*id));
            for (at, client) in service.clients.range(first, PAGE_CLIENTS + 1).iter().enumerate() {
                if at == PAGE_CLIENTS || fill.is_full() {
                    page.next = Some(Bytes::copy_from_slice(&client.id.to_be_bytes()));
                    break;
                }
                if filter.matches(client) {
                    let line = Bytes::from(client.line());
                    fill.add(&line);
                    page.items.push(line);
                }
            }
        }
    }
    page
}
