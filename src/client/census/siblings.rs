//! Finds out whether a client was given several addresses, for the rules that suit only a client with one.
//!
//! Valkey GLIDE and rueidis connect to all their addresses at once, and send nothing else until they have the reply to
//! their probe. The node therefore delays that reply, and meanwhile asks the other members for a *sibling*: a
//! connection from the same host, with the same library name, at the same stage. The delay is the same whatever the
//! result, so that the siblings find this connection too, and a client that is created afterwards does not.
//!
//! A member that is down adds no delay, and a cluster of one node has none. On a node that knows no leader, GLIDE sees
//! the real roles without a search. After [`CREATION_MAX`], CLUSTER works on any connection of rueidis, so that a
//! client in Cluster mode can reload the topology.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::ask::{ask, sums};
use super::query::Query;
use crate::base::address::split_address;
use crate::client::commands::Page;
use crate::client::service::Service;
use crate::client::service::persona::Trait;
use crate::client::service::registry::{AddressCheck, Client, Details};
use crate::node::{Node, Role, Status};
use crate::raft::NodeId;

/// Below GLIDE's request timeout of 250 ms, because an application can send the same request as the probe.
const DELAY: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long after a connection has named its library it can still belong to a client that is being created.
const CREATION_MAX: Duration = Duration::from_secs(2);

/// A member looks for a sibling among this many of its newest connections.
const SEARCHED_MAX: usize = 1024;

/// If `page` is the probe of such a library, and the client has several addresses, changes the client's persona.
pub(crate) async fn check_addresses(page: &Page, status: &Status, service: &Service, client: &Client) {
    let probed = match page {
        Page::Info(sections) if *sections == ["replication"] => Trait::Master,
        Page::Discovery(query) if !query.is_sentinel() => Trait::NoCluster,
        _ => return,
    };
    let persona = service.persona(client);
    let Some(for_several) = persona.for_several_addresses().filter(|_| persona.has(probed)) else {
        return;
    };
    let (is_new, check) = {
        let details = client.details();
        (is_new(&details), details.address_check)
    };
    let has_several = match check {
        // Only a rueidis that is already in Cluster mode probes again, or this late. It may have reconnected to this
        // node alone, so an earlier result does not count.
        _ if !is_new => probed == Trait::NoCluster,
        // A node that is cut off reaches no sibling, and GLIDE would reject it as a second master.
        AddressCheck::Due if probed == Trait::Master && status.leader.is_none() => true,
        AddressCheck::Due => find_sibling(status, &service.node, client).await,
        AddressCheck::Running { .. } | AddressCheck::Chosen | AddressCheck::Done => return,
    };
    let mut details = client.details();
    details.address_check = match has_several && status.role == Role::Leader {
        true => AddressCheck::Chosen,
        false => AddressCheck::Done,
    };
    if has_several {
        details.persona = Some(for_several);
    }
}

/// Takes [`DELAY`], unless there is no other member.
async fn find_sibling(status: &Status, node: &Node, client: &Client) -> bool {
    let query = Query::Sibling {
        host: Bytes::copy_from_slice(host_of(client).as_bytes()),
        library: Bytes::from(client.details().library_name.clone()),
    };
    // Each member is asked separately, so that one that hangs does not hold back the responses of the others.
    let others = status.members.iter().filter(|member| member.id != status.node);
    let mut searches: FuturesUnordered<_> = others
        .map(|member| await_sibling(node, &query, member.id))
        .collect();
    if searches.is_empty() {
        return false;
    }
    client.details().address_check = AddressCheck::Running { is_found: false };
    let end = Instant::now() + DELAY;
    let is_found = timeout_at(end, searches.next()).await.is_ok();
    sleep_until(end).await;
    is_found || client.details().address_check == AddressCheck::Running { is_found: true }
}

async fn await_sibling(node: &Node, query: &Query, member: NodeId) {
    while !sums(ask(node, query, Some(member)), 1)
        .await
        .is_ok_and(|found| found == [1])
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether this node has a connection of a client that is being created on `host` with `library`. If that connection is
/// searching too, it has now found its sibling, so that both nodes reach the same result.
pub(super) fn has_sibling(service: &Service, host: &[u8], library: &[u8]) -> bool {
    service.clients.any_of_newest(SEARCHED_MAX, |client| {
        let mut details = client.details();
        let is_sibling = host_of(client).as_bytes() == host
            && details.library_name.as_bytes() == library
            && is_being_created(&details);
        if let AddressCheck::Running { is_found } = &mut details.address_check {
            *is_found |= is_sibling;
        }
        is_sibling
    })
}

fn is_being_created(details: &Details) -> bool {
    match details.address_check {
        // rueidis probes only the first node that completes a handshake, and leaves the other connections idle.
        AddressCheck::Due => {
            is_new(details)
                && details.command == "CLIENT"
                && details
                    .persona
                    .is_some_and(|persona| persona.has(Trait::NoCluster))
        }
        AddressCheck::Running { .. } => true,
        // GLIDE sends no request to its master while it waits for a slow node.
        AddressCheck::Chosen => is_new(details) && details.command == "INFO",
        AddressCheck::Done => false,
    }
}

fn is_new(details: &Details) -> bool {
    details
        .recognized_at
        .is_some_and(|at| at.elapsed() < CREATION_MAX)
}

/// A listener on `[::]` reports an IPv4 address with a prefix.
fn host_of(client: &Client) -> &str {
    split_address(&client.address).0.trim_start_matches("::ffff:")
}
