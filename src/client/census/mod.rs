//! The clients and subscriptions of the whole cluster.
//!
//! Nothing is cached: each request goes to the members, so it sees what they had confirmed before it began. A member
//! that is unreachable or responds too late is left out of a list, and makes a kill fail. Requests and responses are
//! small, and long lists take several. This node matches names and checks permissions itself, so a member does neither.
//!
//! The node does not wait at all for a member that it has no connection to, or has not heard from for about 2.5
//! seconds. A member can also miss the deadline because it is overloaded, or because its patterns take that long to
//! match.

mod ask;
mod control;
mod lists;
mod query;
mod rounds;
mod serve;

pub(super) use control::{kill, kill_at, unblock};
pub(super) use lists::{clients, topics};
pub(super) use rounds::{Round, Rounds};
pub(crate) use serve::serve_census;
