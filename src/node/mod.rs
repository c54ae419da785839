//! A node: connects Raft, the state machine, the disk and the peers.
//!
//! [`run`] runs a node, and callers submit requests through its [`Node`] handle. The [`Replica`] makes all decisions.
//! It uses no sockets, files or clocks, so the simulator runs it unchanged. Each directory uses only earlier ones.
//!
//! | Directory | Responsibility |
//! | --- | --- |
//! | `memory` | The ledger of the node's memory, its limits, and the recency of keys |
//! | `feeds` | The change history and its readers; the pub/sub broker; client tracking |
//! | `links` | The links of proxies, and the journal of their clients' replies |
//! | `api` | Requests, outcomes, status, views and latency metrics |
//! | `context` | What the parts share: the Raft core, the state, log time, peer reports and the `Host` trait |
//! | `snapshot` | When to compact the log, and streaming snapshots |
//! | `cluster` | Health, lag, disk space, clock correction, the feature level and expiry |
//! | `integrity` | State hash comparison, `RAFT VERIFY` and `RAFT REBUILD` |
//! | `requests` | Admission, forwarding to the leader, reads and leadership transfers |
//! | `scripts` | The speculative state, and running scripts |
//! | `sequencer` | The queue of writes in front of the leader's log |
//! | `membership` | Connection state, membership changes and bootstrap |
//! | `diagnostics` | The flight recorder, message tracing, the cluster view, the census; keys and entries for `dev` |
//! | `replica` | Dispatches requests and events to the parts, and applies entries |
//! | `engine` | One iteration: its inputs, and the facts and limits that it publishes to connections |
//! | `runtime` | Startup, the driver, the production `Host` and threads |

mod api;
mod cluster;
mod context;
mod diagnostics;
pub(crate) mod engine;
mod feeds;
mod integrity;
mod links;
mod membership;
mod memory;
mod replica;
mod requests;
mod runtime;
mod scripts;
mod sequencer;
mod snapshot;

#[cfg(test)]
pub(crate) use self::{api::Versions, api::Views, feeds::Feeds, runtime::reply_loading, scripts::effects_of};
pub use api::{Answer, MembershipChange, Outcome, ReadMode, Stamp};
pub(crate) use api::{Answers, HeldView, Member, MemberProgress, Role, Stage, Stages, Status};
pub(crate) use api::{
    Browse, CommandCalls, Cursor, Cursors, Inspection, Permit, Protection, RedisMode, Rescue, Resources,
};
pub(crate) use api::{InFlight, LinkedWait, Task, Tasks, TrackedReads, scan_cursor};
pub(crate) use api::{LastBackup, Proxies, ProxyDetails, ProxyView};
pub(crate) use api::{Presence, Silence, SplitInfo, SplitStep, Withdrawal, abandoned_write};
pub(crate) use cluster::{Replication, ShardMap, is_announcement, uncovered};
pub use context::{APPLY_WRITTEN_BYTES, Host, Now, Options as MachineOptions, SnapshotEvent};
pub(crate) use diagnostics::{
    ClusterHealth, ClusterMember, ClusterView, LinkState, MemberView, VIEW_MAX_BYTES,
};
pub use feeds::Feed;
pub(crate) use feeds::{
    Broker, CallCounts, CommandTable, Delivery, Invalidation, Invalidations, Missed, Registration, Renames,
    StaleReader, Subscription, TopicKind, TopicQuery,
};
pub(crate) use links::{Kept, OpenLink, Recovered};
pub use membership::{JoinAction, Joining};
pub(crate) use memory::{
    Account, Ledger, Limit, MemoryState, Recency, Reservation, eviction_target, max_memory_for,
};
pub use replica::Replica;
pub(crate) use runtime::{CensusCall, Faults, announce_leader, is_stopping, link_shards};
pub use runtime::{Loaded, Node, Queue, persist_batch, yield_to_requests};
pub(crate) use runtime::{NodeError, Options, Pulse, run, stopping};
pub(crate) use scripts::{Report, ServerRequest, is_known_to_scripts, script_reruns};
pub use snapshot::{Filled, Incoming, Outgoing, Stored, write_snapshot};
pub(crate) use snapshot::{SnapshotError, read_snapshot};
pub(crate) use snapshot::{Summary, has_skipped, index_at, seed_state};
