//! The clients and subscriptions of the whole cluster, for `redis.mode = "standalone"` and for [`siblings`].
//!
//! Nothing is cached: each request goes to the members, so it sees what they had confirmed before it began. A member
//! that is unreachable or responds too late is left out. Requests and responses are small, and long lists take several.
//! This node matches names and checks permissions itself, so a member does neither.
//!
//! The node does not wait at all for a member that it has no connection to, or has not heard from for about 2.5
//! seconds. A member can also miss the deadline because it is overloaded, or because its patterns take that long to
//! match.
//!
//! A node's client IDs begin at its ID times 10^13, plus its start time in Unix milliseconds. The ID of a connection to
//! another member therefore matches nothing in CLIENT KILL.

mod ask;
mod lists;
mod query;
mod rounds;
mod serve;
mod siblings;

pub(super) use lists::{clients, topics};
pub(super) use rounds::{Round, Rounds};
pub(crate) use serve::{STANDALONE_NODE_ID_MAX, serve_census};
pub(super) use siblings::check_addresses;

/// The response of `service` to the request of another member.
#[cfg(test)]
pub(super) async fn respond_as(service: &super::Service, request: &bytes::Bytes) -> bytes::Bytes {
    let query = query::Query::decode(request).unwrap();
    let contenders = super::service::quantum::Contenders::default();
    serve::respond(service, &query, &mut contenders.quantum()).await
}
