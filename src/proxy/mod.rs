//! `raftline proxy`: relays each client's bytes to the leader, and sends them again after a failover.
//! `docs/internals/proxy.md` has the terms and an example. The proxy parses no command.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `choice`, `discovery` | Which cluster to follow and which node leads, from what the nodes announce |
//! | `relay` | One client: its buffers, and when it gets a link or is closed |
//! | `link`, `saved` | The frames of one link, and what the next would resume from |
//! | `runtime` | Sockets, timers and counters; the clients' turns for memory and for resuming |
//! | `identity` | What the nodes display about this proxy |
//!
//! All but the last two take bytes and the time, and return actions, so the simulator runs them unchanged.
//!
//! # Rules
//!
//! **1. A link belongs to one leader and one term.** Only that node appends its writes, and only while it is open. It
//! never forwards them. If the node stops, loses leadership or times out on an appended write, it drops the link
//! without a reply. Any other close ends with a frame that forbids resuming.
//!
//! **2. The proxy releases output only at a checkpoint.** A checkpoint has:
//!
//! - the requests that are answered, and the input to keep, which starts earlier in an open `MULTI`;
//! - the changes of the connection's state up to that request, which are opaque to the proxy;
//! - a *floor*: a committed index below every entry of an unanswered request.
//!
//! A client that waits or listens gets one each second. For an idle client, the watch raises the floor. The proxy
//! acknowledges the checkpoints that it has received. Between large replies, a node sends one after each.
//!
//! **3. Each entry of a link has a note**, with the token's hash, the request's number and the last acknowledgement.
//! Notes never affect the state. Every node records the replies to these entries in its *journal*, also while it
//! replays its log. A note frees the acknowledged records of its client, and the leader's *release* those of clients
//! that have stopped writing. The journal knows the index after which it is complete. Snapshots and unreadable notes
//! raise that for all clients, and an eviction for those in one of 4,096 hash buckets.
//!
//! **4. A new link first settles the old ones.** The leader closes the token's other link, applies its log to the
//! present end, and has a quorum confirm that it leads. It restores the state, and checks the password and permissions
//! again. For each request that was sent before, the first matching row applies:
//!
//! | The request | Outcome |
//! | --- | --- |
//! | Concerns only the connection, or is a read that no note can carry | Runs |
//! | Is administrative | In doubt |
//! | Has a record | That reply. In doubt if the reply was too large to keep, or if a check now rejects the request. |
//! | Precedes a record, or the journal is not complete from the floor | In doubt |
//! | Any other | Runs |
//!
//! A request in doubt gets an error. A close would make libraries resend writes that have run.
//!
//! **5. A write waits until all earlier replies can be recovered**, because a read cannot run again after it. Each
//! earlier request must be one of these:
//!
//! - Acknowledged, or concerning only the connection.
//! - A non-blocking write that takes an entry. Only one that arrives alone, with everything acknowledged, may skip the
//!   log.
//! - A plain read that a note carries. Every node runs it for its journal, just before that entry. For a costly
//!   one, it keeps the keys instead, which shares their memory.
//!
//! While the journal is above its usual size, a write also waits until its client has few unacknowledged requests.
//! A client that sends one request at a time never waits, and its notes carry nothing.
//!
//! **6. A lost link returns no pop**, because the journal may deliver it. An open link judges delivery by the send
//! queue of the client's socket, which the proxy reports. The next link confirms the recorded pops that the checkpoint
//! has answered, and renews each other one before it writes its reply. The leader keeps those records for 30 s.
//!
//! The proxy sends nothing again for a client that has closed, whose library may have resent the write. It opens one
//! more link only if that client has all its replies, and some of its pops may be unconfirmed.
//!
//! **7. Subscriptions resume without a gap.** Every node keeps its recent messages, and a checkpoint has the
//! subscriber's position. If the messages from there are gone, the node closes the connection.
//!
//! # The node's side
//!
//! | Part | Start at |
//! | --- | --- |
//! | Open links, and the journal | `src/node/links/mod.rs` |
//! | Opening and restoring a link | `src/client/connection/link/mod.rs` |
//! | Rules 4 and 5 | `src/client/connection/state/link/mod.rs` |
//! | The note's encoding | `src/kv/apply/encoding/note.rs` |

mod buffer;
mod choice;
mod discovery;
mod identity;
mod link;
mod relay;
mod runtime;
mod saved;
#[cfg(test)]
mod tests;

pub use discovery::{Discovery, Leader, Outage};
pub use link::LinkError;
pub use relay::{Close, Relay, Step};
pub(crate) use runtime::{GRACE_MAX, Options, Proxy, Readiness, Stop, serve};
